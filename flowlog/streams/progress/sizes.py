"""Estimates how many bytes a buffer holds, from a sample of each batch."""

from __future__ import annotations

from collections.abc import Sequence
from heapq import heappop, heappush
from typing import Any, Final

STRIDE_MAX: Final = 31
"""At least one message in so many is measured."""
SAMPLE_MIN: Final = 16
"""And at least so many of a batch, or all."""


class Sizes:
    """Each measured message stands for its neighbours, and counts until it is taken itself.

    So the estimate follows the buffer when sizes change, and when messages leave out of order.
    """

    __slots__ = ("_measured", "total_bytes")

    def __init__(self) -> None:
        self.total_bytes = 0
        self._measured: list[tuple[tuple[int, ...], int]] = []
        """A heap: where each is in the buffer's order, and the bytes that it stands for."""

    def add(self, messages: Sequence[Any]) -> None:
        """A batch that will be taken in the order of its offsets."""
        stride, first = _sampling(len(messages), messages[0].offset())
        for message in messages[first::stride]:
            self._push((message.offset(),), message, stride)

    def add_sorted(self, rows: Sequence[tuple[int, int, int, Any]]) -> None:
        """Rows of a `MergedInput`, which are taken by time and offset."""
        stride, first = _sampling(len(rows), rows[0][1])
        for time_ms, offset, _, message in rows[first::stride]:
            self._push((time_ms, offset), message, stride)

    def drop_before(self, head: tuple[int, ...] | None) -> None:
        """The messages before this place are taken; None: all."""
        while self._measured and (head is None or self._measured[0][0] < head):
            self.total_bytes -= heappop(self._measured)[1]

    def _push(self, place: tuple[int, ...], message: Any, count: int) -> None:
        size_bytes = len(message.key() or b"") + len(message.value() or b"")
        for name, value in message.headers() or ():
            size_bytes += len(name) + len(value or b"")
        heappush(self._measured, (place, size_bytes * count))
        self.total_bytes += size_bytes * count


def _sampling(count: int, offset: int) -> tuple[int, int]:
    """The stride, and a start that is scrambled, so that sizes in a regular pattern cannot hide."""
    stride = min(STRIDE_MAX, (max(1, count // SAMPLE_MIN) - 1) | 1)
    return stride, (offset * 2_654_435_761 >> 16) % stride
