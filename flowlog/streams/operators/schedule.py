"""Entries that fall due in stream time, at most one per key: timers and suppressed updates.

Only keys and times are in memory. A stored value is the due time, then the payload (the "note"):

    due ms, int64 | note …
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from heapq import heapify, heappop, heappush
from typing import Final

from flowlog.streams.state.entry import Flushed, PendingWrites, pack_value, unpack_value
from flowlog.streams.state.store import Store

from .operator import Operator

_STALE_ENTRIES: Final = 1_000


class Schedule(Operator):
    """One partition of a schedule, with its own store."""

    def __init__(self, store: Store, end: bytes | None = None) -> None:
        """`end`: the store's keys from this one on are not the schedule's."""
        super().__init__()
        self._store = store
        self.urgent: list[bytes] = []
        """The keys whose held updates are due at the next commit; see `RateLimit`."""
        self.writes = PendingWrites()
        self._unwritten: dict[bytes, bytes] = {}
        self._due_ms = {key: _unpack(stored)[0] for key, stored in store.scan(b"", end)}
        self._heap: list[tuple[int, bytes]] = []  # with stale entries of notes that were moved
        self._rebuild_heap()

    def is_holding(self) -> bool:
        return bool(self._due_ms)

    def get(self, key: bytes) -> tuple[int, bytes] | None:
        """When a key's note is due, in ms, and the note; None if it has none."""
        return self._read(key) if key in self._due_ms else None

    def put(self, key: bytes, due_ms: int, note: bytes) -> None:
        """Set or replace a key's note."""
        before_ms = self._due_ms.get(key)
        self._due_ms[key] = due_ms
        self._unwritten[key] = note
        self.writes.put(key, pack_value(due_ms, note), due_ms, is_new=before_ms is None)
        if before_ms != due_ms:
            heappush(self._heap, (due_ms, key))

    def remove(self, key: bytes) -> None:
        """Forget a key's note, if it has one."""
        due_ms = self._due_ms.pop(key, None)
        if due_ms is not None:
            self.writes.delete(key, due_ms)

    def pop_due(self, stream_time_ms: int) -> tuple[bytes, int, bytes] | None:
        """Remove the first note that is due, by time and then by key: key, time in ms, note."""
        while self._heap and self._heap[0][0] <= stream_time_ms:
            due_ms, key = heappop(self._heap)
            if self._due_ms.get(key) == due_ms:
                _, note = self._read(key)
                self.remove(key)
                return key, due_ms, note
        return None

    def pop_due_of(self, keys: Iterable[bytes], time_ms: int) -> tuple[bytes, int, bytes] | None:
        """Like `pop_due`, but only for these keys."""
        due_ms, key = min((self._due_ms.get(key, time_ms + 1), key) for key in keys)
        if due_ms > time_ms:
            return None
        _, note = self._read(key)
        self.remove(key)
        return key, due_ms, note

    def erase(self, row_keys: Collection[bytes], time_ms: int) -> bool:
        for key in row_keys:
            self.remove(key)
        return True

    def dirty_count(self) -> int:
        return len(self.writes)

    def flush(self) -> Flushed:
        return self.writes.flush()

    def written(self, stream_time_ms: int) -> None:
        if not self.writes:
            self._unwritten.clear()
        if len(self._heap) > 2 * len(self._due_ms) + _STALE_ENTRIES:
            self._rebuild_heap()

    def _read(self, key: bytes) -> tuple[int, bytes]:
        if key in self._unwritten:
            return self._due_ms[key], self._unwritten[key]
        stored = self._store.get(key)
        assert stored is not None, f"the note of {key!r} was written"
        return _unpack(stored)

    def _rebuild_heap(self) -> None:
        self._heap = [(due_ms, key) for key, due_ms in self._due_ms.items()]
        heapify(self._heap)


def _unpack(stored: bytes) -> tuple[int, bytes]:
    return unpack_value(unpack_value(stored)[1])
