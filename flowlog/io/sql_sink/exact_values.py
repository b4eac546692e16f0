"""SQL sink: checks that raise ValueError for a value which a column would round or cut without an error."""

from __future__ import annotations

from datetime import datetime, time, timedelta
from decimal import Decimal


def as_double(value: float) -> float:
    if isinstance(value, int) and float(value) != value:
        raise ValueError(f"{value} would be rounded")
    return float(value)


def with_length(length: int, value: object) -> object:
    if len(str(value)) > length:
        raise ValueError(f"the text has more than {length} characters")
    return value


def with_scale(scale: int, value: object) -> object:
    _, digits, exponent = Decimal(str(value)).as_tuple()
    if isinstance(exponent, int) and exponent < -scale and any(digits[exponent + scale :]):
        raise ValueError(f"{value} would be rounded to {scale} decimal places")
    return value


def with_second_digits(count: int, value: datetime | time | timedelta) -> object:
    fraction = value.microseconds if isinstance(value, timedelta) else value.microsecond
    if fraction % 10 ** (6 - count):
        raise ValueError(f"{value} would be rounded to {count} decimal places")
    return value


def with_zone(has_zone: bool, value: time) -> time:
    if (value.tzinfo is not None) != has_zone:
        raise ValueError(f"{value} {'has no' if has_zone else 'would lose its'} time zone")
    return value
