"""Merges the records of several partitions by timestamp. Each partition keeps its own order."""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

from .bounded import BoundedReader
from .offsets import OffsetRange, Partition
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

    def __init__(self, reader: BoundedReader) -> None:
        self._reader, partitions = reader, reader.left
        self._buffers = {(p.topic, p.number): _Buffer(n, p) for n, p in enumerate(partitions)}
        self._bytes_max = BUDGET_BYTES // len(partitions)
        self._heads: list[tuple[int, int, _Buffer]] = []
        self._paused: dict[Partition, OffsetRange] = {}
        """What is left of the partitions that are so far ahead that they are not fetched."""

    def merge(self, polled: Iterable[ReceivedRecord]) -> Iterator[ReceivedRecord]:
        """Take the records of the reader's last poll, and yield those whose turn it is."""
        for record in polled:
            self._add(record)
        yield from self._take({*self._reader.left, *self._paused})
        self._limit_buffers()

    def _add(self, record: ReceivedRecord) -> None:
        """Buffer a partition's next record."""
        buffer = self._buffers[record.topic, record.partition]
        if not buffer.records:
            heapq.heappush(self._heads, (record.timestamp_ms, buffer.number, buffer))
        buffer.records.append(record)
        buffer.size_bytes += record.size_bytes + RECORD_BYTES

    def _take(self, unfinished: Collection[Partition]) -> Iterator[ReceivedRecord]:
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

    def _limit_buffers(self) -> None:
        """Resuming drops what the reader has fetched, so it waits until a paused one is needed."""
        sizes = {one.partition: one.size_bytes for one in self._buffers.values()}
        if any(sizes[part] == 0 for part in self._paused):
            self._reader.add(self._paused)
            self._paused = {}
        for part, left in list(self._reader.left.items()):
            if sizes[part] > self._bytes_max:
                self._paused[part] = left
                self._reader.stop(part)
