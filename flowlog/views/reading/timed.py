"""Translates an SQL view's event-time syntax into its query plan.

That is OVER with a frame, ASOF JOIN, and the cross join with `range` that makes hopping windows.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from sqlglot import exp

from flowlog.views.expressions import Call, Column, Expr, SortKey
from flowlog.views.expressions.sql_types import BIGINT
from flowlog.views.plan import Join, Plan
from flowlog.views.terms import conjuncts, equated, is_call, refs
from flowlog.views.time_plan import AsOf, Frame, Over, Repeated, Timing

from .scopes import Entry, Relation
from .syntax import Node, check_parts, refusal

if TYPE_CHECKING:
    from .queries import Reader
    from .select import Lift, Select

REPEATS_MAX: Final = 10_000


def over_in_time(
    select: Select,
    node: Node,
    partition: tuple[Expr, ...],
    order: tuple[SortKey, ...],
    frame: Frame,
    function: Call,
) -> Column:
    """The column of an aggregate or LAG with OVER. The rewrites check whether its order is event time."""
    if (window_key := (partition, order, frame, function)) not in select.windows:
        column = select.reader.namer.output(function)[0]

        def add(plan: Plan, lift: Lift) -> Plan:
            keys = tuple(replace(key, expr=lift(key.expr)) for key in order)
            output = column, replace(function, args=tuple(map(lift, function.args)))
            over = tuple(map(lift, partition)), keys, frame
            is_same = isinstance(plan, Over) and (plan.partition, plan.order, plan.frame) == over
            if isinstance(plan, Over) and is_same and plan.input.refs >= refs([output[1]]):
                return replace(plan, outputs=(*plan.outputs, output))
            return Over(plan, *over, (output,), Timing(), origin=node)

        select.windows[window_key] = column, add
    return select.windows[window_key][0]


def as_of(join: Join, node: Node) -> AsOf:
    """The ASOF JOIN with the sides and conditions of this plain one."""
    left = join.left.refs
    right = join.right.refs
    pairs = {
        part: equated(part, left, right)
        for condition in join.conditions
        for part in conjuncts(condition)
    }
    equal = tuple(pair for pair in pairs.values() if pair)
    others = [condition for condition, pair in pairs.items() if not pair]
    if node.side == "RIGHT" or join.how not in ("inner", "left") or node.args.get("using"):
        raise refusal(node, "write ASOF JOIN or ASOF LEFT JOIN, with ON")
    if len(others) == 1 and is_call(order := others[0], ">=", "<="):
        times = order.args if order.name == ">=" else order.args[::-1]
        if refs(times[:1]) <= left and refs(times[1:]) <= right:
            plain = replace(join, conditions=(), equal=equal)
            return AsOf(plain, times, Timing(), None, origin=node)
    raise refusal(
        node,
        "its ON takes equalities and one left.time >= right.time. Filter in a subquery or in WHERE",
    )


def is_range(join: Node) -> bool:
    """Whether it is a cross join with a `range` or `generate_series` that has no step."""
    is_cross = join.kind in ("", "CROSS") and not any(map(join.args.get, ("on", "side", "using")))
    series = join.this.this
    is_plain = isinstance(series, exp.GenerateSeries) and not series.args.get("step")
    is_plain = is_plain and isinstance(join.this, exp.Table)
    return is_cross and not join.method and is_plain


def repeated(reader: Reader, rows: Relation, table: Node) -> Relation:
    """These rows, cross joined with a table that `is_range`."""
    check_parts(table, "this alias")
    check_parts(series := table.this, "start end is_end_exclusive")
    ends = [series.args.get("start") or exp.Literal.number(0), series.args.get("end")]
    if not all(isinstance(end, exp.Literal) and end.is_int for end in ends):
        raise refusal(table, "give it whole numbers, as in range(5)")
    is_exclusive = bool(series.args.get("is_end_exclusive"))
    numbers = range(int(ends[0].name), int(ends[1].name) + (not is_exclusive))
    if not 0 < len(numbers) <= REPEATS_MAX:
        raise refusal(table, f"it may have from 1 to {REPEATS_MAX} numbers")
    names = [*table.alias_column_names, "range" if is_exclusive else "generate_series"]
    number = reader.namer.output(Column("row_number", BIGINT))[0]
    entry = Entry(table.alias or names[-1], names[0], number)
    return Relation(Repeated(rows.plan, number, numbers, origin=table), (*rows.entries, entry))
