"""The expressions of SQL views that make lists: literals, series, slices and casts."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import timedelta
from operator import add
from typing import Any, Final

from . import times
from .casts import cast, implicit, unified
from .code import TupleInput, compile_value, is_constant
from .errors import SqlLimitError, UnsupportedSqlError
from .operators import fixed
from .sql_types import BIGINT, SqlType
from .tree import Call, Column, Expr, Function

SERIES_MAX: Final = 100_000


def list_of(items: Sequence[Expr]) -> Expr:
    items = unified(items)
    kind = items[0].type.or_null(any(expr.type.nullable for expr in items))
    code = "[" + ", ".join(f"{{{index}}}" for index in range(len(items))) + "]"
    function = Function("list_value", code, nulls="never", takes_nulls=True)
    return function.of(items, SqlType("list", item=kind))


def with_items_cast(items: Expr, target: SqlType) -> Expr:
    if items.type.item is None:
        raise UnsupportedSqlError(
            f"views cannot cast {items.type.text()} to a list", hint="use string_split()"
        )
    item = Column("item", items.type.item)
    result = cast(item, target)
    convert = compile_value(result, TupleInput([item], is_bare=True))
    kind = SqlType("list", item=result.type)
    spelling = f"cast({{0}} as {kind.text()})"
    return Function("cast", "list(map({k}, {0}))", spelling, convert).of([items], kind)


def sliced(whole: Expr, first: Expr, last: Expr) -> Expr:
    """A slice of text or a list. Both ends are included, and negative ones count from the end."""
    if whole.type.kind not in ("varchar", "list") or not (
        first.type.is_integer and last.type.is_integer
    ):
        raise UnsupportedSqlError(
            "a slice takes text or a list, and whole numbers", hint="as in name[1:3]"
        )
    code = "{0}[{1} - ({1} > 0) : {2} if {2} >= 0 else {2} + 1 or None]"
    return Function("array_slice", code).of([whole, first, last], whole.type)


def series(start: Expr, end: Expr, step: Expr, *, is_exclusive: bool) -> Expr:
    """`generate_series`, or `range` if it `is_exclusive`."""
    ends = unified([start, end])
    kind = SqlType("timestamptz" if ends[0].type.kind == "timestamptz" else "timestamp")
    if step.type.is_integer and ends[0].type.is_integer:
        kind = BIGINT
        step = implicit(step, BIGINT)
    elif step.type.kind not in ("interval", "months"):
        raise UnsupportedSqlError(
            "views cannot run this series",
            hint="give it whole numbers, or two times and an interval",
        )
    plus: Callable[[Any, Any], Any] = times.add_months if step.type.kind == "months" else add

    def values(value: Any, last: Any, length: Any) -> list[Any]:
        elements: list[Any] = []
        rises = length > length * 0
        while length and (not is_exclusive if value == last else (value < last) == rises):
            if len(elements) == SERIES_MAX:
                raise SqlLimitError(f"a series in a view has at most {SERIES_MAX} values")
            elements.append(value)
            value = plus(value, length)
        return elements

    function = Function("range" if is_exclusive else "generate_series", values)
    return function.of([*(cast(bound, kind) for bound in ends), step], SqlType("list", item=kind))


def is_calendar(items: Expr) -> bool:
    """Whether it is a series with at most one value for each day."""
    if not (isinstance(items, Call) and items.name in ("range", "generate_series")):
        return False
    step = items.args[-1]
    is_fixed = step.type.kind == "interval" and is_constant(step)
    return step.type.kind == "months" or (is_fixed and abs(fixed(step, "a step")) >= timedelta(1))
