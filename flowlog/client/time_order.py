"""Merges the records of several partitions by timestamp. Each partition keeps its own order."""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Collection, Iterator
from typing import Final

from .offsets import Partition
from .records import ReceivedRecord

BUDGET_BYTES: Final = 128 * 2**20
RECORD_BYTES: Final = 300
"""The memory that a record takes beside its key and value."""


class TimeOrder:
    """Buffers records until no unfinished partition can bring an earlier one."""

    def __init__(self, partitions: Collection[Partition]) -> None:
        self._buffers: dict[Partition, deque[ReceivedRecord]] = {p: deque() for p in partitions}
        self._sizes = dict.fromkeys(partitions, 0)
        self._bytes_max = BUDGET_BYTES // max(1, len(partitions))
        self._heads: list[tuple[int, Partition]] = []
        self.full: set[Partition] = set()
        """The partitions that are so far ahead that they should not be fetched."""

    def add(self, record: ReceivedRecord) -> None:
        """Buffer a partition's next record."""
        partition = Partition(record.topic, record.partition)
        if not self._buffers[partition]:
            heapq.heappush(self._heads, (record.timestamp_ms, partition))
        self._buffers[partition].append(record)
        self._sizes[partition] += record.size_bytes + RECORD_BYTES
        if self._sizes[partition] > self._bytes_max:
            self.full.add(partition)

    def take(self, unfinished: Collection[Partition]) -> Iterator[ReceivedRecord]:
        """The records whose turn it is."""
        if not all(self._buffers[partition] for partition in unfinished):
            return
        while self._heads:
            _, partition = heapq.heappop(self._heads)
            buffer = self._buffers[partition]
            record = buffer.popleft()
            self._sizes[partition] -= record.size_bytes + RECORD_BYTES
            if self._sizes[partition] <= self._bytes_max // 2:
                self.full.discard(partition)
            if buffer:
                heapq.heappush(self._heads, (buffer[0].timestamp_ms, partition))
            yield record
            if not buffer and partition in unfinished:
                return
