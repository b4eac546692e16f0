"""Turns one partition of a changelog with panes into the records of its windows, for a feed."""

from __future__ import annotations

from collections import defaultdict

from flowlog.streams.state.entry import ChangelogRow, Entry, pack_value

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
    """It must get the changelog from its start, and keeps what the open windows are made of."""

    def __init__(self, panes: Panes, delay_ms: int) -> None:
        """`delay_ms`: how far the table's time may be behind that of its records."""
        self._panes, self._open_ms = panes, panes.window.wait_ms + delay_ms
        self._rows: defaultdict[bytes, dict[bytes, Entry]] = defaultdict(dict)
        """By the prefix of a pane or the start of an open window, and then by key."""
        self._own_starts: set[bytes] = set()
        self._cursor = NEW_ROWS
        self._time_ms = 0
        self._windows: dict[bytes, ChangelogRow] = {}
        self._changed_panes: dict[bytes, int] = {}
        """The news since the last `take`, by the key in the store."""

    def add(self, key: bytes, value: bytes | None, timestamp_ms: int, *, is_news: bool) -> None:
        at = store_key_of_changelog(key)
        if at == CURSOR_KEY:
            self._cursor = NEW_ROWS if value is None else value[len(UNREADABLE) :]
            return
        is_pane = at.startswith(NEW_ROWS)
        size_bytes = PREFIX_BYTES if is_pane else START_BYTES
        prefix, own_key = at[:size_bytes], at[size_bytes:]
        if value is None:
            self._rows[prefix].pop(own_key, None)
            if not self._rows[prefix]:
                del self._rows[prefix]
        elif is_pane or start_of(at) + self._open_ms > self._time_ms:
            stored = pack_value(timestamp_ms, value)
            self._rows[prefix][own_key] = self._panes.entry_of(prefix, own_key, stored)
            self._time_ms = max(self._time_ms, timestamp_ms)
            if not is_pane and prefix not in self._own_starts:
                self._forget_closed()
                self._own_starts.add(prefix)
        if is_news and is_pane:
            self._changed_panes[at] = timestamp_ms
        elif is_news:
            self._windows[at] = key, value, timestamp_ms

    def _forget_closed(self) -> None:
        """A closed window's row is needed until the cursor has passed it."""
        before = min(self._cursor[:START_BYTES], pack_start(max(0, self._time_ms - self._open_ms)))
        for start in [one for one in self._own_starts if one < before]:
            self._own_starts.remove(start)
            self._rows.pop(start, None)

    def take(self) -> list[ChangelogRow]:
        """The windows that have changed. Call it between two commits."""
        merged = [row for at, row in self._windows.items() if at < self._cursor]
        changed = {at: row[2] for at, row in self._windows.items() if at >= self._cursor}
        for row_key, timestamp_ms in self._changed_panes.items():
            level, start_ms, key = split_pane_key(row_key)
            if pack_start(start_ms + 1) > self._cursor:
                keys = (pack_start(ms) + key for ms in self._panes.starts_over(level, start_ms))
                changed.update((at, timestamp_ms) for at in keys if at >= self._cursor)
        self._windows, self._changed_panes = {}, {}
        return merged + [self._merge(at, changed[at]) for at in sorted(changed)]

    def _merge(self, at: bytes, timestamp_ms: int) -> ChangelogRow:
        prefixes, key = [at[:START_BYTES], *self._panes.of_window(start_of(at))], at[START_BYTES:]
        parts = [[rows[key]] for one in prefixes if key in (rows := self._rows.get(one, {}))]
        for entry in self._panes.merge_page(parts, 2)[0]:
            return changelog_key_of_store(at), self._panes.encode(entry.value), entry.timestamp_ms
        return changelog_key_of_store(at), None, timestamp_ms
