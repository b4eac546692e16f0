"""Builds the aggregation (fold) for an SQL view's GROUP BY.

For a stream, its steps are those of `filter`, `by` and `fl.agg`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any

import msgspec

from flowlog.streams.aggregates.aggregation import Aggregation, ReadyAggregation
from flowlog.streams.aggregates.columns.group_key import GROUP_KEY
from flowlog.streams.api import row_steps
from flowlog.streams.serdes.serde import STR, Serde
from flowlog.streams.topology.graph.nodes import (
    FilterNode,
    FoldNode,
    KeyedFoldNode,
    KeyNode,
    Node,
    StoreNode,
)
from flowlog.streams.topology.graph.nodes.base import RecordNeeds
from flowlog.streams.topology.graph.nodes.changes import ChangesNode
from flowlog.streams.topology.graph.nodes.row_stores import GroupFoldNode
from flowlog.views.expressions import (
    AggregatePlan,
    Call,
    Column,
    Expr,
    TupleInput,
    compile_filter,
    compile_row,
    keeps_values,
    plan_aggregates,
)
from flowlog.views.plan import Aggregate
from flowlog.views.sources import has_exact_values
from flowlog.views.terms import all_of, inlined, ref, refs

from .builder import Builder, Make, Rows, key_columns, serde_of, tuples
from .keys import ONLY_KEY, TableKey, key_fields


@dataclass(frozen=True, slots=True)
class Shown:
    """An aggregation's output rows, as expressions over its `Aggregate`'s columns. None may fail.

    key_names: see `TableKey.serde`.
    """

    values: Sequence[Expr]
    serde: Serde[Any]
    make: Make = compile_row
    key_names: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class _Grouped:
    """A step whose keys are the groups, and the function from such a key to the groups' values.

    may_lack_keys: the groups are the records' own keys, which a record may lack.
    """

    node: Node
    rows: Rows
    key_serde: Serde[Any]
    read_key: Callable[[bytes], tuple[Any, ...]]
    may_lack_keys: bool = False

    def guard(self, builder: Builder, store: Node, earliest_ms: int = 0) -> None:
        """Have the store of the groups fail the records that it would leave out."""
        if self.may_lack_keys or earliest_ms:
            builder.needs[store] = RecordNeeds(self.may_lack_keys, earliest_ms)


def add_groups(
    builder: Builder, plan: Aggregate, rows: Rows, *, name: str, shown: Shown | None = None
) -> FoldNode:
    """Add the fold of these rows. By default, its own rows are tuples of the plan's columns."""
    shown = shown or Shown(plan.columns, serde_of(plan.columns))
    group = group_records if plan.input.only_grows else _group_changes
    grouped = group(builder, plan, rows, name, shown.key_names)
    calls = grouped.rows.read(call for _, call in plan.aggregates)
    [source] = grouped.rows.inputs
    aggregates = plan_aggregates(calls, source, table="aggregated values")
    parent = grouped.node
    given = parent.row_serde if isinstance(parent, ChangesNode) else parent.value_serde
    assert given is not None, parent.name
    ready = _ready(plan, calls, aggregates, grouped, shown, given.type)
    fold = (GroupFoldNode if parent.emits_changes else KeyedFoldNode)(
        name=name,
        key_serde=grouped.key_serde,
        value_serde=shown.serde,
        state_key_serde=grouped.key_serde,
        state_serde=ready.state_serde,
        input_value_serde=parent.value_serde,
        aggregation=ready,
        folds_rows=parent.emits_changes,
        first_key=None if plan.groups else grouped.key_serde.encode(ONLY_KEY),
    )
    if isinstance(fold, GroupFoldNode):
        builder.computes(
            fold, [arg for call in calls if isinstance(call, Call) for arg in call.args]
        )
        fold.drops_empty = bool(plan.groups)
        fold.is_total = not refs(expr for _, expr in plan.groups)
    parent.add(fold)
    grouped.guard(builder, fold)
    has_values = ready.sorted_columns or any(map(keeps_values, calls))
    bound = "a row for each group" if plan.groups else "one row"
    if has_values:
        bound += ", with its distinct values"
    builder.keeps(fold, bound, plan)
    return fold


