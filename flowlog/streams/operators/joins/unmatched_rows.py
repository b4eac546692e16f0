"""For left and outer joins of two streams: one side's records that have no match yet."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import heapify, heappop, heappush
from typing import Final

from flowlog.streams.state.spilled_times import Timed
from flowlog.streams.state.store import Store
from flowlog.streams.state.time_queue import TimeQueue

_SEQUENCE_BYTES: Final = 8

Unmatched = tuple[int, int, bytes]
"""Timestamp in ms, sequence and key."""

_UNMATCHED_TIMESTAMP: Final = 0
_UNMATCHED_SEQUENCE: Final = 1
_UNMATCHED_KEY: Final = 2


class UnmatchedRows(TimeQueue[Unmatched]):
    """A queue of the rows that wait for a partner, by time.

    The join itself adds each row to `heap` and to `sequences`, and takes matched rows out of
    `sequences`.
    """

    def __init__(self, store: Store, side: int) -> None:
        super().__init__(store, b"%d" % side)
        self.sequences: set[int] = set()
        """Of the rows in `heap` that still have no partner. No spilled row has one."""

    def recall(self, row: Unmatched) -> bool:
        """If the row is spilled, bring it back into memory and return True."""
        if (entry := self._entry_of(row)) not in self.spilled:
            return False
        self.spilled.remove(entry)
        heappush(self.heap, row)
        self.sequences.add(row[_UNMATCHED_SEQUENCE])
        return True

    def first_due(self, until_ms: int) -> Unmatched | None:
        """The first row without a partner, unless it is later than this time."""
        heap = self.heap
        while (
            self.has_due(until_ms)
            if self.spilled.first
            else heap and heap[0][_UNMATCHED_TIMESTAMP] <= until_ms
        ):
            if heap[0][_UNMATCHED_SEQUENCE] in self.sequences:
                return heap[0]
            heappop(heap)
        return None

    def is_empty(self) -> bool:
        return not self.sequences and self.spilled.last_ms() is None

    def last_ms(self) -> int | None:
        self._drop_matched()
        return super().last_ms()

    def trim(self, limit: int) -> None:
        if len(self.heap) > limit:
            self._drop_matched()
            limit -= limit // 4  # Otherwise a queue that is nearly full is searched at each commit.
        super().trim(limit)

    def _drop_matched(self) -> None:
        if len(self.heap) > len(sequences := self.sequences):
            self.heap[:] = [row for row in self.heap if row[_UNMATCHED_SEQUENCE] in sequences]
            heapify(self.heap)

    def _entry_of(self, item: Unmatched) -> Timed:
        timestamp_ms, sequence, key = item
        return timestamp_ms, sequence.to_bytes(_SEQUENCE_BYTES) + key

    def _spill(self, items: list[Unmatched]) -> Iterator[tuple[Timed, bytes]]:
        self.sequences.difference_update(sequence for _, sequence, _ in items)
        return super()._spill(items)

    def _load(self, entry: Timed, value: bytes) -> Unmatched:
        timestamp_ms, rest = entry
        self.sequences.add(sequence := int.from_bytes(rest[:_SEQUENCE_BYTES]))
        return timestamp_ms, sequence, rest[_SEQUENCE_BYTES:]
