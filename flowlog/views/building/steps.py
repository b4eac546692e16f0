"""Translates each node of an SQL view's query plan into stream-processing steps."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import singledispatch
from typing import Any, Final

from flowlog.streams.api import row_steps
from flowlog.streams.operators.changing_rows.top_rows import TopRules
from flowlog.streams.serdes.serde import BYTES
from flowlog.streams.topology.graph.nodes import MergeNode
from flowlog.streams.topology.graph.nodes.changes import ChangesNode
from flowlog.views.expressions import (
    ClassInput,
    Column,
    Expr,
    TupleInput,
    UnsupportedSqlError,
    compile_filter,
    compile_key,
    compile_order,
    compile_value,
)
from flowlog.views.plan import Aggregate, Filter, Join, Plan, Project, Scan, Shared, Top, Union
from flowlog.views.rewrites.total_filters import TotalFilter
from flowlog.views.sources import KEY, has_exact_values
from flowlog.views.terms import all_of

from .builder import Builder, RecordKey, Rows, key_columns, serde_of, tuples
from .groups import add_groups
from .keys import TableKey, key_fields
from .step_times import with_checked_times

_NESTED_UNIONS_MAX: Final = 48
_NESTED_CHANGING_UNIONS_MAX: Final = 19
"""Up to these depths, each union has its own merge. Stored identities and names depend on both."""


@singledispatch
def build(plan: Plan, builder: Builder) -> Rows:
    """Add the steps of a plan and its inputs."""
    raise NotImplementedError(type(plan).__name__)


def rows_of(plan: Plan, builder: Builder) -> Rows:
    """Call `build`, and point its refusals at the node's place in the SQL."""
    try:
        return build(plan, builder)
    except UnsupportedSqlError as error:
        raise error.at(plan.origin) from None


@build.register
def _(plan: Scan, builder: Builder) -> Rows:
    source = plan.source
    key = RecordKey(Column(KEY, source.types[KEY], plan.label), source.record_key.read)
    node = source.node()
    time = source.time_column
    if source.is_time_guessed and plan.time_column:
        node = with_checked_times(source, builder.name("time"))
    # The steps go by the records' timestamps, so the expressions must read that field as `ts=` does.
    is_local = builder.has_grace and time and source.types[time].kind == "timestamptz"
    inputs = (ClassInput(source.declared, plan.label, local_time=time if is_local else ""),)
    return Rows(node, "table" if source.is_table else "records", inputs, key=key)


@build.register
def _(plan: Filter, builder: Builder) -> Rows:
    return rows_of(plan.input, builder).where(plan.conditions)


@build.register
def _(plan: Project, builder: Builder) -> Rows:
    return rows_of(plan.input, builder).select(plan.outputs)


@build.register
def _(plan: Shared, builder: Builder) -> Rows:
    if plan.label not in builder.shared:
        builder.shared[plan.label] = rows_of(plan.input, builder)
    return builder.shared[plan.label].select(plan.outputs)


@build.register
def _(plan: Aggregate, builder: Builder) -> Rows:
    fold = add_groups(builder, plan, rows_of(plan.input, builder), name=builder.name("group"))
    return tuples(fold, plan.columns)


@build.register
def _(plan: Union, builder: Builder) -> Rows:
    name = builder.name("union")
    serde = serde_of(plan.results)
    branches: list[tuple[Rows, Sequence[Expr]]]
    if _is_long_chain(plan):
        branches = [(rows, plan.results) for rows in _all_branches(plan, builder)]
    else:
        branches = [
            (rows_of(branch, builder), row)
            for branch, row in zip(plan.branches, plan.picks, strict=True)
        ]
    if not plan.only_grows:
        changes = [builder.changes(rows, row, serde=serde) for rows, row in branches]
        return tuples(row_steps.merge_rows(changes, name=name), plan.results)
    streams = [builder.records(rows, row, serde=serde) for rows, row in branches]
    keys = {stream.key_serde for stream in streams}
    merged = MergeNode(
        name=name, key_serde=keys.pop() if len(keys) == 1 else BYTES, value_serde=serde
    )
    for stream in streams:
        stream.add(merged)
    return tuples(merged, plan.results)


def _is_long_chain(plan: Union) -> bool:
    """Whether the unions within this one share its merge, so that a row does not pass one for each."""
    return (
        _union_depth(plan, only_changing=False) > _NESTED_UNIONS_MAX
        or _union_depth(plan, only_changing=True) > _NESTED_CHANGING_UNIONS_MAX
    )


def _union_depth(plan: Plan, *, only_changing: bool) -> int:
    """The most unions that a row passes, with only select lists between them."""
    if isinstance(plan, Project):
        return _union_depth(plan.input, only_changing=only_changing)
    if not isinstance(plan, Union) or (only_changing and plan.only_grows):
        return 0
    return 1 + max(_union_depth(branch, only_changing=only_changing) for branch in plan.branches)


