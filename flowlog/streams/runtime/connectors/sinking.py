"""Runs a sink: reads committed records from the target's offsets on, and writes them in batches."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from math import inf
from operator import methodcaller
from typing import Any, Final

from flowlog.client.bounded import NO_END, BoundedReader
from flowlog.client.errors import TOPIC_NOT_FOUND, ClientError
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.topics import ids_differ
from flowlog.streams.activity.connector_status import ConnectorStatus
from flowlog.streams.connectors.protocols import (
    BadRow,
    BadRowError,
    ConnectorError,
    SinkBatch,
    SinkRow,
    SinkRun,
)
from flowlog.streams.control.creating import ids_of
from flowlog.streams.on_error import Dlq
from flowlog.streams.ports import CommitRefusedError, Committed, Output, Polled, Work
from flowlog.streams.topology.connectors import DeclaredSink
from flowlog.streams.topology.sink_rows import SupersededRowError, sink_decoder

from .bad_rows import NOT_THE_ROW, set_aside
from .turn import POLL_S, Turn

log: Final = logging.getLogger("flowlog.streams.connectors")

POLL_RECORDS: Final = 10_000
WAITING_BYTES_MAX: Final = 64 << 20
"""Of all partitions together. Each message counts `_MESSAGE_BYTES` more than its value."""
TRIM_S: Final = 60.0
_MESSAGE_BYTES: Final = 300
_VALUE: Final = methodcaller("value")
COMMIT_WAIT_S: Final = 10.0
_OF_TOPIC: Final = "topic "
"""With the topic's id after it, the metadata of a commit for a target that keeps no offsets."""
_AHEAD: Final = "ahead "
"""With the target's offset after it, the metadata of a commit at the end of a shorter topic."""


def run_sink(sink: DeclaredSink, turn: Turn, status: ConnectorStatus) -> Work:
    """Write until the turn is over."""
    output = turn.transport.open_output(sink.group, is_transactional=False, stop=turn.stop)
    with closing(output):
        yield from _SinkFeeder(sink, turn, output, status).run()


def _is_stale(committed: Committed, topic_id: str) -> bool:
    """Whether it is for an earlier topic of this name, and came after that topic's deletion."""
    _, found, of_id = (committed.metadata or "").partition(_OF_TOPIC)
    return bool(found) and ids_differ(of_id, topic_id)


def start_offset(
    sink: DeclaredSink,
    partition: int,
    stored: Mapping[int, int] | None,
    committed: Committed | None,
    log_start: int,
    log_end: int,
) -> int:
    """Where to read a partition from. `stored`: the target's offsets, if it keeps any.

    A commit's metadata is the target's offset at that time. If that still holds, only transaction
    markers and aborted records lie between the two.

    Raises:
        ConnectorError: records that the target lacks are gone, or it has some that the topic lacks.
    """
    where = f"{sink.topic.name}-{partition}"
    if stored is None:
        offset = log_start if committed is None else committed.offset
    elif partition not in stored:
        offset = 0 if sink.owns_topic else log_start
        if committed is not None and not committed.metadata:  # It was to begin there.
            offset = min(offset, committed.offset)
    elif committed is not None and committed.metadata == str(stored[partition]):
        offset = committed.offset
    else:
        offset = stored[partition]
        if committed is not None and committed.metadata == f"{_AHEAD}{offset}":
            log_end = min(log_end, committed.offset)
    if offset < log_start:
        raise ConnectorError(
            f"sink {sink.name} needs {where} from offset {offset}, but it starts at {log_start}",
            hint="the records were deleted, or written to another target. To go on without them,"
            " give the sink a new name=",
        )
    if offset > log_end:
        raise ConnectorError(
            f"sink {sink.name} has written {where} up to offset {offset}, but it ended at {log_end}",
            hint="the cluster has lost records, or was restored. Restore the target to an earlier time,"
            " or give the sink a new name= to write the topic from its start",
        )
    return offset


@dataclass(slots=True)
class _Waiting:
    """A partition's messages that are not written yet."""

    since_s: float
    messages: list[Any] = field(default_factory=list)
    size_bytes: int = 0


