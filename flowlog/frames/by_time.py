"""Reads partitions merged by timestamp, in lists of messages. Each partition keeps its own order.

The order is that of `client.time_order`, without a Python call for each record: a record's place is
the latest time of its partition so far, and then the partition's number.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Generator, Mapping
from contextlib import closing
from itertools import accumulate
from operator import itemgetter
from typing import Any, Final

from flowlog.client.bounded import BoundedReader, LogAccess
from flowlog.client.offsets import OffsetRange, Partition

BUDGET_BYTES: Final = 64 << 20
BATCH_BYTES: Final = 4 << 20
_MESSAGE_BYTES: Final = 200
"""The memory that a message takes beside its value."""


def parts_of(messages: list[Any], method: str) -> list[Any]:
    """What a method of a message gives for each. They are of one class, and at least one."""
    parts = map(getattr(type(messages[0]), method), messages)
    return list(map(itemgetter(1), parts) if method == "timestamp" else parts)


class _ResumingReader(BoundedReader):
    def resume(self, ranges: Mapping[Partition, OffsetRange]) -> None:
        """Go on with partitions that were stopped."""
        self.left |= ranges
        self._is_assigned = False


class _Waiting:
    """The messages of one partition whose turn has not come."""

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
        self.size_bytes += sum(map(len, filter(None, parts_of(messages, "value"))))
        self.size_bytes += _MESSAGE_BYTES * len(messages)

    def move(self, count: int, target: _Waiting) -> None:
        size_bytes = self.size_bytes * count // max(1, len(self.messages))
        target.messages += self.messages[:count]
        target.places_ms += self.places_ms[:count]
        target.size_bytes += size_bytes
        self.size_bytes -= size_bytes
        del self.messages[:count], self.places_ms[:count]


def read_by_time(
    logs: LogAccess, ranges: Mapping[Partition, OffsetRange]
) -> Generator[list[Any], None, None]:
    """No list is empty. Raises as `BoundedReader.poll`."""
    with closing(_ResumingReader(logs, ranges, patience_s=3 * logs.settings.timeout_s)) as reader:
        waiting = {part: _Waiting() for part in sorted(reader.left)}
        paused: dict[Partition, OffsetRange] = {}
        due = _Waiting()
        while reader.left:
            for key, messages in reader.poll().batches.items():
                waiting[Partition(*key)].add(messages)
            slowest = min(
                ((waiting[p].latest_ms, p) for p in (*reader.left, *paused)), default=None
            )
            _move_due(waiting, slowest, due)
            if due.messages and (due.size_bytes >= BATCH_BYTES or not slowest):
                count = -(-len(due.messages) // max(1, due.size_bytes // BATCH_BYTES))
                yield from (
                    due.messages[at : at + count] for at in range(0, len(due.messages), count)
                )
                due = _Waiting()
            if slowest:
                _balance(reader, waiting, paused, slowest[1])


def _move_due(
    waiting: Mapping[Partition, _Waiting], slowest: tuple[int, Partition] | None, due: _Waiting
) -> None:
    taken = _Waiting()
    for part, one in waiting.items():
        find = bisect_right if slowest and part <= slowest[1] else bisect_left
        one.move(find(one.places_ms, slowest[0]) if slowest else len(one.messages), taken)
    order = sorted(range(len(taken.messages)), key=taken.places_ms.__getitem__)
    due.messages += map(taken.messages.__getitem__, order)
    due.size_bytes += taken.size_bytes


def _balance(
    reader: _ResumingReader,
    waiting: Mapping[Partition, _Waiting],
    paused: dict[Partition, OffsetRange],
    slowest: Partition,
) -> None:
    """Pause the partitions that are far ahead, until one of them is needed."""
    share_bytes = BUDGET_BYTES // len(waiting)
    if slowest in paused:
        reader.resume(
            {p: paused.pop(p) for p in list(paused) if waiting[p].size_bytes <= share_bytes}
        )
    for part in [one for one in reader.left if waiting[one].size_bytes > share_bytes]:
        paused[part] = reader.left[part]
        reader.stop(part)
