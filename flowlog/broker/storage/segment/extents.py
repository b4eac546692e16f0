"""What a segment remembers about its file's byte ranges (*extents*), to make reads cheaper.

`RecentBatches` knows where the last batches lie, so a tail read needs no headers. `CheckedExtents`
knows which ranges have passed their checksums, so each is verified only once.

The bytes themselves are not kept. But a large batch is still in memory while its request waits for the
followers, and they get it from there.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from typing import Final
from weakref import WeakValueDictionary

RECENT_MAX: Final = 512
SHARED_BYTES_MIN: Final = 64 * 1024
"""A smaller batch is quicker to read from the file, together with its neighbours."""


class RecentBatches:
    """The end offsets and positions of the active segment's last 512 to 1,024 batches, at most.

    `ends[i]` is the offset after batch i, `positions[i]` and `positions[i + 1]` are its first
    byte and the one after its last.
    """

    __slots__ = ("_shared", "ends", "positions", "start_offset")

    def __init__(self, next_offset: int, size_bytes: int) -> None:
        self.start_offset = next_offset
        self.ends = array("q")
        self.positions = array("q", (size_bytes,))
        self._shared: WeakValueDictionary[int, memoryview] | None = None
        """By position."""

    def append(self, next_offset: int, size_bytes: int) -> None:
        """A batch was written: the log's new end as an offset and as a position."""
        self.ends.append(next_offset)
        self.positions.append(size_bytes)
        if len(self.ends) >= 2 * RECENT_MAX:
            self.start_offset = self.ends[RECENT_MAX - 1]
            del self.ends[:RECENT_MAX], self.positions[:RECENT_MAX]

    def share(self, batch: memoryview) -> None:
        """Note the bytes of the last batch, for as long as somebody else holds this view."""
        if self._shared is None:
            self._shared = WeakValueDictionary()
        self._shared[self.positions[-2]] = batch

    def shared(self, position: int, max_bytes: int) -> list[memoryview]:
        """The batches from this position on that are in memory, up to the first that is not."""
        batches = []
        end = position + max_bytes
        while self._shared and (batch := self._shared.get(position)) is not None:
            position += len(batch)
            if position > end:
                break
            batches.append(batch)
        return batches

    def extent(
        self, start_offset: int, *, end_offset: int, max_bytes: int, min_one_batch: bool
    ) -> tuple[int, int] | None:
        """First and exclusive last position of the whole batches to read.

        `start_offset` must not lie before `self.start_offset`; batches that reach past
        `end_offset` are left out. None if nothing was written at or after `start_offset`; an
        empty extent if a limit leaves nothing.
        """
        assert start_offset >= self.start_offset, (start_offset, self.start_offset)
        ends = self.ends
        positions = self.positions
        first = bisect_right(ends, start_offset)
        if first == len(ends):
            return None
        begin = positions[first]
        behind = bisect_right(ends, end_offset)
        if behind <= first:
            return begin, begin
        end = positions[behind]
        if end - begin > max_bytes:
            behind = bisect_right(positions, begin + max_bytes) - 1
            end = positions[max(behind, first + 1) if min_one_batch else behind]
        return begin, end

    def extent_from(self, offset: int) -> tuple[int, int]:
        """Position and size of all batches from the one that holds `offset`; empty unless recent."""
        if offset < self.start_offset:
            return 0, 0
        position = self.positions[bisect_right(self.ends, offset)]
        return position, self.positions[-1] - position

    def count_from(self, offset: int) -> int | None:
        """How many batches there are from this offset on; None if they are not all recent."""
        if offset < self.start_offset:
            return None
        return len(self.ends) - bisect_right(self.ends, offset)

    def position_of(self, offset: int) -> int:
        """Where the batch that holds `offset` starts; the end if none does."""
        return self.positions[bisect_right(self.ends, offset)]


class CheckedExtents:
    """The byte ranges of a segment's file that have been checked.

    They are disjoint ranges `[start, end)` in order, each with the offset that its last batch ends
    at.

    Consumers read sequentially, so ranges merge and there are rarely more than a few.
    """

    __slots__ = ("_ends", "_next_offsets", "_starts", "generation")

    def __init__(self) -> None:
        self._starts: list[int] = []
        self._ends: list[int] = []
        self._next_offsets: list[int] = []
        self.generation = 0
        """Incremented by each `clear`."""

    def __len__(self) -> int:
        return len(self._starts)

    def known_from(self, position: int) -> tuple[int, int] | None:
        """If the byte at `position` was checked: where its range ends, and at which offset."""
        i = bisect_right(self._starts, position) - 1
        if i < 0 or self._ends[i] <= position:
            return None
        return self._ends[i], self._next_offsets[i]

    def covers(self, start: int, end: int) -> bool:
        """Whether all of `[start, end)` was checked."""
        known = self.known_from(start)
        return start >= end or (known is not None and known[0] >= end)

    def add(self, start: int, end: int, next_offset: int) -> None:
        """`[start, end)` was checked; its last batch ends at `next_offset` (exclusive)."""
        if start >= end:
            return
        first = bisect_left(self._ends, start)
        behind = bisect_right(self._starts, end)
        if first < behind:
            start = min(start, self._starts[first])
            if self._ends[behind - 1] > end:
                end = self._ends[behind - 1]
                next_offset = self._next_offsets[behind - 1]
        self._starts[first:behind] = [start]
        self._ends[first:behind] = [end]
        self._next_offsets[first:behind] = [next_offset]

    def clear(self) -> None:
        """Forget all checked ranges, after the file was truncated or rewritten."""
        self.generation += 1
        self._starts.clear()
        self._ends.clear()
        self._next_offsets.clear()