class _SinkFeeder:
    def __init__(
        self, sink: DeclaredSink, turn: Turn, output: Output, status: ConnectorStatus
    ) -> None:
        """`output`: for its dead letters, and its group's offsets."""
        assert turn.seat is not None
        self._sink, self._name = sink, sink.topic.name
        self._turn, self._admin = turn, turn.admin
        self._member, self._partitions = turn.seat.member, turn.seat.partitions
        self._output = output
        self._decode_migrated = sink_decoder(sink.table)
        self._topic_id = ids_of(turn.admin, [self._name])[self._name]
        self._stored: dict[int, int] = {}
        self._keeps_offsets = False
        self._status = status
        self._waiting: dict[int, _Waiting] = {}
        self._ends: dict[int, int] = {}
        """Of the partitions that are read to their end, and whose end is not committed yet."""
        self._done: dict[int, int] = {}
        """Offsets to commit."""
        self._behind = set(self._partitions)
        """Those that have not been written to their end. An idle one shows nothing of the target."""

    def run(self) -> Work:
        sink, topic, committed = self._sink, self._sink.topic, self._committed()
        new = [(n, held.start, "") for n, held in self._held().items() if n not in committed]
        self._commit_offsets(new)  # So that lag shows.
        run = SinkRun(
            id=f"{sink.app}/{sink.name}/{self._topic_id}",
            topic=topic.name,
            partitions=self._partitions,
            key_type=topic.key_serde_or_text.type,
            value_type=topic.value_serde.row_type or topic.value_serde.type,
            is_table=sink.is_table,
            has_sessions=topic.key_serde_or_text.format == "session",
        )
        with sink.sink.open(run) as self._writer, closing(self._open_reader(committed)) as reader:
            try:
                yield from self._write_until_over(reader)
            finally:  # A target without offsets must not get again what it took before a failure.
                if not self._turn.is_revoked:
                    self._commit()

    def _open_reader(self, committed: Mapping[int, Committed]) -> BoundedReader:
        stored = self._writer.stored_offsets()
        self._stored, self._keeps_offsets = dict(stored or {}), stored is not None
        held = self._held()  # Later than the target's offsets, which another worker may move.
        # Remember where the target is ahead of the topic. Once the topic has grown, nothing shows that.
        ahead = [n for n in held if self._stored.get(n, 0) > held[n].end]
        self._commit_offsets([(n, held[n].end, f"{_AHEAD}{self._stored[n]}") for n in ahead])
        ranges = {}
        for n, one in held.items():
            start = start_offset(self._sink, n, stored, committed.get(n), one.start, one.end)
            ranges[Partition(self._name, n)] = OffsetRange(start, NO_END)
        return BoundedReader(self._admin, ranges, patience_s=inf)

    def _held(self) -> dict[int, OffsetRange]:
        found = self._admin.offset_ranges([Partition(self._name, n) for n in self._partitions])
        return {part.number: one for part, one in found.items()}

    def _committed(self) -> dict[int, Committed]:
        found = self._member.committed([(self._name, number) for number in self._partitions])
        return {x.partition: x for x in found if x.offset >= 0 and not _is_stale(x, self._topic_id)}

    def _write_until_over(self, reader: BoundedReader) -> Work:
        turn, info, trim_s = self._turn, self._sink.info, self._turn.clock.monotonic_s() + TRIM_S
        while not turn.is_over:
            polled = reader.poll(POLL_S, limit=min(POLL_RECORDS, info.batch_records))
            yield from turn.pause(0)
            if turn.is_revoked:
                return
            if polled.batches:
                self._check_topic()
            now_s = turn.clock.monotonic_s()
            self._take(polled, now_s)
            is_full = sum(one.size_bytes for one in self._waiting.values()) > WAITING_BYTES_MAX
            for partition, one in list(self._waiting.items()):
                is_due = now_s - one.since_s >= info.batch_s or turn.stop.is_set()
                if is_full or is_due or len(one.messages) >= info.batch_records:
                    self._write(partition, self._waiting.pop(partition).messages)
            self._note_ends()
            self._commit()
            if self._sink.owns_topic and now_s > trim_s:
                trim_s = now_s + TRIM_S
                self._trim()
        for partition, one in self._waiting.items():
            self._write(partition, one.messages)

    def _check_topic(self) -> None:
        """A consumer goes on at its old offset in a topic that was created anew, without a word."""
        name = self._sink.topic.name
        if ids_differ(self._topic_id, ids_of(self._admin, [name])[name]):
            raise ClientError(f"topic {name} was created anew", code=TOPIC_NOT_FOUND)

    def _take(self, polled: Polled, now_s: float) -> None:
        for (_, partition), messages in polled.batches.items():
            waiting = self._waiting.setdefault(partition, _Waiting(now_s))
            waiting.messages += messages
            waiting.size_bytes += sum(
                map(len, filter(None, map(_VALUE, messages)))
            ) + _MESSAGE_BYTES * len(messages)
        self._ends.update({partition: end for (_, partition), end in polled.ends.items()})

    def _write(self, partition: int, messages: Sequence[Any]) -> None:
        """Write messages in order, and set aside those that cannot be decoded or are refused."""
        topic, limit = self._sink.topic, self._sink.info.batch_records
        decode, decode_key = topic.value_serde.decode, topic.key_serde_or_text.decode
        migrate = self._decode_migrated
        has_ts = topic.timestamp_of is not None
        rows: list[SinkRow] = []
        begin = 0
        for at, message in enumerate(messages):
            key, value, time_ms = message.key(), message.value(), message.timestamp()[1]
            try:
                key = None if key is None else decode_key(key)
                if value is not None:
                    value = migrate(value, message.headers() or ()) if migrate else decode(value)
                if has_ts:
                    time_ms = self._sink.time_of(value, time_ms)
            except NOT_THE_ROW:
                raise
            except Exception as error:  # A serde or `ts=` may raise anything on invalid input.
                self._write_rows(partition, rows, messages[begin:at])
                self._set_aside(partition, message, error)
                rows, begin = [], at + 1
                continue
            headers = () if migrate else message.headers() or ()
            rows.append(SinkRow(key, value, time_ms, message.offset(), headers))
            if len(rows) >= limit:
                self._write_rows(partition, rows, messages[begin : at + 1])
                rows, begin = [], at + 1
        self._write_rows(partition, rows, messages[begin:])

    def _write_rows(self, partition: int, rows: list[SinkRow], messages: Sequence[Any]) -> None:
        """Halve a refused batch until the row is found."""
        if not rows:
            return
        try:
            self._store(partition, rows, rows[-1].offset + 1)
        except BadRowError as error:
            if len(rows) == 1:
                self._set_aside(partition, messages[0], error)
                return
        else:
            return
        half = len(rows) // 2
        self._write_rows(partition, rows[:half], messages[:half])
        self._write_rows(partition, rows[half:], messages[half:])

    def _set_aside(self, partition: int, message: Any, error: Exception) -> None:
        if isinstance(error, SupersededRowError):
            self._store(partition, [], message.offset() + 1)
            return
        place = f"{self._sink.topic.name}-{partition}@{message.offset()}"
        if message.key() is not None:
            place += f", key {message.key().decode(errors='replace')[:100]!r}"
        set_aside(self._sink, BadRow(error, place), self._output, message)
        if not isinstance(self._sink.on_error, Dlq):
            self._status.skipped += 1
        elif self._output.commit([], self._member, self._turn.stop.is_set):
            self._status.dead_letters += 1
        else:
            raise CommitRefusedError("no broker responds")
        self._store(partition, [], message.offset() + 1)

    def _store(self, partition: int, rows: list[SinkRow], next_offset: int) -> None:
        self._writer.write(SinkBatch(partition, rows, self._stored.get(partition), next_offset))
        self._stored[partition] = self._done[partition] = next_offset
        self._status.records += len(rows)
        self._status.state, self._status.error = "running", ""

    def _note_ends(self) -> None:
        """Count the markers at the end of a written partition as done, so that its lag reaches zero."""
        for partition in self._ends.keys() - self._waiting.keys():
            self._done[partition] = max(self._ends.pop(partition), self._stored.get(partition, 0))
            self._behind.discard(partition)
        if not self._behind or self._status.state == "standby":
            self._status.state, self._status.error = "running", ""

    def _commit(self) -> None:
        """Tell the group how far the target is."""
        self._commit_offsets([(n, offset, self._metadata(n)) for n, offset in self._done.items()])
        self._done.clear()

    def _commit_offsets(self, offsets: Sequence[tuple[int, int, str]]) -> None:
        """If the group does not take them, some records come twice."""
        if not offsets:
            return
        entries, now_s = [Committed(self._name, *x) for x in offsets], self._turn.clock.monotonic_s
        end_s = now_s() + COMMIT_WAIT_S
        try:
            self._output.commit(entries, self._member, lambda: now_s() > end_s)
        except CommitRefusedError as error:
            log.debug("offsets of %s not committed: %s", self._name, error)
            self._output.roll_back()

    def _metadata(self, partition: int) -> str:
        if self._keeps_offsets:
            return str(self._stored.get(partition, ""))
        return _OF_TOPIC + self._topic_id

    def _trim(self) -> None:
        """It does not wait for the answer: what is not deleted now is deleted next time."""
        committed = self._committed()  # A target without offsets goes on from these.
        before = {
            Partition(one.topic, number): min(one.offset, self._stored[number])
            for number, one in committed.items()
            if number in self._stored
        }
        if before:
            self._admin.in_background(lambda: self._admin.delete_records(before))
