"""Stages: the steps of a task that buffer rows (tables, joins, async steps) and emit results."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice
from typing import Any, Protocol

from flowlog.streams.operators.rate_limit import RateLimit
from flowlog.streams.operators.rows import RIGHT, Row
from flowlog.streams.operators.timers import StreamTimers, WallClockTimers
from flowlog.streams.operators.window_rows import ExpiredRows
from flowlog.streams.serdes.round_trip import ENCODING_ERRORS, NotStorableError
from flowlog.streams.state.budget import USUAL_ROW_BYTES, StateMemory, row_bytes
from flowlog.streams.state.entry import Flushed
from flowlog.streams.topology.nodes import Node, UserStateNode
from flowlog.streams.topology.progress import EVERYTHING
from flowlog.streams.topology.table_rows import NO_FOREIGN_KEY

Continue = Callable[[Sequence[Any]], None]
"""Runs the segment after a stage over rows."""

Late = Callable[[Sequence[Row]], None]
"""Handles late rows."""


class TaskStage(Protocol):
    """A step that buffers rows. Upstream segments fill `inputs`, one list per side."""

    inputs: Sequence[list[Any]]

    def process(self, stream_time_ms: int) -> None:
        """Process the buffered rows and emit any immediate results."""
        ...


class StoreStage:
    """A step with a store; emits its changes at commit."""

    def __init__(self, table: Any, then: Continue, *, sides: int = 1) -> None:
        """`table` is the operator; see `flowlog.streams.operators`."""
        self.inputs: Sequence[list[Row]] = tuple([] for _ in range(sides))
        self.table = table
        self.keyless: Any = None
        """A message that was left out because it has no key."""
        self._then = then
        self._row_bytes = USUAL_ROW_BYTES

    def process(self, stream_time_ms: int) -> None:
        for side, rows in enumerate(self.inputs):
            if rows:
                dropped_count = self.table.dropped_count
                self._take(side, rows)
                if self.table.dropped_count != dropped_count:
                    self.keyless = next((row[3] for row in rows if row[0] is None), None)
                rows.clear()

    def flush(self, node: Node) -> Flushed:
        """Emit updates, and return the changes for the commit to write."""
        flushed: Flushed = (
            _flush_states(self.table, node)
            if isinstance(node, UserStateNode)
            else self.table.flush()
        )
        if flushed.changes:
            self._row_bytes = row_bytes(flushed.changes)
        self._emit(flushed.updates)
        return flushed

    def written(self, stream_time_ms: int) -> None:
        """The commit is done."""
        self.table.written()

    def fit_into(self, memory: StateMemory) -> None:
        """Resize the row cache to fit the memory budget, from the next commit on."""
        self.table.cache_entries = memory.rows(self._row_bytes)

    def _take(self, side: int, rows: Sequence[Row]) -> None:
        self.table.process(rows)

    def _emit(self, results: Sequence[Any]) -> None:
        if results:
            self._then(results)


def _flush_states(table: Any, node: UserStateNode) -> Flushed:
    """Raises NotStorableError if a function gave a state that does not fit its annotation."""
    try:
        flushed: Flushed = table.flush()
    except ENCODING_ERRORS as error:
        raise NotStorableError("state", node.name, error) from error
    return flushed


class TableStage(StoreStage):
    """A table with one value per key, which others can look up."""

    rate_limit: RateLimit | None = None
    history: HistoryStage | None = None
    _stream_time_ms = -1

    def process(self, stream_time_ms: int) -> None:
        super().process(stream_time_ms)
        self._stream_time_ms = stream_time_ms

    def _emit(self, results: Sequence[Any]) -> None:
        if self.rate_limit is not None:
            results = self.rate_limit.exchange(results, self._stream_time_ms)
        super()._emit(results)

    def _take(self, side: int, rows: Sequence[Row]) -> None:
        if self.history is None or not self.history.is_needed():
            self.table.process(rows)
            return
        for row in rows:
            if row[0] is not None:
                self.history.table.keep(row[0], row[2])
            self.table.process((row,))

    def value_of(self, key: bytes | None) -> Any:
        """The key's value as of now, committed or not; None if it has none."""
        return None if key is None else self.table.value_of(key)[0]


class EachRowStage(TableStage):
    """The table of a topic that emits each row at once."""

    def _take(self, side: int, rows: Sequence[Row]) -> None:
        super()._take(side, rows)
        self._emit(self.table.take_updates())


class HistoryStage(StoreStage):
    """Keeps a table's earlier rows while records for it may still be in flight."""

    def __init__(self, table: Any, then: Continue, is_needed: Callable[[], bool]) -> None:
        super().__init__(table, then, sides=0)
        self.is_needed = is_needed

    def process(self, stream_time_ms: int) -> None:
        self.table.forget(stream_time_ms if self.is_needed() else EVERYTHING)


class ExpiringStage(TableStage):
    """A table whose keys expire."""

    def process(self, stream_time_ms: int) -> None:
        super().process(stream_time_ms)
        self.table.advance(stream_time_ms)

    def value_at(self, key: bytes | None, stream_time_ms: int) -> Any:
        """The key's value as of a stream time; None if it has none."""
        return None if key is None else self.table.value_at(key, stream_time_ms)[0]


