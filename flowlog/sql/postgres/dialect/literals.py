"""Translates a literal in a PostgreSQL query to a typed constant in DuckDB's SQL.

Only the spellings that are certain are accepted.
"""

from __future__ import annotations

import re
from datetime import datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from functools import partial
from typing import Final, NamedTuple

from .. import forms
from ..errors import PgError, SqlState
from .values import (
    DIGITS_MAX,
    INTEGERS,
    UNKNOWN,
    UnsupportedTypesError,
    Value,
    duckdb_type,
    string,
    type_name,
    unsupported,
)

DAY_US: Final = 86_400_000_000
NUMBER: Final = r"[-+]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]{1,3})?"
_CLOCK: Final = r"[0-9]{2}:[0-5][0-9](?::[0-5][0-9](?:\.[0-9]{1,6})?)?"
_MOMENT: Final = re.compile(
    r"(?ai)(\d{4}-\d\d-\d\d)(?:[ T](\d\d:\d\d(?::\d\d)?)((?<=:\d\d:\d\d)\.\d+)?)?"
    r"(?: ?(Z|UTC|(?<!-\d\d)[-+](?:0\d|1[0-5])(?::?[0-5]\d)?))?"
)
_UUID: Final = r"(?i)[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}"
_INTERVAL_PART: Final = re.compile(
    r"(?a)\s*(?:([-+]?)(\d+):([0-5]\d)(?::([0-5]\d(?:\.\d{1,6})?))?|([-+]?\d+(?:\.\d+)?)\s*([a-z]+))"
)
_UNITS: Final = {
    name: size
    for names, size in {
        "microsecond microseconds us": (0, 0, 1),
        "millisecond milliseconds ms": (0, 0, 1000),
        "second seconds sec secs s": (0, 0, 1_000_000),
        "minute minutes min mins m": (0, 0, 60_000_000),
        "hour hours hr hrs h": (0, 0, 3_600_000_000),
        "day days d": (0, 1, 0),
        "week weeks w": (0, 7, 0),
        "month months mon mons": (1, 0, 0),
        "year years yr yrs y": (12, 0, 0),
    }.items()
    for name in names.split()
}


class IntervalParts(NamedTuple):
    """An interval as PostgreSQL keeps it: months, days and microseconds, each counted apart."""

    months: int
    days: int
    micros: int


def null() -> Value:
    return Value("null", UNKNOWN, resolve=lambda kind: Value(f"null::{duckdb_type(kind)}", kind))


def quoted_literal(text: str) -> Value:
    return Value(string(text), UNKNOWN, constant=text, resolve=partial(typed_literal, text))


def number_literal(text: str) -> Value:
    if re.fullmatch(r"-?[0-9]{1,19}", text):
        for kind, bits in ("int4", 31), ("int8", 63):
            if -(2**bits) <= int(text) < 2**bits:
                return typed_literal(text, kind)
    return typed_literal(text, "numeric")


def typed_literal(text: str, kind: str) -> Value:
    """A literal as a value of this type. Raises `PgError`."""
    try:
        if kind == "numeric":
            return _numeric(text.strip())
        if kind.startswith("_") and kind != "_numeric":
            items = [
                "null" if element is None else typed_literal(element, kind[1:]).sql
                for element in forms.read_array(text)
            ]
            return Value(f"[{', '.join(items)}]::{duckdb_type(kind)}", kind)
        spelled = text if kind == "text" else _for_duckdb(text.strip(), kind)
    except ValueError, LookupError, ArithmeticError:
        hint = "write it in ISO 8601" if kind.startswith(("date", "time")) else ""
        hint = hint or "to compare a field with any text, cast the field, as in ms::text"
        raise UnsupportedTypesError(f"the literal {text!r} as {type_name(kind)}", hint) from None
    return Value(f"{string(spelled)}::{duckdb_type(kind)}", kind, constant=text)


def _numeric(text: str) -> Value:
    if not re.fullmatch(NUMBER, text):
        raise ValueError
    whole, _, fraction = (plain := f"{Decimal(text):f}").partition(".")
    if len(whole.lstrip("-0")) + len(fraction) > DIGITS_MAX:
        raise unsupported(f"a numeric with over {DIGITS_MAX} digits", f"write '{text}'::float8")
    scale = len(fraction)
    # A narrow type leaves room for the scale of the column with which it is compared.
    sql = f"'{plain}'::decimal({min(len(whole) + scale, DIGITS_MAX)}, {scale})"
    return Value(sql, "numeric", scale, constant=plain, units=f"'{int(whole + fraction)}'::hugeint")


def _for_duckdb(text: str, kind: str) -> str:
    if kind in INTEGERS and re.fullmatch("[-+]?[0-9]+", text):
        return str(int(text))
    if kind in ("float4", "float8") and re.fullmatch(f"(?i){NUMBER}|nan|[-+]?inf(inity)?", text):
        return forms.read_float(text)
    if kind == "bool":
        return forms.read_boolean(text)
    if kind == "bytea" and text.startswith("\\x"):
        return forms.read_bytes(text)
    if (kind == "uuid" and re.fullmatch(_UUID, text)) or (
        kind == "time" and re.fullmatch(_CLOCK, text)
    ):
        return text
    if kind == "interval":
        return "{} months {} days {} microseconds".format(*interval_parts(text))
    if kind in ("date", "timestamp", "timestamptz"):
        return _moment(text, kind)
    raise ValueError


def _moment(text: str, kind: str) -> str:
    """The parts that the type lacks are ignored.

    PostgreSQL rounds nanoseconds. Those of records are cut, and a literal must equal its record.
    """
    if (found := _MOMENT.fullmatch("1970-01-01 00:00Z" if text == "epoch" else text)) is None:
        raise ValueError
    day, clock, fraction, offset = found.groups("")
    moment = datetime.fromisoformat(f"{day} {clock or '00:00'}")
    if kind == "date":
        return day
    moment += timedelta(microseconds=int(fraction[1:7].ljust(6, "0")))
    offset = "+00" if offset.isalpha() else offset
    return f"{moment}{offset if kind == 'timestamptz' else ''}"


def interval_parts(text: str) -> IntervalParts:
    """Parse the text of an interval. Raises `PgError`."""
    text = text.strip().lower()
    position = 0
    total = [Fraction(0)] * 3
    while part := _INTERVAL_PART.match(text, position):
        sign, hours, minutes, seconds, count, unit = part.groups()
        if hours:
            clock_s = int(hours) * 3600 + int(minutes) * 60 + Fraction(seconds or 0)
            total[2] += clock_s * int(f"{sign}1000000")
        elif unit in _UNITS and not (_UNITS[unit][0] and "." in count):
            months, days, micros = (Fraction(count) * size for size in _UNITS[unit])
            amounts = months, Fraction(int(days)), micros + (days - int(days)) * DAY_US
            total = [so_far + more for so_far, more in zip(total, amounts, strict=True)]
        else:
            break
        position = part.end()
    if not position or position < len(text) or total[2].denominator != 1:
        raise unsupported(f"the interval {text!r}", "write it as in '1 day 2 hours'")
    if max(abs(total[0]), abs(total[1])) >= 2**31:
        raise PgError(SqlState.OUT_OF_RANGE, f"the interval {text!r} is out of range")
    return IntervalParts(*map(int, total))
