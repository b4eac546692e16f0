"""Resolves table and column names while a PostgreSQL query is translated to DuckDB's SQL."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from difflib import get_close_matches
from typing import Any, NamedTuple

from ...catalog import quoted
from ..errors import PgError, SqlState
from .values import Value


class NamedValue(NamedTuple):
    """A column: its name, and its translated expression."""

    name: str
    value: Value


class Rows(NamedTuple):
    """A translated query. In `sql` its columns are called _c1, _c2 and so on."""

    sql: str
    columns: list[NamedValue]


@dataclass(slots=True)
class Scope:
    """The tables, columns and windows that one SELECT can refer to by name.

    tables: the columns of each item in FROM.
    columns: those that * gives. A join with USING has merged some.
    windows: the nodes of the WINDOW clause.
    """

    outer: Scope | None = None
    ctes: dict[str, Rows] = field(default_factory=dict)
    tables: dict[str, list[NamedValue]] = field(default_factory=dict)
    columns: list[NamedValue] = field(default_factory=list)
    windows: dict[str, Any] = field(default_factory=dict)

    def outwards(self) -> Iterator[Scope]:
        scope: Scope | None = self
        while scope is not None:
            yield scope
            scope = scope.outer

    def table(self, name: str) -> list[NamedValue]:
        for scope in self.outwards():
            if name in scope.tables:
                return scope.tables[name]
        is_column = any(column.name == name for column in self.columns)
        hint = f"a field of a column is read as {name}->>'field'" if is_column else ""
        raise PgError(SqlState.NO_TABLE, f"FROM has no table {name!r}", hint)


def find_column(columns: list[NamedValue], name: str) -> Value | None:
    found = [column.value for column in columns if column.name == name]
    if len(found) > 1:
        raise PgError(SqlState.AMBIGUOUS_COLUMN, f"the column name {name!r} is ambiguous")
    return found[0] if found else None


def missing_column(columns: list[NamedValue], name: str) -> PgError:
    names = {column.name.lower(): column.name for column in columns}
    close = get_close_matches(name.lower(), names, n=1)
    hint = f"did you mean {quoted(names[close[0]])}?" if close else ""
    return PgError(SqlState.NO_COLUMN, f"there is no column {name!r}", hint)
