"""Recognizes times that are not in milliseconds since 1970, and says how to convert them."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Final

YEAR_MS: Final = 365 * 86_400_000
MODERN_MS: Final = 10**11
"""March 1973: an earlier time is in seconds, or does not count from 1970."""

_FIRST_MS: Final = 10**12
_LAST_MS: Final = 4_102_444_800_000
"""A number is taken to be in the unit that makes it a time from September 2001 to 2100."""
_UNITS: Final = (
    ("seconds", 0.001, "int(time * 1000)"),
    ("milliseconds", 1, "int(time)"),
    ("microseconds", 1_000, "int(time) // 1000"),
    ("nanoseconds", 1_000_000, "int(time) // 1_000_000"),
)


def unit_advice(value: object) -> str:
    """The unit that a number, or its digits, seems to have, and the fix; "" if none fits."""
    try:
        number = float(value)  # type: ignore[arg-type]
    except TypeError, ValueError, OverflowError:
        return ""
    for unit, per_ms, fix in _UNITS:
        if _FIRST_MS <= number / per_ms < _LAST_MS and (per_ms != 1 or type(value) is not int):
            fix = fix.replace("time", "float(time)") if isinstance(value, str) else fix
            date = time_text(int(number / per_ms))
            return f"it looks like {unit} ({date}): convert it, as in {fix}"
    return ""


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
