"""Web console: keeps the last hour of rates and lags, for charts. No I/O, and not thread-safe."""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Mapping
from math import isnan, nan
from typing import Final

KEPT_MS: Final = 3_600_000

Key = tuple[str, str]
"""What is measured, and of which topic or group: `("lag", "billing")`."""


class History:
    """The recent rates and lags for charts, as series of numbers that share their sample times.

    A value takes four bytes. Every series ends at the last time; a new one is shorter.
    """

    def __init__(self) -> None:
        self._times: list[int] = []
        self._series: dict[Key, array[float]] = {}

    def add(self, at_ms: int, values: Mapping[Key, float | None]) -> None:
        """Add a sample. A series that it lacks gets a gap, and goes once it has nothing else."""
        self._times.append(max(at_ms, self._times[-1]) if self._times else at_ms)
        del self._times[: bisect_left(self._times, self._times[-1] - KEPT_MS)]
        for key in values.keys() | self._series.keys():
            series = self._series.setdefault(key, array("f"))
            value = values.get(key)
            series.append(nan if value is None else value)
            del series[: -len(self._times)]
            if value is None and isnan(series[0]) and all(map(isnan, series)):
                del self._series[key]

    def times(self) -> list[int]:
        return list(self._times)

    def values(self, key: Key, last: int | None = None) -> list[float | None]:
        """One value for each time, or for the `last` so many; None where none is known."""
        count = len(self._times) if last is None else min(last, len(self._times))
        known = self._series[key][-count:] if key in self._series else ()
        padding: list[float | None] = [None] * (count - len(known))
        return padding + [None if isnan(value) else round(value, 3) for value in known]
