"""Binds the select list of an SQL view: expands `*`, and names the result's columns."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from sqlglot import exp

from flowlog.views.expressions import Call, Column, Expr, UnsupportedSqlError

from .scopes import Scope
from .syntax import Node, check_parts, refusal

if TYPE_CHECKING:
    from .select import Select


@dataclass(frozen=True, slots=True)
class Item:
    """A column of the result. `alias` is its name if the query gives it one."""

    name: str
    value: Expr
    alias: str = ""


def items_of(node: Node, select: Select) -> Iterator[Item]:
    """The columns of a select list. A query that is no SELECT has all its columns."""
    terms = node.expressions if isinstance(node, exp.Select) else [exp.Star()]
    if not terms:
        raise refusal(node, "name at least one column")
    for number, term in enumerate(terms, 1):
        if isinstance(term, exp.Star):
            yield from _star(term, "", select)
        elif isinstance(term, exp.Column) and term.is_star:
            check_parts(term, "this table")
            yield from _star(term.this, term.table, select)
        elif isinstance(term, exp.Alias):
            check_parts(term, "this alias")
            yield Item(term.alias, select.bind(term.this, "groups"), term.alias)
        else:
            value = select.bind(term, "groups")
            yield Item(_name_of(term.unnest(), value, select.scope) or f"column{number}", value)


def position_in(items: Sequence[Item], node: Node) -> int | None:
    """The index that a number in GROUP BY or ORDER BY stands for."""
    if not (isinstance(node, exp.Literal) and node.is_int):
        return None
    if not 1 <= int(node.name) <= len(items):
        raise UnsupportedSqlError(
            f"there is no column {node.name}", hint=f"count from 1 to {len(items)}", node=node
        )
    return int(node.name) - 1


def _star(star: Node, table: str, select: Select) -> Iterator[Item]:
    check_parts(star, "except_ replace")
    entries = [entry for entry in select.scope.entries if entry.in_star]
    if table:
        own = [entry for entry in select.scope.entries if entry.table.lower() == table.lower()]
        entries = [
            entry for entry in own if entry.in_star or (entry.needs_table and entry.name != "_key")
        ]
    if not entries:
        raise refusal(star.parent, f"there is no table {table}")
    left_out = star.args.get("except_") or []
    replaced = star.args.get("replace") or []
    for node in [*left_out, *replaced]:
        if not any(_means(node, entry.table, entry.name) for entry in entries):
            raise Scope(entries).missing(node.alias_or_name).at(node)
    for entry in entries:
        if not any(_means(node, entry.table, entry.name) for node in left_out):
            new = [node.this for node in replaced if _means(node, entry.table, entry.name)]
            yield Item(entry.name, select.bind(new[0], "groups") if new else entry.value)


def _means(node: Node, table: str, name: str) -> bool:
    named = node.table if isinstance(node, exp.Column) else ""
    return node.alias_or_name.lower() == name.lower() and named.lower() in ("", table.lower())


def _name_of(node: Node, value: Expr, scope: Scope) -> str:
    """DuckDB's name, as far as it does not depend on how the query is written."""
    if isinstance(node, exp.Column):
        entry = scope.find(node.name, node.table)
        is_field = isinstance(value, Call) and value.name == "struct_extract"
        return entry.name if entry else value.function.bound if is_field else node.name  # type: ignore[attr-defined]  # It is a call.
    if not (isinstance(value, Call) and value.function.is_aggregate and " " not in value.name):
        return ""
    if not value.args:
        return "count_star()"
    names = [entry.name for entry in scope.entries if (entry.value,) == value.args]
    return f"{value.name}({names[0]})" if names and isinstance(value.args[0], Column) else ""
