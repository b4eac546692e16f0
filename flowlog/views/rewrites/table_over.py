"""Merges an SQL view's window functions (OVER), so that one sorted store serves each order.

This is for those that cannot be computed in event-time order. They become `TableOver` plan nodes.
"""

from __future__ import annotations

from collections.abc import Sequence, Set
from dataclasses import replace

from flowlog.views.expressions import Call, Expr
from flowlog.views.over_plan import RANKS, ROW_NUMBER, OverCall, Span, TableOver
from flowlog.views.plan import Filter, Plan, Top
from flowlog.views.terms import Ref, ref, refs
from flowlog.views.time_plan import Over

from .filters import rank_limit
from .pruning import SharedNeeds, prune, prune_stored


def as_table_over(plan: Over) -> TableOver:
    """The same functions, for any input and order."""
    kind = plan.frame.kind
    start = plan.frame.size and -plan.frame.size
    span = Span("rows", start, start) if kind == "lag" else Span(kind, start, 0)
    calls = tuple(
        OverCall(column, expr, span) for column, expr in plan.outputs if isinstance(expr, Call)
    )
    return TableOver(plan.input, plan.partition, plan.order, calls, origin=plan.origin)


def with_table_overs(plan: Plan) -> Plan:
    """Turn each unlimited `row_number` into a `TableOver`, merge those, and limit their ranks.

    Run it after the conditions are pushed, which gives each top N its size.
    """
    plan = plan.map_inputs(with_table_overs)
    if isinstance(plan, Top) and plan.size is None and plan.rank is not None:
        number = OverCall(plan.rank, ROW_NUMBER)
        plan = TableOver(plan.input, plan.partition, plan.order, (number,), origin=plan.origin)
    if isinstance(plan, TableOver):
        return _merged(plan, plan.input) or plan
    if isinstance(plan, Filter) and isinstance(over := plan.input, TableOver):
        calls = tuple(_limited(over_call, plan.conditions) for over_call in over.calls)
        return plan.with_inputs(replace(over, calls=calls))
    return plan


def _merged(plan: TableOver, below: Plan) -> Plan | None:
    """Merge the calls into a node below with the same order, if any. They then agree on ties too."""
    if not (isinstance(below, TableOver) and refs(plan.expressions) <= below.input.refs):
        return None
    if (below.partition, below.order) == (plan.partition, plan.order):
        return replace(below, calls=(*below.calls, *plan.calls))
    merged = _merged(plan, below.input)
    return merged and below.with_inputs(merged)


def _limited(over_call: OverCall, conditions: Sequence[Expr]) -> OverCall:
    """Limit a rank to the greatest that the conditions allow, so a change visits no rows beyond it."""
    limits = (
        rank_limit(condition, over_call.column)[0]
        for condition in conditions
        if over_call.call in RANKS
    )
    return replace(
        over_call, limit=min((max(0, limit) for limit in limits if limit is not None), default=None)
    )


@prune.register
def _(plan: TableOver, needed: Set[Ref], shared: SharedNeeds) -> Plan:
    if calls := tuple(over_call for over_call in plan.calls if ref(over_call.column) in needed):
        return prune_stored(replace(plan, calls=calls), needed, shared)
    return prune(plan.input, needed, shared)
