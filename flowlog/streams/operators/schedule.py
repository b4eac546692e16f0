"""A stored queue of deadlines, at most one per key: timers and suppressed updates.

They are in event time, except in a schedule of wall-clock timers.

Only keys and times are in memory, and only the earliest if they do not all fit. A stored value is the due time, then the payload (the "note"):

    due ms, int64 | note …
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from heapq import heapify, heappop, heappush
from typing import Final

from flowlog.streams.state.entry import (
    CACHE_ENTRIES,
    Flushed,
    PendingWrites,
    pack_value,
    unpack_value,
    without_timestamp,
)
from flowlog.streams.state.spilled_times import SpilledTimes
from flowlog.streams.state.store import Change, Store

from .operator import Operator

_STALE_ENTRIES: Final = 1_000
_ENTRY_BYTES: Final = 250


class Schedule(Operator):
    """One partition's deadlines, in the order in which they fall due. It has its own store."""

    cache_scale = 10

    def __init__(
        self, store: Store, end: bytes | None = None, cache_entries: int = CACHE_ENTRIES
    ) -> None:
        """`end`: the store's keys from this one on are not the schedule's."""
        super().__init__(cache_entries)
        self._store = store
        self._end = end
        self.urgent: list[bytes] = []
        """The keys whose held updates are due at the next commit; see `RateLimit`."""
        self.writes = PendingWrites()
        self._unwritten: dict[bytes, bytes] = {}
        self._due_ms: dict[bytes, int] = {}
        self._heap: list[tuple[int, bytes]] = []  # with stale entries of notes that were moved
        self._spilled = SpilledTimes(store, b"t")
        """The stored notes that are not in `_due_ms`, unless they are `_removed`."""
        self._removed: set[bytes] = set()
        for key, stored in store.scan(b"", end):
            self._due_ms[key] = _unpack(stored)[0]
            if len(self._due_ms) > cache_entries:
                self._spill()
        self._rebuild_heap()

    def is_holding(self) -> bool:
        if not self._due_ms and self._spilled.first:
            self._take_spilled()
        return bool(self._due_ms)

    def last_due_ms(self) -> int | None:
        """When the last stored note is due; None if there is none."""
        notes = self._store.scan(b"", self._end)
        return max((_unpack(stored)[0] for _, stored in notes), default=None)

    def get(self, key: bytes) -> tuple[int, bytes] | None:
        """When a key's note is due, in ms, and the note; None if it has none."""
        return None if self._due_of(key) is None else self._read(key)

    def put(self, key: bytes, due_ms: int, note: bytes) -> None:
        """Set or replace a key's note."""
        before_ms = self._due_of(key) if self._spilled.first else self._due_ms.get(key)
        self._due_ms[key] = due_ms
        self._unwritten[key] = note
        self.writes.put(key, pack_value(due_ms, note), due_ms, is_new=before_ms is None)
        if before_ms != due_ms:
            heappush(self._heap, (due_ms, key))

    def remove(self, key: bytes) -> None:
        """Forget a key's note, if it has one."""
        if self._spilled.first:
            self._due_of(key)
            self._removed.add(key)
        due_ms = self._due_ms.pop(key, None)
        if due_ms is not None:
            self.writes.delete(key, due_ms)

    def pop_due(self, stream_time_ms: int) -> tuple[bytes, int, bytes] | None:
        """Remove the first note that is due, by time and then by key: key, time in ms, note."""
        if (due := self.next_due(stream_time_ms)) is None:
            return None
        key, due_ms = due
        _, note = self._read(key)
        self.remove(key)
        return key, due_ms, note

    def next_due(self, stream_time_ms: int) -> tuple[bytes, int] | None:
        """Like `pop_due`, but the note stays until the caller removes it. Until then it may come again."""
        while True:
            first = self._spilled.first
            if first and first[0] <= stream_time_ms and not (self._heap and self._heap[0] < first):
                self._take_spilled()
                continue
            if not self._heap or self._heap[0][0] > stream_time_ms:
                return None
            due_ms, key = heappop(self._heap)
            if self._due_ms.get(key) == due_ms:
                return key, due_ms

    def pop_due_of(self, keys: Iterable[bytes], time_ms: int) -> tuple[bytes, int, bytes] | None:
        """Like `pop_due`, but only for these keys."""
        due_times = ((due_ms, key) for key in keys if (due_ms := self._due_of(key)) is not None)
        due_ms, key = min(due_times, default=(time_ms + 1, b""))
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
            self._removed.clear()
            if len(self._due_ms) > self.cache_entries:
                self._spill()
                self._rebuild_heap()
        self._spilled.write()
        if len(self._heap) > 2 * len(self._due_ms) + _STALE_ENTRIES:
            self._rebuild_heap()

    def cached_count(self) -> int:
        return len(self._due_ms)

    def row_bytes(self, changes: Sequence[Change]) -> int:
        return _ENTRY_BYTES + (len(changes[0][0]) if changes else 0)

    def _due_of(self, key: bytes) -> int | None:
        """When a key's note is due; None if it has none.

        A note that was spilled comes back into memory.
        """
        if key in self._due_ms or not self._spilled.first or key in self._removed:
            return self._due_ms.get(key)
        if (stored := self._store.get(key)) is None:
            return None
        due_ms = self._due_ms[key] = _unpack(stored)[0]
        heappush(self._heap, (due_ms, key))
        self._spilled.remove((due_ms, key))
        return due_ms

    def _spill(self) -> None:
        """Keep the earliest notes, so many that half of the cache is free. All must be stored."""
        entries = sorted((due_ms, key) for key, due_ms in self._due_ms.items())
        kept_count = self.cache_entries // 2
        self._spilled.add((entry, b"") for entry in entries[kept_count:])
        self._due_ms = {key: due_ms for due_ms, key in entries[:kept_count]}

    def _take_spilled(self) -> None:
        for entry, _ in self._spilled.take(max(1, min(self.step_rows, self.cache_entries // 2))):
            due_ms, key = entry
            self._due_ms[key] = due_ms
            heappush(self._heap, entry)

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
    return unpack_value(without_timestamp(stored))
