"""Tracks when a log's offsets were appended: a few hundred samples, thinned with age. Pure.

A sample is the first offset that was appended in a span of time. Spans are aligned powers of two
in milliseconds, so that they nest: `TICK_BITS` for new samples, and up to 1/16 of their age for old
ones. An offset gets the time of the sample before it, which is early by less than one span.

Lag in seconds and the ages of segments need these, because a record's timestamp belongs to its
producer. Samples leave the `.log` files as Kafka has them, and cost one comparison for each write.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from typing import Final, NamedTuple

TICK_BITS: Final = 7
AGE_BITS: Final = 4
THIN_AFTER: Final = 64
"""New samples between two thinnings."""


class AppendTime(NamedTuple):
    """The time at which a record was appended.

    `is_late`: the record was there at this time, but may have been appended long before.
    """

    time_ms: int
    is_late: bool


class AppendTimes:
    """Samples of when one log's offsets were appended. Offsets ascend, and times never descend."""

    __slots__ = ("_thin_at", "late", "late_below", "offsets", "tick", "times_ms")

    def __init__(self) -> None:
        self.offsets = array("q")
        self.times_ms = array("q")
        self.late = bytearray()
        self.tick = -1
        """`now_ms >> TICK_BITS` of the last sample. Appends in the same tick need no `note`."""
        self.late_below = 0
        """These offsets come from a leader or a backup, and were committed at an unknown time."""
        self._thin_at = THIN_AFTER

    def note(self, offset: int, now_ms: int) -> None:
        """The log continues at `offset` now."""
        if self.offsets and self.offsets[-1] >= offset:
            self.truncate(offset)
        if self.times_ms and self.times_ms[-1] > now_ms:  # The clock was set back.
            for index in range(bisect_right(self.times_ms, now_ms), len(self.times_ms)):
                self.times_ms[index] = now_ms
        self._add(offset, now_ms, offset < self.late_below)
        self.tick = now_ms >> TICK_BITS
        if len(self.offsets) >= self._thin_at:
            self._thin(now_ms)

    def note_found(self, offset: int, modified_ms: int) -> None:
        """The records from `offset` on have no sample, and are in a file of this time."""
        self.truncate(offset)
        self._add(offset, max(modified_ms, self.times_ms[-1] if self.times_ms else 0), True)

    def time_of(self, offset: int) -> AppendTime | None:
        """When an offset of the log was appended; None if it is before the first sample."""
        index = bisect_right(self.offsets, offset) - 1
        return None if index < 0 else AppendTime(self.times_ms[index], bool(self.late[index]))

    def written_by(self, end_offset: int) -> int | None:
        """A time at which all offsets below `end_offset` had been appended; None if none is known."""
        index = bisect_left(self.offsets, end_offset)
        return self.times_ms[index] if index < len(self.offsets) else None

    def truncate(self, end_offset: int) -> None:
        """Forget the offsets from `end_offset` on."""
        kept = bisect_left(self.offsets, end_offset)
        del self.offsets[kept:], self.times_ms[kept:], self.late[kept:]
        self.tick = -1

    def drop_before(self, start_offset: int) -> None:
        """Forget the samples that only deleted records need."""
        count = max(0, bisect_right(self.offsets, start_offset) - 1)
        del self.offsets[:count], self.times_ms[:count], self.late[:count]

    def _add(self, offset: int, time_ms: int, is_late: bool) -> None:
        self.offsets.append(offset)
        self.times_ms.append(time_ms)
        self.late.append(is_late)

    def _thin(self, now_ms: int) -> None:
        samples = zip(self.offsets, self.times_ms, self.late, strict=True)
        self.offsets = array("q")
        self.times_ms = array("q")
        self.late = bytearray()
        kept_ms = -1
        for offset, time_ms, is_late in samples:
            span_bits = ((now_ms - time_ms) >> AGE_BITS + 1).bit_length()
            if time_ms >> span_bits != kept_ms >> span_bits:
                self._add(offset, time_ms, bool(is_late))
                kept_ms = time_ms
        self._thin_at = len(self.offsets) + THIN_AFTER
