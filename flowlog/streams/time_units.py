"""Reads times that are not in milliseconds since 1970: numbers in a named unit, and ISO 8601 text.

A number's size never decides its unit. It only serves to advise the user.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from math import isfinite
from numbers import Integral
from typing import Final, Literal

TimeUnit = Literal["s", "ms", "us", "ns"]
GivenBy = Literal["ts", "code", "either"]
"""Where a time comes from. `ts=` can name a unit. Code that sets a time has to convert it."""

UNIT_NS: Final[dict[TimeUnit, int]] = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}
UNIT_CHOICES: Final = 'ts_unit="s", "ms", "us" or "ns"'
YEAR_MS: Final = 365 * 86_400_000
MODERN_MS: Final = 10**11
"""March 1973: an earlier time is in seconds, or does not count from 1970."""

_FIRST_MS: Final = 10**12
_LAST_MS: Final = 4_102_444_800_000
"""A number is taken to be in the unit that makes it a time from September 2001 to 2100."""
_WORDS_AND_FIXES: Final[dict[TimeUnit, tuple[str, str]]] = {
    "s": ("seconds", "int(time * 1000)"),
    "ms": ("milliseconds", "int(time)"),
    "us": ("microseconds", "int(time) // 1000"),
    "ns": ("nanoseconds", "int(time) // 1_000_000"),
}

_DIGITS: Final = re.compile(r"-?\d{1,30}(?:\.\d{1,30})?(?:[eE][+-]?\d\d?)?", re.ASCII)
_ISO_TIME: Final = re.compile(
    r"(?P<date>\d{4}-\d\d-\d\d|\d{8}(?=T))"
    r"(?:[T ](?P<clock>\d\d(?::?\d\d(?::?\d\d(?:[.,]\d+)?)?)?)"
    r" ?(?P<zone>Z|[+-]\d\d(?::?[0-5]\d)?)?)?",
    re.ASCII,
)
"""`fromisoformat` alone takes too much: 1767010112345 for a day in 1767, and the +02:00 of
2026-01-05+02:00 for a time of day."""


def parse_iso(text: str) -> datetime | None:
    """The time in ISO 8601 text, cut to microseconds; None if it is other text, such as digits.

    Raises:
        ValueError: it has the right form, but there is no such time.
    """
    if (found := _ISO_TIME.fullmatch(text.upper())) is None:
        return None
    date, clock, zone = found.groups("")
    try:
        return datetime.fromisoformat(f"{date}T{clock or '00'}{zone}")
    except ValueError as error:
        raise ValueError(f"{text!r:.80} is not a time: {error}") from None


def is_number(value: object) -> bool:
    """Whether it is a finite number, or the text of one."""
    if isinstance(value, str):
        return _DIGITS.fullmatch(value) is not None
    if isinstance(value, float | Decimal):
        return isfinite(value)
    return isinstance(value, Integral) and not isinstance(value, bool)


def number_to_ms(number: float | Decimal | str, unit: TimeUnit) -> int:
    """The whole milliseconds in a value that `is_number`, rounded down."""
    unit_ns = UNIT_NS[unit]
    if isinstance(number, float):  # It may lie just below the digits that were written.
        return round(number * (unit_ns / 1000)) // 1000
    if isinstance(number, str | Decimal):
        numerator, denominator = Decimal(number).as_integer_ratio()
        return numerator * unit_ns // (denominator * 10**6)
    return int(number) * unit_ns // 10**6


def likely_unit(value: object) -> TimeUnit | None:
    """The unit in which a number, or its digits, would be a time of these years."""
    try:
        number = float(value)  # type: ignore[arg-type]
    except TypeError, ValueError, OverflowError:
        return None
    fitting = (unit for unit, ns in UNIT_NS.items() if _FIRST_MS <= number * ns / 10**6 < _LAST_MS)
    return next(fitting, None)


def unit_advice(value: object, *, given_by: GivenBy = "either") -> str:
    """The unit that a number, or its digits, seems to have, and the fix; "" if none fits."""
    unit = likely_unit(value)
    if unit is None or (unit == "ms" and type(value) is int and given_by != "ts"):
        return ""
    word, fix = _WORDS_AND_FIXES[unit]
    if isinstance(value, str) and (unit == "s" or not value.isdigit()):
        fix = fix.replace("time", "float(time)")
    advice = {
        "ts": f'pass ts_unit="{unit}" with ts=',
        "code": f"convert it, as in {fix}",
        "either": f'pass ts_unit="{unit}" if ts= reads it, or else convert it, as in {fix}',
    }
    date = time_text(number_to_ms(float(value), unit))  # type: ignore[arg-type]  # a number, or its digits
    return f"it looks like {word} ({date}): {advice[given_by]}"


def is_in_seconds(time: int, *, near_ms: int, within_ms: int) -> bool:
    """Whether the number, read as seconds, is a time so close to another."""
    return time * 1000 >= _FIRST_MS and abs(time * 1000 - near_ms) <= within_ms


def time_text(time_ms: int) -> str:
    """A time in UTC, to the second; the number itself if it is no date."""
    try:
        time = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=time_ms)
    except OverflowError:
        return f"{time_ms} ms"
    return f"{time:%Y-%m-%dT%H:%M:%SZ}"
