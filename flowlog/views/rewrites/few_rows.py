"""Plans an SQL view's joins without an equality, where one side has only a few rows.

That side may be a calendar, or a total (an aggregate without GROUP BY). It may also be a table that is
joined by BETWEEN, such as one of price bands. No plan knows a table's size, so that one is taken to be small.

All rows then meet under one key, in one task. A change of the small side visits each row of the other,
unless the join becomes one of `total_filters`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from flowlog.views.expressions import Column, Expr, constant, remembered, value_of
from flowlog.views.expressions.lists import is_calendar
from flowlog.views.expressions.sql_types import BOOLEAN, SqlType
from flowlog.views.plan import FEW_ROWS, ONE_KEY, Aggregate, Filter, Join, Mapped, Plan, Unnested
from flowlog.views.terms import by_ref, inlined, is_call, refs


def on_one_key(join: Join, conditions: Sequence[Expr], *, takes_bands: bool = True) -> Join | None:
    """The join with these conditions; None if both sides may have many rows.

    `takes_bands`: a table that is joined by BETWEEN counts as small.
    """
    if not join.has_pairs and refs(conditions).isdisjoint(join.right.refs):
        # It only matters whether the right side has a row.
        any_row = Aggregate(join.right, ((Column("any row", BOOLEAN), constant(True)),))
        join = replace(join, right=any_row)
    groups = [_groups_of(side) for side in join.inputs]
    # Without a condition, each pair that a change visits is a row of the result.
    is_grid = all(groups) and not conditions
    has_periods = any(keys and all(map(_is_period, keys)) for keys in groups)
    has_bands = takes_bands and is_band_join(join.left, join.right, conditions)
    has_few_rows = any(side.most_rows <= FEW_ROWS for side in join.inputs)
    if not (has_few_rows or is_grid or has_periods or has_bands):
        return None
    return replace(join, equal=ONE_KEY, conditions=tuple(dict.fromkeys(conditions)))


def is_band_join(left: Plan, right: Plan, conditions: Sequence[Expr]) -> bool:
    """Whether a side is a table, and the conditions bound one side by the other at both ends."""
    if all(side.only_grows or side.streams for side in (left, right)):
        return False
    bounds = [bound for condition in conditions for bound in _bounds_in(condition)]

    def is_below(lower: Plan, upper: Plan) -> bool:
        return any(_reads_only(less, lower) and _reads_only(more, upper) for less, more in bounds)

    return is_below(left, right) and is_below(right, left)


@remembered
def _bounds_in(condition: Expr) -> set[tuple[Expr, Expr]]:
    """The lesser and the greater value of each comparison.

    Those within an OR count too, for a band with an open end: `high is null or price < high`.
    """
    if is_call(condition, "and", "or"):
        return {bound for part in condition.args for bound in _bounds_in(part)}
    if is_call(condition, "<", "<="):
        return {(condition.args[0], condition.args[1])}
    if is_call(condition, ">", ">="):
        return {(condition.args[1], condition.args[0])}
    return set()


def _reads_only(value: Expr, side: Plan) -> bool:
    read = refs([value])
    return bool(read) and read <= side.refs


def _groups_of(plan: Plan) -> list[Expr]:
    """The values that identify a row of a GROUP BY, a DISTINCT or a calendar; else none."""
    if isinstance(plan, Filter | Mapped):
        return _groups_of(plan.input)
    if isinstance(plan, Unnested) and plan.input.most_rows == 1 and is_calendar(plan.items):
        return [Column("day", SqlType("date"))]
    if not isinstance(plan, Aggregate):
        return []
    values = [value for _, value in plan.groups]
    for node in plan.input.walk():
        outputs = node.groups if isinstance(node, Aggregate) else ()
        made = by_ref(node.outputs if isinstance(node, Mapped) else outputs)
        values = [inlined(value, made) if isinstance(value, Column) else value for value in values]
    return values


def _is_period(value: Expr) -> bool:
    """Whether it has at most one value for each day."""
    if is_call(value, "date_trunc"):
        return value_of(value.args[0]) in ("day", "week", "month", "quarter", "year")
    return value.type.kind == "date"
