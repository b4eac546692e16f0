"""Translates what ranks rows in a view's SQL into its query plan: LIMIT, and window functions."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from sqlglot import exp

from flowlog.views.expressions import Column, Expr, SortKey, UnsupportedSqlError, call, constant
from flowlog.views.expressions.sql_types import BIGINT
from flowlog.views.plan import Plan, Top, filtered

from .over import goes_by_place, read_over
from .partitions import is_over_partition
from .syntax import Node, check_parts, refusal

if TYPE_CHECKING:
    from .select import Lift, Select


def read_window(select: Select, node: Node) -> Expr:
    """The value of a function with OVER."""
    node = _written_out(node, select.named_windows)
    if not isinstance(node.this, exp.RowNumber):
        if is_over_partition(node) and not goes_by_place(node):
            return select.partitions.read(node)
        return read_over(select, node)
    check_parts(node, "this partition_by order spec over")
    check_parts(node.this, "")

    def bind(term: Node) -> Expr:
        return select.bind(term, "groups")

    partition = tuple(map(bind, node.args.get("partition_by") or ()))
    order = tuple(select.sort_keys(node.args["order"], bind)) if node.args.get("order") else ()
    if (partition, order) not in select.windows:
        rank = _new_rank(select)

        def add(plan: Plan, lift: Lift) -> Plan:
            keys = tuple(replace(key, expr=lift(key.expr)) for key in order)
            return Top(plan, tuple(map(lift, partition)), keys, None, rank, origin=node)

        select.windows[partition, order] = rank, add
    return select.windows[partition, order][0]


def _written_out(node: Node, named: Sequence[Node]) -> Node:
    """An OVER with the parts of the WINDOW that it names. A WINDOW may name an earlier one."""
    if not node.alias:
        return node
    places = [
        index for index, declared in enumerate(named) if declared.name.lower() == node.alias.lower()
    ]
    if len(places) != 1:
        raise refusal(node, f"declare it once, as in WINDOW {node.alias} AS (PARTITION BY ...)")
    window = _written_out(named[places[0]], named[: places[0]]).copy()
    whole = node.copy()
    whole.set("alias", None)
    for part in "partition_by", "order", "spec":
        if given := window.args.get(part):
            if node.args.get(part):
                raise refusal(node, f"leave out what {node.alias} already says")
            whole.set(part, given)
    return whole


def limited(select: Select, plan: Plan, node: Node, order: Sequence[SortKey]) -> Plan:
    """The rows of LIMIT and OFFSET. Without them ORDER BY has no effect, as a table has no order."""
    limit = node.args.get("limit")
    offset = node.args.get("offset")
    if limit is None and offset is None:
        return plan
    is_any_rows = limit is not None and offset is None and not order
    if is_any_rows:
        if not count_in(limit):
            return filtered(plan, [constant(False)])
        if plan.most_rows <= count_in(limit):
            return plan
    # Of a stream, one would expect the first records, which its partitions do not agree on.
    if limit is None or not (order or (is_any_rows and not plan.streams)):
        raise refusal(limit or offset, "a view needs both ORDER BY and LIMIT, to know its rows")
    size = count_in(limit)
    skipped = 0 if offset is None else count_in(offset)
    if not size:
        return filtered(plan, [constant(False)])
    rank = _new_rank(select) if skipped else None
    top = Top(plan, (), tuple(order), size + skipped, rank, origin=limit)
    return top if rank is None else filtered(top, [call(">", rank, constant(skipped))])


def _new_rank(select: Select) -> Column:
    return select.reader.namer.output(Column("rank", BIGINT))[0]


def count_in(clause: Node) -> int:
    """The number of a LIMIT, a FETCH or an OFFSET."""
    if isinstance(clause, exp.Fetch):
        check_parts(clause, "direction count limit_options")
        check_parts(clause.args.get("limit_options") or exp.LimitOptions(), "rows")
        count = clause.args.get("count") or exp.Literal.number(1)
    else:
        check_parts(clause, "expression")
        count = clause.expression
    if not (isinstance(count, exp.Literal) and count.is_int):
        raise UnsupportedSqlError(
            "LIMIT and OFFSET take a whole number", hint="as in LIMIT 10", node=clause
        )
    return int(count.name)
