"""Estimates the bytes in a task's buffer of fetched records, from a sample of each batch.

The buffer's limits shrink with large records, so that its memory stays bounded.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from heapq import heappop, heappush
from typing import Any, Final

from flowlog.records.native import codec

from .sorted_rows import SORTED_MESSAGE, SORTED_OFFSET, SORTED_PLACE_END, SortedRows

STRIDE_MAX: Final = 64
"""At least one message in so many is measured."""
SAMPLE_MIN: Final = 16
"""And at least so many of a batch, or all."""
LIGHT_BYTES: Final = 1 << 20
"""A smaller batch of the native codec is measured whole, and counts until half of it is taken."""


class Sizes:
    """An estimate of the bytes in one buffer.

    Each measured message stands for its neighbours, and counts until it is taken itself.

    So the estimate follows the buffer when sizes change, and when messages leave out of order.
    """

    __slots__ = ("_measured", "total_bytes")

    def __init__(self) -> None:
        self.total_bytes = 0
        self._measured: list[tuple[tuple[int, ...], int]] = []
        """A heap: where each is in the buffer's order, and the bytes that it stands for."""

    def add(self, messages: Sequence[Any]) -> None:
        """Count a batch that will be taken in the order of its offsets."""
        if self._add_light(messages, (messages[len(messages) // 2].offset(),)):
            return
        for index, count in _sample(len(messages), messages[0].offset()):
            self._push((messages[index].offset(),), messages[index], count)

    def add_sorted(self, rows: SortedRows, begin: int, messages: Sequence[Any]) -> None:
        """Count the new rows of a `MergedInput`, which are taken by time and offset."""
        if self._add_light(messages, rows[(begin + len(rows)) // 2][:SORTED_PLACE_END]):
            return
        for index, count in _sample(len(rows) - begin, rows[begin][SORTED_OFFSET]):
            row = rows[begin + index]
            self._push(row[:SORTED_PLACE_END], row[SORTED_MESSAGE], count)

    def drop_before(self, head: tuple[int, ...] | None) -> None:
        """Stop counting the messages before this place; with None, all of them."""
        while self._measured and (head is None or self._measured[0][0] < head):
            self.total_bytes -= heappop(self._measured)[1]

    def _add_light(self, messages: Sequence[Any], middle: tuple[int, ...]) -> bool:
        size_bytes = codec and codec.weigh_messages(messages)
        if size_bytes is None or size_bytes > LIGHT_BYTES:
            return False
        heappush(self._measured, (middle, size_bytes))
        self.total_bytes += size_bytes
        return True

    def _push(self, place: tuple[int, ...], message: Any, count: int) -> None:
        size_bytes = len(message.key() or b"") + len(message.value() or b"")
        for name, value in message.headers() or ():
            size_bytes += len(name) + len(value or b"")
        heappush(self._measured, (place, size_bytes * count))
        self.total_bytes += size_bytes * count


def _sample(count: int, seed: int) -> Iterator[tuple[int, int]]:
    """A position in each stretch of a batch, and the stretch's length.

    The positions are scrambled, so that sizes in a regular pattern can neither hide nor dominate.
    """
    stride = max(1, min(STRIDE_MAX, count // SAMPLE_MIN))
    for start in range(0, count, stride):
        length = min(stride, count - start)
        mixed = (seed + start) * 2_654_435_761 % 2**32
        yield start + (mixed * mixed >> 24) % length, length
