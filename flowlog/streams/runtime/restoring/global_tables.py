"""Global tables: held in full in every worker's memory, and updated by a dedicated thread."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from contextlib import closing
from math import inf
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.offsets import Partition
from flowlog.client.topics import TopicIdentity
from flowlog.registry.errors import RegistryError
from flowlog.streams.errors import StateError
from flowlog.streams.key_warnings import MissedKeys, SpellingCheck
from flowlog.streams.partitioner import partition_of
from flowlog.streams.ports import Admin, Background, Clock, Polled, TopicPart, Transport, Work
from flowlog.streams.progress.timing import TIMING
from flowlog.streams.serdes.serde import rewriter_of
from flowlog.streams.stored.changelog import STALE_AFTER_MS
from flowlog.streams.topology.graph.nodes import GlobalTableNode
from flowlog.streams.topology.graph.topics import Topic

from .global_history import DecodedRows, GlobalHistory

log: Final = logging.getLogger("flowlog.streams.global")

BATCH_RECORDS: Final = 10_000
POLL_S: Final = 0.2
LOAD_WAIT_S: Final = 600.0
POLL_INTERVAL_S: Final = 5.0
RECHECK_AFTER_S: Final = 1.0
CATCH_UP_S: Final = 0.2
RELOAD_VERSIONS: Final = 10_000
"""A history is read again when it has doubled and grown by so many rows, to forget compacted ones."""
_WAITS: Final = "joins wait for %s: is a transaction open there? See flowlog txn list"
_SEVERAL_PARTITIONS: Final = (
    "%s has keys in several partitions, such as %r. The global table takes the row with the latest"
    " timestamp, which may not be the last one written"
)


class GlobalRows:
    """The rows of a worker's global tables, as bytes. Written by one thread, read by any."""

    def __init__(self, tables: Sequence[GlobalTableNode]) -> None:
        self.tables = tables
        self._rows: dict[str, dict[bytes, bytes]] = {table.name: {} for table in tables}
        self._spellings = {table.name: SpellingCheck(table.topic) for table in tables}
        self._topics = {table.name: table.topic for table in tables}
        self._missed = {table.name: MissedKeys("a join", table.name) for table in tables}
        self.histories = {
            table.name: GlobalHistory(table) for table in tables if table.history_ms is not None
        }

    def of(self, table: str) -> Mapping[bytes, bytes]:
        """The rows of a table."""
        return self._rows[table]

    def reader_of(self, table: GlobalTableNode) -> Callable[..., Any]:
        """A function that returns a key's value, or None if the key is absent.

        If the table has a history, the function may be given a time, and `...` for all keys.
        """
        keys = table.key_serde
        values = table.value_serde
        assert keys is not None, table.name
        assert values is not None, table.name
        rows = self._rows
        histories = self.histories
        name = table.name
        decode = values.decode
        missed = self._missed[name]

        def value_of(key: Any, time_ms: int | None = None) -> Any:
            if time_ms is None or key is None:
                row = rows[name].get(key)
            elif key is ...:
                return DecodedRows(histories[name].rows_at(time_ms), keys, values)
            else:
                row = histories[name].row_at(key, time_ms)
            if row is not None:
                return decode(row)
            if key is not None and key not in rows[name]:
                missed.add(key, rows[name])
            return None

        return value_of

    def apply(
        self, table: str, messages: Iterable[Any], is_newest: Callable[[Any], bool] | None = None
    ) -> None:
        """Apply messages from a table's topic. `is_newest`: whether one replaces its key's row."""
        rows = self._rows[table]
        topic = self._topics[table]
        history = self.histories.get(table)
        is_rewritten = rewriter_of(topic.key_serde) or rewriter_of(topic.value_serde)
        for message in messages:
            key = message.key()
            value = message.value()
            if is_rewritten and key is not None:
                key, value = _plain_row(topic, key, value)
            if key is None:
                continue
            if history is not None:
                history.add(key, value, message)
            if is_newest is not None and not is_newest(message):
                continue
            if value is None:
                rows.pop(key, None)
            else:
                rows[key] = value
                self._spellings[table].sample((key,))

    def become(self, other: GlobalRows) -> None:
        """Replace the rows with those of `other`."""
        self._rows.update(other._rows)
        self.histories.update(other.histories)

    @property
    def version_count(self) -> int:
        """The size of all histories."""
        return sum(map(len, self.histories.values()))


