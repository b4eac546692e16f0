"""Rewrites an SQL view's correlated subqueries as plain joins, which can be updated incrementally.

The conditions by which a subquery reads the enclosing query move up into the join of the two.
"""

from __future__ import annotations

from dataclasses import replace

from flowlog.views.expressions import Expr, UnsupportedSqlError, call, constant, same_group
from flowlog.views.over_plan import TableOver
from flowlog.views.plan import (
    Aggregate,
    Filter,
    Join,
    Plan,
    Project,
    Top,
    constant_rows,
    filtered,
    is_total,
    projected,
)
from flowlog.views.terms import (
    Namer,
    Ref,
    conjuncts,
    equated,
    inlined,
    is_call,
    or_null,
    ref,
    refs,
)
from flowlog.views.time_plan import Over

Pulled = tuple[Plan, list[Expr]]
"""A plan that reads no outer column, and the conditions that were taken out of it."""


class _CorrelatedError(Exception):
    """The error for an outer column that is read in a place that no condition can leave."""


def decorrelated(plan: Plan, namer: Namer) -> Plan:
    """Turn each correlated subquery into a plain join.

    Raises UnsupportedSqlError for a subquery that is no join on equal values.
    """
    plan = _decorrelated(plan, namer)
    if plan.outer_refs:
        culprits = [node for node in plan.walk() if node.outer_refs and node.origin is not None]
        raise _refusal(culprits[-1] if culprits else plan)
    return plan


def _decorrelated(plan: Plan, namer: Namer) -> Plan:
    plan = plan.map_inputs(lambda child: _decorrelated(child, namer))
    if not isinstance(plan, Join):
        return plan
    try:
        if plan.how == "scalar":
            return _scalar(plan, namer)
        is_lateral = plan.right.outer_refs & plan.left.refs and not constant_rows(plan.right)
        if is_lateral and is_total(plan.right) and plan.how == "inner":
            return filtered(_scalar(plan, namer), plan.conditions)
        if is_lateral or not plan.has_pairs:
            try:
                right, conditions = _pulled(plan.right, namer)
            except _CorrelatedError:
                right, conditions = _by_outer_values(plan.right, plan, namer)
            return replace(plan, right=right, conditions=(*plan.conditions, *conditions))
    except _CorrelatedError:
        raise _refusal(plan) from None
    return plan


def _scalar(join: Join, namer: Namer) -> Plan:
    """Turn a scalar subquery into a left join with its groups.

    For a row without a group, counts are 0 and other aggregates NULL.
    """
    value = join.right
    assert isinstance(value, Project), value
    total = value.input
    assert isinstance(total, Aggregate), total
    values: dict[tuple[str, str], Expr] = {}
    if not total.outer_refs:
        joined = Join(join.left, total, "inner", origin=join.origin)
        if not value.outer_refs:  # Then an equality with it can be the join's.
            return replace(joined, right=value)
    else:
        try:
            groups, conditions = _grouped(total, namer)
        except _CorrelatedError:
            groups, conditions = _by_outer_values(total, join, namer)
        joined = Join(join.left, groups, "left", tuple(conditions), origin=join.origin)
        for column, aggregate in total.aggregates:
            is_count = is_call(aggregate, "count", "count distinct")
            nullable = or_null(column)
            values[ref(column)] = call("coalesce", nullable, constant(0)) if is_count else nullable
    results = [(column, inlined(expr, values)) for column, expr in value.outputs]
    return Project(joined, (*((kept, kept) for kept in join.left.columns), *results))


def _pulled(plan: Plan, namer: Namer) -> Pulled:
    """Take the conditions that read outer columns out of a plan, or raise `_CorrelatedError`."""
    if not plan.outer_refs:
        return plan, []
    match plan:
        case Filter():
            below, pulled = _pulled(plan.input, namer)
            own, outer = _split(plan.conditions, plan.input.refs)
            return filtered(below, own), pulled + outer
        case Project() if refs(plan.expressions) <= plan.input.refs:
            below, pulled = _pulled(plan.input, namer)
            read = refs(pulled) - plan.refs
            more = [(column, column) for column in below.columns if ref(column) in read]
            return projected(below, (*plan.outputs, *more)), pulled
        case Aggregate() if plan.groups:
            return _grouped(plan, namer)
        case Top() if refs(plan.expressions) <= plan.input.refs:
            return _ranked(plan, namer)
        case Join() if plan.how != "outer":
            left, pulled = _pulled(plan.left, namer)
            right, of_right = _pulled(plan.right, namer)
            own, outer = _split(plan.conditions, plan.left.refs | plan.right.refs)
            if plan.how == "inner" or not (of_right or outer):
                joined = replace(plan, left=left, right=right, conditions=tuple(own))
                return joined, pulled + of_right + outer
    raise _CorrelatedError


