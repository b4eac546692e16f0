"""Simulates a worker's state folder in memory, for tests.

Like RocksDB without its write-ahead log, it loses unflushed writes in a crash.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from flowlog.streams.errors import StateError
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import Change, StorePosition


class DiskStore(MemoryStore):
    """A store that remembers how to undo its writes since the last flush."""

    def __init__(self) -> None:
        super().__init__()
        self.is_open = False
        self._undo: list[tuple[list[Change], StorePosition, list[Change]]] = []
        """For each write, the rows, the position and the index keys as they were before."""

    def write(self, changes: Collection[Change], position: StorePosition) -> None:
        assert self.is_open, "a closed store is written"
        self._undo.append(([(key, self.get(key)) for key, _ in changes], self.position(), []))
        super().write(changes, position)

    def _change_index(self, changes: Collection[Change]) -> None:
        """A step of a build is lost together with the write before it."""
        if self._undo:
            _, _, index_rows = self._undo[-1]
            index_rows.extend((key, self._index_values.get(key)) for key, _ in changes)
        super()._change_index(changes)

    def clear(self) -> None:
        super().clear()
        self._undo.clear()

    def end_load(self) -> None:
        self._undo.clear()

    def flush(self, *, waits: bool = True) -> None:
        self._undo.clear()

    def close(self) -> None:
        self.flush()
        self.is_open = False

    def after_crash(self, lost_count: Callable[[int], int]) -> DiskStore:
        """A copy without some of the latest writes."""
        copy = DiskStore()
        copy.is_open = True
        copy.write(list(self.scan(b"", None)), self.position())
        copy.write_index(self._index_values.items())
        for changes, position, index_changes in self._undo[::-1][: lost_count(len(self._undo))]:
            copy.write(changes, position)
            copy.write_index(index_changes[::-1])
        copy.close()
        return copy


class Disk:
    """A simulated disk, which keeps one worker's stores across restarts of its process."""

    def __init__(self) -> None:
        self._stores: dict[tuple[str, int], DiskStore] = {}

    def open_store(self, name: str, partition: int) -> DiskStore:
        """Raises StateError if it is open already."""
        store = self._stores.setdefault((name, partition), DiskStore())
        if store.is_open:
            raise StateError(f"table {name}, partition {partition}, is open already")
        store.is_open = True
        return store

    def crash(self, lost_count: Callable[[int], int] = lambda count: count) -> None:
        """Lose the latest writes, as in a crash.

        `lost_count`: how many of a store's unflushed writes are lost, given their number.
        """
        self._stores = {key: store.after_crash(lost_count) for key, store in self._stores.items()}

    def wipe(self) -> None:
        """Delete all stores."""
        self._stores = {}
