"""Merges the messages of several partitions by timestamp. Each partition keeps its own order.

It sorts whole lists, without a Python call for each message. A message's *place*, its sort key,
is the latest time of its partition so far. Among equal places, the partitions have the order of
the reader's ranges.

`flowlog consume` and `flowlog export`, among others, use it to read a topic in time order.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Generator, Mapping
from contextlib import closing
from itertools import accumulate
from typing import Any, Final

from flowlog.client.bounded import BoundedReader, LogAccess
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.polling import Polled
from flowlog.client.records import parts_of

BUDGET_BYTES: Final = 64 << 20
BATCH_BYTES: Final = 4 << 20
_MESSAGE_BYTES: Final = 200
"""The memory that a message takes beside its key and value."""


class _Waiting:
    """A buffer of the messages that have not been handed on, with their places."""

    def __init__(self) -> None:
        self.messages: list[Any] = []
        self.places_ms: list[int] = []
        self.latest_ms = -(2**63)
        self.size_bytes = 0

    def add(self, messages: list[Any]) -> None:
        times = parts_of(messages, "timestamp")
        times[0] = max(times[0], self.latest_ms)
        self.places_ms += times if times == sorted(times) else accumulate(times, max)
        self.latest_ms = self.places_ms[-1]
        self.messages += messages
        for part in "key", "value":
            self.size_bytes += sum(map(len, filter(None, parts_of(messages, part))))
        self.size_bytes += _MESSAGE_BYTES * len(messages)

    def move(self, count: int, target: _Waiting) -> None:
        size_bytes = self.size_bytes * count // max(1, len(self.messages))
        target.messages += self.messages[:count]
        target.places_ms += self.places_ms[:count]
        target.size_bytes += size_bytes
        self.size_bytes -= size_bytes
        del self.messages[:count], self.places_ms[:count]


class TimeOrder:
    """A merger of several partitions' messages by timestamp.

    Holds messages back until no unfinished partition can bring an earlier one.
    """

    def __init__(self, reader: BoundedReader) -> None:
        self.due_bytes = 0
        """The size of the messages that `take` would return."""
        self._due: list[Any] = []
        self._reader = reader
        self._waiting = {part: _Waiting() for part in reader.left}
        self._paused: dict[Partition, OffsetRange] = {}
        """What is left of the partitions that are so far ahead that they are not fetched."""

    def add(self, polled: Polled) -> None:
        """Call it after each poll of the reader. Once the reader has nothing left, all are due."""
        for key, messages in polled.batches.items():
            self._waiting[Partition(*key)].add(messages)
        unfinished = (p for p in self._waiting if p in self._reader.left or p in self._paused)
        slowest = min(unfinished, key=lambda part: self._waiting[part].latest_ms, default=None)
        self._release(slowest)
        if slowest:
            self._limit_memory(slowest)

    def take(self) -> list[Any]:
        """The messages whose turn has come, in order."""
        due = self._due
        self._due = []
        self.due_bytes = 0
        return due

    def _release(self, slowest: Partition | None) -> None:
        until_ms = self._waiting[slowest].latest_ms if slowest else 2**63
        released = _Waiting()
        find = bisect_right
        for part, waiting in self._waiting.items():
            waiting.move(find(waiting.places_ms, until_ms), released)
            if part == slowest:  # It may bring more of this time, which precede later partitions.
                find = bisect_left
        order = sorted(range(len(released.messages)), key=released.places_ms.__getitem__)
        self._due += map(released.messages.__getitem__, order)
        self.due_bytes += released.size_bytes

    def _limit_memory(self, slowest: Partition) -> None:
        """Resuming drops what the reader has fetched, so it waits until a paused one is needed."""
        share_bytes = BUDGET_BYTES // len(self._waiting)
        full = {part for part, waiting in self._waiting.items() if waiting.size_bytes > share_bytes}
        if slowest in self._paused:
            self._reader.add({p: self._paused.pop(p) for p in list(self._paused) if p not in full})
        for part in full.intersection(self._reader.left):
            self._paused[part] = self._reader.left[part]
            self._reader.stop(part)


def read_by_time(logs: LogAccess, ranges: Mapping[Partition, OffsetRange]) -> Generator[list[Any]]:
    """Lists of about `BATCH_BYTES`, none of them empty. Raises as `BoundedReader.poll`."""
    with closing(BoundedReader(logs, ranges, patience_s=3 * logs.settings.timeout_s)) as reader:
        order = TimeOrder(reader)
        while reader.left:
            order.add(reader.poll())
            list_count = order.due_bytes // BATCH_BYTES
            if (list_count or not reader.left) and (due := order.take()):
                step = -(-len(due) // max(1, list_count))
                yield from (due[at : at + step] for at in range(0, len(due), step))
