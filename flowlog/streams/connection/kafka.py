"""A `Connection` to a Kafka cluster, through librdkafka."""

from __future__ import annotations

import dataclasses
import logging
import threading
import time
from collections.abc import Collection
from concurrent.futures import Future
from typing import Any, Final, Literal

from flowlog.base.logs import RARELY
from flowlog.client import offsets as log_offsets
from flowlog.client.cluster import Cluster
from flowlog.client.errors import NOT_ALLOWED, TOPIC_NOT_FOUND, ClientError, reading_error
from flowlog.client.offsets import Partition
from flowlog.client.records import OutgoingRecord, ReceivedRecord
from flowlog.client.settings import ClientSettings, new_client
from flowlog.client.topics import TopicIdentity, describe_topics
from flowlog.errors import FlowlogError
from flowlog.streams.runtime.admin.topics import prepare_topics
from flowlog.streams.runtime.queries.client import QueryClient
from flowlog.streams.runtime.queries.remote import RoutedTables
from flowlog.streams.runtime.runnable import RunnableApp

from .connection import Connection
from .following import Batch, Offsets, overtaken_error
from .records import Sent
from .writer import Writer

log: Final = logging.getLogger("flowlog.streams.connection")

WATCH_S: Final = 3.0
BATCH_RECORDS: Final = 1_000

_READER: Final = {
    # A fetch returns as soon as there are records. This only delays partitions that join late.
    "fetch.wait.max.ms": 100,
    "fetch.queue.backoff.ms": 5,
    "queued.max.messages.kbytes": 4 << 10,
    "socket.nagle.disable": True,
    "allow.auto.create.topics": False,
}
_READER_ESSENTIALS: Final = {
    "auto.offset.reset": "error",
    "enable.partition.eof": True,
    "isolation.level": "read_committed",
}
"""The user's settings do not override these."""
_REFUSALS: Final = ("TOPIC_AUTHORIZATION_FAILED", "_BAD_COMPRESSION", "_BAD_MSG", "INVALID_MSG")


class KafkaConnection(Connection):
    """See `Connection`."""

    def __init__(self, app: RunnableApp, settings: ClientSettings) -> None:
        """Connect, and create the declared topics that are missing, as a worker would.

        Raises:
            ClientError: the cluster cannot be reached.
            ConfigError: librdkafka refuses the settings.
        """
        self.cluster = Cluster(settings, retries_timeouts=True)
        super().__init__(app.topology(), RoutedTables(QueryClient(self.cluster, app.topology())))
        self._identities: dict[str, TopicIdentity] = {}
        self._deleted: set[str] = set()
        self._find_declared_topics(app.partitions)
        self._writer = Writer(settings, list(self._identities))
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
        if (found := self._identities.get(topic)) is None:
            raise ClientError(
                f"topic {topic} {'was deleted' if topic in self._deleted else 'does not exist'}",
                code=TOPIC_NOT_FOUND,
                hint=f"a worker of {self.topology.app} creates its topics when it starts",
            )
        return found

    def offsets(
        self, parts: Collection[Partition], at: Literal["now", "earliest"] | int
    ) -> Offsets:
        if at == "now":
            return log_offsets.last_stable_offsets(self.cluster, parts)
        if at == "earliest":
            return log_offsets.start_offsets(self.cluster, parts)
        ends = log_offsets.last_stable_offsets(self.cluster, parts)
        found = log_offsets.offsets_for_time(self.cluster, parts, at)
        return {part: min(found[part], ends[part]) for part in parts}

    def open_cursor(self, offsets: Offsets) -> KafkaCursor:
        return KafkaCursor(self.cluster.settings, offsets)

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def _release(self) -> None:
        self._ended.set()
        self._writer.close()

    def _find_declared_topics(self, partitions: int | None) -> None:
        existing = set(self.cluster.topic_names())
        names = {topic.name for topic in self.topology.external_topics}
        if names - existing:
            declared = dataclasses.replace(self.topology, internal_topics=())
            try:
                prepare_topics(self.cluster, declared, partitions=partitions)
            except ClientError as error:
                if error.code != NOT_ALLOWED:  # This program may need only the topics that it sees.
                    raise
                names &= existing
        self._identities = dict(describe_topics(self.cluster, names))

    def _watch(self) -> None:
        """Keep the identities fresh. One broker may not know a topic yet, so ask twice."""
        cluster, missing = self.cluster.quick(), set[str]()
        while not self._ended.wait(WATCH_S):
            names = set(self._identities)
            try:
                found = describe_topics(cluster, names)
            except FlowlogError as error:
                log.warning("%s: %s", self.topology.app, error, extra=RARELY)
                continue
            self._identities |= found
            for name in missing & (names - found.keys()):
                self._deleted.add(name)
                del self._identities[name]
            missing = names - found.keys()


class KafkaCursor:
    """See `Cursor`."""

    def __init__(self, settings: ClientSettings, offsets: Offsets) -> None:
        from confluent_kafka import Consumer

        config = settings.for_reader(_READER) | _READER_ESSENTIALS
        self._consumer: Any = new_client(Consumer, config)
        self._next: Offsets = {}
        self._failure: FlowlogError | None = None
        self.add(offsets)

    def add(self, offsets: Offsets) -> None:
        from confluent_kafka import TopicPartition

        self._next |= offsets
        added = [TopicPartition(part.topic, part.number, at) for part, at in offsets.items()]
        self._consumer.incremental_assign(added)

    def poll(self, timeout_s: float) -> Batch:
        if self._failure is not None:
            raise self._failure
        first = self._consumer.poll(timeout_s)  # `consume` would wait for a full batch.
        if first is None:
            return Batch()
        records, ends = [], {}
        for message in (first, *self._consumer.consume(BATCH_RECORDS, 0)):
            if (error := message.error()) is None:
                records.append(record := ReceivedRecord.of(message))
                ends[record.topic, record.partition] = record.offset + 1
            elif error.name() == "_PARTITION_EOF":
                ends[message.topic(), message.partition()] = message.offset()
            elif failure := self._failure_of(message, ends):
                self._failure = failure  # The records before it are delivered first.
                break
        offsets = {Partition(*part): offset for part, offset in ends.items()}
        self._next |= offsets
        return Batch(records, offsets)

    def close(self) -> None:
        self._consumer.close()

    def _failure_of(self, event: Any, ends: dict[tuple[str, int], int]) -> FlowlogError | None:
        """None if librdkafka recovers by itself."""
        error = event.error()
        if error.name() == "_AUTO_OFFSET_RESET":
            part = Partition(event.topic(), event.partition())
            return overtaken_error(part, ends.get((part.topic, part.number), self._next[part]))
        if error.fatal() or error.name() in _REFUSALS:
            return reading_error(error, event.topic())
        if error.name() != "GROUP_AUTHORIZATION_FAILED":  # It reads without its coordinator.
            log.warning("%s", error.str(), extra=RARELY)
        return None
