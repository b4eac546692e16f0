"""Global tables: held in full in every worker's memory, and updated by a dedicated thread."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.offsets import Partition, end_offsets
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import TopicIdentity, describe_topics
from flowlog.streams.errors import StateError
from flowlog.streams.runtime.kafka.partitioner import partition_of
from flowlog.streams.runtime.tasks.key_spelling import MissedKeys, SpellingCheck
from flowlog.streams.topology.nodes import GlobalTableNode

log: Final = logging.getLogger("flowlog.streams.global")

BATCH_RECORDS: Final = 10_000
POLL_S: Final = 0.2
LOAD_WAIT_S: Final = 600.0
POLL_INTERVAL_S: Final = 5.0
RECHECK_AFTER_S: Final = 1.0
_SEVERAL_PARTITIONS: Final = (
    "%s has keys in several partitions, such as %r. The global table takes the row with the latest"
    " timestamp, which may not be the last one written"
)
_SETTINGS: Final = {
    "enable.auto.commit": False,
    "auto.offset.reset": "earliest",
    "enable.partition.eof": True,
    "isolation.level": "read_committed",
}


class GlobalRows:
    """Keys and values as bytes, by table. Written by one thread, read by any."""

    def __init__(self, tables: Sequence[GlobalTableNode]) -> None:
        self.tables = tables
        self._rows: dict[str, dict[bytes, bytes]] = {table.name: {} for table in tables}
        self._spellings = {table.name: SpellingCheck(table.topic) for table in tables}
        self._missed = {table.name: MissedKeys("a join", table.name) for table in tables}

    def of(self, table: str) -> Mapping[bytes, bytes]:
        """The rows of a table."""
        return self._rows[table]

    def reader_of(self, table: GlobalTableNode) -> Callable[[bytes | None], Any]:
        """A function that returns a key's value, or None if the key is absent."""
        assert table.value_serde is not None, table.name
        rows, name, decode = self._rows, table.name, table.value_serde.decode
        missed = self._missed[name]

        def value_of(key: bytes | None) -> Any:
            found = None if key is None else rows[name].get(key)
            if found is not None:
                return decode(found)
            if key is not None:
                missed.add(key, rows[name])
            return None

        return value_of

    def apply(self, table: str, messages: Iterable[Any]) -> None:
        """Apply messages from a table's topic."""
        rows = self._rows[table]
        for message in messages:
            key, value = message.key(), message.value()
            if key is None:
                continue
            if value is None:
                rows.pop(key, None)
            else:
                rows[key] = value
                self._spellings[table].sample((key,))

    def become(self, other: GlobalRows) -> None:
        """Replace the rows with those of `other`."""
        self._rows.update(other._rows)


class _Newest:
    """Chooses among the rows of a key that is in several partitions, as it is once its topic has grown.

    The timestamp decides, and then the partition that the key belongs to now.
    """

    def __init__(self, topics: Mapping[str, TopicIdentity]) -> None:
        self._topics = topics
        self._applied: dict[tuple[str, bytes], tuple[int, int]] = {}
        """By topic and key, the partition and timestamp of the row that was applied."""
        self._warned: set[str] = set()

    def takes(self, message: Any) -> bool:
        """Whether the message replaces the key's row."""
        topic, key = message.topic(), message.key()
        if key is None:
            return False
        new = message.partition(), message.timestamp()[1]
        old = self._applied.get((topic, key), new)
        if old[0] != new[0]:
            if topic not in self._warned:
                self._warned.add(topic)
                log.warning(_SEVERAL_PARTITIONS, topic, key)
            home = partition_of(key, self._topics[topic].partition_count)
            if (old[1], old[0] == home) > (new[1], new[0] == home):
                return False
        self._applied[topic, key] = new
        return True


