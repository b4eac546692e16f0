"""The `Connection` that `app.connect` opens to a real Kafka cluster, to send and read records."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Collection
from concurrent.futures import Future
from typing import Final, Literal

from flowlog.base.logs import RARELY
from flowlog.client import offsets as log_offsets
from flowlog.client.choice import may_go_direct
from flowlog.client.cluster import Cluster
from flowlog.client.errors import NOT_ALLOWED, TOPIC_NOT_FOUND, ClientError
from flowlog.client.offsets import Partition
from flowlog.client.records import OutgoingRecord
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import TopicIdentity, describe_topics
from flowlog.errors import FlowlogError
from flowlog.streams.control.checks.topics import prepare_declared_topics
from flowlog.streams.queries.live_tables import LiveTables
from flowlog.streams.runnable import RunnableApp
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.web.kept_connections import KEPT_CONNECTIONS

from .connection import Connection
from .cursors import DirectCursor, KafkaCursor
from .direct_writer import DirectWriter
from .following import Cursor, Offsets
from .records import Sent
from .writer import Writer

log: Final = logging.getLogger("flowlog.streams.connection")

WATCH_S: Final = 3.0


class KafkaConnection(Connection):
    """A `Connection` that sends and reads records over the network.

    A thread keeps its topic metadata fresh.
    """

    def __init__(self, app: RunnableApp, settings: ClientSettings) -> None:
        """Connect, and create the declared topics that are missing, as a worker would.

        Raises:
            ClientError: the cluster cannot be reached.
            ConfigError: librdkafka refuses the settings.
        """
        settings = settings.pinned()
        self.cluster = Cluster(settings, retries_timeouts=True)
        self.live_tables = LiveTables(self.cluster, app.topology())
        super().__init__(app.topology(), self.live_tables, admin_of(self.cluster))
        self._identities: dict[str, TopicIdentity] = {}
        self._deleted: set[str] = set()
        self._find_declared_topics(app.partitions)
        self._is_direct = may_go_direct(settings)
        self._writer = (
            DirectWriter(settings) if self._is_direct else Writer(settings, list(self._identities))
        )
        self._ended = threading.Event()
        threading.Thread(target=self._watch, name="flowlog-topics", daemon=True).start()

    def send(self, topic: str, record: OutgoingRecord) -> Future[Sent]:
        self.check_open()
        with self._lock:
            self.check_open()
            return self._writer.write(topic, record)

    def identity(self, topic: str) -> TopicIdentity:
        if topic not in self._identities:
            self._identities |= describe_topics(self.cluster, [topic])
        if (identity := self._identities.get(topic)) is None:
            raise ClientError(
                f"topic {topic} {'was deleted' if topic in self._deleted else 'does not exist'}",
                code=TOPIC_NOT_FOUND,
                hint=f"a worker of {self.topology.app} creates its topics when it starts",
            )
        return identity

    def known_topic_id(self, topic: str) -> str:
        return identity.topic_id if (identity := self._identities.get(topic)) else ""

    def offsets(
        self, parts: Collection[Partition], at: Literal["now", "earliest"] | int
    ) -> Offsets:
        if at == "now":
            return log_offsets.last_stable_offsets(self.cluster, parts)
        if at == "earliest":
            return log_offsets.start_offsets(self.cluster, parts)
        ends = log_offsets.last_stable_offsets(self.cluster, parts)
        at_time = log_offsets.offsets_for_time(self.cluster, parts, at)
        return {part: min(at_time[part], ends[part]) for part in parts}

    def open_cursor(self, offsets: Offsets) -> Cursor:
        return (DirectCursor if self._is_direct else KafkaCursor)(self.cluster.settings, offsets)

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def _release(self) -> None:
        self._ended.set()
        self._writer.close()
        KEPT_CONNECTIONS.close_idle()

    def _find_declared_topics(self, partitions: int | None) -> None:
        existing = set(self.cluster.topic_names())
        names = {topic.name for topic in self.topology.external_topics}
        if names - existing:
            try:
                prepare_declared_topics(
                    admin_of(self.cluster), self.topology, partitions=partitions
                )
            except ClientError as error:
                if error.code != NOT_ALLOWED:  # This program may need only the topics that it sees.
                    raise
                names &= existing
        self._identities = dict(describe_topics(self.cluster, names))

    def _watch(self) -> None:
        """Keep the identities fresh. One broker may not know a topic yet, so ask twice."""
        cluster = self.cluster.quick()
        missing = set[str]()
        while not self._ended.wait(WATCH_S):
            names = set(self._identities)
            try:
                identities = describe_topics(cluster, names)
            except FlowlogError as error:
                log.warning("%s: %s", self.topology.app, error, extra=RARELY)
                continue
            self._identities |= identities
            for name in missing & (names - identities.keys()):
                self._deleted.add(name)
                del self._identities[name]
            missing = names - identities.keys()
