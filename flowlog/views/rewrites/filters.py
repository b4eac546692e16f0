"""Predicate pushdown for SQL views. Conditions give joins their keys and order, and ranks their limits."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import singledispatch

from flowlog.views.expressions import (
    Column,
    Expr,
    UnsupportedSqlError,
    constant,
    is_constant,
    value_of,
)
from flowlog.views.failing import can_fail
from flowlog.views.hints import JOIN_ALL_ROWS
from flowlog.views.plan import (
    Aggregate,
    Filter,
    Join,
    Plan,
    Project,
    Top,
    Union,
    Unnested,
    filtered,
    projected,
)
from flowlog.views.terms import Ref, by_ref, conjuncts, equated, inlined, is_call, ref, refs

from .few_rows import is_band_join, on_one_key


def with_filters_pushed(plan: Plan) -> Plan:
    """Push all conditions down. Raises UnsupportedSqlError for a join without an equality."""
    return push(plan, [])


@singledispatch
def push(plan: Plan, conditions: Sequence[Expr]) -> Plan:
    """The plan, filtered by these conditions. By default they stay above it."""
    return filtered(plan.map_inputs(with_filters_pushed), conditions)


@push.register
def _(plan: Filter, conditions: Sequence[Expr]) -> Plan:
    return push(plan.input, [*plan.conditions, *conditions])


@push.register
def _(plan: Project, conditions: Sequence[Expr]) -> Plan:
    return projected(push(plan.input, _inlined(conditions, by_ref(plan.outputs))), plan.outputs)


@push.register
def _(plan: Union, conditions: Sequence[Expr]) -> Plan:
    values = (by_ref(zip(plan.results, row, strict=True)) for row in plan.picks)
    return plan.with_inputs(
        *(push(branch, _inlined(conditions, next(values))) for branch in plan.branches)
    )


@push.register
def _(plan: Aggregate, conditions: Sequence[Expr]) -> Plan:
    below, above = _split(conditions, plan.key) if plan.groups else ([], conditions)
    return filtered(plan.with_inputs(push(plan.input, _inlined(below, by_ref(plan.groups)))), above)


@push.register
def _(plan: Unnested, conditions: Sequence[Expr]) -> Plan:
    """Push the equalities, and the conditions that cannot fail, below `unnest`.

    A condition must not fail for a row with an empty list. But the joins below need their
    equalities.
    """
    own, _ = _split(conditions, plan.input.refs)
    below = [
        condition
        for condition in own
        if not can_fail(condition)
        or (is_call(condition, "=") and all(map(Expr.columns, condition.args)))
    ]
    above = [condition for condition in conditions if condition not in below]
    return filtered(plan.with_inputs(push(plan.input, below)), above)


@push.register
def _(plan: Top, conditions: Sequence[Expr]) -> Plan:
    size = plan.size
    above = []
    for condition in conditions:
        limit, says_all = rank_limit(condition, plan.rank)
        if limit is not None:
            size = limit if size is None else min(size, limit)
        if not says_all:
            above.append(condition)
    if size is None:
        return filtered(plan.map_inputs(with_filters_pushed), above)
    below = push(plan.input, [] if size > 0 else [constant(False)])
    return filtered(replace(plan, input=below, size=max(size, 1)), above)


def rank_limit(condition: Expr, rank: Column | None) -> tuple[int | None, bool]:
    """The greatest rank that a condition allows, and whether it allows all up to that."""
    if rank is None or not is_call(condition, "<", "<=", "=", ">=", ">"):
        return None, False
    name = condition.name
    tested, bound = condition.args
    if is_constant(tested):
        name = name.translate({ord("<"): ">", ord(">"): "<"})
        tested, bound = bound, tested
    is_rank = isinstance(tested, Column) and ref(tested) == ref(rank)
    if not (is_rank and is_constant(bound)) or ">" in name or type(value_of(bound)) is not int:
        return None, False
    limit = value_of(bound) - (name == "<")
    return limit, name != "=" or limit == 1


@push.register
def _(plan: Join, conditions: Sequence[Expr]) -> Plan:
    if plan.how == "inner":
        return _inner_joins(plan, conditions)
    on = _inlined(plan.conditions, {})
    left, above = ([], conditions) if plan.how == "outer" else _split(conditions, plan.left.refs)
    right, on = ([], on) if plan.how == "outer" else _split(on, plan.right.refs)
    if plan.how == "semi":
        more, on = _split(on, plan.left.refs)
        left += more
    sides = push(plan.left, left), push(plan.right, right)
    return filtered(_on_equal_values(plan.with_inputs(*sides), on), above)


def _inner_joins(plan: Join, conditions: Sequence[Expr]) -> Plan:
    """Arrange adjacent inner joins, and give each its conditions.

    They keep the order of FROM, except that a relation waits until an equality connects it.
    """
    parts: list[tuple[Plan, Join]] = []
    rest = [*_flattened(plan, plan, parts), *conditions]
    waiting = []
    for part, join in parts:
        own, rest = _split(rest, part.refs)
        waiting.append((push(part, own), join))
    whole, _ = waiting.pop(0)
    while waiting:
        part, join = waiting.pop(_next_to_join(whole, waiting, rest))
        on, rest = _split(rest, whole.refs | part.refs)
        whole = _on_equal_values(join.with_inputs(whole, part), on)
    return whole


def _next_to_join(
    whole: Plan, waiting: Sequence[tuple[Plan, Join]], conditions: Sequence[Expr]
) -> int:
    """The index of the relation that is joined next.

    A band join goes ahead only of a join that would be refused, so stored plans keep their order.
    """
    for index, (part, _) in enumerate(waiting):
        if any(equated(condition, whole.refs, part.refs) for condition in conditions):
            return index
    first, join = waiting[0]
    on, _ = _split(conditions, whole.refs | first.refs)
    if on_one_key(join.with_inputs(whole, first), on) is None:
        for index, (part, _) in enumerate(waiting):
            if is_band_join(whole, part, conditions):
                return index
    return 0


def _flattened(plan: Plan, join: Join, parts: list[tuple[Plan, Join]]) -> list[Expr]:
    """Add the inputs of adjacent inner joins to `parts`, each with its join. Returns the conditions."""
    if isinstance(plan, Filter):
        return [*_flattened(plan.input, join, parts), *plan.conditions]
    if isinstance(plan, Join) and plan.how == "inner":
        below = [*_flattened(plan.left, plan, parts), *_flattened(plan.right, plan, parts)]
        return [*below, *_inlined(plan.conditions, {})]
    parts.append((plan, join))
    return []


def _on_equal_values(join: Join, conditions: Sequence[Expr]) -> Join:
    pairs = {
        condition: equated(condition, join.left.refs, join.right.refs) for condition in conditions
    }
    if not (equal := tuple(dict.fromkeys(filter(None, pairs.values())))):
        if (with_few_rows := on_one_key(join, conditions)) is not None:
            return with_few_rows
        raise UnsupportedSqlError(
            "this join or subquery has no equality between its two sides, so each change would meet"
            " all rows",
            hint=f"add one, such as a.region = b.region; join a small app.table by BETWEEN;"
            f" or {JOIN_ALL_ROWS}",
            node=join.origin,
        )
    return replace(
        join,
        equal=equal,
        conditions=tuple(condition for condition, pair in pairs.items() if not pair),
    )


def _inlined(conditions: Iterable[Expr], values: dict[Ref, Expr]) -> list[Expr]:
    parts = (part for condition in conditions for part in conjuncts(inlined(condition, values)))
    return list(dict.fromkeys(parts))


def _split(conditions: Sequence[Expr], columns: Iterable[Ref]) -> tuple[list[Expr], list[Expr]]:
    """Split the conditions into those that read only these columns, and the others."""
    own = set(columns)
    return [condition for condition in conditions if refs([condition]) <= own], [
        condition for condition in conditions if refs([condition]) - own
    ]
