"""Rewrites an SQL view's RANGE window aggregates on a table as a self-join and a GROUP BY.

An example of such a frame is the last 7 days.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import timedelta

from flowlog.views.expressions import Call, Expr, SortKey, call, constant, same_group
from flowlog.views.over_plan import OverCall, Span, TableOver
from flowlog.views.plan import Aggregate, Join, Plan, reusable
from flowlog.views.terms import Namer, Output

from .few_rows import on_one_key


def with_range_frames_joined(plan: Plan, namer: Namer) -> Plan:
    """Replace the aggregates over a RANGE with a length by joins.

    Run it once the `TableOver`s are made. Any such frame that remains is refused when it is built.
    """
    plan = plan.map_inputs(lambda child: with_range_frames_joined(child, namer))
    if not isinstance(plan, TableOver) or len(plan.order) > 1:
        return plan
    if not (ranged := [over_call for over_call in plan.calls if _has_length(over_call)]):
        return plan
    rows = reusable(plan.input, namer)
    others = tuple(over_call for over_call in plan.calls if over_call not in ranged)
    whole = replace(plan, input=rows, calls=others) if others else rows
    for span in dict.fromkeys(over_call.span for over_call in ranged if over_call.span):
        keys = tuple(map(namer.output, (*plan.partition, plan.order[0].expr)))
        inside = _is_in_frame(keys[-1][0], plan.order[0], span)
        pairs = Join(Aggregate(rows, keys), rows, "inner", (inside,), origin=plan.origin)
        equal = tuple(pair[::-1] for pair in _equal(keys[:-1]))
        frames = (
            replace(pairs, equal=equal) if equal else on_one_key(pairs, [inside], takes_bands=False)
        )
        if frames is None:
            return plan
        results = tuple(
            (over_call.column, over_call.call) for over_call in ranged if over_call.span == span
        )
        totals = Aggregate(
            frames, tuple((column, column) for column, _ in keys), results, origin=plan.origin
        )
        whole = Join(whole, totals, "inner", equal=_equal(keys), origin=plan.origin)
    return whole


def _has_length(over_call: OverCall) -> bool:
    """Whether it is an aggregate over a bounded RANGE around the current row.

    Such a frame has the current row, and so is never empty.
    """
    span = over_call.span
    if span is None or span.kind != "range" or not over_call.call.function.is_aggregate:
        return False
    is_bounded = span.start is not None and span.end is not None
    return is_bounded and span.has_current_row and span.start != span.end


def _is_in_frame(current: Expr, order: SortKey, span: Span) -> Expr:
    """The condition that a row is in the frame of `current`. The frame of a NULL has all NULLs."""
    start = span.start or 0
    end = span.end or 0
    value = order.expr
    low, high = (
        call(
            "+",
            current,
            constant(offset if value.type.is_integer else timedelta(milliseconds=offset)),
        )
        for offset in ((-end, -start) if order.descending else (start, end))
    )
    is_between = call("and", call(">=", value, low), call("<=", value, high))
    return call("or", is_between, call("and", call("is null", value), call("is null", current)))


def _equal(keys: Sequence[Output]) -> tuple[tuple[Expr, Expr], ...]:
    """Each value of a row, with the column that has it in the groups."""
    equalities = (same_group(value, column) for column, value in keys)
    return tuple(
        (equality.args[0], equality.args[1])
        for equality in equalities
        if isinstance(equality, Call)
    )
