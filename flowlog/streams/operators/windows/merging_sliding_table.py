"""Fast sliding windows: a record in many windows is aggregated (folded) once, not into each.

Only for folds whose parts merge exactly. Such records gather by their timestamps. They make their windows at
once, but are merged into them only when a window closes, or at the commit.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable
from operator import attrgetter
from typing import Any, Final

from flowlog.streams.operators.fold import Fold
from flowlog.streams.operators.rows import (
    ROW_MESSAGE,
    ROW_STREAM_TIME,
    ROW_TIMESTAMP,
    ROW_VALUE,
    Row,
)
from flowlog.streams.records import UNSET
from flowlog.streams.state.entry import Flushed, Update

from .sliding_table import SlidingTable
from .span_table import Span

MANY_WINDOWS: Final = 8
"""A key with fewer is folded directly."""

_START: Final = attrgetter("start_ms")


class Gathered:
    """The records of one key that are not merged into all their windows yet."""

    def __init__(self, fold: Fold, spans: Iterable[Span]) -> None:
        assert fold.merge is not None, fold.name
        self.states: dict[int, Any] = {}
        self.times: list[int] = []
        """The keys of `states`, in order."""
        self.all_times = sorted({span.timestamp_ms for span in spans})
        """With those of the key's earlier records."""
        self.changed_starts = range(0)
        """The windows that start here are dirty."""
        self.before: dict[Span, tuple[Any, int]] = {}
        """For the windows that are merged, their state and timestamp without these records."""
        self._init = fold.init
        self._merge = fold.merge
        self._suffixes: list[Any] = []
        self._middle = self._end = 0
        self._rest: Any = None

    def add(self, timestamp_ms: int, state: Any) -> None:
        if timestamp_ms not in self.states:
            insort(self.times, timestamp_ms)
            insort(self.all_times, timestamp_ms)
        self.states[timestamp_ms] = state

    def merge_into(self, span: Span, state: Any) -> None:
        """Give a window its records, besides its own state. It is cheap for windows in their order.

        The records before `_middle` have one state for each suffix, and those up to `_end` have one together.
        No record may be added before the end of a window that was merged.
        """
        init = self._init
        merge = self._merge
        times = self.times
        first = bisect_left(times, span.start_ms)
        end = bisect_right(times, span.end_ms)
        if first == end:
            return
        if not self._middle - len(self._suffixes) <= first < self._middle or end < self._end:
            self._rest = init()
            self._suffixes = []
            self._middle = end
            self._end = end
            later = init()
            for timestamp_ms in reversed(times[first:end]):
                later = merge(merge(init(), self.states[timestamp_ms]), later)
                self._suffixes.append(later)
        for timestamp_ms in times[self._end : end]:
            self._rest = merge(self._rest, self.states[timestamp_ms])
        self._end = end
        self.before[span] = state, span.timestamp_ms
        own = init() if state is UNSET else merge(init(), state)
        span.value = merge(merge(own, self._suffixes[self._middle - 1 - first]), self._rest)
        span.timestamp_ms = max(span.timestamp_ms, times[end - 1])