def _plain_row(
    topic: Topic[Any, Any], key: bytes, value: bytes | None
) -> tuple[bytes | None, bytes | None]:
    """A row's key and value, after their serdes' rewriters.

    As in any global table, a bad value fails the steps that look it up, and a bad key is never found.
    """
    plain_key = rewriter_of(topic.key_serde)
    plain_value = rewriter_of(topic.value_serde)
    row_key = None
    try:
        row_key = plain_key(key) if plain_key else key
        return row_key, plain_value(value) if plain_value and value is not None else value
    except RegistryError:
        raise
    except Exception as error:  # a serde may raise anything on invalid input
        log.error("%s has a bad row of key %.80r: %s", topic.name, key, error, extra=RARELY)
        return row_key, b"(a row that could not be read)"


class _Newest:
    """The choice among the rows of a key that is in several partitions.

    A key is so once its topic has grown.

    The timestamp decides, and then the partition that the key belongs to now.
    """

    def __init__(self, topics: Mapping[str, TopicIdentity]) -> None:
        self._topics = topics
        self._applied: dict[tuple[str, bytes], tuple[int, int]] = {}
        """By topic and key, the partition and timestamp of the row that was applied."""
        self._warned: set[str] = set()

    def takes(self, message: Any) -> bool:
        """Whether the message replaces the key's row."""
        topic = message.topic()
        key = message.key()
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


class _Continuity:
    """A check whether the rows that were read may differ from those that a new reader would get.

    A store finds its last commit in its changelog; see `follower`. These topics have other writers and no
    such numbers, so after a broker was away only reading them again shows what it has lost.
    """

    def __init__(self, clock: Clock, last_error_s: Callable[[], float]) -> None:
        self._clock = clock
        self._last_error_s = last_error_s
        self._error_s = last_error_s()
        self._polled_ms = clock.now_ms()
        self._next_offsets: dict[TopicPart, int] = {}

    def doubt(self, polled: Polled) -> str:
        """The reason not to apply this poll; "" if there is none."""
        before_ms = self._polled_ms
        self._polled_ms = self._clock.now_ms()
        if self._polled_ms - before_ms > STALE_AFTER_MS:
            return "the worker was paused for so long that compaction may have removed deletes"
        for part, batch in polled.batches.items():
            if batch[0].offset() < self._next_offsets.get(part, 0):
                return f"{Partition(*part)} has lost records"
            self._next_offsets[part] = batch[-1].offset() + 1
        return ""

    @property
    def is_broker_back(self) -> bool:
        """Whether one was away, and the errors have ended."""
        error_s = self._last_error_s()
        return error_s != self._error_s and self._clock.monotonic_s() > error_s + RECHECK_AFTER_S


