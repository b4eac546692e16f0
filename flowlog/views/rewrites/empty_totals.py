"""Lets an SQL view skip, with a warning, a row that fails while a total that it reads has no input.

A total is an aggregate without GROUP BY.

A total has its row from the app's first start, with a count of 0. A share of that count cannot be cast,
and would stop the app before its first record. Like `late_failures`, this changes no store.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.views.expressions import (
    Constant,
    Expr,
    SqlValueError,
    call,
    is_constant,
    value_of,
)
from flowlog.views.expressions.sql_types import BOOLEAN
from flowlog.views.expressions.tree import Function
from flowlog.views.failing import can_fail, catching
from flowlog.views.plan import Aggregate, Filter, Join, Mapped, Plan, Project, Query, Scan
from flowlog.views.terms import Ref, inlined, joined, ref

log: Final = logging.getLogger("flowlog.streams.tasks")

_LEFT_OUT: Final = "view %s leaves out a row until a total has input: %s"


def with_empty_totals_excused(plan: Plan, view: str) -> Plan:
    """Guard each expression that reads a total and can fail, so that an empty total skips the row.

    Before, where `total` is `SELECT count(*) AS n FROM orders`:

        SELECT CAST(sold / total.n AS INT) FROM products, total

    After, where `works` is false, and logs a warning for `view`, if its argument fails:

        SELECT CAST(sold / total.n AS INT) FROM products, total
        WHERE total.n IS DISTINCT FROM 0 OR works(CAST(sold / total.n AS INT))

    A filter or a join gets the guard as its first condition.
    """
    plan = plan.map_inputs(lambda child: with_empty_totals_excused(child, view))
    if isinstance(plan, Project) and (guard := _guard(plan, plan.expressions, view)):
        return replace(plan, input=Filter(plan.input, (guard,)))
    if not (isinstance(plan, Filter | Join) and plan.conditions):
        return plan
    guard = _guard(plan, [joined("and", plan.conditions)], view)
    return replace(plan, conditions=(guard, *plan.conditions)) if guard else plan


def empty_row_of(query: Query) -> tuple[tuple[str, Any], ...]:
    """The columns that come only from totals, with their values before any input."""
    values = _empty_values(query.plan)
    named = zip(query.names, query.columns, strict=True)
    return tuple(
        (name, values[ref(column)].value) for name, column in named if ref(column) in values
    )


def _guard(plan: Plan, exprs: Sequence[Expr], view: str) -> Expr | None:
    """A condition that is false for rows that fail while a total is empty; None if none can."""
    empty = {
        column_ref: value
        for child in plan.inputs
        for column_ref, value in _empty_values(child).items()
    }
    risky = [
        expr
        for expr in exprs
        if can_fail(expr) and any(ref(column) in empty for column in expr.columns())
    ]
    read = dict.fromkeys(
        column for expr in risky for column in expr.columns() if ref(column) in empty
    )
    if not read:
        return None
    differs = partial(Function, "differs", "{0} != {k}", nulls="never", takes_nulls=True)
    has_input = [differs(bound=empty[ref(column)].value).of([column], BOOLEAN) for column in read]
    return call("or", joined("and", has_input), catching("works", partial(_works, view), risky))


def _works(view: str, compute: Callable[[], Any]) -> bool:
    try:
        compute()
    except Exception as error:  # The app's functions may raise anything.
        log.warning(_LEFT_OUT, view, error, extra=RARELY)
        return False
    return True


def _empty_values(plan: Plan) -> dict[Ref, Constant]:
    """The columns that come only from totals, with the values that they have before any input."""
    if isinstance(plan, Scan):
        row = dict(plan.source.empty_row)
        return {
            ref(column): Constant(row[column.name], column.type)
            for column in plan.columns
            if column.name in row
        }
    if isinstance(plan, Aggregate) and not plan.groups:
        return {
            ref(column): Constant(None if column.type.nullable else 0, column.type)
            for column in plan.columns
        }
    values = {
        column_ref: value
        for child in plan.inputs
        for column_ref, value in _empty_values(child).items()
    }
    if values and isinstance(plan, Mapped):
        for column, expr in plan.outputs:
            if expr.columns() and is_constant(known := inlined(expr, values)):
                with suppress(SqlValueError):
                    values[ref(column)] = Constant(value_of(known), column.type)
    return {column_ref: value for column_ref, value in values.items() if column_ref in plan.refs}
