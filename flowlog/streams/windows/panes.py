"""Stores open hopping windows as shared partial aggregates, so that a record changes only a few rows.

A *pane* has a key's state for a stretch of time. Those of level 0 are the parts that all windows are made of,
and each further level joins eight of the level below. A record goes into one pane of each level, and a window
is the merge of about seven panes of each level, and of its own row if it has one. That row has the records
that missed some windows, or came before the panes were used.

    `NEW_ROWS` | level, uint8 | start ms, int64 | key …    ->  `UNREADABLE` | state …
    `NEW_ROWS` | 0xff                                      ->  `UNREADABLE` | a window's key in the store

The last row is the *cursor*. The windows before it are merged: their rows are complete, as in a store without panes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from itertools import islice
from math import gcd
from typing import Any, Final

from flowlog.streams.records import UNSET
from flowlog.streams.state.entry import TIMESTAMP_BYTES, Entry, Flushed, pack_value, unpack_value
from flowlog.streams.state.store import StorePosition, StoreReader

from .keys import NEW_ROWS, START_BYTES, UNREADABLE, changelog_key_of_store, pack_start
from .kinds import HoppingWindow

HOPS_MIN: Final = 8
"""With fewer windows for each record, panes would save too little."""
CURSOR_KEY: Final = NEW_ROWS + b"\xff"
PREFIX_BYTES: Final = len(NEW_ROWS) + 1 + START_BYTES
"""What comes before the record's key in that of a pane."""

_FAN_OUT: Final = 8  # Stored panes depend on it.
_PAGE_ROWS_MIN: Final = 4
_PAGE_ROWS_MAX: Final = 1024


def pane_prefix(level: int, start_ms: int) -> bytes:
    return NEW_ROWS + bytes([level]) + pack_start(start_ms)


def split_pane_key(row_key: bytes) -> tuple[int, int, bytes]:
    """Level, start and the record's key."""
    start = row_key[PREFIX_BYTES - START_BYTES : PREFIX_BYTES]
    return row_key[len(NEW_ROWS)], int.from_bytes(start), row_key[PREFIX_BYTES:]


def read_cursor(store: StoreReader) -> bytes | None:
    """The store key before which all windows are merged; None if the store has no panes."""
    stored = store.get(CURSOR_KEY)
    return stored and stored[TIMESTAMP_BYTES + len(UNREADABLE) :]


def start_of(window_key: bytes) -> int:
    return int.from_bytes(window_key[:START_BYTES])


def add_row(flushed: Flushed, row_key: bytes, value: bytes | None, timestamp_ms: int) -> None:
    """Write or delete a window, a pane or the cursor."""
    if value is not None and row_key.startswith(NEW_ROWS):
        value = UNREADABLE + value
    flushed.changes.append((row_key, value and pack_value(timestamp_ms, value)))
    flushed.changelog.append((changelog_key_of_store(row_key), value, timestamp_ms))


@dataclass(frozen=True)
class Panes:
    """The layout of a table's windows as panes.

    It computes which panes make up the windows, and reads and merges their states.
    """

    window: HoppingWindow
    init: Callable[[], Any]
    merge: Callable[[Any, Any], Any]
    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]

    @cached_property
    def widths_ms(self) -> list[int]:
        """The width of the panes of each level."""
        part_ms = gcd(self.window.size_ms, self.window.every_ms)
        widths = [part_ms, part_ms * _FAN_OUT]
        while 2 * _FAN_OUT * widths[-1] <= self.window.size_ms:
            widths.append(_FAN_OUT * widths[-1])
        return widths

    def of_window(self, start_ms: int) -> list[bytes]:
        """The prefixes of the fewest panes that make up a window, in the order of time."""
        prefixes = []
        end_ms = start_ms + self.window.size_ms
        widths = self.widths_ms
        level = 0
        top = len(widths) - 1
        while start_ms < end_ms:
            while level < top and start_ms % widths[level + 1] == 0:
                level += 1
            while start_ms + widths[level] > end_ms:
                top = level = level - 1
            prefixes.append(pane_prefix(level, start_ms))
            start_ms += widths[level]
        return prefixes

    def starts_over(self, level: int, start_ms: int) -> range:
        """The windows that have all of a pane."""
        first_ms = self.window.first_start_of(start_ms + self.widths_ms[level] - 1)
        return range(first_ms, start_ms + 1, self.window.every_ms)

    def entry_of(self, prefix: bytes, key: bytes, stored: bytes) -> Entry:
        """A stored pane, or a window's own row."""
        timestamp_ms, state = unpack_value(stored)
        state = state[len(UNREADABLE) :] if len(prefix) == PREFIX_BYTES else state
        return Entry(key, self.decode(state), timestamp_ms)

    def read(
        self, store: StoreReader, prefix: bytes, begin: bytes, end: bytes | None, limit: int
    ) -> list[Entry]:
        """The first keys in a range, of a pane or of a window's own rows."""
        after = prefix[:-START_BYTES] + pack_start(int.from_bytes(prefix[-START_BYTES:]) + 1)
        rows = islice(store.scan(prefix + begin, after if end is None else prefix + end), limit)
        return [self.entry_of(prefix, row_key[len(prefix) :], stored) for row_key, stored in rows]

    def merge_page(self, parts: list[list[Entry]], limit: int) -> tuple[list[Entry], bytes | None]:
        """Merge the first `limit` keys of each part, as far as they are complete.

        Returns new entries by key, and the key at which the next page begins; None after the last.
        """
        last = min((part[-1].key for part in parts if len(part) >= limit), default=None)
        merged: dict[bytes, Entry] = {}
        init = self.init
        merge = self.merge
        for part in parts:
            for part_entry in part:
                if last is not None and part_entry.key > last:
                    break
                if part_entry.value is UNSET:
                    continue
                if (entry := merged.get(part_entry.key)) is None:
                    entry = merged[part_entry.key] = Entry(part_entry.key, init())
                entry.value = merge(entry.value, part_entry.value)
                if part_entry.timestamp_ms > entry.timestamp_ms:
                    entry.timestamp_ms = part_entry.timestamp_ms
        return [merged[key] for key in sorted(merged)], None if last is None else last + b"\0"

    def give_up_some(self, store: StoreReader, limit: int) -> Flushed:
        """One step from a store with panes to one without: merge windows, then delete the panes."""
        flushed = Flushed()
        cursor = read_cursor(store) or b""
        for row_key, stored in islice(MergedWindows(store, self).scan(cursor, NEW_ROWS), limit):
            timestamp_ms, state = unpack_value(stored)
            add_row(flushed, row_key, state, timestamp_ms)
        if flushed.changes:
            add_row(flushed, CURSOR_KEY, flushed.changes[-1][0] + b"\0", 0)
        else:
            for row_key, _ in islice(store.scan(NEW_ROWS, CURSOR_KEY + b"\0"), limit):
                add_row(flushed, row_key, None, 0)
        return flushed