class GlobalReader:
    """Keeps a worker's global tables up to date between `start` and `close`."""

    def __init__(self, cluster: Cluster, settings: ClientSettings, rows: GlobalRows) -> None:
        self._cluster = cluster
        self._settings = settings
        self._rows = rows
        self._loaded = threading.Event()
        self._stop = threading.Event()
        self._error: Exception | None = None
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        """Read the tables to their ends, then keep reading in the background.

        Raises:
            StateError: they cannot be read.
            ClientError: a broker is away.
        """
        if not self._rows.tables:
            return
        self._thread = threading.Thread(target=self._work, name="flowlog-global", daemon=True)
        self._thread.start()
        if not self._loaded.wait(LOAD_WAIT_S) or self._error is not None:
            self.close()
            if isinstance(self._error, ClientError) and is_transient(self._error):
                raise self._error
            raise StateError(
                f"global tables cannot be read: {self._error or 'no response'}",
                hint="an open transaction in their topics also holds this up: flowlog txn list",
            )

    def close(self) -> None:
        """End the thread."""
        if self._thread is not None:
            self._stop.set()
            self._thread.join()
            self._thread = None

    def _work(self) -> None:
        while not self._stop.is_set():
            try:
                self._read()
            except Exception as error:
                if not self._loaded.is_set():
                    self._error = error
                    self._loaded.set()
                    return
                log.error("global tables are out of date, reading them again: %s", error)
                self._stop.wait(POLL_INTERVAL_S)

    def _read(self) -> None:
        """Read the topics from the start until one is deleted, recreated or expanded.

        The tables keep their old rows until the new ones are fully loaded.
        """
        from confluent_kafka import Consumer, TopicPartition

        names = {table.topic.name: table.name for table in self._rows.tables}
        topics = describe_topics(self._cluster, names)
        parts = [
            Partition(name, n) for name, one in topics.items() for n in range(one.partition_count)
        ]
        loading = {(p.topic, p.number): end for p, end in end_offsets(self._cluster, parts).items()}
        rows = GlobalRows(self._rows.tables)
        newest = _Newest(topics)
        next_poll_s = time.monotonic() + POLL_INTERVAL_S
        consumer = Consumer(self._settings.librdkafka({**_SETTINGS, "group.id": "flowlog-global"}))
        try:
            consumer.assign([TopicPartition(name, number, 0) for name, number in loading])
            while not self._stop.is_set():
                first = consumer.consume(1, POLL_S)  # It waits until it has as many as it may take.
                for message in first + consumer.consume(BATCH_RECORDS, 0):
                    error, part = message.error(), (message.topic(), message.partition())
                    if error is None:
                        if not loading or newest.takes(message):
                            rows.apply(names[message.topic()], (message,))
                        if part in loading and message.offset() + 1 >= loading[part]:
                            del loading[part]  # A busy partition reports no EOF.
                    elif error.name() == "_PARTITION_EOF":
                        if message.offset() >= loading.get(part, 0):  # Else a transaction is open.
                            loading.pop(part, None)
                    elif error.fatal():
                        raise StateError(error.str())
                    else:
                        log.warning("%s", error.str())
                if not loading and rows is not self._rows:
                    self._rows.become(rows)
                    rows, newest = self._rows, _Newest(topics)
                    self._loaded.set()
                if time.monotonic() >= next_poll_s:
                    if self._have_changed(topics):
                        return
                    next_poll_s = time.monotonic() + POLL_INTERVAL_S
        finally:
            consumer.close()

    def _have_changed(self, topics: Mapping[str, TopicIdentity]) -> bool:
        """Whether a topic was deleted, recreated or given more partitions; logs the change."""
        try:
            now = describe_topics(self._cluster, [table.topic.name for table in self._rows.tables])
            if now == topics:
                return False
            self._stop.wait(RECHECK_AFTER_S)
            if describe_topics(self._cluster, now) != now:
                return False  # a broker that has just started does not know all topics yet
        except ClientError as error:
            log.debug("cannot check the topics of global tables: %s", error)
            return False
        for table in self._rows.tables:
            before, found = topics.get(table.topic.name), now.get(table.topic.name)
            if found is None and before is not None:
                log.warning("global table %s is empty: its topic was deleted", table.name)
            elif found != before:
                log.warning(
                    "reloading global table %s: its topic was recreated or has more partitions",
                    table.name,
                )
        return True
