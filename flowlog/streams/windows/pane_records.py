"""Rebuilds hopping windows from one changelog partition, for subscribers to a table's changes.

The changelog holds panes: partial aggregates of the time slices that overlapping windows share.
"""

from __future__ import annotations

from collections import defaultdict

from flowlog.streams.state.entry import CHANGELOG_TIMESTAMP, ChangelogRow, Entry, pack_value

from .keys import (
    NEW_ROWS,
    START_BYTES,
    UNREADABLE,
    changelog_key_of_store,
    pack_start,
    store_key_of_changelog,
)
from .panes import CURSOR_KEY, PREFIX_BYTES, Panes, split_pane_key, start_of


class PaneRecords:
    """A converter that rebuilds the records of hopping windows from those of their panes.

    It must get the changelog from its start, and keeps what the open windows are made of.
    """

    def __init__(self, panes: Panes, delay_ms: int) -> None:
        """`delay_ms`: how far the table's time may be behind that of its records."""
        self._panes = panes
        self._open_ms = panes.window.wait_ms + delay_ms
        self._rows: defaultdict[bytes, dict[bytes, Entry]] = defaultdict(dict)
        """By the prefix of a pane or the start of an open window, and then by key."""
        self._own_starts: set[bytes] = set()
        self._cursor = NEW_ROWS
        self._time_ms = 0
        self._windows: dict[bytes, ChangelogRow] = {}
        self._changed_panes: dict[bytes, int] = {}
        """The news since the last `take`, by the key in the store."""

    def add(self, key: bytes, value: bytes | None, timestamp_ms: int, *, is_news: bool) -> None:
        row_key = store_key_of_changelog(key)
        if row_key == CURSOR_KEY:
            self._cursor = NEW_ROWS if value is None else value[len(UNREADABLE) :]
            return
        is_pane = row_key.startswith(NEW_ROWS)
        size_bytes = PREFIX_BYTES if is_pane else START_BYTES
        prefix = row_key[:size_bytes]
        record_key = row_key[size_bytes:]
        if value is None:
            self._rows[prefix].pop(record_key, None)
            if not self._rows[prefix]:
                del self._rows[prefix]
        elif is_pane or start_of(row_key) + self._open_ms > self._time_ms:
            stored = pack_value(timestamp_ms, value)
            self._rows[prefix][record_key] = self._panes.entry_of(prefix, record_key, stored)
            self._time_ms = max(self._time_ms, timestamp_ms)
            if not is_pane and prefix not in self._own_starts:
                self._forget_closed()
                self._own_starts.add(prefix)
        if is_news and is_pane:
            self._changed_panes[row_key] = timestamp_ms
        elif is_news:
            self._windows[row_key] = key, value, timestamp_ms

    def _forget_closed(self) -> None:
        """Drop the rows of the closed windows that the cursor has passed."""
        before = min(self._cursor[:START_BYTES], pack_start(max(0, self._time_ms - self._open_ms)))
        for start in [start for start in self._own_starts if start < before]:
            self._own_starts.remove(start)
            self._rows.pop(start, None)

    def take(self) -> list[ChangelogRow]:
        """The windows that have changed. Call it between two commits."""
        merged = [row for window_key, row in self._windows.items() if window_key < self._cursor]
        changed = {
            window_key: row[CHANGELOG_TIMESTAMP]
            for window_key, row in self._windows.items()
            if window_key >= self._cursor
        }
        for row_key, timestamp_ms in self._changed_panes.items():
            level, start_ms, key = split_pane_key(row_key)
            if pack_start(start_ms + 1) > self._cursor:
                keys = (
                    pack_start(window_start_ms) + key
                    for window_start_ms in self._panes.starts_over(level, start_ms)
                )
                changed.update(
                    (window_key, timestamp_ms) for window_key in keys if window_key >= self._cursor
                )
        self._windows = {}
        self._changed_panes = {}
        return merged + [
            self._merge(window_key, changed[window_key]) for window_key in sorted(changed)
        ]

    def _merge(self, window_key: bytes, timestamp_ms: int) -> ChangelogRow:
        prefixes = [window_key[:START_BYTES], *self._panes.of_window(start_of(window_key))]
        key = window_key[START_BYTES:]
        parts = [[rows[key]] for prefix in prefixes if key in (rows := self._rows.get(prefix, {}))]
        for entry in self._panes.merge_page(parts, 2)[0]:
            return (
                changelog_key_of_store(window_key),
                self._panes.encode(entry.value),
                entry.timestamp_ms,
            )
        return changelog_key_of_store(window_key), None, timestamp_ms
