"""Optimizes an SQL view's comparisons with a *total*, an aggregate without GROUP BY.

A join that only makes such a comparison becomes a filter: `x > (select avg(x) from t)`.

Its results do not have the total, so a change of that concerns only the rows between its old and new value.
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass, field, replace

from flowlog.views.expressions import Expr
from flowlog.views.failing import can_fail
from flowlog.views.plan import ONE_KEY, Filter, Join, Plan, Query, Shared, Show
from flowlog.views.terms import Ref, is_call, refs


@dataclass(frozen=True, eq=False)
class TotalFilter(Join):
    """A plan node that filters rows by a total, as a semi join with that one row.

    Its condition compares a value of each side, which are `compared`.
    """

    compared: tuple[Expr, Expr] = field(kw_only=True)

    def line(self, show: Show) -> str:
        return f"{super().line(show)}, sorted by {show(self.compared[0])}"


def with_total_filters(query: Query) -> Query:
    """Replace each join that can be a `TotalFilter`. Run it once the plan is pruned."""
    needed = refs(query.columns) | {*(query.plan.key or ())}
    return replace(query, plan=_rewritten(query.plan, needed, is_guarded=False))


def _rewritten(plan: Plan, needed: Set[Ref], *, is_guarded: bool) -> Plan:
    """Put `TotalFilter`s into a plan and its inputs.

    `is_guarded`: a node above may leave out a row. Then `late_failures` needs the total there.
    """
    if isinstance(plan, Shared):  # All its uses must have the same input.
        return plan.map_inputs(lambda child: _rewritten(child, child.refs, is_guarded=False))
    if isinstance(plan, Join) and not (is_guarded and any(map(can_fail, plan.conditions))):
        plan = _as_filter(plan, needed) or plan
    read = needed | refs(plan.expressions)
    is_guarded = is_guarded or isinstance(plan, Filter | Join)
    return plan.map_inputs(
        lambda child: _rewritten(child, read & child.refs, is_guarded=is_guarded)
    )


def _as_filter(join: Join, needed: Set[Ref]) -> TotalFilter | None:
    if (join.how, join.equal, len(join.conditions)) != ("inner", ONE_KEY, 1):
        return None
    [condition] = join.conditions
    total, rows = sorted(join.inputs, key=lambda side: side.most_rows)
    if not (total.most_rows == 1 < rows.most_rows and total.refs.isdisjoint(needed)):
        return None
    if not is_call(condition, "<", "<=", ">", ">="):
        return None
    for value, bound in condition.args, condition.args[::-1]:
        if refs([value]) <= rows.refs and refs([bound]) <= total.refs:
            return TotalFilter(
                rows,
                total,
                "semi",
                (condition,),
                ONE_KEY,
                compared=(value, bound),
                origin=join.origin,
            )
    return None
