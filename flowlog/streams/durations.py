"""Conversion between human-readable durations and milliseconds."""

from __future__ import annotations

from datetime import timedelta

from flowlog.base.text_values import DURATION_UNITS_MS, parse_duration
from flowlog.errors import ConfigError

Duration = str | int | timedelta
"""`"1m"`, `"90s"`, `"1h30m"`; an int is milliseconds."""


def to_ms(duration: Duration) -> int:
    """The duration in milliseconds, not negative.

    Raises:
        ConfigError: it cannot be read, or is negative.
    """
    if isinstance(duration, timedelta):
        duration_ms = round(duration.total_seconds() * 1000)
    elif isinstance(duration, int):
        duration_ms = duration
    else:
        duration_ms = parse_duration(str(duration))
    if duration_ms < 0:
        raise ConfigError(f"duration {duration!r} is negative")
    return duration_ms


def to_text(duration_ms: int) -> str:
    """Format the duration in the largest unit that divides it: 90000 as "90s"."""
    unit = next(
        name for name, size_ms in reversed(DURATION_UNITS_MS.items()) if duration_ms % size_ms == 0
    )
    return f"{duration_ms // DURATION_UNITS_MS[unit]}{unit}"
