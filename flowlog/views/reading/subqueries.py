"""Reads the subqueries in expressions. Each becomes a join, which `rewrites.decorrelation` completes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from sqlglot import exp

from flowlog.views.expressions import Expr, UnsupportedSqlError, bind_aggregate, call, constant
from flowlog.views.plan import (
    Aggregate,
    Filter,
    How,
    Join,
    Plan,
    Project,
    Query,
    filtered,
    projected,
)
from flowlog.views.terms import by_ref, inlined

from .syntax import Node, bare, check_parts, refusal

if TYPE_CHECKING:
    from .select import Clause, Lift, Select


def parts_of_and(node: Node) -> Iterator[Node]:
    node = bare(node)
    if isinstance(node, exp.And):
        for part in node.flatten(unnest=False):
            yield from parts_of_and(part)
    else:
        yield node


def read_filter(select: Select, node: Node, clause: Clause) -> bool:
    """Add the join for a condition that is [NOT] EXISTS or [NOT] IN. Returns whether it is one."""
    is_negated = False
    while isinstance(node, exp.Not):
        node, is_negated = bare(node.this), not is_negated
    if not _is_test(node):
        return False
    rows, match, may_be_null = _test(select, node, clause)
    if match is not None and is_negated and may_be_null:
        if not rows.outer_refs:
            raise _null_refusal(node)
        match = call("or", match, call("is null", match))
    how: How = "anti" if is_negated else "semi"

    def add(plan: Plan, lift: Lift) -> Plan:
        return Join(plan, rows, how, () if match is None else (lift(match),), origin=node)

    select.add(clause, add)
    return True


def read_value(select: Select, node: Node, clause: Clause) -> Expr | None:
    """The value of a subquery anywhere else; None if the node is none."""
    if isinstance(node, exp.Any | exp.All):
        raise refusal(node, "use IN or EXISTS, or compare with the min() or max() of the subquery")
    if _is_test(node):
        rows, match, may_be_null = _test(select, node, clause)
        if may_be_null:
            raise _null_refusal(node)
        count = select.reader.namer.output(bind_aggregate(exp.Count(), lambda _: None, {}))
        found = select.reader.namer.output(call(">", count[0], constant(0)))

        def add(plan: Plan, lift: Lift) -> Plan:
            matches = filtered(rows, [] if match is None else [lift(match)])
            return Join(
                plan, Project(Aggregate(matches, (), (count,)), (found,)), "scalar", origin=node
            )

        select.add(clause, add)
        return found[0]
    if not isinstance(node, exp.Query):
        return None
    query = _one_column(select, node)
    total = query.plan.input if isinstance(query.plan, Project) else None
    if not isinstance(total, Aggregate) or total.groups:
        raise refusal(
            node, "use a left join, or one aggregate such as max() without GROUP BY or HAVING"
        )
    select.add(clause, lambda plan, _: Join(plan, query.plan, "scalar", origin=node))
    return query.columns[0]


def _is_test(node: Node) -> bool:
    return isinstance(node, exp.Exists) or (
        isinstance(node, exp.In) and bool(node.args.get("query"))
    )


def _test(select: Select, node: Node, clause: Clause) -> tuple[Plan, Expr | None, bool]:
    """The rows of EXISTS or IN; for IN the comparison with each of them, and whether it may be NULL."""
    if isinstance(node, exp.Exists):
        check_parts(node, "this")
        return projected(select.reader.query(node.this, select.scope).plan, ()), None, False
    check_parts(node, "this query")
    if isinstance(node.this, exp.Tuple):
        raise refusal(node, "use EXISTS, with an equality for each column")
    value, query = select.bind(node.this, clause), _one_column(select, node.args["query"])
    try:
        match = call("=", value, query.columns[0])
    except UnsupportedSqlError as error:
        raise error.at(node) from None
    has_values = not value.type.nullable and _excludes_null(query.plan, query.columns[0])
    return query.plan, match, match.type.nullable and not has_values


def _excludes_null(plan: Plan, value: Expr) -> bool:
    """Whether its WHERE says that the value IS NOT NULL."""
    if isinstance(plan, Project):
        return _excludes_null(plan.input, inlined(value, by_ref(plan.outputs)))
    if isinstance(plan, Aggregate) and plan.groups:
        return _excludes_null(plan.input, inlined(value, by_ref(plan.groups)))
    return isinstance(plan, Filter) and call("not", call("is null", value)) in plan.conditions


def _one_column(select: Select, node: Node) -> Query:
    query = select.reader.query(node, select.scope)
    if len(query.columns) != 1:
        raise refusal(node, "the subquery must have one column")
    return query


def _null_refusal(node: Node) -> UnsupportedSqlError:
    return UnsupportedSqlError(
        "this IN compares values that may be NULL, and one NULL would change the result for all rows",
        hint="write EXISTS or NOT EXISTS with an equality",
        node=node,
    )
