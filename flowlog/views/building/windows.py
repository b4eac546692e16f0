"""The steps of windows: those of `app.table(..., window=, emit="close", agg=)`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any

from flowlog.streams.api.decorators import TableOptions, add_aggregation
from flowlog.streams.api.stream import Stream
from flowlog.streams.context import Ctx
from flowlog.streams.functions import Form, Function
from flowlog.streams.records import UNSET, Rec
from flowlog.streams.topology.nodes import MapNode
from flowlog.streams.windows.emit import ON_CLOSE
from flowlog.streams.windows.kinds import DAY_MS, WindowKind, custom_windows, hopping, tumbling
from flowlog.views.expressions import (
    Column,
    Expr,
    TupleInput,
    UnsupportedSqlError,
    call,
    compile_row,
    constant,
    plan_aggregates,
    times,
)
from flowlog.views.expressions.sql_types import BIGINT
from flowlog.views.expressions.tree import Function as SqlFunction
from flowlog.views.time_plan import Repeated, Windows, duration_text
from flowlog.views.time_terms import Bucket

from .builder import Builder, Rows, serde_of, tuples
from .groups import group_records
from .steps import build, rows_of

_START = Column("start", BIGINT, "the window")


@build.register
def _(plan: Windows, builder: Builder) -> Rows:
    name, timing, window = builder.name("windows"), plan.timing, _window_of(plan)
    grouped = group_records(builder, plan.by_groups, rows_of(plan.input, builder), name, ())
    calls, [source] = grouped.rows.read(call for _, call in plan.aggregates), grouped.rows.inputs
    aggregates = plan_aggregates(calls, source, table="aggregated values")
    options = TableOptions(
        name=name,
        window=window,
        emit=ON_CLOSE,
        late=timing.late,
        idle_close=timing.idle_close,
    )
    fold = add_aggregation(builder.app, Stream(builder.app, grouped.node), aggregates.agg, options)
    grace = duration_text(timing.grace_ms)
    builder.keeps(fold, f"a row for each group and window, until {grace} after its end", plan)

    keys = [column for column, _ in plan.groups]
    values = [*keys, *(aggregates.results[x] for x in calls), *(_edge(*x) for x in plan.edges)]
    row = compile_row(values, (TupleInput(keys), aggregates.output, TupleInput([_START], is_bare=True)))
    read_key, encode = grouped.read_key, grouped.key_serde.encode

    def closed(results: Any, ctx: Ctx) -> Rec[Any, Any]:
        key, start_ms = ctx.key.key, ctx.key.start
        return Rec(row(read_key(encode(key)), results, start_ms), key, start_ms, None)

    node = MapNode(
        name=builder.name("closed"),
        key_serde=grouped.key_serde,
        value_serde=serde_of(plan.columns),
        function=Function(closed, Form.PLAIN, None, UNSET, grouped.key_serde.type, False, True),
        input_key_serde=fold.key_serde,
    )
    fold.add(node)
    return tuples(node, plan.columns)


def _window_of(plan: Windows) -> WindowKind:
    """A closed window is passed on, and no query reads it here, so it is not retained."""
    bucket, grace_ms = plan.bucket, plan.timing.grace_ms
    size_ms = plan.hops * bucket.size_ms or bucket.months * 31 * DAY_MS
    kept_ms = size_ms + grace_ms
    if bucket.months or bucket.offset_ms:
        return custom_windows(_bounds(bucket), longest=size_ms, grace=grace_ms, retention=kept_ms)
    if plan.hops > 1:
        return hopping(size_ms, every=bucket.size_ms, grace=grace_ms, retention=kept_ms)
    return tumbling(size_ms, grace=grace_ms, retention=kept_ms)


def _bounds(bucket: Bucket) -> Callable[[int], tuple[int, int]]:
    def of_months(time_ms: int) -> tuple[int, int]:
        start = times.bucket(bucket.months, None, times.EPOCH + timedelta(milliseconds=time_ms))
        return times.epoch_ms(start), times.epoch_ms(times.add_months(start, bucket.months))

    def shifted(time_ms: int) -> tuple[int, int]:
        start_ms = time_ms - (time_ms - bucket.offset_ms) % bucket.size_ms
        return start_ms, start_ms + bucket.size_ms

    return of_months if bucket.months else shifted


def _edge(column: Column, offset_ms: int) -> Expr:
    ms = call("+", _START, constant(offset_ms)) if offset_ms else _START
    if column.type.is_integer:
        return ms
    epoch = "times.EPOCH_UTC" if column.type.kind == "timestamptz" else "times.EPOCH"
    return SqlFunction("time", epoch + " + times.MILLISECOND * {0}").of([ms], column.type)


@build.register
def _(plan: Repeated, builder: Builder) -> Rows:
    if not plan.input.only_grows:
        raise UnsupportedSqlError(
            "only a stream can be joined with range()", hint="write a UNION ALL for each number"
        )
    parent, numbers = builder.records(rows_of(plan.input, builder), plan.input.columns), plan.numbers

    def repeat(row: tuple[Any, ...]) -> Iterator[tuple[Any, ...]]:
        for number in numbers:
            yield (*row, number)

    node = MapNode(
        name=builder.name("repeat"),
        key_serde=parent.key_serde,
        value_serde=serde_of(plan.columns),
        function=Function(repeat, Form.GENERATOR, None, UNSET, UNSET, False, False),
        input_key_serde=parent.key_serde,
    )
    parent.add(node)
    return tuples(node, plan.columns)
