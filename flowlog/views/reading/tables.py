"""Translates an SQL view's FROM clause into a query plan: tables, subqueries, windows and joins."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from sqlglot import exp

from flowlog.views.expressions import (
    Column,
    Expr,
    UnsupportedSqlError,
    bind,
    call,
    constant,
    unified,
)
from flowlog.views.expressions.operators import condition
from flowlog.views.plan import FEW_ROWS, How, Join, Plan, Query, Scan, Values, is_total
from flowlog.views.sources import KEY

from .other_windows import window_syntax_error
from .pivots import read_pivot
from .scopes import Entry, Relation, Scope, renamed, seen_through
from .select import Select
from .series import list_in_from, read_list, reads_columns, with_list
from .syntax import Node, check_parts, is_time_window, refusal
from .time_windows import table_of, with_windows
from .timed import as_of, is_range, repeated

if TYPE_CHECKING:
    from .queries import Reader

_HOWS: Final[dict[tuple[str, str], How]] = {
    **{("", kind): "inner" for kind in ("", "INNER", "CROSS")},
    **{(side, kind): "left" for side in ("LEFT", "RIGHT") for kind in ("", "OUTER")},
    **{("FULL", kind): "outer" for kind in ("", "OUTER")},
    ("", "SEMI"): "semi",
    ("", "ANTI"): "anti",
}
"""The plan's kind of join, by SQLGlot's side and kind."""


def read_from(reader: Reader, select: Node, scope: Scope) -> Relation:
    if (clause := select.args.get("from_")) is None:
        return Relation(Values((), ((),), origin=select), ())
    check_parts(clause, "this")
    return _joined(
        reader, read_item(reader, clause.this, scope), select.args.get("joins") or (), scope
    )


def _joined(reader: Reader, first: Relation, joins: Sequence[Node], scope: Scope) -> Relation:
    """Apply these joins to the first relation. A comma binds less tightly than JOIN."""
    parts: list[tuple[Relation, Node]] = [(first, None)]
    for index, node in enumerate(joins):
        check_parts(node, "this on side kind using method")
        if (items := list_in_from(node.this)) is not None and reads_columns(items):
            if any(later.side in ("RIGHT", "FULL") or later.method for later in joins[index + 1 :]):
                raise refusal(node, "move it and the tables before it into a subquery")
            whole = _crossed(reader, parts, scope)
            parts = [(with_list(reader, whole, node, items, scope), None)]
            continue
        scans = (plan for plan in parts[-1][0].plan.walk() if isinstance(plan, Scan))
        if is_range(node) and any(scan.only_grows for scan in scans):
            parts[-1] = repeated(reader, parts[-1][0], node.this), parts[-1][1]
            continue
        if isinstance(node.this, exp.Lateral) and items is None:
            seen = [entry for part, _ in parts for entry in part.entries]
            right = _lateral(reader, node, scope.within(seen))
        else:
            right = read_item(reader, node.this, scope)
        if any(map(node.args.get, ("on", "side", "kind", "using", "method"))):
            parts[-1] = _join(reader, parts[-1][0], right, node, scope), parts[-1][1]
        else:
            parts.append((right, node))
    return _crossed(reader, parts, scope)


def _crossed(reader: Reader, parts: Sequence[tuple[Relation, Node]], scope: Scope) -> Relation:
    whole = parts[0][0]
    for right, node in parts[1:]:
        whole = _join(reader, whole, right, node, scope)
    return whole


def read_item(reader: Reader, node: Node, scope: Scope) -> Relation:
    alias = node.args.get("alias")
    if isinstance(node, exp.Table) and isinstance(node.this, exp.Identifier):
        check_parts(node, "this db alias joins pivots")
        relation = _named(reader, node, scope)
    elif (items := list_in_from(node)) is not None:
        relation = read_list(reader, node, items, scope)
    elif isinstance(node.this, exp.Anonymous) and (
        error := window_syntax_error(node.this.sql("duckdb"), node)
    ):
        raise error
    elif is_time_window(node):
        check_parts(node, "this alias joins pivots")
        relation = with_windows(reader, _named(reader, table_of(node.this), scope), node)
    elif isinstance(node, exp.Subquery):
        check_parts(node, "this alias joins pivots")
        inner = node.this
        if isinstance(inner, exp.Table) or (isinstance(inner, exp.Subquery) and inner.alias):
            if alias is not None:
                raise refusal(node, "write it as (select ... from ...)")
            relation = read_item(reader, inner, scope)
        else:
            relation = _of_query(renamed(reader.query(inner, scope), alias), node.alias)
    elif isinstance(node, exp.Values):
        check_parts(node, "expressions alias joins")
        relation = _of_query(renamed(_values(reader, node), alias), node.alias)
    else:
        raise refusal(
            node, "FROM takes the app's topics, tables and views, subqueries, TUMBLE and HOP"
        )
    for pivot in node.args.get("pivots") or ():
        query = renamed(read_pivot(reader, pivot, relation, scope), pivot.args.get("alias"))
        relation = _of_query(query, pivot.alias)
    return _joined(reader, relation, node.args.get("joins") or (), scope)


def _lateral(reader: Reader, join: Node, scope: Scope) -> Relation:
    """A subquery that may read the columns before it. `rewrites.decorrelation` completes its join."""
    check_parts(node := join.this, "this alias")
    if join.side not in ("", "LEFT") or join.method or not isinstance(node.this, exp.Subquery):
        raise refusal(node, "LATERAL takes a subquery, in an inner or a left join")
    alias = node.args.get("alias")
    return _of_query(renamed(reader.query(node.this, scope), alias), node.alias)


def _named(reader: Reader, node: Node, scope: Scope) -> Relation:
    alias = node.args.get("alias")
    table = node.alias or node.name
    if not node.db and (cte := scope.ctes.get(node.name.lower())):
        return _of_query(renamed(reader.use_of(cte), alias), table)
    if node.db.lower() not in ("", "main", reader.app.lower()):
        raise refusal(node, "apps share data through topics: declare the topic in this app")
    try:
        source = reader.find_source(node.name)
    except UnsupportedSqlError as error:
        raise error.at(node) from None
    label = reader.namer.label(source.name)
    types = source.types
    columns = tuple(Column(name, kind, label) for name, kind in types.items())
    query = renamed(Query(Scan(source, label, columns, origin=node), tuple(types), columns), alias)
    entries = (
        Entry(table, name, column, in_star=column.name != KEY)
        for name, column in zip(query.names, columns, strict=True)
    )
    return Relation(query.plan, tuple(entries))


def _values(reader: Reader, node: Node) -> Query:
    rows = [
        [bind(cell, lambda _: None, reader.functions) for cell in row.expressions]
        for row in node.expressions
    ]
    if len(rows) > FEW_ROWS:
        raise refusal(node, f"write more than {FEW_ROWS} rows to a table of the app")
    if len(set(map(len, rows))) != 1 or not rows[0]:
        raise refusal(node, "give each row the same number of values")
    try:
        values = [unified(column) for column in zip(*rows, strict=True)]
    except UnsupportedSqlError as error:
        raise error.at(node) from None
    names = tuple(f"col{index}" for index in range(len(values)))
    types = (
        column[0].type.or_null(any(value.type.nullable for value in column)) for column in values
    )
    columns = tuple(reader.namer.output(column)[0] for column in map(Column, names, types))
    return Query(Values(columns, tuple(zip(*values, strict=True)), origin=node), names, columns)


def _of_query(query: Query, table: str) -> Relation:
    pairs = zip(query.names, query.columns, strict=True)
    return Relation(query.plan, tuple(Entry(table, name, column) for name, column in pairs))


def _join(reader: Reader, left: Relation, right: Relation, node: Node, scope: Scope) -> Relation:
    how = _HOWS.get((node.side, node.kind))
    if how is None or node.method not in ("", "NATURAL", "ASOF"):
        raise refusal(node, "write an inner, left, right, full, semi or anti join")
    pairs = _using(left, right, node)
    try:
        conditions = [
            call("=", left_entry.value, right_entry.value) for left_entry, right_entry in pairs
        ]
    except UnsupportedSqlError as error:
        raise error.at(node) from None
    on = node.args.get("on")
    seen = scope.within((*left.entries, *right.entries))
    has_subqueries = on is not None and on.find(exp.Query) is not None and not node.method
    if on is not None and not has_subqueries:
        conditions.append(_condition(reader, on, seen))
    if how == "left" and isinstance(node.this, exp.Lateral) and is_total(right.plan):
        how = "inner" if conditions == [constant(True)] else how  # Each row then has its match.
    sides = (right.plan, left.plan) if node.side == "RIGHT" else (left.plan, right.plan)
    plan = Join(*sides, how, tuple(conditions), origin=node)
    if node.method == "ASOF":
        return Relation(as_of(plan, node), seen_through(plan, (*left.entries, *right.entries)))
    whole = _with_subqueries(reader, plan, on, seen, scope) if has_subqueries else plan
    if not plan.has_pairs:
        return Relation(whole, left.entries)
    entries = [*left.entries, *right.entries]
    for left_entry, right_entry in pairs:
        value = right_entry.value if node.side == "RIGHT" else left_entry.value
        if how == "outer":
            value = call("coalesce", left_entry.value, right_entry.value)
        index = entries.index(left_entry)
        for merged in left_entry, right_entry:
            entries[entries.index(merged)] = replace(merged, in_star=False, needs_table=True)
        entries.insert(index, Entry("", left_entry.name, value, left_entry.in_star))
    return Relation(whole, seen_through(plan, entries))


def _using(left: Relation, right: Relation, node: Node) -> list[tuple[Entry, Entry]]:
    """The columns that USING or NATURAL merges."""
    names = [identifier.name for identifier in node.args.get("using") or ()]
    if node.method == "NATURAL":
        shared = {entry.name.lower() for entry in right.entries if entry.in_star}
        names = [
            entry.name for entry in left.entries if entry.in_star and entry.name.lower() in shared
        ]
    try:
        return [
            (_column(left, name), _column(right, name))
            for name in dict.fromkeys(map(str.lower, names))
        ]
    except UnsupportedSqlError as error:
        raise error.at(node) from None


def _column(relation: Relation, name: str) -> Entry:
    scope = Scope(relation.entries)
    if (entry := scope.own(name)) is None:
        raise scope.missing(name)
    return entry


def _condition(reader: Reader, on: Node, scope: Scope) -> Expr:
    try:
        return condition(scope.bind(on, reader.functions))
    except UnsupportedSqlError as error:
        raise error.at(on) from None


def _with_subqueries(reader: Reader, join: Join, on: Node, seen: Scope, scope: Scope) -> Plan:
    """The join with an ON that has subqueries."""
    new_select = partial(Select, reader, exp.Select(), Relation(join, tuple(seen.entries)), scope)
    may_be_key = any(isinstance(subquery.parent, exp.EQ) for subquery in on.find_all(exp.Subquery))
    if (join.how != "inner" or may_be_key) and (
        widened := _joined_to_sides(new_select(), join, on)
    ):
        return widened
    if join.how != "inner":
        raise refusal(on, "except in an inner join, a subquery in ON may read only one side")
    return new_select().rows_where(on)


def _joined_to_sides(select: Select, join: Join, on: Node) -> Join | None:
    """Join each subquery of ON to the side that it reads. Return None if one reads both."""
    test, additions = select.condition_with_subqueries(on)
    left, right = join.inputs
    for add in additions:
        if (wider := add(left)).outer_refs.isdisjoint(right.refs):
            left = wider
        elif (wider := add(right)).outer_refs.isdisjoint(left.refs):
            right = wider
        else:
            return None
    return replace(join, left=left, right=right, conditions=(*join.conditions, test))
