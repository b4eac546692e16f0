"""Retries the rows that a sink connector has postponed because they conflict with rows in its target.

It also decides when such a row is a true duplicate.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from math import inf
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from flowlog.client.bounded import BoundedReader, skip_deleted
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.connectors.postponing import PostponingWriter, RowConflictError
from flowlog.streams.connectors.protocols import BadRowError, SinkBatch, SinkRow, SinkWriter
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.resources.sink_starts import read_sink_commits
from flowlog.streams.state.stored_message import StoredMessage
from flowlog.streams.stored.sink_positions import SinkCommit
from flowlog.streams.topology.graph.connectors import DeclaredSink
from flowlog.streams.topology.graph.names import application_id

from .bad_rows import reason_of
from .sink_decoding import SinkRowDecoder
from .turn import Turn

RETRY_S: Final = 0.5
GRACE_S: Final = 10.0
"""A change that makes room may reach the app's input so much later than the postponed row."""
APP_WAIT_MAX_S: Final = 300.0
"""An app may hold back its commits for good, as for a topic that it no longer reads."""
_APP_ROUNDS: Final = 3
"""For the app's input, and two repartition topics in a row."""
_PAUSE_FACTOR: Final = 4
"""Retries take at most a fifth of the sink's time."""


_message_of: Final = msgspec.msgpack.Decoder(StoredMessage).decode


def _record_of(message: Any) -> bytes:
    return msgspec.msgpack.encode(StoredMessage.of(message))


class PostponedRows:
    """The postponed rows of one run of a sink.

    The target stores them, so a kill only makes them wait longer.
    """

    def __init__(
        self, sink: DeclaredSink, turn: Turn, topic_id: str, decoder: SinkRowDecoder
    ) -> None:
        self._sink = sink
        self._topic_id = topic_id
        self._admin = turn.admin
        self._now_s = turn.clock.monotonic_s
        self._partitions = set(turn.seat.partitions if turn.seat else ())
        self._decoder = decoder
        self._waiting_partitions: set[int] = set()
        self._retry_s = -inf if sink.is_table else inf
        self._suspects: set[bytes] = set()
        """The records that were postponed before `_wait` began."""
        self._wait: Iterator[bool] = iter(())

    def write(self, writer: SinkWriter, batch: SinkBatch, messages: Sequence[Any]) -> None:
        """Write a batch. Without its rows' messages, as in a replay, no row is postponed."""
        try:
            writer.write(batch)
        except RowConflictError:
            if not (self._sink.is_table and isinstance(writer, PostponingWriter)):
                raise
            writer.write_or_postpone(batch, list(map(_record_of, messages)))
            self._waiting_partitions.add(batch.partition)
            if self._retry_s == inf:
                self._retry_s = self._now_s()

    @property
    def are_waiting(self) -> bool:
        return bool(self._waiting_partitions)

    def held_back(self, commits: Mapping[int, SinkCommit]) -> dict[int, SinkCommit]:
        """The commits to publish.

        A partition with postponed rows keeps a lag, so that `caught_up` waits for them.
        """
        return {
            number: replace(commit, offset=max(0, commit.written_offset - 1))
            if number in self._waiting_partitions
            else commit
            for number, commit in commits.items()
        }

    def retry(self, writer: SinkWriter, give_up: Callable[[Any, Exception], None]) -> None:
        """Try the rows again if that is due. `give_up` gets the message of each true duplicate."""
        if (start_s := self._now_s()) < self._retry_s:
            return
        self._retry_s = inf
        if not isinstance(writer, PostponingWriter):
            return
        has_waited = not next(self._wait, False)  # Before the retry, which must see all changes.
        self._decoder.read_erasures()
        is_last_try = has_waited and bool(self._suspects)
        reasons = writer.retry_postponed(self._row_of, is_last_try=is_last_try)
        left = {record for record in reasons if _message_of(record).partition() in self._partitions}
        self._suspects &= left
        if has_waited and self._suspects:
            for record in sorted(self._suspects):
                give_up(_message_of(record), BadRowError(reasons[record]))
            writer.discard_postponed(self._suspects)
            left = left - self._suspects
            self._suspects = set()
        if not self._suspects:
            self._wait = self._wait_for_changes()
            self._suspects = left
        self._waiting_partitions = {_message_of(record).partition() for record in left}
        if left:
            now_s = self._now_s()
            self._retry_s = now_s + max(RETRY_S, _PAUSE_FACTOR * (now_s - start_s))

    def _row_of(self, record: bytes) -> SinkRow:
        rows, error = self._decoder.decode([_message_of(record)], 0)
        if error is not None:
            raise BadRowError(reason_of(error)) from error
        return rows[0]

    def _wait_for_changes(self) -> Iterator[bool]:
        """Yield True while a change that is on its way may still make room."""
        start_s = self._now_s()
        while self._now_s() < start_s + GRACE_S:
            yield True
        for _ in range(_APP_ROUNDS if self._sink.owns_topic else 0):
            yield from self._wait_for_ends(self._app_offsets, start_s + APP_WAIT_MAX_S)
        yield from self._wait_for_ends(self._sink_offsets, inf)

    def _wait_for_ends(
        self, read_offsets: Callable[[], Mapping[Partition, int]], end_s: float
    ) -> Iterator[bool]:
        """Yield True until a group has passed the present ends of its topics."""
        topics = self._admin.describe_topics({part.topic for part in read_offsets()})
        ends = self._admin.end_offsets(self._admin.partitions(topics))
        while self._now_s() < end_s and self._has_records(read_offsets(), ends):
            yield True

    def _has_records(self, starts: Mapping[Partition, int], ends: Mapping[Partition, int]) -> bool:
        """Whether records lie between these offsets.

        Transaction markers and aborted records do not count, but an open transaction does.
        """
        ranges = {
            part: OffsetRange(start, ends[part])
            for part, held in self._admin.offset_ranges(ends).items()
            if (start := max(held.start, starts.get(part, 0))) < ends[part]
        }
        if not ranges:
            return False
        if any(offset < ends[part] for part, offset in self._admin.stable_offsets(ranges).items()):
            return True
        with closing(BoundedReader(self._admin, ranges, on_deleted=skip_deleted)) as messages:
            return any(True for _ in messages)

    def _app_offsets(self) -> dict[Partition, int]:
        admin = self._admin
        app = self._sink.app
        commits = admin.commits(application_id(app, VersionLog(admin, app).refresh().live))
        return {Partition(commit.topic, commit.partition): commit.offset for commit in commits}

    def _sink_offsets(self) -> dict[Partition, int]:
        commits = read_sink_commits(self._admin, self._sink, self._topic_id)
        return {
            Partition(self._sink.topic.name, number): max(commit.offset, commit.written_offset)
            for number, commit in commits.items()
        }