def _all_branches(plan: Plan, builder: Builder) -> list[Rows]:
    """The rows of each branch of nested unions, with the plan's columns."""
    if isinstance(plan, Project):
        return [rows.select(plan.outputs) for rows in _all_branches(plan.input, builder)]
    if not isinstance(plan, Union):
        return [rows_of(plan, builder)]
    return [
        rows.select(zip(plan.results, row, strict=True))
        for branch, row in zip(plan.branches, plan.picks, strict=True)
        for rows in _all_branches(branch, builder)
    ]


@build.register
def _(plan: Join, builder: Builder) -> Rows:
    assert plan.how != "scalar", "the rewrites replace it"
    sides = [
        builder.changes(rows_of(side_plan, builder), side_plan.columns) for side_plan in plan.inputs
    ]
    name = builder.name("join")
    inputs = [TupleInput(side_plan.columns) for side_plan in plan.inputs]
    left, right = (
        keyed_by(
            sides[index],
            [equality[index] for equality in plan.equal],
            inputs[index],
            f"{name}-{side}",
            is_join=True,
        )
        for index, side in enumerate(("left", "right"))
    )
    condition = all_of(plan.conditions)
    matches = None if condition is None else compile_filter(condition, inputs)
    join = row_steps.join_rows(left, right, name=name, how=plan.how, condition=matches)
    if isinstance(plan, TotalFilter):
        join.compared = tuple(map(compile_value, plan.compared, inputs))
    for index, side in enumerate((left, right)):
        builder.computes(side, [equality[index] for equality in plan.equal])
    builder.computes(join, plan.conditions)
    # Equal records are only counted. So for a test of keys alone, a stream costs one row for each key.
    counts_keys = not plan.has_pairs and condition is None and _is_plain_stream(plan.right)
    streams = plan.left.streams + (() if counts_keys else plan.right.streams)
    bound = (
        "each row of its left input and each distinct row of its right one"
        if counts_keys
        else "each row of both inputs"
    )
    builder.keeps(join, bound, plan, streams)
    if not plan.has_pairs:
        return tuples(join, plan.left.columns)
    may_lack = plan.how == "outer", plan.how != "inner"
    pair = tuple(
        replace(source, may_be_none=flag) for source, flag in zip(inputs, may_lack, strict=True)
    )
    return Rows(join, "changes", pair)


def _is_plain_stream(plan: Plan) -> bool:
    return all(isinstance(node, Scan | Filter | Project | Union) for node in plan.walk())


@build.register
def _(plan: Top, builder: Builder) -> Rows:
    assert plan.size is not None, "the rewrites refuse that"
    rows = rows_of(plan.input, builder)
    source = TupleInput(plan.input.columns)
    changes = builder.changes(rows, source.columns)
    name = builder.name("top")
    keyed = keyed_by(changes, plan.partition, source, name)
    rules = TopRules(plan.size, is_numbered=plan.rank is not None)
    top = row_steps.top_rows(keyed, compile_order(plan.order, source), rules, name=name)
    builder.computes(keyed, plan.partition)
    builder.computes(top, [key.expr for key in plan.order])
    if keyed.only_grows:
        each = " for each partition" * bool(plan.partition)
        builder.keeps(top, f"at most {plan.size} row{'s' * (plan.size > 1)}{each}", plan)
    else:
        builder.keeps(top, "each row of its input, as any may move up", plan, plan.input.streams)
    if plan.rank is None:
        return tuples(top, source.columns)
    return Rows(top, "changes", (TupleInput([plan.rank], is_bare=True), source))


def keyed_by(
    rows: ChangesNode,
    values: Sequence[Expr],
    source: TupleInput,
    name: str,
    *,
    is_join: bool = False,
) -> ChangesNode:
    """Add a step that keys the rows by these values.

    A single text, integer or the like is encoded as a table's key, so that an erasure finds it.

    Other keys are bytes, because the sides of a join may have decimals of different scales.
    """
    if len(values) == 1 and (has_exact_values(kind := values[0].type) or kind.is_integer):
        table_key = TableKey([kind.or_null(False) if is_join else kind])
        function = (
            compile_value(values[0], source) if is_join else table_key.function(values, source)
        )
        keyed = row_steps.key_rows(rows, table_key.serde(), name=name, key_of=function)
        keyed.key_fields = key_fields(values)
        keyed.key_columns = key_columns(values, source.columns, spells_null=table_key.has_nulls)
        return keyed
    key_of = compile_key(values, source)
    encode = serde_of(values).encode

    def key(row: Any) -> bytes | None:
        key_values = key_of(row)
        return None if is_join and None in key_values else encode(key_values)

    keyed = row_steps.key_rows(rows, BYTES, name=name, key_of=key)
    keyed.key_columns = key_columns(values, source.columns, spells_null=True)
    return keyed
