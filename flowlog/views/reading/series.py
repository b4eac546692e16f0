"""Translates an SQL view's `unnest`, `range` and `generate_series` into its query plan.

A few constant values, such as the months of a report, become VALUES.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from sqlglot import exp

from flowlog.views.expressions import (
    Column,
    Constant,
    Expr,
    SqlType,
    SqlValueError,
    bind,
    is_constant,
    value_of,
)
from flowlog.views.expressions.operators import condition
from flowlog.views.expressions.tree import Function
from flowlog.views.plan import FEW_ROWS, Query, Unnested, Values, filtered
from flowlog.views.terms import Output

from .scopes import Entry, Relation, Scope, renamed
from .syntax import Node, bare, check_parts, refusal

if TYPE_CHECKING:
    from .queries import Reader

_OR_ONE_NULL: Final = Function("or one null", "{0} or [None]", nulls="never", takes_nulls=True)


def unnested_list(node: Node) -> Node | None:
    """If the node is a call in a select list that gives several rows, the list of their values."""
    if isinstance(node, exp.Explode):
        check_parts(node, "this")
        return node.this
    if isinstance(node, exp.Anonymous) and node.name.lower() == "regexp_split_to_table":
        parts = [arg.copy() for arg in node.expressions]
        return exp.Anonymous(this="regexp_split_to_array", expressions=parts)
    return None


def list_in_from(item: Node) -> Node | None:
    """If an item of FROM is `unnest` or a series, the list of its values."""
    inner = item.this if isinstance(item, exp.Table | exp.Lateral) else item
    if not isinstance(inner, exp.GenerateSeries | exp.Unnest):
        return None
    if inner is not item:
        check_parts(item, "this alias joins")
    if isinstance(inner, exp.GenerateSeries):
        return inner
    check_parts(inner, "expressions alias")
    if len(inner.expressions) != 1:
        raise refusal(item, "give it one list")
    return inner.expressions[0]


def reads_columns(items: Node) -> bool:
    """Whether a list reads any column outside its subqueries."""
    parts = items.walk(prune=lambda node: isinstance(node, exp.Query))
    return any(isinstance(part, exp.Column) for part in parts)


def item_of(reader: Reader, items: Expr, node: Node) -> Output:
    """The column for the values of a list, and that list."""
    if items.type.item is None:
        raise refusal(node, f"unnest takes a list, and this is {items.type.text()}")
    if is_constant(items):
        try:
            value_of(items)
        except SqlValueError as error:
            raise refusal(node, str(error)) from None
    return reader.namer.output(Column("unnest", items.type.item))[0], items


def with_series_in_from(reader: Reader, select: Node) -> Node:
    """Rewrite `select unnest(range(3))` as `select range from range(3)`."""
    unnests = [node for term in select.expressions for node in term.find_all(exp.Explode)]
    if select.args.get("from_") or len(unnests) != 1 or unnests[0].parent_select is not select:
        return select
    series = unnests[0].this
    if unnests[0].expressions or not _few_values(reader, series):
        return select
    select = select.copy()
    alias = exp.TableAlias(columns=[exp.to_identifier("unnest")])
    [unnest] = (node for term in select.expressions for node in term.find_all(exp.Explode))
    unnest.replace(exp.column("unnest"))
    return select.from_(exp.Table(this=series.copy(), alias=alias), copy=False)


def read_list(reader: Reader, item: Node, items: Node, scope: Scope) -> Relation:
    """An item of FROM that does not read the columns before it."""
    if values := _few_values(reader, items):
        column = reader.namer.output(Column(_name(item), values[0].type))[0]
        plan = Values((column,), tuple((value,) for value in values), origin=items)
        query = Query(plan, (_name(item),), (column,))
    else:
        query = reader.query(exp.Select(expressions=[exp.Explode(this=items.copy())]), scope)
    return Relation(query.plan, _entries(item, query))


def with_list(reader: Reader, rows: Relation, join: Node, items: Node, scope: Scope) -> Relation:
    """The join of these rows with a list that each of them has."""
    on = join.args.get("on")
    is_left = join.side == "LEFT"
    is_plain = join.kind in ("", "CROSS", "INNER", "OUTER") and join.side in ("", "LEFT")
    if (
        not is_plain
        or join.method
        or join.args.get("using")
        or (is_left and bare(on) != exp.true())
    ):
        raise refusal(join, "write CROSS JOIN, JOIN with ON, or LEFT JOIN with ON true")
    column, values = item_of(
        reader, scope.within(rows.entries).bind(items, reader.functions), items
    )
    if is_left:
        column = Column(column.name, column.type.or_null(), title=column.title)
        values = _OR_ONE_NULL.of([values], SqlType("list", item=column.type))
    plan = Unnested(rows.plan, column, values, origin=join)
    entries = *rows.entries, *_entries(join.this, Query(plan, ("",), (column,)))
    conditions = [] if on is None or is_left else [on]
    seen = scope.within(entries)
    tests = (condition(seen.bind(node, reader.functions)) for node in conditions)
    return Relation(filtered(plan, tests), entries)


def _name(item: Node) -> str:
    if not isinstance(item.this, exp.GenerateSeries):
        return "unnest"
    return "range" if item.this.args.get("is_end_exclusive") else "generate_series"


def _entries(item: Node, query: Query) -> tuple[Entry, ...]:
    """The names of a list's only column. The alias of the table also stands for it."""
    alias = item.args.get("alias")
    table = item.alias or _name(item)
    [column] = query.columns
    if alias is not None and alias.columns:
        return (Entry(table, renamed(query, alias).names[0], column),)
    shown, other = (table, "unnest") if _name(item) == "unnest" else (_name(item), table)
    if shown == other:
        return (Entry(table, shown, column),)
    fallback = Entry(table, other, column, in_star=False, is_fallback=True)
    return Entry(table, shown, column), fallback


def _few_values(reader: Reader, node: Node) -> list[Expr]:
    """The values of a short constant series; empty for any other node."""
    if not isinstance(node, exp.GenerateSeries) or node.find(exp.Column, exp.Query):
        return []
    if not is_constant(items := bind(node, lambda _: None, reader.functions)):
        return []
    assert items.type.item is not None, items
    with suppress(SqlValueError):
        if len(values := value_of(items) or ()) <= FEW_ROWS:
            return [Constant(value, items.type.item) for value in values]
    return []
