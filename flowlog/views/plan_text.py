"""The canonical text of an SQL view's query plan, by which a changed view is detected.

Stored definitions have its digest, so it must stay compatible.

Raise `PLAN_FORMAT` if the same text comes to mean other stores, keys or identities. Every view that has
run then needs a rebuild, as does one for which a new rewrite gives another text.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from .expressions import Column, Expr
from .expressions.tree import SPELLED_OUT_MAX
from .plan import Plan, Query, Shared, Show
from .terms import Ref, ref

PLAN_FORMAT: Final = 1


def plan_text(query: Query) -> str:
    """A line for each node, with its inputs indented below it."""
    sizes = (expr.size for node in query.plan.walk() for expr in node.expressions)
    writer = _Writer(numbers_calls=max(sizes, default=0) > SPELLED_OUT_MAX)
    named = zip(query.names, query.columns, strict=True)
    results = (f"{writer.show(column)} as {name} {column.type.text()}" for name, column in named)
    head = f"plan {PLAN_FORMAT}: {', '.join(results)}; {_kind(query.plan, writer.show)}"
    return "\n".join([head, *writer.lines(query.plan, 1)])


def _kind(plan: Plan, show: Show) -> str:
    """Say whether the result is a stream or a table, and by which key.

    The text marks a key that may be NULL, because such a key has other bytes.
    """
    if plan.only_grows or plan.key is None:
        return "a stream" if plan.only_grows else "a table by opaque keys"
    columns = {ref(column): column for column in plan.columns}
    parts = (
        show(columns[key_ref]) + " or null" * columns[key_ref].type.nullable for key_ref in plan.key
    )
    return f"a table by ({', '.join(parts)})"


class _Writer:
    """The writer of the lines of a plan's text.

    Computed columns are numbered as they appear, so the order in which they were made is not shown.
    With `numbers_calls`, each expression has its `numbered_text`.
    """

    def __init__(self, *, numbers_calls: bool) -> None:
        self._numbers_calls = numbers_calls
        self._names: dict[Ref, str] = {}
        self._shared: set[str] = set()

    def show(self, expr: Expr) -> str:
        named = expr.substitute(
            {column: self._numbered(column) for column in expr.columns() if not column.table}
        )
        return named.numbered_text() if self._numbers_calls else named.text()

    def lines(self, plan: Plan, depth: int) -> Iterator[str]:
        yield "  " * depth + plan.line(self.show)
        if isinstance(plan, Shared):
            if plan.label in self._shared:
                return
            self._shared.add(plan.label)
        for child in plan.inputs:
            yield from self.lines(child, depth + 1)

    def _numbered(self, column: Column) -> Column:
        return Column(self._names.setdefault(ref(column), f"c{len(self._names) + 1}"), column.type)
