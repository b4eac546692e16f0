"""The SQL sink's conversion of values for PostgreSQL columns, with checks that keep them exact.

The server refuses what overflows. Only what it would round or cut is checked here.
"""

from __future__ import annotations

import struct
from dataclasses import replace
from functools import partial
from typing import Final

from flowlog.io.writing.columns import Column
from flowlog.schema.clock_times import in_utc
from flowlog.schema.model import enum_value
from flowlog.schema.sql import POSTGRES_HOLDERS, split_sizes

from .dialect import Convert
from .exact_values import as_double, with_length, with_scale, with_second_digits, with_zone

_REAL_MAX: Final = 3.4028235e38
_COLLECTIONS: Final = ("list", "set")


def postgres_converter(column: Column, column_type: str, to_utc: Convert) -> Convert | None:
    """The conversion and checks for a column's values; see `Dialect.converter`."""
    if column_type.endswith("[]"):
        return _array_converter(column, column_type, to_utc)
    kind = column.kind
    base, sizes = split_sizes(column_type)
    if base not in POSTGRES_HOLDERS[kind] or (sizes and (kind, base) == ("text", "interval")):
        raise TypeError(column_type)
    has_zone = "with time zone" in base
    steps = list[Convert]()
    if kind == "json":
        steps.append(column.json_writer())
    elif kind == "datetime":  # A column without a zone ignores the offset.
        steps.append(to_utc if has_zone else in_utc)
    elif kind == "time":
        steps.append(partial(with_zone, has_zone))
    elif base == "real":
        steps.append(_as_real)
    elif base == "double precision" and column.type.kind == "union":
        steps.append(as_double)
    if sizes and kind in ("datetime", "time", "duration"):
        steps.append(partial(with_second_digits, sizes[-1]))
    elif sizes:
        steps.append(partial(with_scale if base == "numeric" else with_length, sizes[-1]))
    return (lambda value: steps[1](steps[0](value))) if steps[1:] else next(iter(steps), None)


def _array_converter(column: Column, column_type: str, to_utc: Convert) -> Convert:
    """The converter for an array. A list of lists is an array of two dimensions."""
    if column.type.kind not in _COLLECTIONS:
        raise TypeError(column_type)
    item = replace(column, type=column.type.items[0])
    if not column_type.startswith("json") and item.type.kind in _COLLECTIONS:
        convert = _array_converter(item, column_type, to_utc)
    elif not column_type.startswith("json") and item.kind == "json":
        raise TypeError(column_type)  # The text of a plain `list` would get JSON's quotes.
    else:
        convert = postgres_converter(item, column_type[:-2], to_utc) or enum_value
    return lambda items: [None if value is None else convert(enum_value(value)) for value in items]


def _as_real(value: float) -> float:
    """Check that a real holds the value.

    PostgreSQL reads a real back as the shortest number that has its bits, so 0.1 is kept.
    """
    bits = struct.pack("<f", value)
    (stored,) = struct.unpack("<f", bits)
    if value == value and stored != value:
        spellings = (float(f"{stored:.{count}g}") for count in range(1, 10))
        if value != next(
            number
            for number in spellings
            if abs(number) <= _REAL_MAX and struct.pack("<f", number) == bits
        ):
            raise ValueError(f"{value} would be rounded to the 32 bits of a real")
    return float(value)
