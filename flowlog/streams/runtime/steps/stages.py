"""Runs a task's *stages*, the steps that buffer rows (tables, joins, async steps).

An *operator* has the logic and state of a table or join. Its stage feeds it rows and stream time,
passes on its results, and flushes it at a commit.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import islice, repeat
from math import inf
from operator import itemgetter
from typing import Any, Protocol

from flowlog.streams.operators.column_batch import ColumnBatch
from flowlog.streams.operators.group_fold import GroupFold
from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.ordering.order_watch import OrderWatch
from flowlog.streams.operators.partial_aggregates import record_count
from flowlog.streams.operators.rows import (
    ROW_HEADERS,
    ROW_KEY,
    ROW_MESSAGE,
    ROW_STREAM_TIME,
    ROW_TIMESTAMP,
    OnFailure,
    Row,
)
from flowlog.streams.operators.windows.key_time_table import KeyTimeTable
from flowlog.streams.runtime.results.counters import Outcome
from flowlog.streams.runtime.results.drops import Drops
from flowlog.streams.serdes.round_trip import ENCODING_ERRORS, NotStorableError
from flowlog.streams.state.budget import MemoryUse, StateMemory
from flowlog.streams.state.entry import (
    CHANGELOG_KEY,
    Flushed,
    pack_value,
    without_timestamp,
)
from flowlog.streams.state.hidden_rows import WithoutRows
from flowlog.streams.state.layout import StoreLayout
from flowlog.streams.state.store import Store
from flowlog.streams.topology.graph.nodes import Node, OperatorNode, StepContext, UserStateNode
from flowlog.streams.topology.graph.nodes.base import RecordNeeds

from .late_records import LateRecords
from .old_records import OldRecords

Continue = Callable[[Sequence[Any]], None]
"""Runs the chain after a stage over rows."""

Late = Callable[[Sequence[Row]], None]
"""Handles late rows."""


class TaskStage(Protocol):
    """A step that buffers rows. Upstream operator chains fill `inputs`, one list per side."""

    inputs: Sequence[list[Any]]

    @property
    def node(self) -> Node: ...

    def process(self, stream_time_ms: int) -> None:
        """Process the buffered rows and emit any immediate results."""
        ...


class OperatorStage:
    """A stage that feeds an operator, and passes on what it emits or finds late.

    Downstream of steps that hold rows back, its time trails the task's by `delay_ms`. That time
    advances only at a commit, after those steps have emitted their rows.
    """

    def __init__(
        self,
        node: OperatorNode,
        context: StepContext,
        then: Continue,
        *,
        delay_ms: int | None,
        late: Sequence[Late],
        partly_late: LateRecords,
        counts: Counter[Outcome],
        drops: Drops,
        old_records: OldRecords,
        is_off: bool,
        order: OrderWatch | None,
        on_failure: OnFailure,
    ) -> None:
        """`late` has one function for each side. A step that `is_off` leaves its store alone."""
        self.node = node
        self.is_off = is_off
        self.operator = Operator() if is_off else node.build(context)
        self.inputs: Sequence[list[Any]] = tuple([] for _ in late)
        self.now_ms = context.now_ms
        self.held_ms: int | None = None
        """A stream time that it does not get beyond, while it takes earlier records."""
        self.end_ms: int | None = None
        """A stream time that it has at least, because its input has ended."""
        self.delay_ms = delay_ms
        self.on_due: Callable[[], None] = lambda: None
        """Called when its operator begins or ceases to have results that are `due`."""
        self.on_late: Callable[[], None] | None = None
        """If it is set, it is called for records that came too late."""
        self.before_publishing: Callable[[Flushed], None] | None = None
        """If it is set, it may replace all that the operator has flushed; see `StagedRows`."""
        self.warns = True
        self._advanced_ms = self._due_until_ms = self.now_ms
        """The times of the last `advance` whose results are all emitted, and of the one after it."""
        self._due_count = 0
        """How many results of the latter are emitted."""
        self._then = node.emitter(then)
        self._late = late
        self._order = order
        self._needs = node.in_view.needs if node.in_view else None
        self._on_failure = on_failure
        self._partly_late = partly_late
        self._warnings = [
            handler for handler in (*late, partly_late) if isinstance(handler, LateRecords)
        ]
        self._counts = counts
        self._drops = drops
        self._context = context
        self._old_records = old_records
        self._erased = Flushed()
        """The deletes of `erase` that the operator does not write itself."""
        self._early = Flushed()
        """What `flush_early` has left for the commit."""
        self._row_bytes = self.operator.row_bytes(())
        self.memory_user = context.app, node.name, context.partition
        self._log_form = None if is_off else node.log_form(context)

    def hold(self, *, held_ms: int | None, end_ms: int | None) -> None:
        """Set `held_ms` and `end_ms`."""
        self.held_ms = held_ms
        self.end_ms = end_ms
        self.operator.is_held = held_ms is not None
        self.operator.has_ended = end_ms is not None

    def process(self, stream_time_ms: int) -> None:
        if (end_ms := self.end_ms) is not None:
            stream_time_ms = max(stream_time_ms, end_ms)
            for rows in self.inputs:  # They come round a loop, and must not open a window again.
                rows[:] = [
                    (*row[:ROW_STREAM_TIME], max(row[ROW_STREAM_TIME], end_ms), *row[ROW_HEADERS:])
                    for row in rows
                ]
        if (held_ms := self.held_ms) is not None:
            stream_time_ms = min(stream_time_ms, held_ms)
            for rows in self.inputs if self.delay_ms is None else ():
                rows[:] = [
                    (*row[:ROW_STREAM_TIME], min(row[ROW_STREAM_TIME], held_ms), *row[ROW_HEADERS:])
                    for row in rows
                ]
        if self.delay_ms is None:
            self.now_ms = stream_time_ms
        operator = self.operator
        for side, rows in enumerate(self.inputs):
            if rows:
                self._counts["records"] += len(rows)
                if self.delay_ms is not None:
                    now = (self.now_ms,)
                    rows[:] = [row[:ROW_STREAM_TIME] + now + row[ROW_HEADERS:] for row in rows]
                if len(kept := self._old_records.without_old(self.node, rows, side)) < len(rows):
                    self._counts["dropped"] += len(rows) - len(kept)
                    rows[:] = kept
                if self._needs is not None:
                    self._fail_unfit(rows, self._needs)
                if self._order is not None:
                    self._order.see(rows, len(rows))
                if self.on_late is not None and self._has_missed(rows):
                    self.on_late()
                self._feed(rows, side)
        if operator.due is None:
            self._advance()
        if operator.dropped_count:
            keyless = (
                row[ROW_MESSAGE] for rows in self.inputs for row in rows if row[ROW_KEY] is None
            )
            self._drops.in_operator(self.node, operator.dropped_count, next(keyless, None))
            operator.dropped_count = 0
        if operator.unmatched_count:
            self._counts["unmatched"] += operator.unmatched_count
            operator.unmatched_count = 0
        for rows in self.inputs:
            rows.clear()

    def limit_rows_to(self, time_ms: int) -> None:
        """Let no buffered row be judged by a later stream time than this."""
        for rows in self.inputs:
            if rows and max(map(itemgetter(ROW_STREAM_TIME), rows)) > time_ms:
                # The type of the time may say that the row is too far ahead.
                rows[:] = [
                    (
                        *row[:ROW_STREAM_TIME],
                        type(row[ROW_STREAM_TIME])(min(row[ROW_STREAM_TIME], time_ms)),
                        *row[ROW_HEADERS:],
                    )
                    for row in rows
                ]

    def _feed(self, rows: list[Any], side: int) -> None:
        operator = self.operator
        given: Iterable[Row] = rows
        for watch in operator.watchers.values():
            given = watch(given)
        if results := operator.process(given, side):
            self._then(results)
        if operator.late or operator.partly_late:
            self._put_late_aside(side)

    def _has_missed(self, rows: Sequence[Row]) -> bool:
        behind_ms = self.node.time.missed_after_ms
        return behind_ms is not None and any(
            row[ROW_TIMESTAMP] + behind_ms < row[ROW_STREAM_TIME] for row in rows
        )

    def _fail_unfit(self, rows: list[Any], needs: RecordNeeds) -> None:
        """Take out the rows that do not meet the needs."""
        lacks_keys = needs.has_key and not all(map(itemgetter(ROW_KEY), rows))
        if lacks_keys or min(map(itemgetter(ROW_TIMESTAMP), rows), default=inf) < needs.earliest_ms:
            judged = [(row, needs.error_of(row[ROW_KEY], row[ROW_TIMESTAMP])) for row in rows]
            rows[:] = [row for row, error in judged if error is None]
            for row, error in judged:
                if error is not None:
                    self._on_failure(error, row)

    def _advance(self) -> None:
        results = self.operator.advance(self.now_ms)
        if self.operator.due is None:
            self._advanced_ms = self.now_ms
        else:
            self._begin_due(len(results or ()))
        if results:
            self._then(results)

    # Results that fall due together

    def _begin_due(self, count: int) -> None:
        self._due_until_ms = self.now_ms
        self._due_count = count
        self.on_due()

    def _end_due(self) -> None:
        self._advanced_ms = self._due_until_ms
        self.on_due()

    def emit_due(self, limit: int) -> None:
        """Take a step of the work that its operator has left for later, and pass on the results."""
        results = self.operator.take_due(limit)
        self._due_count += len(results)
        if self.operator.due is None:
            self._end_due()
        if results:
            self._then(results)

    def due_progress(self) -> tuple[int, int, int]:
        """The time, the end and the count of its `DueResults`."""
        if self.operator.due is None:
            return self.now_ms + (self.delay_ms or 0), self.now_ms, 0
        return self._advanced_ms + (self.delay_ms or 0), self._due_until_ms, self._due_count

    def resume_due(self, until_ms: int, count: int) -> None:
        """Go on where the task's last commit has left off."""
        self.now_ms = self._due_until_ms = until_ms
        self._due_count = count
        self.operator.resume_due(until_ms, count)

    # Other work

    def prepare_groups(self, batch: ColumnBatch, fold: GroupFold) -> Callable[[], None]:
        """The function that folds a batch in. Preparing may raise anything, and changes nothing.

        Records that are late, fail, or have no key or an erased one wait for `process`, as rows.
        """
        if self._needs is not None and min(batch.times) < self._needs.earliest_ms:
            raise ValueError("a record is too early")
        node = self.node
        seen = batch.without_keys(self._old_records.erased_keys(self.node))
        operator = self.operator
        note_records = None
        if isinstance(operator, KeyTimeTable):
            clocks, note_records = operator.clocks_of(seen.keys, seen.times)
            seen = replace(seen, clocks=clocks)
        elif self.delay_ms is not None:
            seen = replace(seen, clocks=[self.now_ms] * len(batch))
        elif (held_ms := self.held_ms) is not None:
            seen = replace(
                seen,
                clocks=[clock_ms if clock_ms < held_ms else held_ms for clock_ms in batch.clocks],
            )
        elif (end_ms := self.end_ms) is not None:
            seen = replace(seen, clocks=[max(clock_ms, end_ms) for clock_ms in batch.clocks])
        groups, rest = seen.groups(node.window, *fold.columns(batch))

        def apply() -> None:
            if self._order is not None and not rest:
                rows = zip(batch.keys, batch.values, batch.times, repeat(None))
                self._order.see(rows, len(batch))
            if note_records is not None:
                note_records()
            if failed := operator.process_groups(groups, fold.update):
                rest.extend(seen.places_of(node.window, failed))
            self._counts["records"] += len(batch) - len(rest)
            for index in sorted(rest):
                row = batch.row(index, has_value=node.reads_values)
                if isinstance(operator, KeyTimeTable) and seen.keys[index] is not None:
                    row = operator.judged(row, seen.clocks[index])
                self.inputs[0].append(row)

        return apply

    def fire_wall_timers(self, until_ms: int, stream_time_ms: int, limit: int) -> int:
        """Call the step for at most `limit` wall-clock timers that are due; return how many."""
        count = 0
        for results in islice(self.operator.fire_wall_timers(until_ms, stream_time_ms), limit):
            if results:
                self._then(results)
            count += 1
        return count

    def erase(
        self,
        rows: Mapping[bytes, bytes],
        keys: Collection[bytes],
        layout: StoreLayout,
        time_ms: int,
    ) -> None:
        """Take the data of these keys out of these stored rows; see `Operator.erase`."""
        name = self.node.name
        stores = self._context.stores
        if not self.operator.erase(rows.keys(), time_ms):
            for row_key, stored in rows.items():
                rest = layout.value_without(row_key, without_timestamp(stored), keys)
                self._erased.changes.append((row_key, rest and pack_value(time_ms, rest)))
                self._erased.changelog.append((layout.changelog_key(row_key), rest, time_ms))
            without = WithoutRows(stores[name], dict(self._erased.changes))
            self._build_on({**stores, name: without}, self.now_ms)

    def build_again(self) -> None:
        """Make a new operator, because the store has changed. The old one must not have run."""
        is_due = self.operator.due is not None
        self._build_on(self._context.stores, self._context.now_ms)
        if is_due:
            self.operator.resume_due(self._due_until_ms, self._due_count)

    def _build_on(self, stores: Mapping[str, Store], now_ms: int) -> None:
        before = self.operator
        self.operator = self.node.build(replace(self._context, stores=stores, now_ms=now_ms))
        self.operator.join_time_ms = before.join_time_ms
        self.hold(held_ms=self.held_ms, end_ms=self.end_ms)

    @property
    def needs_commit(self) -> bool:
        """Whether it has rows left to delete."""
        return self.operator.is_expiring

    def to_log_form(self, flushed: Flushed) -> None:
        """See `LogForm.write`."""
        if self._log_form is not None:
            self._log_form.write(flushed, self.now_ms)

    def catch_up(self, stream_time_ms: int) -> None:
        """After `process`, in a flush: the earlier steps have emitted, so a time that trails moves on."""
        if self.end_ms is not None:
            stream_time_ms = max(stream_time_ms, self.end_ms)
        if self.held_ms is not None:
            stream_time_ms = min(stream_time_ms, self.held_ms)
        if self.delay_ms is not None:
            self.now_ms = delayed_ms(stream_time_ms, self.delay_ms)
            self.process(stream_time_ms)

    def flush_early(self) -> None:
        """Emit the updates now, and keep the changes for the commit; see `Node.may_flush_early`."""
        flushed = self.operator.flush()
        self._early.changes += flushed.changes
        self._early.changelog += flushed.changelog
        if flushed.updates:
            self._then(flushed.updates)

    def dirty_count(self) -> int:
        """How many rows the next commit writes, at most."""
        return self.operator.dirty_count() + len(self._early.changes)

    def flush(self) -> Flushed:
        """After `catch_up`: emit updates, and return the changes for the commit to write.

        Raises:
            NotStorableError: a function gave a state that does not fit its annotation.
        """
        had_due = self.operator.due is not None
        try:
            flushed = self.operator.flush()
        except ENCODING_ERRORS as error:
            if isinstance(self.node, UserStateNode):
                raise NotStorableError("state", self.node.name, error) from error
            raise
        if self.operator.due is not None and not had_due:
            self._begin_due(0)
        elif had_due and self.operator.due is None:
            self._end_due()
        if self._early.changes:
            early = self._early
            self._early = Flushed()
            flushed.changes = list(dict(early.changes + flushed.changes).items())
            latest = {row[CHANGELOG_KEY]: row for row in early.changelog + flushed.changelog}
            flushed.changelog = list(latest.values())
        if flushed.changes:
            self._row_bytes = self.operator.row_bytes(flushed.changes)
        flushed.changes[:0] = self._erased.changes
        flushed.changelog[:0] = self._erased.changelog
        self.to_log_form(flushed)
        if self.operator.after_flush is not None:
            self.operator.after_flush(flushed, self.now_ms)
        if self.before_publishing is not None:
            self.before_publishing(flushed)
        if flushed.updates:
            self._then(flushed.updates)
        return flushed

    def expiry_ms(self, stream_time_ms: int) -> int:
        """The time by which its retention counts. The end of the input does not move it."""
        if self.end_ms is None:
            return self.now_ms
        return min(self.now_ms, delayed_ms(stream_time_ms, self.delay_ms))

    def written(self, stream_time_ms: int, memory: StateMemory, shrink: Callable[[], None]) -> None:
        """The commit is done. The row cache is resized to fit the memory budget; see `MemoryUse`."""
        for warning in self._warnings if self.warns else ():
            warning.maybe_warn()
        if self._erased.changes:
            self._erased = Flushed()
            self._build_on(self._context.stores, self.now_ms)
        operator = self.operator
        row_bytes = self._row_bytes
        if (count := operator.cached_count()) is None:
            operator.cache_entries = memory.rows(row_bytes)
        else:
            self._report(memory, shrink)
            scale = operator.cache_scale
            operator.cache_entries = memory.allowed_rows(self.memory_user, row_bytes, scale=scale)
        operator.written(self.expiry_ms(stream_time_ms))
        if count is None or count > operator.cache_entries // 2:
            self._report(memory, shrink)

    def dirty_bytes(self) -> int:
        """An estimate of the memory that its changes since the last commit take."""
        return self.dirty_count() * self._row_bytes

    def _report(self, memory: StateMemory, shrink: Callable[[], None]) -> None:
        """Tell the budget what its operator has in memory."""
        if (count := self.operator.cached_count()) is None:
            count = memory.rows(self._row_bytes) if self.node.has_store else 0
            shrink = _keep_all
        use = MemoryUse(
            self.node.name, count * self._row_bytes, self.operator.pinned_bytes(), shrink
        )
        memory.report(self.memory_user, use)

    def _put_late_aside(self, side: int) -> None:
        late = self.operator.late
        partly_late = self.operator.partly_late
        if self.on_late is not None:
            self.on_late()
        if late:
            self._counts["late"] += record_count(late)
            self._late[side](late)
            late.clear()
        if partly_late:
            self._partly_late(partly_late)
            partly_late.clear()


def delayed_ms(stream_time_ms: int, delay_ms: int | None) -> int:
    """The time of a stage; -1 before any record."""
    return max(-1, stream_time_ms - (delay_ms or 0))


def _keep_all() -> None:
    """In place of `shrink`, for an operator without a cache."""
