"""Finds the bounds that a join's conditions set on the event times of its two streams."""

from __future__ import annotations

from dataclasses import replace
from fractions import Fraction

from flowlog.views.expressions import Expr, UnsupportedSqlError, call
from flowlog.views.plan import Join
from flowlog.views.terms import Ref, is_call, ref, refs
from flowlog.views.time_plan import IntervalJoin, Timing
from flowlog.views.time_terms import Value, added, is_fine, sum_of


def as_interval_join(plan: Join, timing: Timing) -> IntervalJoin | None:
    """An inner join tests all its conditions again, so its bounds may be too wide. No other join can."""
    is_exact = plan.how != "inner"
    lowers, uppers, rest, fine = [], [], [], set[Ref]()
    for condition in (*plan.conditions, *(call("=", *pair) for pair in plan.equal)):
        if (found := _distance(condition, plan)) is None:
            rest += [condition] if condition in plan.conditions else []
            continue
        name, ms, columns = found
        is_strict = name in ("<", ">") and (is_exact or not columns)
        lowers += [ms + is_strict] if "<" not in name else []
        uppers += [ms - is_strict] if ">" not in name else []
        rest += [condition] if columns and not is_exact and condition in plan.conditions else []
        fine |= columns
    if not (lowers and uppers):
        return None
    if max(lowers) > min(uppers):
        hint = "write the earlier bound first, as in b.t between a.t and a.t + interval 1 hour"
        raise UnsupportedSqlError("no times are within these bounds", hint=hint, node=plan.origin)
    if is_exact and not all(any(refs([x]) <= one.refs for one in plan.inputs) for x in rest):
        raise UnsupportedSqlError(
            "an outer join of streams can compare its sides only by equality and by constant bounds"
            " on their event times",
            hint="use an inner join; or leave out grace=, and pass keep_streams=True",
            node=plan.origin,
        )
    times = tuple(x for one in plan.inputs for x in one.columns if is_exact and ref(x) in fine)
    join = replace(plan, conditions=tuple(rest))
    return IntervalJoin(join, times, timing, None, max(lowers), min(uppers), origin=plan.origin)


def _distance(condition: Expr, join: Join) -> tuple[str, int, set[Ref]] | None:
    """For `right time - left time OPERATOR constant`: those two, and the times that may have microseconds."""
    if not is_call(condition, "=", "<", "<=", ">", ">="):
        return None
    one, other = map(sum_of, condition.args)
    if one is None or other is None:
        return None
    terms = added(one, other, Fraction(-1))
    number, name = terms.pop(None, Fraction(0)), condition.name
    factors = {term.column: factor for term, factor in terms.items() if isinstance(term, Value)}
    left, right = (factors.get(side.time_column or ("", "")) for side in join.inputs)
    if len(terms) != 2 or not (left and right) or abs(left) != 1 or left + right:
        return None
    fine = {term.column for term in terms if term is not None and is_fine(term)}
    if right == 1:
        return name, -int(number), fine
    return name.translate({ord("<"): ">", ord(">"): "<"}), int(number), fine
