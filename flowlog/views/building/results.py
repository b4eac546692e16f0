"""Builds the last steps of an SQL view: the output stream or table that has its name."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from flowlog.streams.api import row_steps
from flowlog.streams.serdes.serde import STR
from flowlog.streams.topology.graph.nodes import Node, StoreNode, TableJoinNode, connect_join
from flowlog.streams.topology.graph.nodes.changes import ChangesNode
from flowlog.views.expressions import Column, Expr, TupleInput, UnsupportedSqlError
from flowlog.views.failing import is_check, is_plainly_safe
from flowlog.views.plan import Aggregate, Plan, Project, Query
from flowlog.views.terms import by_ref, inlined, ref

from .builder import Builder, Rows, key_columns, tuples
from .groups import Shown, add_groups
from .keys import TableKey, identity_key
from .steps import rows_of
from .values import RowType


def add_result(builder: Builder, query: Query, row: RowType) -> Node:
    """Add all steps of a view, and return the last."""
    plan = query.plan
    if (fold := _as_fold(builder, query, row)) is not None:
        return fold
    rows = rows_of(plan, builder)
    if plan.only_grows:
        return builder.records(rows, row.values, name=builder.view, make=row.make, serde=row.serde)
    if rows.form == "table":
        table = _under_same_keys(builder, rows, row, _key_names(query, row))
    elif plan.key is not None:
        table = _under_own_keys(builder, rows, query, row)
    else:
        table = _under_identities(builder, rows, plan, row)
    builder.keeps(table, "each row of the result", plan, plan.streams)
    return table


def _key_names(query: Query, row: RowType) -> Sequence[str]:
    """The names of the row's fields that make up the plan's key.

    The result is empty unless the row has each part of the key, unchanged and never NULL.
    """
    fields = zip(row.values, query.names, row.names, strict=True)
    names = {
        ref(value): name
        for value, shown, name in fields
        if isinstance(value, Column) and shown == name and not value.type.nullable
    }
    key = query.plan.key or ()
    return [names[key_ref] for key_ref in key] if names.keys() >= {*key} else ()


def _as_fold(builder: Builder, query: Query, row: RowType) -> Node | None:
    """Add a fold that is itself the view's table; return None if the view needs more steps.

    A fold's results are made at a commit, where nothing may fail.
    """
    plan = query.plan
    if not (isinstance(plan, Project) and isinstance(groups := plan.input, Aggregate)):
        return None
    values = [inlined(value, by_ref(plan.outputs)) for value in row.values]
    if _row_may_fail(row, values):
        return None
    shown = Shown(values, row.serde, row.make, _key_names(query, row))
    try:
        return add_groups(
            builder, groups, rows_of(groups.input, builder), name=builder.view, shown=shown
        )
    except UnsupportedSqlError as error:
        raise error.at(groups.origin) from None


def _row_may_fail(row: RowType, exprs: Sequence[Expr]) -> bool:
    return row.convert is not None or not all(map(is_plainly_safe, exprs))


def _shown(builder: Builder, rows: Rows, row: RowType, *, stays: bool = False) -> ChangesNode:
    changes = builder.changes(rows, row.values, make=row.make, serde=row.serde, stays=stays)
    if row.convert is not None:  # The user's class may refuse the values.
        builder.failing.add(changes)
    return changes


def _under_same_keys(
    builder: Builder, rows: Rows, row: RowType, key_names: Sequence[str]
) -> StoreNode:
    """Add a result table that keeps its input's keys and task, like `table.map`.

    A `map` keeps the old row if the new one fails, so it takes only safe expressions. A check reads
    only the key of a group here, so a row that fails it has no old one.
    """
    table = rows.node
    assert isinstance(table, StoreNode), table.name
    keys = replace(table.state_key_serde, key_names=tuple(key_names) or None)
    conditions = [condition for condition in rows.conditions if not is_check(condition)]
    if rows.needs_key(row.values) or _row_may_fail(row, [*rows.read(row.values), *conditions]):
        changes = _shown(builder, rows, row, stays=True)
        return row_steps.rows_table(changes, name=builder.view, key_serde=keys)
    function = rows.function(row.values, row.make)
    node = TableJoinNode(
        name=builder.view,
        key_serde=keys,
        value_serde=row.serde,
        state_key_serde=keys,
        state_serde=row.serde,
        function=lambda value, _: function(value),
        tables=(table, table),
        how="inner",
    )
    connect_join(node, table)
    return node


def _under_own_keys(builder: Builder, rows: Rows, query: Query, row: RowType) -> StoreNode:
    """Add a result table that is keyed by the plan's key columns."""
    plan = query.plan
    name = builder.view
    columns = {ref(column): column for column in plan.columns}
    parts = [columns[key_ref] for key_ref in plan.key or ()]
    key = TableKey([column.type for column in parts])
    keyed = row_steps.key_rows(
        builder.changes(rows, plan.columns),
        key.serde(_key_names(query, row)),
        name=f"{name}-key",
        key_of=key.function(parts, TupleInput(plan.columns)),
    )
    keyed.key_columns = key_columns(parts, plan.columns, spells_null=key.has_nulls)
    shown = _shown(builder, tuples(keyed, plan.columns), row)
    return row_steps.rows_table(shown, name=name)


def _under_identities(builder: Builder, rows: Rows, plan: Plan, row: RowType) -> StoreNode:
    """Add a result table for rows that no column identifies."""
    name = builder.view
    changes = _shown(builder, rows, row)
    if plan.has_copies:
        if not rows.node.has_store:
            changes = row_steps.key_rows(
                changes, STR, name=f"{name}-copies", key_of_identity=identity_key
            )
        changes = row_steps.single_rows(changes, name=f"{name}-copies")
        builder.keeps(changes, "a count for each distinct row of the result", plan, plan.streams)
    keyed = row_steps.key_rows(changes, STR, name=name, key_of_identity=identity_key)
    return row_steps.rows_table(keyed, name=name)
