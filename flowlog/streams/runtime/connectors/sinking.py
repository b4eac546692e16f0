"""Runs a sink connector: writes a topic's committed records in batches to an external system.

Reading goes on from the offsets in that system, the *target*, or in the cluster if it keeps none.

A *turn* is the time for which this worker runs the connector. A *resync* is the repair of the target by
`flowlog sink resync`.
"""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Sequence
from contextlib import AbstractContextManager, closing
from dataclasses import dataclass
from math import inf
from typing import Any, Final

from msgspec.structs import replace

from flowlog.base.logs import RARELY
from flowlog.client.bounded import NO_END, BoundedReader
from flowlog.client.errors import TOPIC_NOT_FOUND, ClientError
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.topics import ids_differ
from flowlog.streams.activity.connector_status import ConnectorStatus
from flowlog.streams.connectors.protocols import (
    BadRow,
    BadRowError,
    ChecksumWriter,
    ConnectorError,
    SinkBatch,
    SinkGapError,
    SinkRow,
    SinkRun,
)
from flowlog.streams.connectors.referenced import RESET_HEADER, tables_referring_to
from flowlog.streams.control.checks.doubled_rows import has_rows_of_other_data, refuse_or_warn
from flowlog.streams.control.commands.connector_removal import refuse_removed
from flowlog.streams.control.creating import ids_of
from flowlog.streams.control.logs.connector_log import ConnectorLog, SinkReplay
from flowlog.streams.control.logs.erased_results import ErasedResults
from flowlog.streams.control.resources.input_holds import hold_topics
from flowlog.streams.control.resources.sink_starts import (
    SinkStart,
    read_sink_commits,
    run_of,
    start_of,
    survey_sink,
)
from flowlog.streams.on_error import Dlq
from flowlog.streams.ports import CommitRefusedError, Committed, Output, Polled, Work
from flowlog.streams.stored.sink_positions import SinkCommit, checksum_of, position_of
from flowlog.streams.topology.graph.connectors import DeclaredSink
from flowlog.streams.topology.graph.sink_rows import SupersededRowError

from .bad_rows import set_aside
from .postponed_rows import PostponedRows
from .sink_decoding import SinkRowDecoder
from .sink_replays import SinkReplays
from .target_waits import Call
from .turn import POLL_S, Turn
from .waiting_rows import WaitingRows, answer_end, middle_of

log: Final = logging.getLogger("flowlog.streams.connectors")

AWAITED_POLL_S: Final = 0.02
"""While a run waits for the sink, which may need an empty poll to see that it is done."""
POLL_RECORDS: Final = 10_000
WAITING_BYTES_MAX: Final = 64 << 20
"""Of all partitions together; see `WaitingRows.size_bytes`."""
CHECK_S: Final = 60.0
"""How often it compares the target's positions with its own, and trims its topic."""
REBALANCE_WAIT_S: Final = 3.0
FINISHED_PAUSE_MAX_S: Final = 5.0
"""In a run, a finished sink polls ever less often, or dozens of them would starve the broker's thread."""
COMMIT_WAIT_S: Final = 10.0
_UNCHECKED: Final = (
    "sink %s goes on in %s-%d from its target's offset, as its group has lost its offsets. If the"
    " cluster was restored since the sink's last write, or the last records expired unwritten, the"
    " target lacks records: run flowlog sink resync FILE.py %s"
)
_IN_PARTS: Final = (
    "sink %s has %d MB of one answer of its view, and writes it in parts. Until the last one, its"
    " target mixes two answers"
)


def run_sink(sink: DeclaredSink, turn: Turn, status: ConnectorStatus) -> Work:
    """Write until the turn is over."""
    output = turn.transport.open_output(sink.group, is_transactional=False, stop=turn.stop)
    with closing(output):
        try:
            yield from _SinkFeeder(sink, turn, output, status).run()
        except _UnmovedOffsetError as doubt:
            _refuse_lost_write(sink, doubt.run, doubt.batch)
            yield from _SinkFeeder(sink, turn, output, status, checks_effect=False).run()


@dataclass
class _UnmovedOffsetError(Exception):
    """The error for a sink's writer that still gives the earlier offset after a write."""

    run: SinkRun
    batch: SinkBatch


