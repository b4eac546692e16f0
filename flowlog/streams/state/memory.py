"""A store in memory, for tests and for tables that need not outlive the process."""

from __future__ import annotations

import threading
from bisect import bisect_left
from collections.abc import Collection, Iterator

from .store import Change, IndexKeeper, StorePosition


class MemoryStore:
    """A state store in memory: a dictionary that sorts its keys when it is scanned."""

    def __init__(self) -> None:
        self.indexes: IndexKeeper | None = None
        self.damage = ""
        self._values: dict[bytes, bytes] = {}
        self._sorted: list[bytes] | None = None
        """The keys, from the first scan after a change."""
        self._index_values: dict[bytes, bytes] = {}
        self._sorted_index: list[bytes] | None = None
        """Like `_sorted`. It may still have deleted keys."""
        self._position = StorePosition()
        self._lock = threading.Lock()

    def get(self, key: bytes) -> bytes | None:
        return self._values.get(key)

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        return list(map(self.get, keys))

    def scan(self, begin: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        with self._lock:
            keys = self._sorted = sorted(self._values) if self._sorted is None else self._sorted
        last = len(keys) if end is None else bisect_left(keys, end)
        for key in map(keys.__getitem__, range(bisect_left(keys, begin), last)):
            if (value := self._values.get(key)) is not None:
                yield key, value

    def write(self, changes: Collection[Change], position: StorePosition) -> None:
        derived = list(self.indexes.changes_for(changes, position)) if self.indexes else []
        with self._lock:
            _apply(changes, self._values)
            self._sorted = None if changes else self._sorted
            self._change_index(derived)
            self._position = position

    def read_index(self, keys: list[bytes], prefix: bytes = b"") -> list[bytes | None]:
        return [self._index_values.get(prefix + key) for key in keys]

    def scan_index(
        self, begin: bytes, end: bytes | None, is_descending: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        with self._lock:
            keys = self._sorted_index = self._sorted_index or sorted(self._index_values)
        places = range(
            bisect_left(keys, begin), len(keys) if end is None else bisect_left(keys, end)
        )
        for key in map(keys.__getitem__, reversed(places) if is_descending else places):
            if (value := self._index_values.get(key)) is not None:
                yield key, value

    def write_index(self, changes: Collection[Change], cleared: Collection[bytes] = ()) -> None:
        gone = [
            (key, None)
            for prefix in cleared
            for key in self._index_values
            if key.startswith(prefix)
        ]
        with self._lock:
            self._change_index([*gone, *changes])

    def _change_index(self, changes: Collection[Change]) -> None:
        _apply(changes, self._index_values)
        if any(value is not None for _, value in changes):
            self._sorted_index = None

    def snapshot(self) -> MemoryStore:
        copy = MemoryStore()
        with self._lock:
            copy._values = dict(self._values)
            copy._position = self._position
            copy._index_values = dict(self._index_values)
        return copy

    def clear(self) -> None:
        with self._lock:
            self._values.clear()
            self._sorted = None
            self._index_values.clear()
        if self.indexes:
            self.indexes.note_cleared()
        MemoryStore.write(self, (), StorePosition())

    def position(self) -> StorePosition:
        return self._position

    def begin_load(self) -> None:
        """Do nothing: this store needs no bulk-load mode."""

    def end_load(self) -> None:
        """Do nothing: this store needs no bulk-load mode."""

    def flush(self, *, waits: bool = True) -> None:
        """Do nothing: this store does not outlive the process."""

    def close(self) -> None:
        """Do nothing: the values stay, as a directory would."""


def _apply(changes: Collection[Change], values: dict[bytes, bytes]) -> None:
    for key, value in changes:
        if value is None:
            values.pop(key, None)
        else:
            values[key] = value
