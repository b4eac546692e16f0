"""Reads the syntax that only streams have: OVER with a frame, ASOF JOIN, and `range` for hopping windows."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from sqlglot import exp

from flowlog.views.expressions import (
    Call,
    Column,
    Expr,
    bind_aggregate,
    constant,
    is_aggregate,
    unified,
)
from flowlog.views.expressions.sql_types import BIGINT
from flowlog.views.expressions.tree import Function
from flowlog.views.hints import OVER_AS_JOIN
from flowlog.views.plan import Join, Plan
from flowlog.views.terms import conjuncts, equated, is_call, refs
from flowlog.views.time_plan import AsOf, Frame, Over, Repeated, Timing
from flowlog.views.time_terms import constant_ms

from .scopes import Entry, Relation
from .syntax import Node, check_parts, refusal

if TYPE_CHECKING:
    from .queries import Reader
    from .select import Lift, Select

REPEATS_MAX: Final = 10_000
_LAG: Final = Function("lag")
_FRAMES: Final = "write ROWS or RANGE BETWEEN a constant or UNBOUNDED PRECEDING AND CURRENT ROW"


def read_over(select: Select, node: Node) -> Column:
    """The column of an aggregate or LAG with OVER. The rewrites check that its order is event time."""
    check_parts(node, "this partition_by order spec over")

    def bind(term: Node) -> Expr:
        return select.bind(term, "groups")

    is_lag = isinstance(node.this, exp.Lag)
    if isinstance(node.this, exp.Lead):
        raise refusal(node, "use lag(), which gives the same pairs when the later row comes")
    if isinstance(node.this, exp.RespectNulls):
        raise refusal(node, "leave out RESPECT NULLS, which is the default")
    if isinstance(node.this, exp.IgnoreNulls) and node.args.get("order"):
        raise refusal(
            node,
            "arg_max(x, time) OVER (...) is the latest x that is not NULL. For the one before this"
            " row, take lag() of that in an enclosing query",
        )
    if select.has_sets:
        raise refusal(node, "compute the grouping sets in a subquery")
    if not (node.args.get("order") and (is_lag or is_aggregate(node.this))):
        raise refusal(node, OVER_AS_JOIN)
    partition = tuple(map(bind, node.args.get("partition_by") or ()))
    order = tuple(select.sort_keys(node.args["order"], bind))
    if is_lag:
        frame, function = _lag(select, node.this)
    else:
        frame = _frame(select, node, order[0].expr)
        function = bind_aggregate(node.this, bind, select.reader.functions)
    if frame.kind == "range" and len(order) > 1:
        raise refusal(node, "order by the event time alone, or write a frame with ROWS")
    if (known := (partition, order, frame, function)) not in select.windows:
        column = select.reader.namer.output(function)[0]

        def add(plan: Plan, lift: Lift) -> Plan:
            keys = tuple(replace(one, expr=lift(one.expr)) for one in order)
            output = column, replace(function, args=tuple(map(lift, function.args)))
            over = tuple(map(lift, partition)), keys, frame
            is_same = isinstance(plan, Over) and (plan.partition, plan.order, plan.frame) == over
            if isinstance(plan, Over) and is_same and plan.input.refs >= refs([output[1]]):
                return replace(plan, outputs=(*plan.outputs, output))
            return Over(plan, *over, (output,), Timing(), origin=node)

        select.windows[known] = column, add
    return select.windows[known][0]


def _lag(select: Select, node: Node) -> tuple[Frame, Call]:
    check_parts(node, "this offset default")
    value, offset, default = (
        constant(lacking) if node.args.get(name) is None else select.bind(node.args[name], "groups")
        for name, lacking in (("this", None), ("offset", 1), ("default", None))
    )
    distance = constant_ms(offset) if offset.type.is_integer else None
    if distance is None or distance < 1:
        raise refusal(node, "its distance must be a constant of 1 or more")
    args = unified([value, default])
    if args[0].type.text() != value.type.text():
        raise refusal(node, f"cast its default to {value.type.text()}")
    return Frame("lag", distance), _LAG.of(args, value.type)


def _frame(select: Select, node: Node, time: Expr) -> Frame:
    if (spec := node.args.get("spec")) is None:
        return Frame("range", None)
    check_parts(spec, "kind start start_side end end_side")
    start, end = spec.args.get("start"), spec.args.get("end")
    kind, side = (str(spec.args.get(name)).lower() for name in ("kind", "start_side"))
    word = start.upper() if isinstance(start, str) else ""
    ends_here = end is None or str(end).upper() == "CURRENT ROW"
    if kind not in ("rows", "range") or not ends_here or side == "following":
        raise refusal(node, _FRAMES)
    size = 0 if word == "CURRENT ROW" else None
    if not word:
        length = select.bind(start, "groups")
        size = constant_ms(length)
        takes_number = kind == "rows" or time.type.is_integer
        if size is None or size < 0 or length.type.is_integer != takes_number:
            raise refusal(node, _FRAMES)
    return Frame("rows" if kind == "rows" else "range", size)


def as_of(join: Join, node: Node) -> AsOf:
    """The ASOF JOIN with the sides and conditions of this plain one."""
    left, right = join.left.refs, join.right.refs
    pairs = {x: equated(x, left, right) for one in join.conditions for x in conjuncts(one)}
    equal = tuple(pair for pair in pairs.values() if pair)
    others = [one for one, pair in pairs.items() if not pair]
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
    """Whether it is a cross join with `range` or `generate_series`."""
    is_cross = join.kind in ("", "CROSS") and not any(map(join.args.get, ("on", "side", "using")))
    return is_cross and not join.method and isinstance(join.this.this, exp.GenerateSeries)


def repeated(reader: Reader, rows: Relation, table: Node) -> Relation:
    """These rows, cross joined with a table that `is_range`."""
    check_parts(table, "this alias")
    check_parts(series := table.this, "start end is_end_exclusive")
    ends = [series.args.get("start") or exp.Literal.number(0), series.args.get("end")]
    if not all(isinstance(one, exp.Literal) and one.is_int for one in ends):
        raise refusal(table, "give it whole numbers, as in range(5)")
    is_exclusive = bool(series.args.get("is_end_exclusive"))
    numbers = range(int(ends[0].name), int(ends[1].name) + (not is_exclusive))
    if not 0 < len(numbers) <= REPEATS_MAX:
        raise refusal(table, f"it may have from 1 to {REPEATS_MAX} numbers")
    names = [*table.alias_column_names, "range" if is_exclusive else "generate_series"]
    number = reader.namer.output(Column("row_number", BIGINT))[0]
    entry = Entry(table.alias or names[-1], names[0], number)
    return Relation(Repeated(rows.plan, number, numbers, origin=table), (*rows.entries, entry))