def _refuse_lost_write(sink: DeclaredSink, run: SinkRun, batch: SinkBatch) -> None:
    """Ask a new writer, because a correct one may read its offsets only when it is opened."""
    with sink.sink.open(run) as writer:
        if (writer.stored_offsets() or {}).get(batch.partition) == batch.stored_offset:
            raise ConnectorError(
                f"a write had no effect: it reported no error, but {sink.info.description} has not"
                f" stored offset {batch.next_offset} for partition {batch.partition}",
                hint="does the sink commit? Does a trigger or a policy of the target drop writes?"
                " A sink that stores no offsets must return None from stored_offsets",
            )


class _SinkFeeder:
    """The loop that feeds a sink's target from its partitions, for one turn."""

    def __init__(
        self,
        sink: DeclaredSink,
        turn: Turn,
        output: Output,
        status: ConnectorStatus,
        *,
        checks_effect: bool = True,
    ) -> None:
        """`output`: for its dead letters, and its group's offsets."""
        assert turn.seat is not None
        self._sink = sink
        self._name = sink.topic.name
        self._turn = turn
        self._admin = turn.admin
        self._member = turn.seat.member
        self._partitions = turn.seat.partitions
        self._output = output
        self._topic_id = ids_of(turn.admin, [self._name])[self._name]
        self._erased = ErasedResults(turn.admin, sink, self._topic_id)
        self._decoder = SinkRowDecoder(turn.admin, sink, self._topic_id)
        self._postponed = PostponedRows(sink, turn, self._topic_id, self._decoder)
        self._commits: dict[int, SinkCommit] = {}
        """Where each partition stands."""
        self._committed: dict[int, SinkCommit] = {}
        """What the group has accepted of that."""
        self._events = ConnectorLog(turn.admin, sink.app)
        self._replays = SinkReplays(
            sink, turn, self._topic_id, self._events, self._commits, self._store_replayed
        )
        self._move_count = 0
        self._referring: Sequence[str] = ()
        self._keeps_offsets = False
        self._checks_effect = checks_effect
        """Only of a run's first write. If a later one has no effect, the run ends and another begins."""
        self._run = dataclasses.replace(
            run_of(sink, self._topic_id, self._partitions), counts_rows=turn.orders.counts_rows
        )
        self._status = status
        self._takes_answers = (
            sink.table is not None
            and sink.info.takes_answers
            and len(turn.admin.partitions([self._name])) == 1
        )
        self._waiting: dict[int, WaitingRows] = {}
        self._ends: dict[int, int] = {}
        """Of the partitions that are read to their end, and whose end is not committed yet."""
        self._behind = set(self._partitions)
        """The partitions that have not been written to their end.

        An idle partition shows nothing about the target.
        """

    def run(self) -> Work:
        """Write until the turn is over, or until the target has been moved or restored."""
        refuse_removed(self._events.read(), self._sink)
        hold_topics(self._admin, self._sink.group, [self._name])
        self._committed = read_sink_commits(self._admin, self._sink, self._topic_id)
        new = [
            Partition(self._name, number)
            for number in self._partitions
            if number not in self._committed
        ]
        for part, held in self._admin.offset_ranges(new).items() if new else ():
            self._commits[part.number] = SinkCommit(held.start, is_placeholder=True)
        self._commit()  # So that lag shows.
        waits = self._turn.target_waits
        now_s = self._turn.clock.monotonic_s
        waits.begin("open", now_s())
        with (
            self._sink.sink.open(self._run) as self._writer,
            closing(self._open_reader()) as reader,
            closing(self._events),
            closing(self._replays),
        ):
            waits.end("open")
            try:
                yield from self._write_until_over(reader)
            finally:  # A target without offsets must not get again what it took before a failure.
                if not self._turn.is_revoked:
                    self._commit()
                waits.begin("other", now_s())  # Closing the target may hang too.

    def _waiting_for(self, call: Call) -> AbstractContextManager[None]:
        return self._turn.target_waits.during(call, self._turn.clock.monotonic_s())

    def _open_reader(self) -> BoundedReader:
        """Open a reader at the offsets where the target goes on.

        Raises ConnectorError if the target does not fit the topic, StateError if rows would double.
        """
        sink = self._sink
        problems = []
        is_group_new = False
        orders = self._turn.orders
        if has_rows_of_other_data(
            self._admin, sink, self._writer, self._topic_id, orders.known_ids
        ):
            refuse_or_warn(sink, self._writer, self._topic_id, orders.sources)
        self._referring = tables_referring_to(self._writer) if sink.is_table else ()
        self._events.read()  # Before the survey, so that no later resync goes unnoticed.
        self._move_count = self._resync_count()
        for facts in survey_sink(self._admin, sink, self._writer, self._topic_id, self._partitions):
            start = start_of(sink, facts)
            self._keeps_offsets = facts.keeps_positions
            is_group_new |= facts.commit is None or facts.commit.is_placeholder
            if start.is_unchecked:
                log.warning(_UNCHECKED, sink.name, self._name, facts.number, sink.name)
            if not start.problem:
                self._commits[facts.number] = start.commit
                continue
            problems.append(start)
            if start.is_fork and facts.keeps_positions and start.commit.claimed is None:
                # Once the topic has grown, only a claim shows that the target was ahead of it.
                self._commits[facts.number] = replace(start.commit, claimed=start.commit.offset)
        if not problems:
            self._replays.start(keeps_offsets=self._keeps_offsets, is_group_new=is_group_new)
            for number in self._commits:
                self._update(number, letters_end=self._replays.letters_end(number))
            self._postponed.retry(self._writer, self._apply_on_error)
        self._commit()
        if problems:
            raise _misfit(sink, problems[0])
        starts = {
            Partition(self._name, number): commit.offset for number, commit in self._commits.items()
        }
        ranges = {part: OffsetRange(offset, NO_END) for part, offset in starts.items()}
        return BoundedReader(self._admin, ranges, patience_s=inf)

    def _write_until_over(self, reader: BoundedReader) -> Work:
        turn = self._turn
        info = self._sink.info
        check_s = self._turn.clock.monotonic_s() + CHECK_S
        busy_s = turn.clock.monotonic_s()
        while not turn.is_over:
            is_awaited = turn.orders.is_once and not turn.orders.is_done
            wait_s = AWAITED_POLL_S if is_awaited else POLL_S
            polled = reader.poll(wait_s, limit=min(POLL_RECORDS, info.batch_records))
            yield from turn.pause(0)
            if turn.is_revoked or self._is_moved():
                return
            if polled.batches:
                self._check_topic()
                self._erased.refresh()
            now_s = turn.clock.monotonic_s()
            self._take(polled, now_s)
            if self._keeps_offsets and not self._commit():
                yield from turn.pause(REBALANCE_WAIT_S)
                if turn.is_over:
                    return
                raise CommitRefusedError("the sink's group does not take its offsets")
            self._write_due(now_s)
            with self._waiting_for("other"):
                self._postponed.retry(self._writer, self._apply_on_error)
            self._note_ends()
            self._commit()
            yield from self._replays.run()
            turn.orders.is_done = not (self._behind or self._postponed.are_waiting)
            if turn.is_revoked:
                return
            if polled.batches or self._behind:
                busy_s = now_s
            elif turn.orders.is_once:
                yield min((now_s - busy_s) / 2, FINISHED_PAUSE_MAX_S)
            if now_s > check_s:
                check_s = now_s + CHECK_S
                if self._is_restored():
                    return
                if self._sink.owns_topic:
                    self._trim()
        for partition, waiting in self._waiting.items():
            self._write(partition, waiting.take(turn.clock.monotonic_s()))

    def _write_due(self, now_s: float) -> None:
        turn = self._turn
        info = self._sink.info
        is_full = sum(waiting.size_bytes for waiting in self._waiting.values()) > WAITING_BYTES_MAX
        for partition, waiting in list(self._waiting.items()):
            is_due = now_s - waiting.since_s >= info.batch_s or turn.stop.is_set()
            is_due = is_due or is_full or turn.hurry.is_set()
            if waiting.has_too_much:
                log.warning(_IN_PARTS, self._sink.name, waiting.size_bytes >> 20, extra=RARELY)
            elif not waiting.ready_count or not (
                is_due or waiting.ready_count >= info.batch_records
            ):
                continue
            messages = waiting.take(now_s)
            if not waiting:
                del self._waiting[partition]
            self._write(partition, messages)

    def _is_moved(self) -> bool:
        """Whether there was a resync since the sink was opened."""
        self._events.poll()
        return self._resync_count() != self._move_count

    def _resync_count(self) -> int:
        moves = self._events.moves_of(self._sink.name, self._name, self._topic_id)
        return sum(not isinstance(move, SinkReplay) for move in moves)

    def _is_restored(self) -> bool:
        """Whether the target has other positions. A write notices that too, but may never come."""
        with self._waiting_for("other"):
            stored = self._writer.stored_offsets()
        return stored is not None and any(
            stored.get(number) != commit.position for number, commit in self._commits.items()
        )

    def _check_topic(self) -> None:
        """Raise if the topic was created anew. A consumer would silently go on at its old offset."""
        name = self._sink.topic.name
        if ids_differ(self._topic_id, ids_of(self._admin, [name])[name]):
            raise ClientError(f"topic {name} was created anew", code=TOPIC_NOT_FOUND)

    def _take(self, polled: Polled, now_s: float) -> None:
        for (_, partition), messages in polled.batches.items():
            if partition not in self._waiting:
                self._waiting[partition] = WaitingRows(now_s, takes_answers=self._takes_answers)
            self._waiting[partition].add(messages)
            claimed = self._commits[partition].claimed
            last = messages[-1]
            if claimed is not None and last.offset() + 1 >= claimed:
                self._update(partition, claimed=last.offset() + 1, checksum=checksum_of(last))
        for (_, partition), end in polled.ends.items():
            self._ends[partition] = end
            if self._takes_answers and partition in self._waiting:
                self._waiting[partition].note_end(end)

    def _write(self, partition: int, messages: Sequence[Any]) -> None:
        """Write messages in order, and set aside those that cannot be decoded or are refused."""
        wanted = self._replays.without_letters(partition, self._erased.without_old(messages))
        limit = self._sink.info.batch_records
        if self._referring:
            wanted = self._without_reset(wanted)
        index = 0
        base = position_of(self._commits[partition].generation, 0)
        while index < len(wanted):
            end = answer_end(wanted, index + limit) if self._takes_answers else index + limit
            batch = wanted[index:end]
            rows, error = self._decoder.decode(batch, base)
            self._write_rows(partition, rows, batch[: len(rows)])
            index += len(rows)
            if error is not None:
                if self._sink.table is not None and wanted[index].value() is None:
                    self._pass_old_delete(partition, wanted[index])
                else:
                    self._set_aside(partition, wanted[index], error)
                index += 1
        if messages and self._commits[partition].offset <= messages[-1].offset():
            self._store(partition, [], messages[-1])

    def _without_reset(self, messages: Sequence[Any]) -> Sequence[Any]:
        kept = [message for message in messages if RESET_HEADER not in (message.headers() or ())]
        if len(kept) < len(messages):
            log.warning(
                "sink %s keeps its rows through the reset, because foreign keys of %s refer to them:"
                " delete the rows that the app no longer computes yourself",
                self._sink.name,
                ", ".join(self._referring),
                extra=RARELY,
            )
        return kept

    def _write_rows(self, partition: int, rows: list[SinkRow], messages: Sequence[Any]) -> None:
        """Halve a refused batch until the row is found."""
        if not rows:
            return
        try:
            self._store(partition, rows, *messages)
        except BadRowError as error:
            if len(rows) == 1:
                self._set_aside(partition, messages[0], error)
                return
        else:
            self._replays.note_written(partition, messages)
            return
        half = middle_of(messages) if self._takes_answers else len(rows) // 2
        self._write_rows(partition, rows[:half], messages[:half])
        self._write_rows(partition, rows[half:], messages[half:])

    def _pass_old_delete(self, partition: int, message: Any) -> None:
        """Skip a reset's delete of a row whose key has an earlier type."""
        log.warning(
            "sink %s cannot delete rows whose keys have an earlier type: run flowlog sink resync",
            self._sink.name,
            extra=RARELY,
        )
        self._store(partition, [], message)

    def _set_aside(self, partition: int, message: Any, error: Exception) -> None:
        if not isinstance(error, SupersededRowError):
            self._apply_on_error(message, error)
        self._store(partition, [], message)

    def _apply_on_error(self, message: Any, error: Exception) -> None:
        partition = message.partition()
        place = f"{self._sink.topic.name}-{partition}@{message.offset()}"
        if message.key() is not None:
            place += f", key {message.key().decode(errors='replace')[:100]!r}"
        if isinstance(self._sink.on_error, Dlq):
            self._send_letter(partition, BadRow(error, place), message)
            self._status.dead_letters += 1
        else:
            set_aside(self._sink, BadRow(error, place), self._output, message)
            self._status.skipped += 1

    def _send_letter(self, partition: int, bad: BadRow, message: Any) -> None:
        end = max(self._commits[partition].letters_end, message.offset() + 1)
        self._update(partition, letters_end=end)
        if not self._commit():
            raise CommitRefusedError("the sink's group does not take its offsets")
        for is_last_try in False, True:
            try:
                set_aside(self._sink, bad, self._output, message, self._replays.record_of(message))
                if self._output.commit([], self._member, self._turn.stop.is_set):
                    return
                raise CommitRefusedError("no broker responds")
            except CommitRefusedError:
                if is_last_try or not self._output.has_met_limit:
                    raise
                self._output.roll_back()  # Now the sender knows how large a letter may be.

    def _store(self, partition: int, rows: list[SinkRow], *messages: Any) -> None:
        before = self._commits[partition]
        offset = messages[-1].offset() + 1
        position = position_of(before.generation, offset)
        checksum = checksum_of(messages[-1])
        self._write_batch(SinkBatch(partition, rows, before.position, position, checksum), messages)
        self._update(partition, offset=offset, position=position)

    def _store_replayed(self, partition: int, rows: list[SinkRow], generation: int) -> None:
        """Write replayed rows. The target keeps its offset and its checksum."""
        before = self._commits[partition]
        writer = self._writer
        position = position_of(generation, before.written_offset)
        with self._waiting_for("other"):
            checksums = writer.stored_checksums() if isinstance(writer, ChecksumWriter) else {}
        self._write_batch(
            SinkBatch(partition, rows, before.position, position, checksums.get(partition, 0))
        )
        self._update(partition, generation=generation, position=position)

    def _write_batch(self, batch: SinkBatch, messages: Sequence[Any] = ()) -> None:
        with self._waiting_for("write"):
            self._postponed.write(self._writer, batch, messages)
        if self._checks_effect and self._keeps_offsets:
            self._checks_effect = False
            with self._waiting_for("other"):
                stored = self._writer.stored_offsets() or {}
            if stored.get(batch.partition) == batch.stored_offset:
                raise _UnmovedOffsetError(self._run, batch)
        self._status.records += len(batch.rows)
        self._status.state = "running"
        self._status.error = ""

    def _update(self, partition: int, **changes: int) -> None:
        self._commits[partition] = replace(self._commits[partition], **changes)

    def _note_ends(self) -> None:
        """Count the markers at the end of a written partition as done, so that its lag reaches zero."""
        for partition in self._ends.keys() - self._waiting.keys():
            offset = max(self._ends.pop(partition), self._commits[partition].offset)
            self._update(partition, offset=offset)
            self._behind.discard(partition)
        if not self._behind:  # A write that seemed to fail may have taken effect.
            self._turn.target_waits.end("write")
        if not self._behind or self._status.state == "standby":
            self._status.state = "running"
            self._status.error = ""

    def _commit(self) -> bool:
        """Tell the group what has changed; return whether it has all of that."""
        commits = self._postponed.held_back(self._commits)
        entries = [
            Committed(self._name, number, commit.offset, commit.encode(self._topic_id))
            for number, commit in commits.items()
            if commit != self._committed.get(number)
        ]
        now_s = self._turn.clock.monotonic_s
        end_s = now_s() + COMMIT_WAIT_S
        try:
            if entries and not self._output.commit(entries, self._member, lambda: now_s() > end_s):
                return False
        except CommitRefusedError as error:
            log.debug("offsets of %s not committed: %s", self._name, error)
            self._output.roll_back()
            return False
        self._committed = commits
        return True

    def _trim(self) -> None:
        """Delete what was written longer ago than `keep`. If that fails, the next call does it."""
        now_s = self._turn.clock.now_ms() // 1000
        keep_s = self._sink.keep_ms / 1000
        self._commits |= {
            number: commit.with_checkpoint(now_s, keep_s)
            for number, commit in self._commits.items()
        }
        before = {
            Partition(self._name, number): offset
            for number, commit in self._commits.items()
            if commit.position is not None or not self._keeps_offsets
            if (offset := commit.expired_offset(now_s, keep_s))
        }
        if self._commit() and before:
            self._admin.in_background(lambda: self._admin.delete_records(before))


def _misfit(sink: DeclaredSink, start: SinkStart) -> ConnectorError:
    restore = f"restore the target to {'an earlier' if start.is_fork else 'a later'} time"
    command = f"flowlog sink resync FILE.py {sink.name}"
    if start.is_fork or sink.is_table:
        remedy = f"write it anew: {command}. With --accept-gap the target keeps its rows"
    else:
        remedy = f"go on without these records: {command} --accept-gap"
    kind = SinkGapError if start.is_gap else ConnectorError
    return kind(start.problem, hint=f"{restore}, or {remedy}")