class GlobalReader:
    """The reader that keeps a worker's global tables up to date between `start` and `close`."""

    def __init__(
        self,
        transport: Transport,
        admin: Admin,
        quick_admin: Admin,
        rows: GlobalRows,
        last_error_s: Callable[[], float],
    ) -> None:
        """`last_error_s`: see `GroupInput`."""
        self._transport = transport
        self._last_error_s = last_error_s
        self._admin = admin
        self._quick_admin = quick_admin
        self._reached: dict[Partition, int] = {}
        """How far it has read each partition of the tables that have a history."""
        self._has_read = threading.Event()
        self._rows = rows
        self._loaded = threading.Event()
        self._behind_since_s = inf
        self._is_closed = False
        self._error: Exception | None = None
        self._background: Background | None = None

    def start(self) -> None:
        """Read the tables to their ends, then keep reading in the background.

        Raises:
            StateError: they cannot be read.
            ClientError: a broker is away.
        """
        if not self._rows.tables:
            return
        self._background = self._transport.start("flowlog-global", self._work())
        if not self._background.wait_for(self._loaded, LOAD_WAIT_S) or self._error is not None:
            self.close()
            if isinstance(self._error, ClientError) and is_transient(self._error):
                raise self._error
            if isinstance(self._error, RegistryError):
                raise self._error
            raise StateError(
                f"global tables cannot be read: {self._error or 'no response'}",
                hint="an open transaction in their topics also holds this up: flowlog txn list",
            )

    def catch_up(self) -> bool:
        """Wait briefly for the rows that have been written to the tables with a history.

        Returns whether they are all applied, so that no record that the worker has can miss its row.
        """
        if not self._rows.histories or self._background is None:
            return True
        try:
            ends = self._quick_admin.end_offsets(list(self._reached))
        except ClientError as error:
            log.warning("joins wait for their global tables: %s", error, extra=RARELY)
            return False
        clock = self._transport.clock
        end_s = clock.monotonic_s() + CATCH_UP_S
        while True:
            self._has_read.clear()
            behind = [part for part, end in ends.items() if self._reached.get(part, 0) < end]
            if not behind:
                self._behind_since_s = inf
                return True
            if not self._background.wait_for(self._has_read, max(0, end_s - clock.monotonic_s())):
                break
            if clock.monotonic_s() >= end_s:
                break
        self._behind_since_s = min(self._behind_since_s, end_s)
        if end_s - self._behind_since_s > TIMING.patience_s:
            log.warning(_WAITS, behind[0], extra=RARELY)
        return False

    def close(self) -> None:
        """End the thread."""
        self._is_closed = True
        if self._background is not None:
            self._background.join()

    def _work(self) -> Work:
        while not self._is_closed:
            try:
                yield from self._read()
            except Exception as error:
                if not self._loaded.is_set():
                    self._error = error
                    self._loaded.set()
                    return
                log.error("global tables are out of date, reading them again: %s", error)
                yield POLL_INTERVAL_S

    def _read(self) -> Work:
        """Read the topics from the start until one is deleted, recreated or expanded, or may have changed unseen.

        The tables keep their old rows until the new ones are fully loaded.
        """
        names = {table.topic.name: table.name for table in self._rows.tables}
        continuity = _Continuity(self._transport.clock, self._last_error_s)
        topics = self._admin.describe_topics(names)
        clock = self._transport.clock
        parts = [
            Partition(name, number)
            for name, identity in topics.items()
            for number in range(identity.partition_count)
        ]
        loading = {
            (part.topic, part.number): end for part, end in self._admin.end_offsets(parts).items()
        }
        rows = GlobalRows(self._rows.tables)
        newest = _Newest(topics)
        reached = {part: 0 for part in parts if names[part.topic] in rows.histories}
        most_versions = inf
        next_poll_s = clock.monotonic_s() + POLL_INTERVAL_S
        with closing(self._admin.open_reader()) as reader:
            reader.assign(dict.fromkeys(loading, 0))
            while not self._is_closed:
                for polled in reader.poll(POLL_S, limit=1), reader.poll(0, limit=BATCH_RECORDS):
                    if reason := continuity.doubt(polled):
                        log.warning("reloading the global tables: %s", reason)
                        return
                    for (topic, _), batch in polled.batches.items():
                        rows.apply(names[topic], batch, newest.takes if loading else None)
                    for part, offset in _offsets_reached(polled):
                        if offset >= loading.get(part, 0):
                            loading.pop(part, None)
                        if (partition := Partition(*part)) in reached:
                            reached[partition] = max(reached[partition], offset)
                if not loading and rows is not self._rows:
                    for partition in reached:
                        rows.histories[names[partition.topic]].check_topic(self._admin, partition)
                    self._rows.become(rows)
                    rows = self._rows
                    newest = _Newest(topics)
                    self._reached = reached
                    most_versions = 2 * rows.version_count + RELOAD_VERSIONS
                    self._loaded.set()
                self._has_read.set()
                if rows.version_count > most_versions:
                    return
                if clock.monotonic_s() >= next_poll_s:
                    if (yield from self._have_changed(topics)):
                        return
                    if not loading and continuity.is_broker_back and self._can_read(parts):
                        log.info("reloading the global tables: a broker was away")
                        return
                    next_poll_s = clock.monotonic_s() + POLL_INTERVAL_S
                yield 0

    def _can_read(self, parts: Sequence[Partition]) -> bool:
        try:
            self._quick_admin.end_offsets(parts)
        except ClientError:
            return False
        return True

    def _have_changed(self, topics: Mapping[str, TopicIdentity]) -> Generator[float, None, bool]:
        """Whether a topic was deleted, recreated or given more partitions; logs the change."""
        try:
            now = self._admin.describe_topics([table.topic.name for table in self._rows.tables])
            if now == topics:
                return False
            yield RECHECK_AFTER_S
            if self._admin.describe_topics(now) != now:
                return False  # a broker that has just started does not know all topics yet
        except ClientError as error:
            log.debug("cannot check the topics of global tables: %s", error)
            return False
        for table in self._rows.tables:
            before = topics.get(table.topic.name)
            after = now.get(table.topic.name)
            if after is None and before is not None:
                log.warning("global table %s is empty: its topic was deleted", table.name)
            elif after != before:
                log.warning(
                    "reloading global table %s: its topic was recreated or has more partitions",
                    table.name,
                )
        return True


def _offsets_reached(polled: Polled) -> list[tuple[TopicPart, int]]:
    """The offsets up to which a poll has read.

    A busy partition reports no end, and one with an open transaction too early an end.
    """
    reached = [(part, batch[-1].offset() + 1) for part, batch in polled.batches.items()]
    return [*reached, *polled.ends.items()]