def group_records(
    builder: Builder, plan: Aggregate, rows: Rows, name: str, key_names: Sequence[str]
) -> _Grouped:
    """Add the steps that filter a stream's records and key them by their groups."""
    groups, calls = ([expr for _, expr in part] for part in (plan.groups, plan.aggregates))
    key = rows.key
    by_key = key if key and rows.read(groups) == [key.column] else None
    by_key = by_key if by_key and has_exact_values(by_key.column.type) else None
    needed = calls if by_key else [*groups, *calls]
    if rows.form == "changes" or rows.needs_key(needed):
        columns = _read_by(plan, needed)
        rows = tuples(builder.records(rows, columns), columns)
    parent = rows.node
    [source] = rows.inputs
    if (condition := all_of(rows.conditions)) is not None:
        parent = FilterNode(
            name=builder.name("where"),
            key_serde=parent.key_serde,
            value_serde=parent.value_serde,
            function=compile_filter(condition, source),
        )
        rows.node.add(parent)
    if by_key:
        serde = parent.key_serde or STR
        read = by_key.read
        serde = replace(serde, key_names=tuple(key_names) or None)
        return _Grouped(parent, rows, serde, lambda data: (read(serde.decode(data)),), True)
    table_key = TableKey([column.type for column, _ in plan.groups])
    keyed = KeyNode(
        name=name,
        key_serde=(serde := table_key.serde(key_names)),
        value_serde=parent.value_serde,
        key_of=table_key.function(rows.read(groups), source),
        key_fields=key_fields(rows.read(groups)),
    )
    parent.add(keyed)
    return _Grouped(keyed, rows, serde, table_key.reader())


def _group_changes(
    builder: Builder, plan: Aggregate, rows: Rows, name: str, key_names: Sequence[str]
) -> _Grouped:
    """Add the steps that key changing rows by their groups.

    A table's rows go to their groups as they are, as after `table.by`.
    """
    key = TableKey([column.type for column, _ in plan.groups])
    groups = [expr for _, expr in plan.groups]
    serde = key.serde(key_names)
    table = rows.node
    if (
        rows.form == "table"
        and isinstance(table, StoreNode)
        and not rows.needs_key(plan.expressions)
    ):
        [source] = rows.inputs
        key_of = key.function(rows.read(groups), source)
        if (condition := all_of(rows.conditions)) is not None:
            key_of = _only_if(compile_filter(condition, source), key_of)
        grouped = row_steps.table_rows(table, name=name, key_of=key_of, key_serde=serde)
        builder.computes(grouped, [*rows.read(groups), *rows.conditions])
        return _Grouped(grouped, rows, serde, key.reader())
    columns = _read_by(plan, plan.expressions)
    key_of = key.function(groups, TupleInput(columns))
    keyed = row_steps.key_rows(builder.changes(rows, columns), serde, name=name, key_of=key_of)
    keyed.key_columns = key_columns(groups, columns, spells_null=key.has_nulls)
    builder.computes(keyed, groups)
    return _Grouped(keyed, tuples(keyed, columns), serde, key.reader())


def _only_if(holds: Callable[[Any], Any], key_of: Callable[[Any], Any]) -> Callable[[Any], Any]:
    return lambda row: key_of(row) if holds(row) else None


def _read_by(plan: Aggregate, exprs: Sequence[Expr]) -> list[Column]:
    return [column for column in plan.input.columns if ref(column) in refs(exprs)]


def _ready(
    plan: Aggregate,
    calls: Sequence[Expr],
    aggregates: AggregatePlan,
    grouped: _Grouped,
    shown: Shown,
    value_type: Any,
) -> ReadyAggregation:
    """The aggregation, with the view's rows as its results. The groups' values come from the key."""
    columns = {**aggregates.agg.columns, "key": GROUP_KEY}
    into = msgspec.defstruct("Group", [("key", bytes, b"")], bases=(aggregates.output.declared,))
    ready = Aggregation(into, columns).for_values(value_type, subtracts=grouped.node.emits_changes)
    results = {
        ref(column): aggregates.results[call]
        for (column, _), call in zip(plan.aggregates, calls, strict=True)
    }
    inputs = TupleInput([column for column, _ in plan.groups]), aggregates.output
    finish = shown.make([inlined(value, results) for value in shown.values], inputs)
    kept = ready.result
    read_key = grouped.read_key

    def result(state: Any) -> Any:
        group = kept(state)
        return finish(read_key(group.key), group)

    return replace(ready, result=result, result_serde=shown.serde, formula="", needs_a_value=())
