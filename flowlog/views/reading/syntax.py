"""Parses a view's SQL with SQLGlot, and makes the errors for syntax that views do not support."""

from __future__ import annotations

import logging
from itertools import pairwise
from typing import Any, Final

from sqlglot import Dialect, TokenType, exp
from sqlglot.errors import ParseError, SqlglotError

from flowlog.base.logs import shortened
from flowlog.views.expressions import UnsupportedSqlError
from flowlog.views.expressions.errors import nested_too_deeply

from .other_windows import window_syntax_error

logging.getLogger("sqlglot").setLevel(logging.ERROR)  # It warns of statements that are no queries.

Node = Any

_PLAIN: Final = "leave it out, or write that part as a Python step before the view"
_SETS: Final = "write GROUP BY ROLLUP (a, b), or CUBE (a, b)"
_ADVICE: Final = {
    "recursive": "write the loop as a Python step with state",
    "laterals": "join a subquery on equal columns, or flatten the list in a Python step",
    "pivots": "write a column for each value, as sum(x) filter (where kind = 'a')",
    "sample": "filter by a column, as in id % 100 = 0",
    "rollup": _SETS,
    "cube": _SETS,
}


def parse(text: str) -> Node:
    """Parse a view's SQL. Raises UnsupportedSqlError unless the text is one query."""
    try:
        trees = [tree for tree in _statements(text) if tree is not None]
    except SqlglotError as error:
        raise _syntax_error(error, text) from None
    trees = [tree for tree in trees if not isinstance(tree, exp.Semicolon)]
    if len(trees) != 1 or not isinstance(trees[0], exp.Query | exp.Pivot):
        raise UnsupportedSqlError(
            "a view is one query",
            hint="begin with SELECT or WITH",
            node=trees[-1] if trees else None,
        )
    for rule in list(trees[0].find_all(exp.IgnoreNulls)):
        # SQLGlot gives any_value() this rule, and moves it to an aggregate around that call.
        rules, owners = (
            len([*rule.find_all(node_class)]) for node_class in (exp.IgnoreNulls, exp.AnyValue)
        )
        if rules <= owners and not isinstance(rule.this, exp.AnyValue):
            rule.replace(rule.this)
    for item in filter(is_time_window, list(trees[0].find_all(exp.Table))):
        for name in item.this.expressions[:1]:  # SQLGlot takes the table's name for a column.
            if type(name) is exp.Column and not (name.is_star or name.db):
                name.replace(exp.Table(this=name.this, db=name.args.get("table")))
    return trees[0]


def is_time_window(item: Node) -> bool:
    """Whether an item of FROM is a call of TUMBLE or HOP."""
    is_call = isinstance(item, exp.Table) and isinstance(item.this, exp.Anonymous)
    return is_call and item.this.name.lower() in ("tumble", "hop")


def _statements(text: str) -> list[Node]:
    dialect = Dialect.get_or_raise("duckdb")
    tokens = dialect.tokenize(text)
    for token, following in pairwise(tokens):
        # SQLGlot takes a table's alias `map` for the beginning of a literal.
        if token.text.lower() == "map" and following.token_type == TokenType.DOT:
            token.token_type = TokenType.IDENTIFIER
    return dialect.parser().parse(tokens, text)


def _syntax_error(error: SqlglotError, text: str) -> UnsupportedSqlError:
    if isinstance(error.__cause__, RecursionError):
        return nested_too_deeply()
    hint = "the dialect is DuckDB's: try the query with flowlog sql"
    if not (isinstance(error, ParseError) and error.errors):
        return UnsupportedSqlError(f"syntax error: {shortened(str(error), 120)}", hint=hint)
    details = error.errors[0]
    token = exp.Null()
    size = len(details["highlight"] or " ")
    token.meta.update(line=details["line"], col=details["col"], start=0, end=size - 1)
    reason = f"syntax error at {details['highlight']!r}"
    return window_syntax_error(text, token) or UnsupportedSqlError(reason, hint=hint, node=token)


def bare(node: Node) -> Node:
    """The node without its parentheses.

    They mean nothing to DuckDB: `order by (2)` is by the second column.
    """
    while isinstance(node, exp.Paren):
        node = node.this
    return node


def check_parts(node: Node, known: str) -> None:
    """Raises UnsupportedSqlError if the node has a part that is not among these names."""
    for name, value in node.args.items():
        if name not in known.split() and value not in (None, False, []):
            part = value[0] if isinstance(value, list) else value
            is_node = isinstance(part, exp.Expr)
            what = shown(part) if is_node else name.strip("_").replace("_", " ").upper()
            raise UnsupportedSqlError(
                f"views cannot run {what}",
                hint=_ADVICE.get(name, _PLAIN),
                node=part if is_node else node,
            )


def refusal(node: Node, hint: str = "") -> UnsupportedSqlError:
    """The error for a node that views lack."""
    advice = hint or _ADVICE.get(node.key, _PLAIN)
    return UnsupportedSqlError(f"views cannot run {shown(node)}", hint=advice, node=node)


def shown(node: Node) -> str:
    return shortened(node.sql(dialect="duckdb", comments=False).strip(), 60)
