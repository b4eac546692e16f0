"""The time up to which a task has received everything that was written to a partition.

That the client reports the end of a partition does not prove it. A reader of committed records stops at
the first open transaction of any producer, which hides all later records. And transactions may overlap,
so that the reader never reaches the high watermark. It does reach what was the high watermark earlier.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import Final

SAMPLES_MAX: Final = 1_000
"""Beyond this a new sample replaces the last one, which only delays the watermark."""


class Watermark:
    """Follows one input partition. Times are in seconds, on the monotonic clock."""

    __slots__ = ("_limit", "_received_offset", "_samples", "_started_s", "lag_s", "time_s")

    def __init__(self) -> None:
        self.time_s = -inf
        """All that was in the partition at this time has been received."""
        self.lag_s = 0.0
        """For how long a record may have been missing, as of the last sample."""
        self._started_s = inf
        self._received_offset = 0
        self._limit: int | None = None
        self._samples: deque[tuple[int, float]] = deque()
        """The high watermarks that are not reached yet, each with the last time it was seen."""

    @property
    def is_behind(self) -> bool:
        """Whether the partition is known to have records that are not received yet."""
        return bool(self._samples)

    def sample(self, high_watermark: int, now_s: float, limit: int | None = None) -> None:
        """The partition ends here now; that may be lower than before, after a truncation.

        `limit`: records from this offset on do not count, for as long as it stays the same.
        """
        samples = self._samples
        if limit != self._limit:
            self._limit, self.time_s, self._started_s = limit, -inf, inf
            samples.clear()
        if limit is not None:
            high_watermark = min(high_watermark, limit)
        while samples and (samples[-1][0] >= high_watermark or len(samples) >= SAMPLES_MAX):
            samples.pop()
        samples.append((high_watermark, now_s))
        self._started_s = min(self._started_s, now_s)
        self.receive(self._received_offset)
        if samples:
            self.lag_s = now_s - max(self.time_s, self._started_s)

    def receive(self, next_offset: int) -> None:
        """All records below this offset have been received."""
        self._received_offset = max(self._received_offset, next_offset)
        while self._samples and self._samples[0][0] <= self._received_offset:
            _, self.time_s = self._samples.popleft()
            self.lag_s = self._samples[-1][1] - self.time_s if self._samples else 0.0


class WriteTimes:
    """When a partition's records were written at the latest; on a backlog that is long before they arrive."""

    __slots__ = ("_samples",)

    def __init__(self) -> None:
        self._samples: deque[tuple[int, float]] = deque()
        """High watermarks, each with the first time it was seen."""

    def sample(self, high_watermark: int, now_s: float) -> None:
        """The partition ends here now."""
        samples = self._samples
        while samples and (samples[-1][0] > high_watermark or len(samples) >= SAMPLES_MAX):
            samples.pop()
        if not samples or samples[-1][0] < high_watermark:
            samples.append((high_watermark, now_s))

    def written_s(self, next_offset: int, now_s: float) -> float:
        """When the records below this offset, which have just arrived, were all there."""
        while self._samples and self._samples[0][0] < next_offset:
            self._samples.popleft()
        return self._samples[0][1] if self._samples else now_s
