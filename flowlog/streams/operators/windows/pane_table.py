"""Aggregates hopping windows that are emitted only when they close.

Until then they are stored as panes, time slices that overlapping windows share; see `windows.panes`.
The *cursor* is the stored position up to which closed windows have been merged from their panes.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from heapq import heappop, heappush
from itertools import islice
from math import inf
from typing import Any

from flowlog.streams.records import UNSET
from flowlog.streams.state.entry import Entry, Flushed, Update
from flowlog.streams.windows.keys import NEW_ROWS, START_BYTES, pack_start
from flowlog.streams.windows.panes import (
    CURSOR_KEY,
    PREFIX_BYTES,
    Panes,
    add_row,
    pane_prefix,
    read_cursor,
    split_pane_key,
    start_of,
)

from .hopping_table import HoppingTable


class PaneTable(HoppingTable):
    """One partition of a table that stores its open hopping windows as panes.

    Its store may also have whole windows, from code that could not use panes.
    """

    def __init__(self, *args: Any, panes: Panes, **options: Any) -> None:
        super().__init__(*args, **options)
        self._panes = panes
        self._cursor = self._flushed_cursor = read_cursor(self._store)
        self._cached: dict[bytes, dict[bytes, Entry]] = {}
        self._changed: dict[bytes, dict[bytes, Entry]] = {}
        """Both by a pane's prefix, and then by key."""
        self._cached_count = 0
        self._stored = set(self._stored_prefixes())
        self._by_start = sorted((prefix[-START_BYTES:], prefix) for prefix in self._stored)
        """A heap of the panes that are cached or stored."""
        self._partial: set[bytes] = set(self._stored)
        """The panes of which the store has keys that are not cached."""
        self._opened = range(0)
        """Starts of windows that are known to be in `_open`, or closed."""
        self._deleted: list[bytes] = []
        self._passed: list[bytes] = []
        """The prefixes of stored panes that no open window has."""
        for level, start_ms, _ in map(split_pane_key, sorted(self._stored)):
            if level == 0:
                self._open_windows(start_ms)
        self._drop_passed()

    def _stored_prefixes(self) -> Iterator[bytes]:
        begin = NEW_ROWS
        while first_row := next(self._store.scan(begin, CURSOR_KEY), None):
            first_key, _ = first_row
            level, start_ms, _ = split_pane_key(first_key)
            yield first_key[:PREFIX_BYTES]
            begin = pane_prefix(level, start_ms + 1)

    # Folding

    def _open_part(self, start_ms: int) -> dict[bytes, Entry]:
        if self._cursor is None:
            self._cursor = pack_start(0)
        self._open_windows(start_ms)
        return self._parts.setdefault(start_ms, {})

    def _open_windows(self, part_start_ms: int) -> None:
        """Note the windows of a part. Those that it shares with the last parts cost nothing."""
        starts = self._starts_over(part_start_ms)
        known = self._opened
        step_ms = self._window.every_ms
        new: Sequence[int] = starts
        if known and starts.start <= known[-1] + step_ms and known.start <= starts[-1] + step_ms:
            new = [
                *range(starts.start, known.start, step_ms),
                *range(known[-1] + step_ms, starts.stop, step_ms),
            ]
            starts = range(min(starts.start, known.start), max(starts.stop, known.stop), step_ms)
        from_ms = start_of(self._cursor or b"")
        self._opened = starts
        for start_ms in new:
            if start_ms >= from_ms:
                self._open.add(start_ms)

    def _merge_parts(self, before_ms: float = inf) -> None:
        if self._cursor is None:
            super()._merge_parts(before_ms)
            return
        for start_ms in [ms for ms in self._parts if ms < before_ms]:
            parts = [part for part in self._parts.pop(start_ms).values() if part.value is not UNSET]
            for level, width_ms in enumerate(self._panes.widths_ms):
                self._merge_into_pane(pane_prefix(level, start_ms - start_ms % width_ms), parts)

    def _merge_into_pane(self, prefix: bytes, parts: Sequence[Entry]) -> None:
        if prefix not in self._cached and prefix not in self._stored:
            heappush(self._by_start, (prefix[-START_BYTES:], prefix))
        entries = self._cached.setdefault(prefix, {})
        changed = self._changed.setdefault(prefix, {})
        self._cached_count -= len(entries)
        if prefix in self._partial and (
            keys := [part.key for part in parts if part.key not in entries]
        ):
            stored_values = self._store.get_many([prefix + key for key in keys])
            for key, stored in zip(keys, stored_values, strict=True):
                if stored is not None:
                    entries[key] = self._panes.entry_of(prefix, key, stored)
        init = self._panes.init
        merge = self._panes.merge
        for part in parts:
            if (entry := entries.get(part.key)) is None:
                entry = entries[part.key] = Entry(part.key, init())
            entry.value = merge(entry.value, part.value)
            if part.timestamp_ms > entry.timestamp_ms:
                entry.timestamp_ms = part.timestamp_ms
            changed[part.key] = entry
        self._cached_count += len(entries)

    # Closing

    def _pages_of(self, start_ms: int) -> Iterator[list[Update]]:
        """Merge the window page by page, and move the cursor."""
        start = pack_start(start_ms)
        after = pack_start(start_ms + 1)
        if self._cursor is None or self._cursor >= after:
            yield from super()._pages_of(start_ms)
            return
        limit = max(1, self.step_rows // 8)
        read_window = self._reader(
            start, self._windows.get(start_ms, {}), start_ms in self._stored_starts
        )
        panes = [
            self._reader(prefix, self._cached.get(prefix, {}), prefix in self._partial)
            for prefix in self._panes.of_window(start_ms)
            if prefix in self._cached or prefix in self._partial
        ]
        merged_before = self._cursor[len(start) :] if self._cursor.startswith(start) else b""
        begin: bytes | None = b""
        while begin is not None and begin < merged_before:  # An earlier task has merged these.
            entries, begin = self._panes.merge_page([read_window(begin, limit)], limit)
            yield self._final_values(
                [entry for entry in entries if entry.key < merged_before], start
            )
        begin = merged_before
        while begin is not None:
            parts = [read(begin, limit) for read in (read_window, *panes)]
            entries, begin = self._panes.merge_page(parts, limit)
            for entry in entries:
                entry.start_ms = start_ms
            self._dirty += entries
            self._cursor = after if begin is None else start + begin
            yield self._final_values(entries, start)

    def _reader(
        self, prefix: bytes, cached: dict[bytes, Entry], has_stored: bool
    ) -> Callable[[bytes, int], list[Entry]]:
        """Make a function that reads `limit` entries from a key on.

        Commits may come between its calls.
        """
        keys = sorted(cached)

        def read(begin: bytes, limit: int) -> list[Entry]:
            start = bisect_left(keys, begin)
            entries = [cached[key] for key in keys[start : start + limit]]
            if has_stored:
                stored = self._panes.read(self._store, prefix, begin, None, limit)
                entries += (entry for entry in stored if entry.key not in cached)
                entries.sort(key=lambda entry: entry.key)
            return entries[:limit]

        return read

    # Commits

    def cached_count(self) -> int:
        return super().cached_count() + self._cached_count

    def dirty_count(self) -> int:
        return super().dirty_count() + sum(map(len, self._changed.values()))

    def flush(self) -> Flushed:
        """Write the windows, the panes, the cursor and the deletes, in this order.

        Without a transaction a commit may be cut short, and in this order that loses nothing.
        """
        flushed = super().flush()
        if has_moved := self._cursor != self._flushed_cursor:
            self._drop_passed()
        for prefix, entries in self._changed.items():
            self._stored.add(prefix)
            for key, entry in entries.items():
                add_row(flushed, prefix + key, self._serde.encode(entry.value), entry.timestamp_ms)
        self._changed.clear()
        if has_moved:
            add_row(flushed, CURSOR_KEY, self._cursor, 0)
            self._flushed_cursor = self._cursor
        self.flushed_count = len(flushed.changes)
        for row_key in self._deleted:
            add_row(flushed, row_key, None, split_pane_key(row_key)[1])
        self._deleted.clear()
        return flushed

    def _drop_passed(self) -> None:
        """Forget the panes that begin before the cursor's window."""
        before = pack_start(start_of(self._cursor or b""))
        while self._by_start and self._by_start[0][0] < before:
            _, prefix = heappop(self._by_start)
            self._cached_count -= len(self._cached.pop(prefix, ()))
            self._changed.pop(prefix, None)
            self._partial.discard(prefix)
            if prefix in self._stored:
                self._stored.remove(prefix)
                self._passed.append(prefix)

    def written(self, stream_time_ms: int) -> None:
        if self.cached_count() > self.cache_entries:
            self._partial = set(self._stored)
            self._cached = {prefix: dict(entries) for prefix, entries in self._changed.items()}
            self._cached_count = sum(map(len, self._cached.values()))
        super().written(stream_time_ms)
        rows_left = self.step_rows + self.flushed_count
        while self._passed and rows_left:
            level, start_ms, _ = split_pane_key(begin := self._passed.pop())
            rows = islice(self._store.scan(begin, pane_prefix(level, start_ms + 1)), rows_left)
            keys = [row_key for row_key, _ in rows]
            self._deleted += keys
            rows_left -= len(keys)
            if not rows_left:
                self._passed.append(keys[-1] + b"\0")
        self.is_expiring |= bool(self._deleted)
