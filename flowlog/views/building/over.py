"""Builds an SQL view's OVER on a stream from the steps of `in_order`, and then `rolling` or `lag`."""

from __future__ import annotations

from dataclasses import replace

from flowlog.streams.api.ordering import Ordered
from flowlog.streams.durations import to_text
from flowlog.views.expressions import (
    Call,
    Expr,
    TupleInput,
    call,
    compile_order,
    keeps_values,
    plan_aggregates,
)
from flowlog.views.plan import Aggregate
from flowlog.views.terms import by_ref, inlined, or_null
from flowlog.views.time_plan import Over, duration_text

from .builder import Builder, Rows, tuples
from .groups import group_records
from .steps import build, rows_of
from .whole_times import with_whole_times


@build.register
def _(plan: Over, builder: Builder) -> Rows:
    rows = _sorted(plan, builder)
    source = TupleInput(plan.input.columns)
    size = plan.frame.size
    if plan.frame.kind == "range":
        rows = with_whole_times(rows, [plan.order[0].expr])
    parent = rows.node
    if rows.inputs != (source,) or rows.conditions or rows.values:
        parent = builder.records(rows, source.columns)
        parent.keeps_order = True
    ordered = Ordered(builder.app, parent, builder.name("over"), None, None, None, None, None)
    columns, calls = zip(*plan.outputs, strict=True)
    if plan.frame.kind == "lag":
        assert size is not None, "a lag has a distance"
        earlier = [
            replace(or_null(column), table=f"earlier {column.table}") for column in source.columns
        ]
        node = ordered.lag(size)
        bound = f"the last {size} of each partition's rows"
        inputs = source, TupleInput(earlier, may_be_none=True)
        values = [_lagged(plan, lag, inputs[1]) for lag in calls]
        builder.keeps(node, bound, plan)
        results = by_ref(zip(columns, values, strict=True))
        return _in_one_tuple(plan, builder, Rows(node, "records", inputs, results))
    aggregates = plan_aggregates(calls, source, table="aggregated values")
    if plan.frame.kind == "range":
        node = ordered.rolling(aggregates.agg, None if size is None else to_text(size), None)
        bound = f"the rows of the last {duration_text(size or 0)}"
    else:
        node = ordered.rolling(aggregates.agg, None, "all" if size is None else size + 1)
        bound = f"the last {(size or 0) + 1} of each partition's rows"
    if size is None:
        has_values = any(map(keeps_values, calls))
        bound = "a row for each partition" + ", with its distinct values" * has_values
    builder.keeps(node, bound, plan)
    results = by_ref((column, aggregates.results[aggregate]) for column, aggregate in plan.outputs)
    return _in_one_tuple(plan, builder, Rows(node, "records", (source, aggregates.output), results))


def _in_one_tuple(plan: Over, builder: Builder, pairs: Rows) -> Rows:
    whole = builder.records(pairs, plan.columns)
    whole.keeps_order = True
    return tuples(whole, plan.columns)


def _sorted(plan: Over, builder: Builder) -> Rows:
    """The input by partition and in order. Functions with the same PARTITION BY and ORDER BY share that."""
    below = plan.input
    timing = plan.timing
    rows = rows_of(below, builder)
    if isinstance(below, Over) and (below.partition, below.order) == (plan.partition, plan.order):
        return rows
    name = builder.name("sorted")
    keys = tuple((replace(below.columns[0], type=expr.type), expr) for expr in plan.partition)
    needed = tuple((column, column) for column in below.columns)
    grouped = group_records(builder, Aggregate(below, keys, needed), rows, name, ())
    rows = grouped.rows
    order = [replace(key, expr=rows.read([key.expr])[0]) for key in plan.order]
    is_settled = len(order) == 1 and plan.order[0].expr.type.is_integer
    ties = None if is_settled else compile_order(order, rows.inputs)
    options = to_text(timing.grace_ms), timing.late, timing.idle_close, ties, None
    sorter = Ordered(builder.app, grouped.node, name, *options).in_order()
    grouped.guard(builder, sorter)
    builder.keeps(sorter, f"each record for {duration_text(timing.grace_ms)}", plan)
    return replace(rows, node=sorter, conditions=())


def _lagged(plan: Over, lag: Expr, earlier: TupleInput) -> Expr:
    assert isinstance(lag, Call), lag
    columns = by_ref(zip(plan.input.columns, earlier.columns, strict=True))
    is_first = call("is null", inlined(plan.order[0].expr, columns))
    return call("case", is_first, lag.args[1], inlined(lag.args[0], columns))
