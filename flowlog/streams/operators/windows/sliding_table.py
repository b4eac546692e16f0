"""Folds records into sliding windows, by the rules of Kafka Streams' SlidingWindows.

A record at t makes two windows, as far as they hold records: [t - size, t] and [t + 1, t + 1 + size].
It is folded into every open window of its key that it falls into.

A new window begins as a copy of the last one that starts before it. Of the records since its own
start both hold the same, because any record that told them apart would have made a window in
between. That needs one thing more: where a record is too late for the window that ends with it, but
not for others, a hidden window stands in that window's place, ending where windows begin to be open.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from operator import attrgetter
from typing import Any, Final

from flowlog.streams.operators.fold import Fold
from flowlog.streams.operators.rows import LEFT, Row
from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.store import Store
from flowlog.streams.windows.emit import When
from flowlog.streams.windows.keys import pack_start
from flowlog.streams.windows.kinds import SlidingWindow

from .span_table import Span, SpanTable

_START: Final = attrgetter("start_ms")


class SlidingTable(SpanTable):
    """One partition of a table with sliding windows."""

    def __init__(
        self, store: Store, serde: Serde[Any], fold: Fold, window: SlidingWindow, **options: Any
    ) -> None:
        if fold.needs_guard:  # The guard must see the refusal, to undo the call.
            fold = replace(fold, function=partial(_without_deletes, fold))
        super().__init__(store, serde, fold, window, needed_ms=window.size_ms + 1, **options)
        self._size_ms = window.size_ms

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        """Fold the rows in; late ones are added to `late`, failing ones go to `on_failure`."""
        for row in self._with_near_windows(rows):
            key, _, timestamp_ms, _, stream_time_ms = row
            if key is None:
                self.dropped_count += 1
            elif timestamp_ms < 0 or timestamp_ms + self._size_ms < stream_time_ms - self._wait_ms:
                self.late.append(row)
            else:
                if max(timestamp_ms, self._size_ms) < stream_time_ms - self._wait_ms:
                    self.partly_late.append(row)
                self._add(key, row, stream_time_ms - self._wait_ms)

    def _near_bounds(self, timestamp_ms: int, open_from_ms: int) -> tuple[int, int]:
        return timestamp_ms - self._size_ms - 1, timestamp_ms + 1

    def _add(self, key: bytes, row: Row, open_from_ms: int) -> None:
        """Fold a row into the windows it falls into, including those that it creates."""
        _, _, timestamp_ms, _, stream_time_ms = row
        spans = self._spans.get(key, [])
        first = bisect_left(spans, timestamp_ms - 2 * self._size_ms - 1, key=_START)
        near = spans[first : bisect_right(spans, timestamp_ms + 1, lo=first, key=_START)]
        wanted = self._wanted(near, timestamp_ms, open_from_ms)
        known = {span.start_ms for span in near}
        created = [self._make(key, start_ms, near) for start_ms in wanted if start_ms not in known]
        containing = [
            span
            for span in (*near, *created)
            if span.start_ms <= timestamp_ms <= span.end_ms and span.end_ms >= open_from_ms
        ]
        for span in containing:
            self._state_of(span)
        try:
            states = self._next_states(containing, row)
            _refuse_deletes(self._fold, states)
        except Exception as error:
            self._on_failure(error, row)
            return
        for span, state in zip(containing, states, strict=True):
            span.value = state
            span.timestamp_ms = max(span.timestamp_ms, timestamp_ms)
        for span in created:
            self._insert(span)
        changed = {*containing, *created}
        for span in sorted((*near, *created), key=_START):
            if span.is_hidden and wanted.get(span.start_ms, False):
                span.is_hidden = False
                changed.add(span)
            if span in changed:
                self._has_changed(span, stream_time_ms)
                if self._emit.when is When.CHANGE and not span.is_hidden:
                    self._note_change(self._readers_key(span), span)

    def _wanted(self, near: list[Span], timestamp_ms: int, open_from_ms: int) -> dict[int, bool]:
        """The starts of the windows that a record makes, and whether readers see them."""
        size_ms = self._size_ms
        wanted: dict[int, bool] = {}
        start_ms = max(0, timestamp_ms - size_ms)
        if start_ms + size_ms >= open_from_ms:
            wanted[start_ms] = True
        else:
            wanted[open_from_ms - size_ms] = False
        # The record before it may have had none after it so far.
        earlier = [span.timestamp_ms for span in near if span.timestamp_ms < timestamp_ms]
        start_ms = max(earlier, default=-1) + 1
        if start_ms > 0 and start_ms + size_ms >= max(timestamp_ms, open_from_ms):
            wanted[start_ms] = True
        if near and near[-1].timestamp_ms > timestamp_ms:
            wanted[timestamp_ms + 1] = True
        return wanted

    def _make(self, key: bytes, start_ms: int, near: list[Span]) -> Span:
        """A window as it would be without the current record."""
        created = Span(key, start_ms, start_ms + self._size_ms)
        created.is_hidden = True  # until the record is in it
        before = [span for span in near if span.start_ms < start_ms]
        if before and before[-1].timestamp_ms >= start_ms:
            created.value = self._copy(self._state_of(before[-1]))
            created.timestamp_ms = before[-1].timestamp_ms
        return created

    def _readers_key(self, span: Span) -> bytes:
        return span.key + pack_start(span.start_ms)


def _without_deletes(fold: Fold, state: Any, value: Any) -> Any:
    state = fold.function(state, value)
    _refuse_deletes(fold, (state,))
    return state


def _refuse_deletes(fold: Fold, states: Iterable[Any]) -> None:
    for state in states:
        if state is Tombstone:
            raise TypeError(f"{fold.name}: a sliding window cannot be deleted")
