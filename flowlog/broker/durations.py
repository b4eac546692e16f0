"""`Durations`: a latency histogram for metrics, cheap enough to update for each request."""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

BOUNDS_S: Final = (0.0001, 0.0003, 0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0)
"""The buckets' upper bounds, inclusive. One more bucket takes the rest."""


class Durations:
    """A histogram of durations: counts by bucket, not cumulative. One thread updates it."""

    __slots__ = ("counts", "sum_s")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_S) + 1)
        self.sum_s = 0.0

    def add(self, duration_s: float, count: int = 1) -> None:
        """Count `count` events that each took this long."""
        self.counts[bisect_left(BOUNDS_S, duration_s)] += count
        self.sum_s += duration_s * count
