"""Builds the steps of an SQL view that turn one row into several, as UNNEST does."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from flowlog.streams.functions.signatures import Form, Function
from flowlog.streams.records import UNSET
from flowlog.streams.topology.graph.nodes import MapNode
from flowlog.views.expressions import Expr, SqlType, compile_row
from flowlog.views.expressions.tree import Function as SqlFunction
from flowlog.views.plan import Unnested
from flowlog.views.time_plan import Repeated

from .builder import Builder, Rows, serde_of, tuples
from .steps import build, rows_of


@build.register
def _(plan: Unnested, builder: Builder) -> Rows:
    rows = rows_of(plan.input, builder)
    exprs = [*plan.columns[:-1], plan.items]
    if plan.only_grows:
        return _records(builder, builder.records(rows, exprs), plan, _each_item)
    serde = serde_of(plan.columns)
    step = builder.changes(rows, exprs, make=_make_several, serde=serde, gives_several=True)
    return tuples(step, plan.columns)


@build.register
def _(plan: Repeated, builder: Builder) -> Rows:
    numbers = plan.numbers
    if not plan.only_grows:
        kind = SqlType("list", item=plan.number.type)
        items = SqlFunction("numbers", lambda: list(numbers)).of([], kind)
        return build(Unnested(plan.input, plan.number, items), builder)

    def repeat(row: tuple[Any, ...]) -> Iterator[tuple[Any, ...]]:
        for number in numbers:
            yield (*row, number)

    parent = builder.records(rows_of(plan.input, builder), plan.input.columns)
    return _records(builder, parent, plan, repeat)


def _each_item(row: tuple[Any, ...]) -> Iterator[tuple[Any, ...]]:
    """The row ends with the list."""
    *others, items = row
    for item in items or ():
        yield (*others, item)


def _make_several(exprs: Sequence[Expr], inputs: Any, **options: Any) -> Callable[..., Any]:
    function = compile_row(exprs, inputs, **options)
    return lambda *given: () if (row := function(*given)) is None else _each_item(row)


def _records(
    builder: Builder, parent: MapNode, plan: Unnested | Repeated, each: Callable[..., Any]
) -> Rows:
    node = MapNode(
        name=builder.name("repeat"),
        key_serde=parent.key_serde,
        value_serde=serde_of(plan.columns),
        function=Function(each, Form.GENERATOR, None, UNSET, UNSET, False, False),
        input_key_serde=parent.key_serde,
    )
    parent.add(node)
    return tuples(node, plan.columns)
