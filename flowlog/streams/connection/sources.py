"""Selects and decodes the records that `topic.subscribe` and `table.changes` yield.

These subscriptions, or *feeds*, read a topic or a table's changelog.

A *pane* is a key's partial aggregate for a slice of time that overlapping windows share.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace
from itertools import filterfalse
from math import inf
from typing import Any, NamedTuple

from flowlog.client.offsets import Partition
from flowlog.client.records import ReceivedRecord
from flowlog.errors import ConfigError, FlowlogError
from flowlog.registry.errors import RegistryError
from flowlog.streams.errors import StateError
from flowlog.streams.queries.query import window_of
from flowlog.streams.queries.texts import Time, time_span
from flowlog.streams.records import Windowed
from flowlog.streams.state.entry import pack_value
from flowlog.streams.stored.changelog import INPUTS_KEY, MIXED_HEADER, SPLIT_HEADER, STALE_AFTER_MS
from flowlog.streams.topology.graph.names import changelog_topic
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.graph.topics import Topic
from flowlog.streams.windows.keys import split_span_store_key, split_store_key
from flowlog.streams.windows.kinds import SpanWindow
from flowlog.streams.windows.pane_records import PaneRecords
from flowlog.streams.windows.session_log import SessionRecords

from .connection import Connection, Start
from .feed_guard import guard_of
from .feeds import Chunk
from .following import Batch, Offsets
from .records import Record
from .repeats import Repeats


class TopicRecords:
    """The feed source of `Topic.subscribe`: a topic's records, decoded, from a chosen start."""

    behind_max_ms = inf
    is_made_by_worker = is_all_news = False

    def __init__(self, topic: Topic[Any, Any], start: Time, now_ms: int) -> None:
        """Raises ConfigError if `start` cannot be read."""
        self.topic = topic.name
        self._declared = topic
        self._start: Start
        if start == "now":
            self._start = "now"
        elif start == "earliest":
            self._start = "earliest"
        elif isinstance(start, Time):
            self._start = time_span(start, None, now_ms)[0]
        else:
            raise ConfigError(f"start={start!r}", hint='"now", "earliest", or a time such as "-1h"')

    def find_topic(self) -> str:
        return self.topic

    def start(self, connection: Connection) -> Start:
        return self._start

    def check(self) -> None:
        pass

    def take(self, batch: Batch) -> Chunk | None:
        return Chunk(batch.records, batch.offsets) if batch.records else None

    def decode(self, raw: ReceivedRecord) -> Record[Any, Any]:
        """Raises VALUE_INVALID for a record that is not of the topic's types."""
        topic = self._declared
        try:
            key = None if raw.key is None else topic.key_serde_or_text.decode(raw.key)
            value = None if raw.value is None else topic.value_serde.decode(raw.value)
        except RegistryError:
            raise
        except Exception as error:  # a serde may raise anything on invalid input
            raise FlowlogError(
                f"cannot read offset {raw.offset} of {raw.topic}-{raw.partition}: {error}",
                code="VALUE_INVALID",
                hint="a producer wrote something else there; the feed goes on with the next record",
            ) from error
        return Record(key, value, raw.timestamp_ms, list(raw.headers), raw.partition, raw.offset)


class Change(NamedTuple):
    """An update of a table's row, as readers see it.

    `value` is None for a delete, and `window` for a table without windows.
    """

    key: bytes
    value: bytes | None
    timestamp_ms: int
    window: tuple[int, int] | None


