"""Exponential backoff. Pure: the caller sleeps, and draws any random number."""

from __future__ import annotations

from typing import NamedTuple


class Backoff(NamedTuple):
    """A schedule of pauses that double from `first` up to `longest`, in the caller's time unit."""

    first: float
    longest: float

    def pause(self, failure_count: int) -> float:
        """The pause after so many failures in a row, which are at least one."""
        return min(self.first * (1 << min(failure_count - 1, 64)), self.longest)

    def after(self, previous: float) -> float:
        """The pause that follows the `previous` one, which is 0 at the first failure."""
        return min(max(self.first, 2 * previous), self.longest)
