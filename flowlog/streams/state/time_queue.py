"""A priority queue by time, for steps that have more pending items than fit in memory.

It keeps the earliest items in memory, and the others on disk, in `SpilledTimes`.
"""

from __future__ import annotations

from collections.abc import Iterator
from heapq import heappush
from typing import Any, Final

from .spilled_times import SpilledTimes, Timed
from .store import Store

LOADED_MAX: Final = 5_000


def loaded_count(limit: int) -> int:
    """How many items to read back at once, if `limit` of them fit the memory."""
    return max(1, min(LOADED_MAX, limit // 4))


class TimeQueue[Item: tuple[Any, ...]]:
    """A priority queue by time that spills to the disk.

    Items are tuples that begin with a time in ms. They are `Timed`, unless a subclass converts them.

    Its owner pushes to `heap` itself, which saves a call, and pops from it after `has_due`.
    """

    def __init__(self, store: Store, name: bytes) -> None:
        self.heap: list[Item] = []
        self.spilled = SpilledTimes(store, name)
        self._loaded_count = 1

    def has_due(self, until_ms: float) -> bool:
        """Whether an item has this time or an earlier one. The first of all is then `heap[0]`."""
        heap = self.heap
        while (first := self.spilled.first) and first[0] <= until_ms:
            if heap and (heap[0][0] < first[0] or self._entry_of(heap[0]) < first):
                break
            for entry, value in self.spilled.take(self._loaded_count):
                heappush(heap, self._load(entry, value))
        return heap[0][0] <= until_ms if heap else False

    def is_empty(self) -> bool:
        return not self.heap and self.spilled.last_ms() is None

    def last_ms(self) -> int | None:
        """The time of the last item; None if there is none."""
        in_memory = max((item[0] for item in self.heap), default=None)
        return max(
            (time_ms for time_ms in (in_memory, self.spilled.last_ms()) if time_ms is not None),
            default=None,
        )

    def trim(self, limit: int) -> None:
        """If more than `limit` items are in memory, keep the earliest, so that half of the room is free."""
        self._loaded_count = loaded_count(limit)
        if len(self.heap) > limit:
            self.heap.sort()
            later = self.heap[limit // 2 :]
            del self.heap[limit // 2 :]
            self.spilled.add(self._spill(later))
        self.spilled.write()

    def _entry_of(self, item: Item) -> Timed:
        """An item's entry in `SpilledTimes`. Entries sort as their items do."""
        return item[0], item[1]

    def _spill(self, items: list[Item]) -> Iterator[tuple[Timed, bytes]]:
        """The entry and the value of each. One that must stay in memory is appended to `heap`."""
        return ((self._entry_of(item), b"") for item in items)

    def _load(self, entry: Timed, value: bytes) -> Item:
        return entry  # type: ignore[return-value]
