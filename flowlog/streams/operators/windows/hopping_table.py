"""Fast hopping windows: each record is aggregated (folded) once, however many windows it is in.

Only for folds whose parts merge exactly. Time is cut into slices, or *parts*, so that a window is
a whole number of them. Records are folded into the state of their part; what a part has gathered
is merged into its windows before they are written, emitted or closed.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from math import gcd, inf
from typing import Any

from flowlog.streams.operators.column_batch import GROUP_KEY, GROUP_START, Group
from flowlog.streams.operators.group_fold import GroupUpdate, fold_groups
from flowlog.streams.operators.rows import LEFT, Row
from flowlog.streams.records import UNSET
from flowlog.streams.state.entry import Entry, Flushed, Update

from .window_table import WindowTable


class HoppingTable(WindowTable):
    """One partition of a table with hopping windows, emitted per commit or when they close."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        assert self._fold.merges_exactly, f"{self._fold.name}: parts would not add up"
        assert not self._notes_changes, "partial aggregates cannot emit single changes"
        self._part_ms = gcd(self._window.size_ms, self._window.every_ms)
        self._parts: dict[int, dict[bytes, Entry]] = {}

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        """Fold the rows in; late ones are added to `late`, failing ones go to `on_failure`."""
        fold = self._fold.function
        init = self._fold.init
        bind = self._fold.bind
        part_ms = self._part_ms
        entries: dict[bytes, Entry] | None = None
        start_ms = -1
        closes_ms = -1
        for row in rows:
            key, value, timestamp_ms, message, stream_time_ms = row
            if key is None:
                self.dropped_count += 1
                continue
            if timestamp_ms - timestamp_ms % part_ms != start_ms:
                start_ms = timestamp_ms - timestamp_ms % part_ms
                closes_ms = self._window.first_start_of(start_ms) + self._window.wait_ms
                entries = None
            if closes_ms <= stream_time_ms or start_ms < 0:  # late for some of its windows
                self._add(key, row)
                continue
            if entries is None:
                entries = self._open_part(start_ms)
            entry = entries.get(key)
            if entry is None:
                entry = entries[key] = Entry(key)
            try:
                if bind is not None:
                    bind(message, key, timestamp_ms)
                entry.value = fold(init() if entry.value is UNSET else entry.value, value)
            except Exception as error:
                self._on_failure(error, row)
                continue
            if timestamp_ms > entry.timestamp_ms:
                entry.timestamp_ms = timestamp_ms

    def process_groups(self, groups: Sequence[Group], update: GroupUpdate) -> list[Group]:
        parts = {
            start_ms: self._open_part(start_ms)
            for start_ms in dict.fromkeys(group[GROUP_START] for group in groups)
        }
        entries = [
            parts[group[GROUP_START]].get(group[GROUP_KEY])
            or parts[group[GROUP_START]].setdefault(group[GROUP_KEY], Entry(group[GROUP_KEY]))
            for group in groups
        ]
        return fold_groups(groups, entries, update, self._fold.init, [])

    def advance(self, stream_time_ms: int) -> list[Update]:
        first_ms = self._open.first_start_ms()
        if first_ms is not None and self._window.is_closed(first_ms, stream_time_ms):
            self._merge_parts(stream_time_ms - self._window.grace_ms)
        return super().advance(stream_time_ms)

    def dirty_count(self) -> int:
        return len(self._dirty) + sum(map(len, self._parts.values()))

    def flush(self) -> Flushed:
        self._merge_parts()
        return super().flush()

    def _open_part(self, start_ms: int) -> dict[bytes, Entry]:
        for window_start_ms in self._starts_over(start_ms):
            self._entries_of(window_start_ms)
        return self._parts.setdefault(start_ms, {})

    def _merge_parts(self, before_ms: float = inf) -> None:
        """Merge parts into all their windows, even those that closed after their records came."""
        for part_start_ms in [start_ms for start_ms in self._parts if start_ms < before_ms]:
            # A part has no value if its only record failed.
            parts = [
                part for part in self._parts.pop(part_start_ms).values() if part.value is not UNSET
            ]
            for start_ms in self._starts_over(part_start_ms):
                self._merge_into(start_ms, parts)

    def _merge_into(self, start_ms: int, parts: Sequence[Entry]) -> None:
        merge = self._fold.merge
        init = self._fold.init
        dirty = self._dirty
        assert merge is not None, self._fold.name
        entries = self._with_keys(start_ms, [part.key for part in parts])
        for part in parts:
            entry = entries[part.key]
            entry.value = merge(init() if entry.value is UNSET else entry.value, part.value)
            if part.timestamp_ms > entry.timestamp_ms:
                entry.timestamp_ms = part.timestamp_ms
            if not entry.is_dirty:
                entry.is_dirty = True
                dirty.append(entry)


class HoppingRowsTable(WindowTable):
    """A table that aggregates the results of upstream hopping windows again, in those windows.

    Each result goes only to the window that starts at its time.
    """

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        """Fold the rows in; late ones are added to `late`, failing ones go to `on_failure`."""
        for row in rows:
            key, _, timestamp_ms, _, stream_time_ms = row
            # A stored record in flight may have a later time than its window's start.
            start_ms = timestamp_ms - timestamp_ms % self._window.every_ms
            if key is None:
                self.dropped_count += 1
            elif self._window.is_closed(start_ms, stream_time_ms):
                self.late.append(row)
            else:
                self._fold_into([self._entry(key, start_ms)], row)