class MergedWindows:
    """A read-only view of a store's visible windows, in which the open ones are merged from their panes.

    The store must not change meanwhile. Open windows are left out unless their keys are in the given range.
    """

    def __init__(
        self, store: StoreReader, panes: Panes, from_key: bytes = b"", to_key: bytes | None = None
    ) -> None:
        self._store = store
        self._panes = panes
        self._from_key = from_key
        self._to_key = to_key
        self._cursor = read_cursor(store) or NEW_ROWS
        self._first_pages: dict[bytes, list[Entry]] = {}
        """Of the panes that the last window had; the next one shares most of them."""

    def position(self) -> StorePosition:
        return self._store.position()

    def get(self, key: bytes) -> bytes | None:
        return next((stored for _, stored in self.scan(key, key + b"\0")), None)

    def scan(self, begin: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        end = NEW_ROWS if end is None else min(end, NEW_ROWS)
        if begin < min(end, self._cursor):
            yield from self._store.scan(begin, min(end, self._cursor))
        begin = max(begin, self._cursor)
        encode = self._panes.encode
        if begin >= end:
            return
        for start_ms in self._starts(start_of(begin)):
            if (start := pack_start(start_ms)) >= end:
                return
            first_key = begin[START_BYTES:] if begin.startswith(start) else b""
            for entry in self._window(start_ms, max(first_key, self._from_key)):
                if start + entry.key >= end:
                    return
                yield start + entry.key, pack_value(entry.timestamp_ms, encode(entry.value))

    def _starts(self, from_ms: int) -> Iterator[int]:
        """The windows that have panes or rows of their own."""
        window = self._panes.window
        while True:
            from_ms += -from_ms % window.every_ms
            pane = next(self._store.scan(pane_prefix(0, from_ms), pane_prefix(1, 0)), None)
            pane_ms = None if pane is None else split_pane_key(pane[0])[1]
            starts: Iterable[int] = ()
            first_ms = None if pane_ms is None else max(from_ms, window.first_start_of(pane_ms))
            if first_ms != from_ms:
                until = NEW_ROWS if first_ms is None else pack_start(first_ms)
                if window_row := next(self._store.scan(pack_start(from_ms), until), None):
                    window_key, _ = window_row
                    starts = [start_of(window_key)]
            if not starts:
                if first_ms is None or pane_ms is None:
                    return
                starts = range(first_ms, pane_ms + 1, window.every_ms)
            for start_ms in starts:
                yield start_ms
                from_ms = start_ms + 1

    def _window(self, start_ms: int, first_key: bytes) -> Iterator[Entry]:
        prefixes = [pack_start(start_ms), *self._panes.of_window(start_ms)]
        begin: bytes | None = first_key
        limit = _PAGE_ROWS_MIN
        while begin is not None and (self._to_key is None or begin < self._to_key):
            is_first = begin == self._from_key
            known = self._first_pages if is_first else {}
            pages = {
                prefix: known[prefix]
                if prefix in known
                else self._panes.read(self._store, prefix, begin, self._to_key, limit)
                for prefix in prefixes
            }
            if is_first:
                self._first_pages = pages
            entries, begin = self._panes.merge_page(list(pages.values()), limit)
            yield from entries
            limit = min(4 * limit, _PAGE_ROWS_MAX)
