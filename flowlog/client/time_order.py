"""Merges the records of several partitions by timestamp. Each partition keeps its own order."""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from typing import Final

from .offsets import Partition
from .records import ReceivedRecord

BUDGET_BYTES: Final = 128 * 2**20
RECORD_BYTES: Final = 300
"""The memory that a record takes beside its key and value."""


@dataclass(slots=True)
class _Buffer:
    number: int
    partition: Partition
    records: deque[ReceivedRecord] = field(default_factory=deque)
    size_bytes: int = 0


class TimeOrder:
    """Buffers records until no unfinished partition can bring an earlier one."""

    def __init__(self, partitions: Collection[Partition]) -> None:
        self._buffers = {(p.topic, p.number): _Buffer(n, p) for n, p in enumerate(partitions)}
        self._bytes_max = BUDGET_BYTES // len(partitions)
        self._heads: list[tuple[int, int, _Buffer]] = []
        self.full: set[Partition] = set()
        """The partitions that are so far ahead that they should not be fetched."""

    def add(self, record: ReceivedRecord) -> None:
        """Buffer a partition's next record."""
        buffer = self._buffers[record.topic, record.partition]
        if not buffer.records:
            heapq.heappush(self._heads, (record.timestamp_ms, buffer.number, buffer))
        buffer.records.append(record)
        buffer.size_bytes += record.size_bytes + RECORD_BYTES

    def take(self, unfinished: Collection[Partition]) -> Iterator[ReceivedRecord]:
        """The records whose turn it is."""
        if not all(self._buffers[p.topic, p.number].records for p in unfinished):
            return
        while self._heads:
            _, number, buffer = heapq.heappop(self._heads)
            record = buffer.records.popleft()
            buffer.size_bytes -= record.size_bytes + RECORD_BYTES
            if buffer.records:
                heapq.heappush(self._heads, (buffer.records[0].timestamp_ms, number, buffer))
            yield record
            if not buffer.records and buffer.partition in unfinished:
                return

    def update_full(self) -> None:
        """A full partition stays so until it is half empty."""
        most = self._bytes_max
        large = (b for b in self._buffers.values() if b.size_bytes > most // 2)
        self.full = {b.partition for b in large if b.size_bytes > most or b.partition in self.full}
