"""The SQL sink's conversion of values for MySQL and MariaDB columns, with checks that keep them exact.

Even in strict mode, the server rounds fractions and cuts trailing spaces without an error.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import timedelta
from decimal import Decimal
from functools import partial, reduce
from math import isfinite
from typing import Any, Final

from flowlog.io.writing.columns import Column
from flowlog.schema.clock_times import in_utc
from flowlog.schema.model import Kind
from flowlog.schema.sql import MYSQL_HOLDERS, split_sizes

from .dialect import Convert
from .exact_values import as_double, with_length, with_scale, with_second_digits, with_zone

_TEXT_BYTES: Final = {"tinytext": 2**8 - 1, "text": 2**16 - 1, "mediumtext": 2**24 - 1}
_LONG_NUMBER: Final = re.compile(r"\d{19}")


def mysql_converter(column: Column, column_type: str) -> Convert | None:
    """The conversion and checks for a column's values; see `Dialect.converter`."""
    base = re.split(r"\W", column_type)[0]
    sizes = split_sizes(column_type)[1]
    if base not in MYSQL_HOLDERS[column.kind] or (base == "double" and sizes):
        raise TypeError(column_type)
    first = column.json_writer() if column.kind == "json" else _BY_KIND.get(column.kind)
    steps = [*([first] if first else []), *_checks(base, sizes, column_type)]
    if len(steps) <= 1:
        return next(iter(steps), None)
    return partial(reduce, lambda value, step: step(value), steps)


def _checks(base: str, sizes: Sequence[int], column_type: str) -> Iterator[Convert]:
    match base:
        case "double":
            yield as_double
        case "decimal":
            yield partial(with_scale, sizes[1])
            yield lambda value: Decimal(str(value))
        case "datetime" | "timestamp" | "time":
            yield partial(with_second_digits, sizes[0] if sizes else 0)
        case "varchar":
            yield partial(with_length, sizes[0])
        case "char":
            yield partial(_without_padding, 0)
        case "tinytext" | "text" | "mediumtext":
            yield partial(_without_padding, _TEXT_BYTES[base])
        case "binary":
            yield partial(_of_size, sizes[0])
        case "enum":
            spelled = re.findall(r"'((?:[^']|'')*)'", column_type)
            yield partial(
                _one_of, {member.replace("''", "'").replace("\\\\", "\\") for member in spelled}
            )
        case "json":
            yield _with_short_numbers


def _whole(value: Any) -> int:
    if value != int(value):
        raise ValueError(f"{value} would be rounded")
    return int(value)


def _finite(value: Any) -> Any:
    if not isfinite(value):
        raise ValueError(f"the database cannot store {value}")
    return value


def _without_padding(kept_bytes: int, value: str) -> str:
    if value[-1:].isspace() and len(value.encode()) > kept_bytes:
        raise ValueError("the text would lose its trailing spaces")
    return value


def _of_size(size: int, value: bytes) -> bytes:
    if len(value) != size:
        raise ValueError(f"the value does not have exactly {size} bytes")
    return value


def _one_of(members: Collection[str], value: str) -> str:
    """Check an enum's value. The server would ignore case, and take "1" for the first member."""
    if value not in members:
        raise ValueError(f"{value!r} is not a member of the enum")
    return value


def _with_short_numbers(text: str) -> str:
    """Check the integers in JSON. MySQL's JSON turns an integer beyond 64 bits into a float."""

    def check(digits: str) -> None:
        if not -(2**63) <= int(digits) < 2**64:
            raise ValueError(f"{digits} would be rounded in JSON; use a LONGTEXT column")

    if _LONG_NUMBER.search(text):
        json.loads(text, parse_int=check)
    return text


_BY_KIND: Final[Mapping[Kind, Convert]] = {
    "int": _whole,
    "float": _finite,
    "decimal": _finite,
    "uuid": str,
    "time": partial(with_zone, False),
    "datetime": lambda value: in_utc(value).replace(tzinfo=None),
    "duration": lambda value: value // timedelta(microseconds=1),
}
