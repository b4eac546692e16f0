"""Reads the subqueries in expressions. Each becomes a join, which `rewrites.decorrelation` completes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from sqlglot import exp

from flowlog.views.expressions import Expr, UnsupportedSqlError, bind_aggregate, call, constant
from flowlog.views.plan import Aggregate, How, Join, Plan, Project, Query, filtered, projected

from .syntax import Node, check_parts, refusal

if TYPE_CHECKING:
    from .select import Clause, Lift, Select


def parts_of_and(node: Node) -> Iterator[Node]:
    node = _bare(node)
    if isinstance(node, exp.And):
        for part in node.flatten(unnest=False):
            yield from parts_of_and(part)
    else:
        yield node


def read_filter(select: Select, node: Node, clause: Clause) -> bool:
    """Add the join for a condition that is [NOT] EXISTS or [NOT] IN. Returns whether it is one."""
    is_negated = False
    while isinstance(node, exp.Not):
        node, is_negated = _bare(node.this), not is_negated
    if not _is_test(node):
        return False
    rows, match = _test(select, node, clause)
    if match is not None and is_negated and match.type.nullable:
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
        rows, match = _test(select, node, clause)
        if match is not None and match.type.nullable:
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


def _bare(node: Node) -> Node:
    while isinstance(node, exp.Paren):
        node = node.this
    return node


def _is_test(node: Node) -> bool:
    return isinstance(node, exp.Exists) or (
        isinstance(node, exp.In) and bool(node.args.get("query"))
    )


def _test(select: Select, node: Node, clause: Clause) -> tuple[Plan, Expr | None]:
    """The rows of EXISTS or IN, and for IN the comparison with each of them."""
    if isinstance(node, exp.Exists):
        check_parts(node, "this")
        return projected(select.reader.query(node.this, select.scope).plan, ()), None
    check_parts(node, "this query")
    if isinstance(node.this, exp.Tuple):
        raise refusal(node, "use EXISTS, with an equality for each column")
    value, query = select.bind(node.this, clause), _one_column(select, node.args["query"])
    try:
        return query.plan, call("=", value, query.columns[0])
    except UnsupportedSqlError as error:
        raise error.at(node) from None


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