class WindowRowsStage(TableStage):
    """A table whose rows are windows. It deletes the expired ones without emitting that."""

    def __init__(self, table: Any, then: Continue, expired: ExpiredRows, *, sides: int = 1) -> None:
        super().__init__(table, then, sides=sides)
        self._expired = expired
        self._expired_keys: list[bytes] = []

    def flush(self, node: Node) -> Flushed:
        flushed = super().flush(node)
        for key in self._expired_keys:  # They may stay in the cache: nothing asks for them again.
            flushed.changes.append((key, None))
            flushed.changelog.append((key, None, self._stream_time_ms))
        self._expired_keys = []
        return flushed

    def written(self, stream_time_ms: int) -> None:
        super().written(stream_time_ms)
        self._expired_keys = self._expired.find(stream_time_ms)


class ForeignKeyJoinStage(TableStage):
    """The result table of a foreign-key join, built from subscription responses."""

    def process(self, stream_time_ms: int) -> None:
        super().process(stream_time_ms)
        self.table.advance(stream_time_ms)


class SubscriptionsStage(StoreStage):
    """One side of a foreign-key join: responds to the other table's subscriptions at commit."""

    def _take(self, side: int, rows: Sequence[Row]) -> None:
        if side == RIGHT:
            self.table.process_updates(rows)
            return
        self.table.process(
            (None, *row[1:]) if row[0] and row[0].startswith(NO_FOREIGN_KEY) else row
            for row in rows
        )


class StatefulStage(StoreStage):
    """A step with per-key state; emits its results at once. Timers fire without records too."""

    def __init__(
        self,
        table: Any,
        then: Continue,
        timers: StreamTimers | None,
        wall_timers: WallClockTimers | None,
    ) -> None:
        super().__init__(table, then)
        self._timers = timers
        self.wall_timers = wall_timers
        self._stream_time_ms = -1

    def process(self, stream_time_ms: int) -> None:
        self._stream_time_ms = stream_time_ms
        super().process(stream_time_ms)
        if self._timers is not None:
            self._take(0, ())

    def fire_wall_timers(self, until_ms: int, stream_time_ms: int, limit: int) -> int:
        """Call the step for at most `limit` wall-clock timers that are due; return how many."""
        assert self.wall_timers is not None
        count = 0
        for record in islice(self.wall_timers.until(until_ms, stream_time_ms), limit):
            self._emit(self.table.process_records((record,)))
            count += 1
        return count

    def _take(self, side: int, rows: Any) -> None:
        if self._timers is not None:
            rows = self._timers.among(rows, self._stream_time_ms)
        self._emit(self.table.process_records(rows))


class TimedStage(StoreStage):
    """A step that also emits as time advances: closed windows, unmatched join records.

    Rows that are too late go to `late`, by side.
    """

    def __init__(self, table: Any, then: Continue, late: Sequence[Late], *, now_ms: int) -> None:
        """`now_ms` is its own time, as of the last commit."""
        super().__init__(table, then, sides=len(late))
        self._late = late
        self.now_ms = now_ms

    def process(self, stream_time_ms: int) -> None:
        super().process(stream_time_ms)
        self.now_ms = stream_time_ms
        self._emit(self.table.advance(stream_time_ms))

    def _take(self, side: int, rows: Sequence[Row]) -> None:
        super()._take(side, rows)
        self._put_late_aside(side)

    def _put_late_aside(self, side: int) -> None:
        if self.table.late:
            self._late[side](self.table.late)
            self.table.late.clear()


class DelayedStage:
    """Gives a stage its own stream time, downstream of steps that hold rows back.

    That time trails the task's by `delay_ms`. It advances only at commit, after the upstream steps
    have emitted their rows.
    """

    def __init__(self, stage: TaskStage, delay_ms: int, stream_time_ms: int) -> None:
        self.inputs = stage.inputs
        self._stage = stage
        self._delay_ms = delay_ms
        self._now_ms = delayed_ms(stream_time_ms, delay_ms)

    def process(self, stream_time_ms: int) -> None:
        now = (self._now_ms,)
        for rows in self.inputs:
            rows[:] = [row[:4] + now + row[5:] for row in rows]
        self._stage.process(self._now_ms)

    def catch_up(self, stream_time_ms: int) -> None:
        """Advance time, once the upstream steps are flushed and their rows processed."""
        self._now_ms = delayed_ms(stream_time_ms, self._delay_ms)
        self._stage.process(self._now_ms)


def delayed_ms(stream_time_ms: int, delay_ms: int | None) -> int:
    """The time of a stage; -1 before any record."""
    return max(-1, stream_time_ms - (delay_ms or 0))


class WindowStage(TimedStage):
    """A table with windows."""

    def __init__(
        self, table: Any, then: Continue, late: Late, *, partly_late: Late, now_ms: int
    ) -> None:
        super().__init__(table, then, [late], now_ms=now_ms)
        self._partly_late = partly_late

    def _put_late_aside(self, side: int) -> None:
        super()._put_late_aside(side)
        if self.table.partly_late:
            self._partly_late(self.table.partly_late)
            self.table.partly_late.clear()

    def written(self, stream_time_ms: int) -> None:
        self.table.written(self.now_ms)


class StreamJoinStage(TimedStage):
    """A stream-stream join; emits matches immediately."""

    def _take(self, side: int, rows: Sequence[Row]) -> None:
        self._emit(self.table.process(side, rows))
        self._put_late_aside(side)
