"""Aggregates records in custom windows, whose start and end a function gives.

They are stored like tumbling windows, by start. Each window's end is stored once as well, so that a
task notices when the function no longer gives the windows that it holds.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from flowlog.streams.errors import StateError
from flowlog.streams.operators.fold import Fold
from flowlog.streams.operators.rows import LEFT, Row
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import Flushed, pack_value, without_timestamp
from flowlog.streams.state.store import Store
from flowlog.streams.windows.keys import (
    HIDDEN,
    HIDDEN_BEGIN,
    HIDDEN_END,
    changelog_key_of_store,
    flagged,
    pack_start,
    split_store_key,
    unflagged,
)
from flowlog.streams.windows.kinds import CustomWindow, TumblingWindow
from flowlog.streams.windows.stored import stored_starts

from .window_table import WindowTable


class CustomTable(WindowTable):
    """One partition of a table with custom windows."""

    def __init__(
        self, store: Store, serde: Serde[Any], fold: Fold, window: CustomWindow, **options: Any
    ) -> None:
        """Raises StateError if the store has a window that the function does not give."""
        self._custom = window
        self._ends = {
            split_store_key(unflagged(key))[0]: int(without_timestamp(stored))
            for key, stored in store.scan(HIDDEN_BEGIN, HIDDEN_END)
        }
        self._starts = sorted(self._ends)
        self._last = 0, 0
        self._unwritten: set[int] = set()
        for start_ms, end_ms in self._ends.items():
            _check_unchanged(fold.name, window, start_ms, end_ms)
        for start_ms in set(stored_starts(store)).difference(self._ends):
            with suppress(Exception):  # The function may fail for a window whose end is not stored.
                self._note(start_ms, window.end_of(start_ms))
        # Windows expire as if all were of the longest size.
        longest = TumblingWindow(window.size_ms, window.grace_ms, window.retention_ms)
        super().__init__(store, serde, fold, longest, **options)

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        """Fold the rows in; late ones are added to `late`, failing ones go to `on_failure`."""
        for row in rows:
            key, _, timestamp_ms, _, stream_time_ms = row
            if key is None:
                self.dropped_count += 1
                continue
            try:
                start_ms = self._open_start_of(timestamp_ms, stream_time_ms)
            except Exception as error:
                self._on_failure(error, row)
                continue
            if start_ms is None:
                self.late.append(row)
            else:
                self._fold_into([self._entry(key, start_ms)], row)

    def _open_start_of(self, timestamp_ms: int, stream_time_ms: int) -> int | None:
        """The start of the timestamp's window; None if it is closed.

        The function is asked for every record, so that no result depends on what came before.
        """
        if timestamp_ms < 0:  # a record without a timestamp
            return None
        window = self._custom
        start_ms, end_ms = self._last
        if not (start_ms <= timestamp_ms < end_ms and window.bounds(timestamp_ms) == self._last):
            start_ms, end_ms = window.checked_bounds(timestamp_ms)
            if end_ms + window.grace_ms > stream_time_ms:
                self._note(start_ms, end_ms)
                self._last = start_ms, end_ms
        return start_ms if end_ms + window.grace_ms > stream_time_ms else None

    def _note(self, start_ms: int, end_ms: int) -> None:
        """Add a window unless it is known. Raises ValueError if it overlaps another."""
        if self._ends.get(start_ms) == end_ms:
            return
        index = bisect_left(self._starts, start_ms)
        for other_ms in self._starts[max(0, index - 1) : index + 1]:
            if other_ms < end_ms and start_ms < self._ends[other_ms]:
                raise ValueError(
                    f"the windows [{start_ms}, {end_ms}) and [{other_ms}, {self._ends[other_ms]})"
                    " overlap: each time must be in only one"
                )
        self._starts.insert(index, start_ms)
        self._ends[start_ms] = end_ms
        self._unwritten.add(start_ms)

    def _last_start_ms(self, timestamp_ms: int) -> int:
        index = bisect_left(self._starts, timestamp_ms + 1)
        return (
            self._starts[index - 1]
            if index and timestamp_ms < self._ends[self._starts[index - 1]]
            else -1
        )

    def _close_ms(self, start_ms: int) -> int:
        return self._ends.get(start_ms, start_ms) + self._custom.grace_ms  # none: it has expired

    def _close(self, stream_time_ms: int) -> list[int]:
        closed: list[int] = []
        while (start_ms := self._open.first_start_ms()) is not None:
            if self._close_ms(start_ms) > stream_time_ms:
                break
            closed += self._open.close(wait_ms=0, stream_time_ms=start_ms)
        return closed

    def flush(self) -> Flushed:
        flushed = super().flush()
        if flushed.changelog:  # Its first row must be a state: the stage decodes it as a check.
            for start_ms in sorted(self._unwritten):
                _write_end(flushed, start_ms, b"%d" % self._ends[start_ms])
            self._unwritten.clear()
        expired_count = bisect_left(self._starts, self._expired_before_ms)
        for start_ms in self._starts[:expired_count]:
            _write_end(flushed, start_ms, None)
            del self._ends[start_ms]
            self._unwritten.discard(start_ms)
        del self._starts[:expired_count]
        return flushed


def _write_end(flushed: Flushed, start_ms: int, end: bytes | None) -> None:
    key = flagged(pack_start(start_ms), HIDDEN)
    flushed.changes.append((key, None if end is None else pack_value(start_ms, end)))
    flushed.changelog.append((changelog_key_of_store(key), end, start_ms))


def _check_unchanged(table: str, window: CustomWindow, start_ms: int, end_ms: int) -> None:
    try:
        bounds = window.checked_bounds(start_ms)
        change = "" if bounds == (start_ms, end_ms) else f"is now [{bounds[0]}, {bounds[1]})"
    except Exception as error:
        change = f"now fails: {error}"
    if change:
        raise StateError(
            f"table {table}: its windows changed: [{start_ms}, {end_ms}) is stored, and {change}",
            code="STATE_TYPE_CHANGED",
            hint="change only windows that have not begun, or recompute: start the previous code,"
            " then raise the new code's version= and run flowlog app rebuild",
            try_command=f"flowlog app rebuild APP --table {table}",
        )