class TableChanges:
    """The feed source of `Table.changes`, which turns a changelog's records into changes.

    With a snapshot, the first chunk has all rows and no deletes. Those of a gathered view are one answer.
    """

    behind_max_ms: float = STALE_AFTER_MS
    is_made_by_worker = True
    is_all_news = False

    def __init__(
        self,
        connection: Connection,
        node: StoreNode,
        *,
        snapshot: bool,
        after: Offsets | None = None,
        is_in_worker: bool = False,
    ) -> None:
        """`after`: where an earlier feed has stopped. A worker has its own checks of its code."""
        self._guard = None if is_in_worker else guard_of(connection, node)
        self._version_note = connection.queries.version_note
        self.topic = connection.topology.changelog_of(node)
        self._node = node
        self._window = window_of(node)
        self._layout = node.layout
        self._after = after
        self._sessions = SessionRecords() if node.layout.log_form else None
        stages = (stage for part in connection.topology.sub_topologies for stage in part.stages)
        self._delay_ms = max(
            (stage.delay_ms or 0 for stage in stages if stage.node is node), default=0
        )
        self._panes: dict[int, PaneRecords] | None = None
        # Another program's code may differ from the worker's in its indexes.
        if (panes := node.panes) and (node.uses_panes if is_in_worker else node.can_use_panes):
            self._panes = defaultdict(lambda: PaneRecords(panes, self._delay_ms))
        self._rows: dict[tuple[int, bytes | None], ReceivedRecord] | None = {} if snapshot else None
        self._ends: Offsets = {}
        self._read: Offsets = {}
        self._is_mixed = False
        """Whether the snapshot's rows so far lie between two answers of a view."""
        self._repeats: Repeats

    def find_topic(self) -> str:
        if self._guard:
            self.topic = changelog_topic(self._guard.find_live_version(), self._node.name)
        return self.topic

    def start(self, connection: Connection) -> Start:
        self._repeats = Repeats(self.topic, lambda parts: connection.offsets(parts, "now"))
        if self._guard:
            self._guard.check_start()
        self._ends = self._after or connection.offsets(connection.partitions([self.topic]), "now")
        if self._rows is None and self._panes is None:
            return self._after or "now"
        return "earliest"

    def check(self) -> None:
        if self._guard:
            self._guard.check_version()

    def take(self, batch: Batch) -> Chunk | None:
        self._repeats.note(batch)
        if self._rows is None:
            self._repeats.look_up_ends()
            batch = Batch(list(filterfalse(self._repeats.is_repeat, batch.records)), batch.offsets)
        if batch.offsets.keys() - self._ends.keys() or any(map(self._is_new_split, batch.records)):
            raise FlowlogError(
                f"the rows of table {self._node.name} have moved to other partitions",
                code="FEED_OVERTAKEN",
                hint="start again with a snapshot, once the app runs",
            )
        records = [record for record in self._windows_in(batch) if self._is_row(record.key)]
        if records and self._guard:
            self._guard.check_types()
        if self._rows is None:
            return Chunk(records, batch.offsets)
        for record in records:
            if record.value is None:
                self._rows.pop((record.partition, record.key), None)
            else:
                self._rows[record.partition, record.key] = record
        self._read |= batch.offsets
        if batch.records and self._node.in_view and len(self._ends) == 1:
            self._is_mixed = self._is_within_answer(batch.records[-1])
        if self._is_mixed or any(self._read[part] < end for part, end in self._ends.items()):
            return None
        self._repeats.look_up_ends()
        rows = self._rows
        self._rows = None
        return Chunk(list(rows.values()), self._read)

    def change(self, record: ReceivedRecord) -> Change:
        """The row in a record of a chunk."""
        key = record.key
        state = record.value
        at_ms = record.timestamp_ms
        window = self._window
        assert key is not None, record
        row_key = self._layout.row_key_of_changelog(key)
        if window is None:
            value = None if state is None else self._node.stored_value(pack_value(0, state))[1]
            return Change(self._layout.emitted_key(row_key), value, at_ms, None)
        if isinstance(window, SpanWindow):
            start_ms, end_ms, key = split_span_store_key(row_key)
        else:
            start_ms, key = split_store_key(row_key)
            end_ms = window.end_of(start_ms)
        value = None if state is None else self._node.result_of(state)
        return Change(key, value, at_ms, (start_ms, end_ms))

    def decode(self, record: ReceivedRecord) -> tuple[Any, Any]:
        """Key and value. Raises ROW_UNREADABLE."""
        try:
            change = self.change(record)
            key = self._node.state_key_serde.decode(change.key)
            value = None if change.value is None else self._node.result_serde.decode(change.value)
        except RegistryError:
            raise
        except Exception as error:  # a serde may raise anything on invalid input
            raise StateError(
                f"table {self._node.name} has a row that cannot be read, of key {record.key!r}:"
                f" {error}{self._version_note()}",
                code="ROW_UNREADABLE",
                hint="a producer wrote something else there; the feed goes on with the next row",
            ) from error
        return key if change.window is None else Windowed(key, *change.window), value

    def _windows_in(self, batch: Batch) -> list[ReceivedRecord]:
        """The batch's records, with panes merged into windows.

        See `PaneRecords`. A snapshot merges its windows only once, at its end.
        """
        if self._panes is None:
            return self._by_end(batch.records)
        windows: list[ReceivedRecord] = []
        for record in batch.records:
            part = Partition(record.topic, record.partition)
            is_later = record.offset >= self._ends[part] or (
                self.is_all_news and self._rows is None
            )
            if record.key == INPUTS_KEY:
                if is_later:
                    windows += self._merged(record.partition, record.offset)
            elif record.key is not None:
                is_news = is_later or self._rows is not None
                self._panes[record.partition].add(
                    record.key, record.value, record.timestamp_ms, is_news=is_news
                )
        if self._rows is not None:
            for part, offset in batch.offsets.items():
                if self._read.get(part, -1) < self._ends[part] <= offset:
                    windows += self._merged(part.number, offset - 1)
        return windows

    def _merged(self, partition: int, offset: int) -> list[ReceivedRecord]:
        assert self._panes is not None, self.topic
        rows = self._panes[partition].take()
        return [
            ReceivedRecord(self.topic, partition, offset, time_ms, key, value)
            for key, value, time_ms in rows
        ]

    def _by_end(self, records: list[ReceivedRecord]) -> list[ReceivedRecord]:
        """The records, with each session keyed by its end.

        See `SessionRecords`. A closed session may still be merged for one more gap.
        """
        if (sessions := self._sessions) is None or self._window is None:
            return records
        if self._rows is None:
            sessions.forget_closed(2 * self._window.wait_ms + self._delay_ms)
        return [
            replace(record, key=key, value=value)
            for record in records
            for key, value, _ in sessions.of(
                record.partition, (record.key, record.value, record.timestamp_ms)
            )
        ]

    def _is_within_answer(self, record: ReceivedRecord) -> bool:
        """Whether a snapshot must not end with this record. No commit reaches across the feed's start."""
        if record.key == INPUTS_KEY:
            return MIXED_HEADER in dict(record.headers)
        return record.offset >= self._ends[Partition(record.topic, record.partition)]

    def _is_new_split(self, record: ReceivedRecord) -> bool:
        is_split = bool(record.headers) and SPLIT_HEADER in dict(record.headers)
        return is_split and record.offset >= self._ends[Partition(record.topic, record.partition)]

    def _is_row(self, key: bytes | None) -> bool:
        """Whether a key is that of a row. A changelog also has its operator's own entries."""
        if key is None or key == INPUTS_KEY:
            return False
        return self._layout.main.has(self._layout.row_key_of_changelog(key))


def offsets_of(topic: str, offsets: list[int]) -> Offsets:
    """The offsets of a topic, from a list that has one for each partition."""
    return {Partition(topic, number): offset for number, offset in enumerate(offsets)}
