"""Reads PIVOT with a list of values, as GROUP BY with a filtered aggregate for each value."""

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
        tests, totals = node.args.get("fields") or [], node.expressions
    else:
        check_parts(node, "this expressions using group with_")
        tests, totals = node.expressions, node.args.get("using") or [exp.Count(this=exp.Star())]
    if len(tests) != 1 or not (isinstance(test := tests[0], exp.In) and test.expressions):
        raise refusal(node, "a view's columns are fixed: pivot on one column, with IN ('a', 'b')")
    if len(totals) > 1 and not all(isinstance(one, exp.Alias) for one in totals):
        raise refusal(node, "name each aggregate with AS")
    if group := node.args.get("group"):
        check_parts(group, "expressions")
        groups = [one.copy() for one in group.expressions]
    else:
        read = {x.name.lower() for one in (test.this, *totals) for x in one.find_all(exp.Column)}
        others = (one for one in rows.entries if one.in_star and one.name.lower() not in read)
        groups = [exp.column(one.name, quoted=True) for one in others]
    kind = scope.within(rows.entries).bind(test.this, reader.functions).type
    cells = [
        exp.alias_(_only_for(one.unalias(), test.this, value), name + suffix, quoted=True)
        for name, value in _values(test, kind)
        for one in totals
        for suffix in [f"_{one.alias}" if isinstance(one, exp.Alias) else ""]
    ]
    select = exp.Select(expressions=[*groups, *cells])
    select.parent = node  # Aggregates look at the query around them.
    if groups:
        select.set("group", exp.Group(expressions=[one.copy() for one in groups]))
    return Select(reader, select, rows, scope).query()


def _values(test: Node, kind: SqlType) -> Iterator[tuple[str, Node]]:
    """Each with the name of its column. A bare name stands for its text."""
    for one in test.expressions:
        value = one.this if isinstance(one, exp.Alias) else one
        is_text = value.is_string or (isinstance(value, exp.Column) and not value.table)
        if not (kind.kind == "varchar" if is_text else value.is_int and kind.is_integer):
            raise refusal(test, f"list texts for text, or integers for integers; or {_BY_HAND}")
        name = value.name if is_text else value.sql()
        yield one.alias or name, exp.Literal.string(name) if is_text else value


def _only_for(total: Node, column: Node, value: Node) -> Node:
    calls = [one for one in total.walk() if is_aggregate(one)]
    if len(calls) != 1:
        raise refusal(total, f"give it one aggregate without FILTER, or {_BY_HAND}")
    where = exp.Where(this=exp.EQ(this=column.copy(), expression=value.copy()))
    return total.transform(
        lambda one: exp.Filter(this=one.copy(), expression=where) if is_aggregate(one) else one
    )
