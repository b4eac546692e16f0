"""The errors of an SQL view: unsupported SQL when it is declared, and bad values while it runs."""

from __future__ import annotations

from typing import Any, Final

from flowlog.errors import FlowlogError
from flowlog.streams.errors import TopologyError

USE_PYTHON: Final = "write it as a Python function with annotations, and call that in the view"


class UnsupportedSqlError(TopologyError):
    """The error for SQL that a view cannot run.

    `line` and `column` count from 1, and are 0 if they are not known.
    """

    def __init__(self, reason: str, *, hint: str = USE_PYTHON, node: Any = None) -> None:
        self.reason = reason
        self.line, self.column = _position(node)
        place = f"line {self.line}, column {self.column}: " if self.line else ""
        super().__init__(place + reason, hint=hint)

    def at(self, node: Any) -> UnsupportedSqlError:
        """This error, with the position of a node of SQLGlot unless it has one."""
        return self if self.line else UnsupportedSqlError(self.reason, hint=self.hint, node=node)

    def in_view(self, name: str) -> UnsupportedSqlError:
        """This error, with the name of its view first."""
        named = UnsupportedSqlError(f"view {name}: {self}", hint=self.hint)
        named.reason = self.reason
        named.line = self.line
        named.column = self.column
        return named


def nested_too_deeply() -> UnsupportedSqlError:
    """The error for a query that Python's stack or compiler cannot hold, whose limits are not exact."""
    return UnsupportedSqlError(
        "the query is nested too deeply: a view takes about 35 levels of parentheses or calls, a chain"
        " of about 90 operators or WITH steps, and about 200 branches of UNION ALL",
        hint="leave out needless parentheses, or compute a part of it in another view",
    )


class SqlValueError(FlowlogError):
    """The error for a row in which an expression has no value, as by an overflow or a bad cast."""


class SqlLimitError(SqlValueError):
    """The error for a value that views lack but DuckDB may have, such as the year 10000.

    So `try_cast` fails too.
    """


def _position(node: Any) -> tuple[int, int]:
    """The line and column at which a node begins; (0, 0) if they are not known.

    Only names and literals know their tokens, and a token's column is that of its end.
    """
    while node is not None:
        if tokens := [part.meta for part in node.walk() if part.meta.get("line")]:
            first = min(tokens, key=lambda token: token["start"])
            return first["line"], max(1, first["col"] - (first["end"] - first["start"]))
        node = node.parent
    return 0, 0
