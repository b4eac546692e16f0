"""Rewrites an SQL view's PIVOT as GROUP BY, with a filtered aggregate for each listed value."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from sqlglot import exp

from flowlog.views.expressions import SqlType, is_aggregate
from flowlog.views.plan import Query

from .scopes import Relation, Scope
from .select import Select
from .syntax import Node, check_parts, refusal

if TYPE_CHECKING:
    from .queries import Reader

_BY_HAND: Final = "write a column for each value, as sum(x) filter (where kind = 'a')"


def read_pivot(reader: Reader, node: Node, rows: Relation, scope: Scope) -> Query:
    """The statement `PIVOT t ON ... USING ...`, or the clause `PIVOT (... FOR ...)` in FROM."""
    if node.args.get("unpivot"):
        raise refusal(node, "write a UNION ALL with a query for each column")
    if node.this is None:
        tests = node.args.get("fields") or []
        totals = node.expressions
    else:
        check_parts(node, "this expressions using group with_")
        tests = node.expressions
        totals = node.args.get("using") or [exp.Count(this=exp.Star())]
    if len(tests) != 1 or not (isinstance(test := tests[0], exp.In) and test.expressions):
        raise refusal(node, "a view's columns are fixed: pivot on one column, with IN ('a', 'b')")
    if len(totals) > 1 and not all(isinstance(total, exp.Alias) for total in totals):
        raise refusal(node, "name each aggregate with AS")
    if group := node.args.get("group"):
        check_parts(group, "expressions")
        groups = [term.copy() for term in group.expressions]
    else:
        read = {
            column.name.lower()
            for term in (test.this, *totals)
            for column in term.find_all(exp.Column)
        }
        others = (
            entry for entry in rows.entries if entry.in_star and entry.name.lower() not in read
        )
        groups = [exp.column(entry.name, quoted=True) for entry in others]
    kind = scope.within(rows.entries).bind(test.this, reader.functions).type
    cells = [
        exp.alias_(_only_for(total.unalias(), test.this, value), name + suffix, quoted=True)
        for name, value in _values(test, kind)
        for total in totals
        for suffix in [f"_{total.alias}" if isinstance(total, exp.Alias) else ""]
    ]
    select = exp.Select(expressions=[*groups, *cells])
    select.parent = node  # Aggregates look at the query around them.
    if groups:
        select.set("group", exp.Group(expressions=[term.copy() for term in groups]))
    return Select(reader, select, rows, scope).query()


def _values(test: Node, kind: SqlType) -> Iterator[tuple[str, Node]]:
    """The values of a pivot, each with the name of its column. A bare name stands for its text."""
    for choice in test.expressions:
        value = choice.this if isinstance(choice, exp.Alias) else choice
        is_text = value.is_string or (isinstance(value, exp.Column) and not value.table)
        if not (kind.kind == "varchar" if is_text else value.is_int and kind.is_integer):
            raise refusal(test, f"list texts for text, or integers for integers; or {_BY_HAND}")
        name = value.name if is_text else value.sql()
        yield choice.alias or name, exp.Literal.string(name) if is_text else value


def _only_for(total: Node, column: Node, value: Node) -> Node:
    calls = [node for node in total.walk() if is_aggregate(node)]
    if len(calls) != 1:
        raise refusal(total, f"give it one aggregate without FILTER, or {_BY_HAND}")
    where = exp.Where(this=exp.EQ(this=column.copy(), expression=value.copy()))
    return total.transform(
        lambda node: exp.Filter(this=node.copy(), expression=where) if is_aggregate(node) else node
    )