class MergingSlidingTable(SlidingTable):
    """One partition of a table with sliding windows, emitted per commit or when they close."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        assert self._fold.merges_exactly, f"{self._fold.name}: parts would not add up"
        assert not self._notes_changes, "partial aggregates cannot emit single changes"
        self._gathered: dict[bytes, Gathered] = {}

    def _add(self, key: bytes, row: Row, open_from_ms: int) -> None:
        spans = self._spans.get(key, [])
        gathered = self._gathered.get(key)
        timestamp_ms = row[ROW_TIMESTAMP]
        if timestamp_ms < max(open_from_ms, self._size_ms) or not (
            gathered or self._has_many(spans, timestamp_ms)
        ):
            self._merge_all(key)
            super()._add(key, row, open_from_ms)
            return
        if gathered is None:
            gathered = self._gathered[key] = Gathered(self._fold, spans)
        try:
            if self._fold.bind is not None:
                self._fold.bind(row[ROW_MESSAGE], key, timestamp_ms)
            state = self._fold.next_state(gathered.states.get(timestamp_ms, UNSET), row[ROW_VALUE])
        except Exception as error:
            self._on_failure(error, row)
            return
        changed = [
            self._visible(key, start_ms, gathered)
            for start_ms in self._starts_made(timestamp_ms, gathered.all_times)
        ]
        gathered.add(timestamp_ms, state)
        changed += self._newly_changed(spans, timestamp_ms, gathered)
        for span in sorted(filter(None, changed), key=_START):
            self._has_changed(span, row[ROW_STREAM_TIME])

    def _has_many(self, spans: list[Span], timestamp_ms: int) -> bool:
        from_ms = timestamp_ms - self._size_ms
        return len(spans) >= MANY_WINDOWS and spans[-MANY_WINDOWS].start_ms >= from_ms

    def _starts_made(self, timestamp_ms: int, times: list[int]) -> list[int]:
        """Like `_wanted`, for a record that misses no window."""
        starts = [timestamp_ms - self._size_ms]
        before = bisect_left(times, timestamp_ms)
        if before and times[before - 1] + 1 + self._size_ms >= timestamp_ms:
            starts.append(times[before - 1] + 1)
        after = bisect_right(times, timestamp_ms, before)
        if after < len(times) and times[after] <= timestamp_ms + 1 + self._size_ms:
            starts.append(timestamp_ms + 1)
        return starts

    def _visible(self, key: bytes, start_ms: int, gathered: Gathered) -> Span | None:
        """Make or show a window; None if readers have it already. See `_make`."""
        spans = self._spans.get(key, [])
        index = bisect_left(spans, start_ms, key=_START)
        if index < len(spans) and (span := spans[index]).start_ms == start_ms:
            was_hidden = span.is_hidden
            span.is_hidden = False
            return span if was_hidden else None
        span = Span(key, start_ms, start_ms + self._size_ms)
        if index:
            last = spans[index - 1]
            state, timestamp_ms = gathered.before.get(last) or (None, last.timestamp_ms)
            if timestamp_ms >= start_ms:
                span.value = self._copy(self._state_of(last) if state is None else state)
                span.timestamp_ms = timestamp_ms
        self._insert(span)
        return span

    def _newly_changed(
        self, spans: list[Span], timestamp_ms: int, gathered: Gathered
    ) -> list[Span]:
        """The windows of a record, except those that the last records were in."""
        begin = timestamp_ms - self._size_ms
        end = timestamp_ms + 1
        known = gathered.changed_starts
        if known and begin <= known.stop and known.start <= end:
            new = (begin, known.start), (known.stop, end)
            gathered.changed_starts = range(min(begin, known.start), max(end, known.stop))
        else:
            new = ((begin, end), (0, 0))
            gathered.changed_starts = range(begin, end)
        return [
            span
            for low, high in new
            if low < high
            for span in spans[
                bisect_left(spans, low, key=_START) : bisect_left(spans, high, key=_START)
            ]
        ]

    def _merge_all(self, key: bytes) -> None:
        if (gathered := self._gathered.pop(key, None)) is not None:
            for span in self._spans.get(key, ()):
                if span.is_dirty and span not in gathered.before:
                    gathered.merge_into(span, self._state_of(span))

    def _list_again(self, span: Span) -> None:
        self._merge_all(span.key)  # What has gathered does not know this window's records.
        super()._list_again(span)

    def _last(self, span: Span) -> Update:
        if (gathered := self._gathered.get(span.key)) is not None:
            gathered.merge_into(span, self._state_of(span))
        return super()._last(span)

    def flush(self) -> Flushed:
        for key in list(self._gathered):
            self._merge_all(key)
        return super().flush()
