"""Recognizes interval joins in an SQL view, which need to keep records only for a limited time.

Their conditions bound the distance between the event times of two streams.
"""

from __future__ import annotations

from dataclasses import replace
from fractions import Fraction

from flowlog.views.expressions import Expr, UnsupportedSqlError, call
from flowlog.views.plan import Join
from flowlog.views.terms import Ref, is_call, ref, refs
from flowlog.views.time_plan import IntervalJoin, Timing
from flowlog.views.time_terms import Value, added, is_fine, sum_of


def as_interval_join(plan: Join, timing: Timing) -> IntervalJoin | None:
    """The join as an `IntervalJoin`; None unless its times are bounded at both ends.

    Only an inner join tests its conditions again, so only its bounds may be too wide.
    """
    is_exact = plan.how != "inner"
    lowers: list[int] = []
    uppers: list[int] = []
    rest: list[Expr] = []
    fine: set[Ref] = set()
    for condition in (*plan.conditions, *(call("=", *pair) for pair in plan.equal)):
        if (distance := _distance(condition, plan)) is None:
            if condition in plan.conditions:
                rest.append(condition)
            continue
        name, ms, columns = distance
        is_strict = name in ("<", ">") and (is_exact or not columns)
        if "<" not in name:
            lowers.append(ms + is_strict)
        if ">" not in name:
            uppers.append(ms - is_strict)
        if columns and not is_exact and condition in plan.conditions:
            rest.append(condition)
        fine |= columns
    if not (lowers and uppers):
        return None
    if max(lowers) > min(uppers):
        hint = "write the earlier bound first, as in b.t between a.t and a.t + interval 1 hour"
        raise UnsupportedSqlError("no times are within these bounds", hint=hint, node=plan.origin)
    if is_exact and not all(
        any(refs([test]) <= side.refs for side in plan.inputs) for test in rest
    ):
        raise UnsupportedSqlError(
            "an outer join of streams can compare its sides only by equality and by constant bounds"
            " on their event times",
            hint="use an inner join; or leave out grace=, and pass keep_streams=True",
            node=plan.origin,
        )
    times = tuple(
        column
        for side in plan.inputs
        for column in side.columns
        if is_exact and ref(column) in fine
    )
    join = replace(plan, conditions=tuple(rest))
    return IntervalJoin(join, times, timing, None, max(lowers), min(uppers), origin=plan.origin)


def _distance(condition: Expr, join: Join) -> tuple[str, int, set[Ref]] | None:
    """Read a condition as `right time - left time OPERATOR constant`, if it has that form.

    Returns the operator, the constant, and the times that may have microseconds.
    """
    if not is_call(condition, "=", "<", "<=", ">", ">="):
        return None
    first, second = map(sum_of, condition.args)
    if first is None or second is None:
        return None
    terms = added(first, second, Fraction(-1))
    number = terms.pop(None, Fraction(0))
    name = condition.name
    factors = {term.column: factor for term, factor in terms.items() if isinstance(term, Value)}
    left, right = (factors.get(side.time_column or ("", "")) for side in join.inputs)
    if len(terms) != 2 or not (left and right) or abs(left) != 1 or left + right:
        return None
    fine = {term.column for term in terms if term is not None and is_fine(term)}
    if right == 1:
        return name, -int(number), fine
    return name.translate({ord("<"): ">", ord(">"): "<"}), int(number), fine
