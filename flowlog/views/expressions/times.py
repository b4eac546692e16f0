"""DuckDB's date and time functions in Python, for SQL views: in UTC, for the years 1 to 9999."""

from __future__ import annotations

import re
from calendar import monthrange
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta, timezone
from typing import Any, Final
from zoneinfo import ZoneInfo

from .errors import SqlLimitError, SqlValueError, UnsupportedSqlError
from .numbers import SPACES, bad_cast, float_as_integer

EPOCH: Final = datetime(1970, 1, 1)
EPOCH_UTC: Final = EPOCH.replace(tzinfo=UTC)
MICROSECOND: Final = timedelta(microseconds=1)
MILLISECOND: Final = timedelta(milliseconds=1)
_MONDAY: Final = datetime(2000, 1, 3)
"""Buckets begin here, and those of months at the start of this year."""
_MONDAY_UTC: Final = _MONDAY.replace(tzinfo=UTC)

LENGTHS: Final = {
    unit: timedelta(**{f"{unit}s": 1})
    for unit in ("microsecond", "millisecond", "second", "minute", "hour", "day", "week")
}
MONTHS: Final = {"month": 1, "quarter": 3, "year": 12}
PARTS: Final = {
    "year": "{0}.year",
    "quarter": "({0}.month + 2) // 3",
    "month": "{0}.month",
    "week": "{0}.isocalendar()[1]",
    "day": "{0}.day",
    "dayofweek": "{0}.isoweekday() % 7",
    "isodow": "{0}.isoweekday()",
    "isoyear": "{0}.isocalendar()[0]",
    "dayofyear": "{0}.timetuple().tm_yday",
    "yearweek": "{0}.isocalendar()[0] * 100 + {0}.isocalendar()[1]",
    "decade": "{0}.year // 10",
    "century": "({0}.year + 99) // 100",
    "millennium": "({0}.year + 999) // 1000",
    "era": "int({0}.year > 0)",
}
CLOCK_PARTS: Final = {
    "hour": "{0}.hour",
    "minute": "{0}.minute",
    "second": "{0}.second",
    "millisecond": "{0}.second * 1000 + {0}.microsecond // 1000",
    "microsecond": "{0}.second * 1000000 + {0}.microsecond",
}
ZONE_PARTS: Final = ("timezone", "timezone_hour", "timezone_minute")
"""The parts of the offset from UTC, which is always 0 in a view."""
ALL_PARTS: Final = (*PARTS, *CLOCK_PARTS, *ZONE_PARTS, "epoch", "julian")
DIFFERENCE_PARTS: Final = {
    # The difference of two times has days and less, but no months.
    **dict.fromkeys(("millennium", "century", "decade", "year", "month"), "0"),
    "quarter": "1",
    "hour": "times.units_within({0}, 'hour', 'day')",
    "minute": "times.units_within({0}, 'minute', 'hour')",
    "second": "times.units_within({0}, 'second', 'minute')",
    "millisecond": "times.units_within({0}, 'millisecond', 'minute')",
    "microsecond": "times.units_within({0}, 'microsecond', 'minute')",
}
_JULIAN_DAYS_BEFORE_YEAR_1: Final = 1_721_425
_SHORT_UNITS: Final = {
    "mil": "millennium",
    "millennia": "millennium",
    "millenium": "millennium",
    "c": "century",
    "cent": "century",
    "centuries": "century",
    "dec": "decade",
    "y": "year",
    "yr": "year",
    "mon": "month",
    "w": "week",
    "d": "day",
    "h": "hour",
    "hr": "hour",
    "m": "minute",
    "min": "minute",
    "s": "second",
    "sec": "second",
    "ms": "millisecond",
    "msec": "millisecond",
    "msecond": "millisecond",
    "us": "microsecond",
    "usec": "microsecond",
    "usecond": "microsecond",
    "jd": "julian",
    "dow": "dayofweek",
    "weekday": "dayofweek",
    "doy": "dayofyear",
    "dayofmonth": "day",
    "weekofyear": "week",
}
_CLOCK: Final = r"(\d\d?):(\d\d?)(?::(\d\d?)(?:\.(\d*))?)?"
_ZONE: Final = r"(?:Z| UTC|([+-])(\d\d)(?::?(\d\d))?)?"
_TIME: Final = re.compile(_CLOCK + _ZONE, re.ASCII)
_MOMENT: Final = re.compile(rf"(\d{{4}})([-/])(\d\d?)\2(\d\d?)(?:[T ]{_CLOCK}{_ZONE})?", re.ASCII)
_OTHER_MOMENT: Final = re.compile(
    r"-?\d+([-/\\ ])\d\d?\1\d|\d+:(\d+:)?$|-?inf|epoch", re.IGNORECASE
)


