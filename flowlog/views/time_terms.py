"""Normalizes an SQL view's expressions over event time, however spelt, to sums in milliseconds.

The planner compares these sums to recognize windows and the bounds of interval joins.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from fractions import Fraction
from typing import Final

from .expressions import Call, Column, Expr, SqlValueError, is_constant, remembered, times, value_of
from .expressions.tree import IMPLICIT_CAST
from .terms import Ref, is_call, ref

_MONDAY_MS: Final = 946_857_600_000
"""DuckDB's buckets begin on 3 January 2000."""


@dataclass(frozen=True, slots=True)
class Value:
    """A column as a term of a `Sum`. If it `is_fine`, it may have microseconds, unlike event time."""

    column: Ref
    is_fine: bool = False


@dataclass(frozen=True, slots=True)
class Bucket:
    """A term of a sum: the start of a column's time bucket, which is `size_ms` or else `months` wide."""

    column: Ref
    size_ms: int = 0
    offset_ms: int = 0
    months: int = 0


Sum = dict[Value | Bucket | None, Fraction]
"""The factor of each term. That of None is the constant."""


@remembered
def sum_of(expr: Expr) -> Sum | None:
    """The expression as a `Sum` of columns, buckets and a constant; None if it is no such sum."""
    if not (expr.type.is_integer or expr.type.kind in ("timestamp", "timestamptz", "interval")):
        return None
    if isinstance(expr, Column):
        return {Value(ref(expr), not expr.type.is_integer): Fraction(1)}
    if is_constant(expr):
        return (
            None if (number := constant_ms(expr)) is None else added({}, {None: Fraction(number)})
        )
    if is_call(expr, "time_bucket", "date_trunc"):
        return _bucket(expr)
    if not is_call(expr, "+", "-", "*", "//", "%", "epoch_ms", IMPLICIT_CAST):
        return None
    parts = [part for arg in expr.args if (part := sum_of(arg)) is not None]
    if len(parts) < len(expr.args):
        return None
    if len(parts) == 1:
        rounds = expr.name == "epoch_ms" and any(is_fine(term) for term in parts[0])
        return None if rounds or expr.name not in ("epoch_ms", IMPLICIT_CAST) else parts[0]
    return _of_operator(expr.name, *parts)


def _of_operator(name: str, left: Sum, right: Sum) -> Sum | None:
    if name in ("+", "-"):
        return added(left, right, Fraction(1 if name == "+" else -1))
    if name == "*" and left.keys() == {None}:
        left, right = right, left
    if right.keys() != {None}:
        return None
    number = right[None]
    if name == "*":
        return added({}, left, number)
    if (value := only_value(left)) is None or number < 1:
        return None
    start: Sum = {Bucket(value.column, int(number)): Fraction(1)}
    return added({}, start, 1 / number) if name == "//" else added(left, start, Fraction(-1))


def _bucket(call: Call) -> Sum | None:
    if call.name == "date_trunc":
        unit = value_of(call.args[0])
        moment = call.args[1]
        origins = []
        width = times.MONTHS.get(unit) or times.LENGTHS[unit]
    else:
        width = value_of(call.args[0])
        moment = call.args[1]
        origins = list(call.args[2:])
    origin_ms = constant_ms(origins[0]) if origins else _MONDAY_MS
    if (value := only_value(sum_of(moment))) is None or origin_ms is None:
        return None
    if isinstance(width, int):
        return {Bucket(value.column, months=width): Fraction(1)}
    size_ms, rest = divmod(width, times.MILLISECOND)
    if rest:
        return None
    if size_ms == 1:
        return {Value(value.column): Fraction(1)}
    return {Bucket(value.column, size_ms, origin_ms % size_ms): Fraction(1)}


def added(left: Sum, right: Sum, factor: Fraction = Fraction(1)) -> Sum:
    """One sum plus a multiple of the other."""
    terms = ((term, left.get(term, 0) + factor * right.get(term, 0)) for term in {**left, **right})
    return {term: number for term, number in terms if number}


def only_value(terms: Sum | None) -> Value | None:
    """The column, if that is the whole sum."""
    match list((terms or {}).items()):
        case [(Value() as value, 1)]:
            return value
    return None


def is_fine(term: Value | Bucket | None) -> bool:
    return isinstance(term, Value) and term.is_fine


def is_time(expr: Expr, time_column: Ref | None) -> bool:
    """Whether it is that column, perhaps as another type or cut to milliseconds."""
    value = only_value(sum_of(expr))
    return value is not None and value.column == time_column


def constant_ms(expr: Expr) -> int | None:
    """A constant integer, interval or time; None unless it is whole milliseconds."""
    try:
        value = value_of(expr) if is_constant(expr) else None
    except SqlValueError:
        return None
    if value is not None and expr.type.kind in ("timestamp", "timestamptz"):
        value = times.since_epoch(value)
    if isinstance(value, timedelta):
        return None if value % times.MILLISECOND else value // times.MILLISECOND
    return value if expr.type.is_integer else None
