"""Calendar windows: days, weeks, months and years in a time zone."""

from __future__ import annotations

from dataclasses import replace
from datetime import date, datetime, time, timedelta
from typing import Final, Literal
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from flowlog.errors import ConfigError
from flowlog.streams.durations import Duration

from .kinds import CustomWindow, custom_windows

Unit = Literal["day", "week", "month", "year"]

_LONGEST: Final = {"day": "27h", "week": "7d3h", "month": "31d3h", "year": "366d3h"}
"""With three hours for clocks that are set back."""


def calendar(
    unit: Unit,
    *,
    tz: str,
    grace: Duration = 0,
    retention: Duration | None = None,
    time_per_key: bool = False,
) -> CustomWindow:
    """Windows from one local midnight to another: `fl.calendar("month", tz="Europe/Berlin")`.

    Weeks begin on Monday.

    Args:
        tz: the name of a time zone, or "UTC".
        grace, retention, time_per_key: as for `custom_windows`.

    Raises:
        ConfigError: an unknown unit or time zone, or durations that do not fit together.
    """
    if unit not in _LONGEST:
        raise ConfigError(f"fl.calendar({unit!r})", hint='"day", "week", "month" or "year"')
    bounds = _CalendarBounds(unit, time_zone(tz))
    window = custom_windows(bounds, longest=_LONGEST[unit], grace=grace, retention=retention)
    return replace(window, text=f"calendar({unit},{tz})", time_per_key=time_per_key)


def time_zone(tz: str) -> ZoneInfo:
    """The time zone of this name. Raises ConfigError if there is none."""
    try:
        return ZoneInfo(tz)
    except ZoneInfoNotFoundError, ValueError, TypeError, OSError:
        raise ConfigError(
            f"time zone {tz!r} is not known",
            hint='a name such as "Europe/Berlin"; if the system has none, pip install tzdata',
        ) from None


class _CalendarBounds:
    """A function that finds a timestamp's calendar window.

    It remembers the last one, which most records are in.
    """

    def __init__(self, unit: Unit, zone: ZoneInfo) -> None:
        self._unit = unit
        self._zone = zone
        self._last = 0, 0

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _CalendarBounds) and self._identity() == other._identity()

    def __hash__(self) -> int:
        return hash(self._identity())

    def _identity(self) -> tuple[str, str]:
        return self._unit, self._zone.key

    def __call__(self, timestamp_ms: int) -> tuple[int, int]:
        last = self._last  # Queries call this from other threads.
        if last[0] <= timestamp_ms < last[1]:
            return last
        today = datetime.fromtimestamp(timestamp_ms // 1000, self._zone).date()
        first, following = _days_around(self._unit, today)
        if timestamp_ms >= self._midnight_ms(following):  # The clock was set back across midnight.
            first, following = _days_around(self._unit, following)
        last = self._last = self._midnight_ms(first), self._midnight_ms(following)
        return last

    def _midnight_ms(self, day: date) -> int:
        """The first midnight if there are two; the end of the day before if there is none."""
        return round(datetime.combine(day, time(), self._zone).timestamp()) * 1000


def _days_around(unit: Unit, day: date) -> tuple[date, date]:
    """The first day of this day's window, and that of the next window."""
    match unit:
        case "day":
            return day, day + timedelta(1)
        case "week":
            monday = day - timedelta(day.weekday())
            return monday, monday + timedelta(7)
        case "month":
            first = day.replace(day=1)
            return first, (first + timedelta(31)).replace(day=1)
        case "year":
            return date(day.year, 1, 1), date(day.year + 1, 1, 1)