def _grouped(plan: Aggregate, namer: Namer) -> Pulled:
    """Pull the outer conditions up through an aggregate.

    Each value that must equal an outer one becomes a part of the groups.
    """
    if not refs(plan.expressions) <= plan.input.refs:
        raise _CorrelatedError
    below, pulled = _pulled(plan.input, namer)
    groups = list(plan.groups)
    conditions = []
    for condition in pulled:
        if refs([condition]).isdisjoint(below.refs):
            conditions.append(condition)
        elif pair := equated(condition, below.refs, plan.outer_refs):
            if all(expr != pair[0] for _, expr in groups):
                groups.append(namer.output(pair[0]))
            column = next(column for column, expr in groups if expr == pair[0])
            conditions.append(call("=", column, pair[1]))
        else:
            raise _CorrelatedError
    if not groups:
        raise _CorrelatedError
    return replace(plan, input=below, groups=tuple(groups)), conditions


def _by_outer_values(plan: Plan, join: Join, namer: Namer) -> Pulled:
    """Compute a subquery for each distinct outer value, where its conditions cannot leave it."""
    outer = _source_of(plan.outer_refs, join.left)
    # It is computed a second time, where other records of a stream might win a tie.
    has_ties = any(
        isinstance(node, Top | Over | TableOver) and node.has_copies for node in outer.walk()
    )
    if has_ties or outer.outer_refs or not plan.outer_refs <= outer.refs:
        raise _CorrelatedError
    keys = tuple(namer.output(column) for column in outer.columns if ref(column) in plan.outer_refs)
    own: dict[Ref, Expr] = {ref(column): key for key, value in keys for column in value.columns()}
    passed = tuple((key, key) for key, _ in keys)

    def with_keys(part: Plan) -> Plan:
        match part:
            case Aggregate() if part is plan or (part.groups and part.outer_refs):
                groups = (*((column, inlined(expr, own)) for column, expr in part.groups), *passed)
                aggregates = tuple((column, inlined(expr, own)) for column, expr in part.aggregates)
                return Aggregate(with_keys(part.input), groups, aggregates, origin=part.origin)
            case Project() if part.outer_refs:
                outputs = (
                    *((column, inlined(expr, own)) for column, expr in part.outputs),
                    *passed,
                )
                return Project(with_keys(part.input), outputs)
            case Top() if part.outer_refs:
                partition = (*own.values(), *(inlined(expr, own) for expr in part.partition))
                order = tuple(replace(key, expr=inlined(key.expr, own)) for key in part.order)
                return replace(part, input=with_keys(part.input), partition=partition, order=order)
        rows, pulled = _pulled(part, namer)
        on = tuple(inlined(condition, own) for condition in pulled)
        return Join(Aggregate(outer, keys), rows, "inner", on, origin=join.origin)

    return with_keys(plan), [same_group(value, key) for key, value in keys]


def _source_of(columns: frozenset[Ref], plan: Plan) -> Plan:
    """The smallest part that has all values of these columns. Joins may still lack their conditions."""
    sides: tuple[Plan, ...] = ()
    if isinstance(plan, Join) and plan.how != "outer":
        sides = plan.inputs if plan.how == "inner" else (plan.left,)
    elif isinstance(plan, Project) and all(plan.passed.get(column) == column for column in columns):
        sides = plan.inputs
    return next((_source_of(columns, side) for side in sides if columns <= side.refs), plan)


def _ranked(plan: Top, namer: Namer) -> Pulled:
    """Pull the outer conditions up through a top N.

    Each value that must equal an outer one becomes a part of the partition.
    """
    below, pulled = _pulled(plan.input, namer)
    partition = list(plan.partition)
    for condition in pulled:
        if pair := equated(condition, below.refs, plan.outer_refs):
            partition.append(pair[0])
        elif not refs([condition]).isdisjoint(below.refs):
            raise _CorrelatedError
    return replace(plan, input=below, partition=tuple(dict.fromkeys(partition))), pulled


def _split(
    conditions: tuple[Expr, ...], own: frozenset[tuple[str, str]]
) -> tuple[list[Expr], list[Expr]]:
    """Split the conditions into those that read only these columns, and the others."""
    parts = [part for condition in conditions for part in conjuncts(condition)]
    return [part for part in parts if refs([part]) <= own], [
        part for part in parts if not refs([part]) <= own
    ]


def _refusal(plan: Plan) -> UnsupportedSqlError:
    return UnsupportedSqlError(
        "views cannot run a subquery that reads the outer query in this way",
        hint="read only the next outer query, and not below UNION, OVER, OFFSET or an outer join."
        " Or join a subquery in FROM",
        node=plan.origin,
    )
