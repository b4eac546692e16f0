"""Builds an SQL view's GROUP BY over time windows, as `app.table(..., window=, agg=)`."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from flowlog.streams.api.decorators import TableOptions, add_aggregation, add_window_rows
from flowlog.streams.api.stream import Stream
from flowlog.streams.durations import Duration, to_text
from flowlog.streams.functions.context import Ctx
from flowlog.streams.functions.signatures import Form, Function
from flowlog.streams.records import UNSET, Rec, Windowed
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.topology.graph.nodes import FoldNode, MapNode, Node
from flowlog.streams.windows.emit import ON_CLOSE, ON_UPDATE
from flowlog.streams.windows.kinds import (
    DAY_MS,
    WindowKind,
    custom_windows,
    hopping,
    session,
    tumbling,
)
from flowlog.views.expressions import (
    Column,
    Expr,
    TupleInput,
    call,
    compile_row,
    constant,
    plan_aggregates,
    times,
)
from flowlog.views.expressions.sql_types import BIGINT
from flowlog.views.expressions.tree import Function as SqlFunction
from flowlog.views.plan import Plan, Project, Query
from flowlog.views.terms import ref, refs
from flowlog.views.time_plan import Hops, Sessions, Windows, duration_text
from flowlog.views.time_terms import Bucket

from .builder import Builder, Rows, serde_of, tuples
from .groups import group_records
from .steps import build, rows_of
from .values import RowType
from .whole_times import with_whole_times

_START = Column("start", BIGINT, "the window")


@dataclass(frozen=True, slots=True)
class _Folded:
    """A windowed fold, and how to read its rows.

    `rows` has three inputs: the values that `keys` gives for a key, the result, and the window's
    start.
    """

    rows: Rows
    key_serde: Serde[Any]
    keys: Callable[[Any], tuple[Any, ...]]


@build.register
def _(plan: Windows, builder: Builder) -> Rows:
    folded = _fold(plan, builder)
    has_starts = isinstance(plan.shape, Hops)
    fold = folded.rows.node
    keys = folded.keys
    key_serde = folded.key_serde
    row = compile_row(folded.rows.read(plan.columns), folded.rows.inputs)

    def closed(results: Any, ctx: Ctx) -> Rec[Any, Any]:
        window = ctx.key
        key = window.key
        start_ms = window.start
        return Rec(row(keys(key), results, start_ms), key, start_ms if has_starts else None, None)

    node = MapNode(
        name=builder.name("closed"),
        key_serde=key_serde,
        value_serde=serde_of(plan.columns),
        function=Function(closed, Form.PLAIN, None, UNSET, key_serde.type, False, True),
        input_key_serde=fold.key_serde,
        backdates_ms=_longest_ms(plan.shape) if isinstance(plan.shape, Hops) else 0,
    )
    fold.add(node)
    return tuples(node, plan.columns)


def add_open_windows(builder: Builder, query: Query, row: RowType) -> Node:
    """All steps of a view with `emit="update"`. The last is like `windows.to_table(row=...)`."""
    *above, plan = _down_to_windows(query.plan)
    assert isinstance(plan, Windows), plan
    folded = _fold(plan, builder)
    rows = folded.rows
    keys = folded.keys
    fold = folded.rows.node
    for node in reversed(above):
        rows = (
            rows.select(node.outputs) if isinstance(node, Project) else rows.where(node.expressions)
        )
    make = rows.function(row.values, row.make)
    assert isinstance(fold, FoldNode), fold.name

    def shown(window: Windowed[Any], results: Any) -> Any:
        return make((keys(window.key), results, window.start))

    table = add_window_rows(builder.app, fold, builder.view, shown, row.serde)
    builder.keeps(table, builder.bounds[fold], plan)
    return table


def _down_to_windows(plan: Plan) -> list[Plan]:
    return [plan] if isinstance(plan, Windows) else [plan, *_down_to_windows(plan.inputs[0])]


def _fold(plan: Windows, builder: Builder) -> _Folded:
    name = builder.name("windows")
    timing = plan.timing
    window = _window_of(plan)
    rows = rows_of(plan.input, builder)
    if isinstance(plan.shape, Sessions):
        rows = with_whole_times(rows, [plan.shape.time])
    grouped = group_records(builder, plan.by_groups, rows, name, ())
    calls = grouped.rows.read(call for _, call in plan.aggregates)
    [source] = grouped.rows.inputs
    aggregates = plan_aggregates(calls, source, table="aggregated values")
    emit = ON_UPDATE if plan.is_open else ON_CLOSE
    options = TableOptions(
        name=name, window=window, emit=emit, late=timing.late, idle_close=timing.idle_close
    )
    fold = add_aggregation(builder.app, Stream(builder.app, grouped.node), aggregates.agg, options)
    grouped.guard(builder, fold, _earliest_ms(plan.shape))
    until = f"for {duration_text(window.retention_ms)} from its start"
    until = until if plan.is_open else "until it closes"
    builder.keeps(fold, f"a row for each group and window, {until}", plan)

    keys = [column for column, _ in plan.groups]
    values = {
        ref(column): aggregates.results[aggregate]
        for (column, _), aggregate in zip(plan.aggregates, calls, strict=True)
    }
    values |= {ref(column): _edge(column, ms) for column, ms in plan.edges}
    inputs = TupleInput(keys), aggregates.output, TupleInput([_START], is_bare=True)
    read = grouped.read_key
    encode = grouped.key_serde.encode
    shows_keys = refs(keys) & plan.refs
    keys_of = (lambda key: read(encode(key))) if shows_keys else (lambda _: ())
    return _Folded(Rows(fold, "records", inputs, values), grouped.key_serde, keys_of)


def _window_of(plan: Windows) -> WindowKind:
    """The kind of window that a plan's fold uses.

    A closed window that is passed on is not retained, as no query reads it here.
    """
    shape = plan.shape
    grace_ms = plan.timing.grace_ms
    grace = to_text(grace_ms)
    if isinstance(shape, Sessions):
        kept: Duration | None = to_text(shape.gap_ms + grace_ms)
        return session(to_text(shape.gap_ms), grace=grace, retention=kept)
    bucket = shape.bucket
    size_ms = _longest_ms(shape)
    size = to_text(size_ms)
    kept = plan.timing.retention if plan.is_open else to_text(size_ms + grace_ms)
    if bucket.months or bucket.offset_ms:
        return custom_windows(_bounds(bucket), longest=size, grace=grace, retention=kept)
    if shape.count > 1:
        return hopping(size, every=to_text(bucket.size_ms), grace=grace, retention=kept)
    return tumbling(size, grace=grace, retention=kept)


def _longest_ms(shape: Hops) -> int:
    return shape.count * shape.bucket.size_ms or shape.bucket.months * 31 * DAY_MS


def _earliest_ms(shape: Hops | Sessions) -> int:
    """The end of the last window that starts before 1970. Stores have no negative times."""
    if isinstance(shape, Sessions):
        return 0
    start_ms, end_ms = _bounds(shape.bucket)(0)
    return end_ms if start_ms < 0 else (shape.count - 1) * shape.bucket.size_ms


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
