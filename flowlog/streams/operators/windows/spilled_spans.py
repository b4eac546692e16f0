"""An on-disk index of the open sessions or sliding windows (spans) that do not fit in memory.

`SpilledTimes` has each by its end, for closing it. A second entry by key lets new records find it:

    SPILLED | b"k" | key length, uint32 | key … | end ms, int64 | start ms, int64  ->  timestamp ms, int64 | store key …
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from flowlog.streams.state.entry import pack_timestamp, pack_value, unpack_value
from flowlog.streams.state.spilled_times import (
    SPILLED,
    TIMED_TIME,
    SpilledTimes,
    clear_spilled,
    write_spilled,
)
from flowlog.streams.state.store import Store
from flowlog.streams.windows.keys import SPAN_BYTES, pack_start, split_span_store_key, unflagged

_BY_KEY: Final = SPILLED + b"k"

StoredSpan = tuple[int, bytes]
"""A window's timestamp in ms, and its key in the store."""


class SpilledSpans:
    """The open windows that one operator has moved out of memory. It begins empty."""

    def __init__(self, store: Store) -> None:
        self.by_end = SpilledTimes(store, b"e")
        self._store = store
        self._removed: set[bytes] = set()
        clear_spilled(store, _BY_KEY)

    def add(self, spans: Sequence[StoredSpan]) -> None:
        self.write()
        self.by_end.add(
            ((_end_ms(stored_key), stored_key), pack_timestamp(timestamp_ms))
            for timestamp_ms, stored_key in spans
        )
        write_spilled(
            self._store,
            (
                (_place(stored_key), pack_value(timestamp_ms, stored_key))
                for timestamp_ms, stored_key in spans
            ),
        )

    def take_first(self, limit: int) -> list[StoredSpan]:
        """Remove and return the windows that end first."""
        self.write()
        spans = [
            (unpack_value(value)[0], stored_key)
            for (_, stored_key), value in self.by_end.take(limit)
        ]
        self._removed.update(_place(stored_key) for _, stored_key in spans)
        return spans

    def take_near(self, key: bytes, first_end_ms: int, last_start_ms: int) -> list[StoredSpan]:
        """Remove a key's windows within these bounds. Of those from `first_end_ms` on, none may lie within another."""
        spans: list[StoredSpan] = []
        if self.by_end.first is None or first_end_ms > self.by_end.last[TIMED_TIME]:
            return spans
        head = _head(key)
        begin = head + pack_start(max(0, first_end_ms))
        for place, value in self._store.scan_index(begin, head + b"\x80"):
            if place in self._removed:
                continue
            timestamp_ms, stored_key = unpack_value(value)
            start_ms, end_ms, _ = split_span_store_key(unflagged(stored_key))
            if start_ms > last_start_ms:
                break
            self._removed.add(place)
            self.by_end.remove((end_ms, stored_key))
            spans.append((timestamp_ms, stored_key))
        return spans

    def write(self) -> None:
        """Delete from the disk what was taken."""
        self.by_end.write()
        if self._removed:
            write_spilled(self._store, ((place, None) for place in sorted(self._removed)))
            self._removed.clear()


def _end_ms(stored_key: bytes) -> int:
    return split_span_store_key(unflagged(stored_key))[1]


def _head(key: bytes) -> bytes:
    return _BY_KEY + len(key).to_bytes(4) + key


def _place(stored_key: bytes) -> bytes:
    return _head(stored_key[SPAN_BYTES:]) + unflagged(stored_key[:SPAN_BYTES])
