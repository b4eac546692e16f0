"""Conversion between human-readable durations and milliseconds."""

from __future__ import annotations

import logging
import sys
from datetime import timedelta
from types import FrameType
from typing import Final

from flowlog.base.code_constants import constants_of
from flowlog.base.text_values import DURATION_UNITS_MS, parse_duration
from flowlog.errors import ConfigError

Duration = str | int | timedelta
"""`"1m"`, `"90s"`, `"1h30m"`; an int is milliseconds."""

log: Final = logging.getLogger("flowlog.streams")

_WARNED: Final = set[tuple[str, int]]()
"""The user's lines whose durations have had their warning."""


def to_ms(duration: Duration, *, is_per_record: bool = False) -> int:
    """The duration in milliseconds, not negative. It warns of a number that seems to mean seconds.

    `is_per_record`: the number may be computed from times, so only a constant is warned of.

    Raises:
        ConfigError: it cannot be read, or is negative.
    """
    if isinstance(duration, timedelta):
        duration_ms = round(duration.total_seconds() * 1000)
    elif isinstance(duration, int):
        duration_ms = duration
        warn_of_seconds(duration, is_per_record=is_per_record)
    else:
        duration_ms = parse_duration(str(duration))
    if duration_ms < 0:
        raise ConfigError(f"duration {duration!r} is negative")
    return duration_ms


def warn_of_seconds(number: int, *, is_per_record: bool = False) -> None:
    """Warn once for the user's line, if a number is more usual as seconds than as milliseconds.

    Such are 5, 60, 300 and 3600, but not 100, 250 or 60_000. It goes to the log, because a Python
    warning would be an error in many test suites.
    """
    size = abs(number)
    if not (0 < size < 100 or (size % 60 == 0 and size % 500)):
        return
    frame: FrameType = sys._getframe()
    while frame.f_back and frame.f_globals.get("__name__", "").startswith(
        ("flowlog.", "functools")
    ):
        frame = frame.f_back
    place = frame.f_code.co_filename, frame.f_lineno
    if place in _WARNED or (is_per_record and not _is_constant(number, frame)):
        return
    _WARNED.add(place)
    log.warning(
        '%s:%d: the duration %d means %d milliseconds. Write "%ds" for seconds, or "%dms" to keep it',
        *place,
        *[number] * 4,
    )


def _is_constant(number: int, frame: FrameType) -> bool:
    """Whether a function has the number in its code, or reads it from its module."""
    code = frame.f_code
    values = (*constants_of(code), *map(frame.f_globals.get, code.co_names))
    return any(type(value) is int and value == number for value in values)


def to_text(duration_ms: int) -> str:
    """Format the duration in the largest unit that divides it: 90000 as "90s"."""
    unit = next(
        name for name, size_ms in reversed(DURATION_UNITS_MS.items()) if duration_ms % size_ms == 0
    )
    return f"{duration_ms // DURATION_UNITS_MS[unit]}{unit}"