def unit_named(name: str) -> str:
    """One name for "MINUTES", "mins" and "minute"."""
    name = name.lower()
    name = name if name in _SHORT_UNITS else name.removesuffix("s")
    return _SHORT_UNITS.get(name, name)


def in_utc(moment: datetime) -> datetime:
    """The same time in UTC. A time without a zone is taken to be in UTC."""
    return moment.replace(tzinfo=UTC) if moment.tzinfo is None else moment.astimezone(UTC)


def without_zone(moment: datetime) -> datetime:
    return moment if moment.tzinfo is None else moment.astimezone(UTC).replace(tzinfo=None)


def midnight(day: date) -> datetime:
    return datetime(day.year, day.month, day.day)


def since_epoch(moment: datetime) -> timedelta:
    return moment - (EPOCH_UTC if moment.tzinfo else EPOCH)


def epoch(moment: datetime) -> float:
    """The seconds since 1970.

    With a zone, DuckDB adds two parts, which can change the last digit.
    """
    micros = since_epoch(moment) // MICROSECOND
    return micros // 1000 / 1000 + micros % 1000 / 1e6 if moment.tzinfo else micros / 1e6


def seconds_of_day(clock: time) -> float:
    return epoch(datetime.combine(EPOCH, clock))


def julian_day(moment: datetime) -> float:
    """The Julian day with its fraction. DuckDB begins it at midnight, and not at noon."""
    day = LENGTHS["day"]
    return moment.toordinal() + _JULIAN_DAYS_BEFORE_YEAR_1 + since_epoch(moment) % day / day


def epoch_ms(moment: datetime) -> int:
    """The milliseconds since 1970. Halves go away from zero."""
    micros = since_epoch(moment) // MICROSECOND
    return (micros + 499 + (micros > 0)) // 1000


def from_seconds(seconds: float) -> datetime:
    return EPOCH_UTC + MICROSECOND * float_as_integer(seconds * 1e6)


def make_date(year: int, month: int, day: int) -> date:
    if not date.min.year <= year <= date.max.year:
        raise SqlLimitError(f"views have the years 1 to 9999, and not {year}")
    try:
        return date(year, month, day)
    except OverflowError, ValueError:
        raise SqlValueError(f"{year}-{month}-{day} is not a date") from None


def last_day(day: date) -> date:
    return date(day.year, day.month, monthrange(day.year, day.month)[1])


def _month_number(moment: date) -> int:
    return moment.year * 12 + moment.month - 1


