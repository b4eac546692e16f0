"""Reads a windowed table's windows from its state store, by key range and time range."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Final

from flowlog.streams.state.entry import unpack_value
from flowlog.streams.state.store import StoreReader

from .key_times import read_key_time
from .keys import (
    WINDOWS_END,
    pack_start,
    split_span_store_key,
    split_store_key,
    store_key,
)
from .kinds import SpanWindow, WindowKind

TIME_MAX_MS: Final = 2**62 - 1
"""Later than every window."""
KEYS_CACHED: Final = 4_096


@dataclass(frozen=True, slots=True)
class StoredWindow:
    """A window of a key; `end_ms` is exclusive, but inclusive for sessions and sliding windows."""

    key: bytes
    start_ms: int
    end_ms: int
    value: bytes
    timestamp_ms: int
    is_closed: bool


def find_windows(
    store: StoreReader,
    window: WindowKind,
    *,
    from_key: bytes = b"",
    to_key: bytes | None = None,
    since_ms: int = 0,
    until_ms: int = TIME_MAX_MS,
    begin: bytes = b"",
) -> Iterator[tuple[bytes, StoredWindow | None]]:
    """Yield store key and window for those that overlap [`since_ms`, `until_ms`), in key order.

    A skipped entry is yielded with None, so that the caller can stop there and resume later.

    Args:
        from_key, to_key: only keys in between; `to_key` is exclusive, None: to the last.
        begin: the store key to resume from.
    """
    time_of = _times_in(store, window)
    if isinstance(window, SpanWindow):
        begin = max(begin, pack_start(max(0, since_ms)))
        for row_key, stored in store.scan(begin, WINDOWS_END):
            start_ms, end_ms, key = split_span_store_key(row_key)
            is_wanted = from_key <= key and (to_key is None or key < to_key) and start_ms < until_ms
            yield (
                row_key,
                _read(window, key, start_ms, end_ms, stored, time_of(key)) if is_wanted else None,
            )
        return
    begin = max(begin, pack_start(max(0, since_ms - window.size_ms + 1)))
    end = min(pack_start(min(max(0, until_ms), TIME_MAX_MS)), WINDOWS_END)
    while (first_row := next(iter(store.scan(begin, end)), None)) is not None:
        first_key, _ = first_row
        start_ms, key = split_store_key(first_key)
        if key < from_key:
            yield first_key, None
            begin = store_key(from_key, start_ms)
            continue
        if to_key is not None and key >= to_key:
            yield first_key, None
            begin = store_key(from_key, start_ms + 1)
            continue
        if to_key is not None:
            part_end = min(end, store_key(to_key, start_ms))
        else:  # without bounds the rest is one piece
            part_end = min(end, pack_start(start_ms + 1)) if from_key else end
        for row_key, stored in store.scan(first_key, part_end):
            start_ms, key = split_store_key(row_key)
            end_ms = window.end_of(start_ms)
            is_wanted = since_ms < end_ms
            yield (
                row_key,
                _read(window, key, start_ms, end_ms, stored, time_of(key)) if is_wanted else None,
            )
        begin = max(part_end, store_key(from_key, start_ms + 1))


def _times_in(store: StoreReader, window: WindowKind) -> Callable[[bytes], int]:
    """The function that gives the time by which a key's windows are closed."""
    if window.time_per_key:
        return lru_cache(KEYS_CACHED)(partial(emitted_time_ms, store))
    time_ms = store.position().closing_ms
    return lambda key: time_ms


def emitted_time_ms(store: StoreReader, key: bytes) -> int:
    """With `time_per_key`, the time up to which a key's windows are closed and emitted."""
    time = read_key_time(store, key)
    return TIME_MAX_MS if time is None else time.emitted_ms


def window_at(
    store: StoreReader, window: WindowKind, row_key: bytes, stored: bytes, time_ms: int
) -> StoredWindow:
    """The window with this store key and value, at the store's stream time."""
    if isinstance(window, SpanWindow):
        start_ms, end_ms, key = split_span_store_key(row_key)
    else:
        start_ms, key = split_store_key(row_key)
        end_ms = window.end_of(start_ms)
    if window.time_per_key:
        time_ms = emitted_time_ms(store, key)
    return _read(window, key, start_ms, end_ms, stored, time_ms)


def is_closed(window: WindowKind, row_key: bytes, time_ms: int) -> bool:
    """Whether the window with this store key takes no more records at a stream time."""
    first_ms, _ = split_store_key(row_key)
    end_ms = first_ms if isinstance(window, SpanWindow) else window.end_of(first_ms)
    return _is_past(window, end_ms, time_ms)


def _is_past(window: WindowKind, end_ms: int, time_ms: int) -> bool:
    if isinstance(window, SpanWindow):
        return end_ms + window.wait_ms < time_ms
    return end_ms + window.grace_ms <= time_ms


def stored_starts(store: StoreReader) -> Iterator[int]:
    """The starts of the windows in a store, in order, without reading all their keys."""
    begin = pack_start(0)
    while (first_row := next(iter(store.scan(begin, WINDOWS_END)), None)) is not None:
        first_key, _ = first_row
        start_ms, _ = split_store_key(first_key)
        yield start_ms
        begin = pack_start(start_ms + 1)


def _read(
    window: WindowKind, key: bytes, start_ms: int, end_ms: int, stored: bytes, time_ms: int
) -> StoredWindow:
    timestamp_ms, value = unpack_value(stored)
    return StoredWindow(
        key, start_ms, end_ms, value, timestamp_ms, _is_past(window, end_ms, time_ms)
    )