def _month_start(number: int) -> date:
    return make_date(number // 12, number % 12 + 1, 1)


def add_months(moment: datetime, count: int) -> datetime:
    last = last_day(_month_start(_month_number(moment) + count))
    return moment.replace(last.year, last.month, min(moment.day, last.day))


def bucket(width: timedelta | int, origin: datetime | None, moment: datetime) -> datetime:
    """The start of the bucket. An int is a width in months."""
    if origin is None:
        origin = _MONDAY_UTC if moment.tzinfo else _MONDAY
    if isinstance(width, timedelta):
        return moment - (moment - origin) % width
    number = _month_number(moment)
    start = _month_start(number - (number - _month_number(origin)) % width)
    return datetime.combine(start, time(), moment.tzinfo)


def difference(unit: str, start: datetime, end: datetime) -> int:
    """The number of boundaries between two times; for weeks, the whole weeks between their days."""
    if unit in MONTHS:
        return _month_number(end) // MONTHS[unit] - _month_number(start) // MONTHS[unit]
    if unit == "week":
        return int((end.toordinal() - start.toordinal()) / 7)
    return since_epoch(end) // LENGTHS[unit] - since_epoch(start) // LENGTHS[unit]


def age_in_months(end: datetime, start: datetime) -> int:
    """The months of DuckDB's `age`, with its years. A month is whole on the same day of the next one."""
    if end < start:
        return -age_in_months(start, end)
    is_short = (end.day, end.time()) < (start.day, start.time())
    return _month_number(end) - _month_number(start) - is_short


def whole_units(unit: str, start: datetime, end: datetime) -> int:
    """`date_sub`. A month is also whole on the last day of a shorter one.

    With a zone, DuckDB counts hours and more on a calendar of milliseconds, and always from the start.
    """
    if start.tzinfo and not unit.endswith(("second", "minute")):
        start -= since_epoch(start) % MILLISECOND
        end -= since_epoch(end) % (MILLISECOND if end >= EPOCH_UTC else -MILLISECOND)
    if unit in LENGTHS:
        return abs(end - start) // LENGTHS[unit] * (1 if start < end else -1)
    months = _month_number(end) - _month_number(start)
    if start <= end:
        return (months - (add_months(start, months) > end)) // MONTHS[unit]
    if start.tzinfo:
        return -((-months - (add_months(start, months) < end)) // MONTHS[unit])
    return -whole_units(unit, end, start)


def whole_days(length: timedelta) -> int:
    """The whole days in an interval, rounded towards zero as DuckDB does."""
    return length.days if length.days >= 0 else -(-length).days


def units_within(length: timedelta, unit: str, larger_unit: str) -> int:
    """The whole units that an interval has beyond its whole larger units, with its sign."""
    count = abs(length) % LENGTHS[larger_unit] // LENGTHS[unit]
    return count if length.days >= 0 else -count


def _zone(name: str) -> ZoneInfo:
    try:
        return ZoneInfo(name.upper() if name.lower() == "utc" else name)
    except KeyError, ValueError, OSError:
        raise UnsupportedSqlError(
            f"{name!r} is not a time zone", hint="write it like 'Europe/Berlin'"
        ) from None


def from_local(name: str) -> Callable[[datetime], datetime]:
    """The function that converts a local time in this zone to UTC.

    When the clocks change, a time has two readings, and the later one counts.
    """
    zone = _zone(name)
    return lambda local: max(local.replace(tzinfo=zone, fold=n).astimezone(UTC) for n in (0, 1))


def to_local(name: str) -> Callable[[datetime], datetime]:
    zone = _zone(name)
    return lambda moment: moment.astimezone(zone).replace(tzinfo=None, fold=0)


def _clock(hour: str | None, minute: str | None, second: str | None, part: str | None) -> time:
    micros = int((part or "")[:6].ljust(6, "0"))
    return time(int(hour or 0), int(minute or 0), int(second or 0), micros)


def parse_moment(text: str) -> datetime:
    """Parse a time in ISO 8601, with the offset that the text has, or else in UTC.

    Raises:
        SqlLimitError: DuckDB may read the text, so not even `try_cast` may give NULL for it.
    """
    if not (match := _MOMENT.fullmatch(bare := text.strip(SPACES))):
        if _OTHER_MOMENT.match(bare):
            raise SqlLimitError(f"views read times like '2025-01-31 12:00:00+01', not {text!r:.80}")
        bad_cast(text, "a date or a timestamp")
    year, _, month, day, hour, minute, second, part, sign, hours, minutes = match.groups()
    if year == "0000" or hour == "24":
        raise SqlLimitError(f"views have no year 0 and no hour 24, as in {text!r}")
    offset = timedelta(hours=int(hours or 0), minutes=int(minutes or 0))
    try:
        zone = timezone(-offset if sign == "-" else offset)
        clock = _clock(hour, minute, second, part)
        return datetime.combine(date(int(year), int(month), int(day)), clock, zone)
    except ValueError:
        bad_cast(text, "a date or a timestamp")


def parse_time(text: str) -> time:
    if not (match := _TIME.fullmatch(text.strip(SPACES))):
        return parse_moment(text).time()
    if match[1] == "24":
        raise SqlLimitError(f"views have no hour 24, as in {text!r}")
    try:
        return _clock(*match.groups()[:4])
    except ValueError:
        bad_cast(text, "time")


def as_text(value: datetime | time) -> str:
    text = str(value.replace(tzinfo=None))
    return (text.rstrip("0") if value.microsecond else text) + ("+00" if value.tzinfo else "")


_DAY_NAMES: Final = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
MONTH_NAMES: Final = (
    *("January", "February", "March", "April", "May", "June", "July", "August", "September"),
    *("October", "November", "December"),
)
_PADDED: Final[dict[str, tuple[int, Callable[[datetime], int]]]] = {
    "Y": (4, lambda t: t.year),
    "y": (2, lambda t: t.year % 100),
    "m": (2, lambda t: t.month),
    "d": (2, lambda t: t.day),
    "j": (3, lambda t: t.timetuple().tm_yday),
    "H": (2, lambda t: t.hour),
    "I": (2, lambda t: t.hour % 12 or 12),
    "M": (2, lambda t: t.minute),
    "S": (2, lambda t: t.second),
    "g": (3, lambda t: t.microsecond // 1000),
    "f": (6, lambda t: t.microsecond),
    "G": (4, lambda t: t.isocalendar()[0]),
    "V": (2, lambda t: t.isocalendar()[1]),
    "U": (2, lambda t: (t.timetuple().tm_yday + 6 - t.isoweekday() % 7) // 7),
    "W": (2, lambda t: (t.timetuple().tm_yday + 6 - t.weekday()) // 7),
    "u": (1, lambda t: t.isoweekday()),
    "w": (1, lambda t: t.isoweekday() % 7),
}
_FIELDS: Final[dict[str, tuple[int, Callable[[datetime], Any]]]] = {
    **_PADDED,
    **{f"-{letter}": (0, _PADDED[letter][1]) for letter in "ymdjHIMS"},
    "A": (0, lambda t: _DAY_NAMES[t.weekday()]),
    "a": (0, lambda t: _DAY_NAMES[t.weekday()][:3]),
    "B": (0, lambda t: MONTH_NAMES[t.month - 1]),
    "b": (0, lambda t: MONTH_NAMES[t.month - 1][:3]),
    "p": (0, lambda t: "AM" if t.hour < 12 else "PM"),
    "%": (0, lambda t: "%"),
}


def formatter(layout: str) -> Callable[[datetime], str]:
    """Compile a format of `strftime`. Python's own depends on the locale and the system."""
    pieces = re.split(r"%(-?.?)", layout)
    if unknown := [letter for letter in pieces[1::2] if letter not in _FIELDS]:
        known = " ".join(f"%{letter}" for letter in _FIELDS)
        raise UnsupportedSqlError(f"views lack the format %{unknown[0]}", hint=f"use {known}")
    fields = [_FIELDS[letter] for letter in pieces[1::2]]
    texts = [piece.replace("{", "{{").replace("}", "}}") for piece in pieces[::2]]
    holes = [f"{{:0{width}}}" if width else "{}" for width, _ in fields]
    fill = "".join(text + hole for text, hole in zip(texts, [*holes, ""], strict=True)).format
    return lambda moment: fill(*[read(moment) for _, read in fields])
