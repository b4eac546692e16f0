"""SQL sink: changes a SQLite table where ALTER TABLE has no form: a type, NOT NULL, or the primary key.

It edits the text of CREATE TABLE, and creates the table again with all its rows, indexes and triggers.
See "Making Other Kinds Of Table Schema Changes" in https://www.sqlite.org/lang_altertable.html. The
other way there, an UPDATE of `sqlite_master`, is refused in SQLite's defensive mode.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Collection, Iterator, Sequence
from itertools import pairwise
from typing import Any, Final

import sqlalchemy as sa

from .dialect import Target, execute, listed, quoted

_NAME: Final = r'"(?:[^"]|"")+"'
_PLAIN_COLUMN: Final = re.compile(rf"(\s*{_NAME} )[A-Z_]+((?: NOT NULL)?\s*)")
_PLAIN_KEY: Final = re.compile(rf"\s*PRIMARY KEY \({_NAME}(?:, {_NAME})*\)\s*")
_TOKEN: Final = re.compile(
    r"""(?P<comment>--[^\n]*|/\*.*?\*/)|'[^']*'|"[^"]*"|`[^`]*`|\[[^]]*]|[\w$]+|\S""", re.DOTALL
)
_DEFINITION: Final = (
    "SELECT sql FROM sqlite_master WHERE type = 'table' AND name = ? COLLATE NOCASE"
)
_INDEXES_AND_TRIGGERS: Final = """
SELECT sql FROM sqlite_master
WHERE type IN ('index', 'trigger') AND tbl_name = ? COLLATE NOCASE AND sql IS NOT NULL ORDER BY rowid
"""
_ENFORCED_KEYS: Final = """
SELECT 1 FROM pragma_foreign_keys, sqlite_master owner, pragma_foreign_key_list(owner.name) part
WHERE foreign_keys AND owner.type = 'table' AND part."table" = ? COLLATE NOCASE
"""
"""A build of SQLite may enforce foreign keys by default. DROP TABLE would then cascade."""
_COPY: Final = 'temp."flowlog copy"'


class Declaration:
    """The CREATE TABLE of a sink's table, which its methods edit and `apply` carries out.

    A type or a key is changed only if it is spelled as the sink spells it. Otherwise the methods
    raise sqlite3.NotSupportedError.
    """

    def __init__(self, connection: sa.Connection, target: Target) -> None:
        self._connection = connection
        self._target = target
        text = "".join(self._ask(_DEFINITION))
        if not text.startswith("CREATE TABLE") or self._ask(_ENFORCED_KEYS):
            raise sqlite3.NotSupportedError("SQLite cannot create this table again")
        marks = [token.start() for token in _tokens(text, depth=1) if token[0] in "(,)"]
        self._head = text[: marks[0] + 1]
        self._tail = text[marks[-1] :]
        self._parts = [text[start + 1 : end] for start, end in pairwise(marks)]
        """The columns in the order of `_names`, and then the table's constraints."""
        self._names = self._ask("SELECT name FROM pragma_table_xinfo(?)")

    def retype(self, name: str, new_type: str) -> None:
        place = self._names.index(name)
        declared = _PLAIN_COLUMN.fullmatch(self._parts[place])
        if declared is None or self._tail != ")":  # A STRICT table allows only a few types.
            raise sqlite3.NotSupportedError(f"SQLite cannot change the type of column {name!r}")
        self._parts[place] = f"{declared[1]}{new_type}{declared[2]}"

    def allow_null(self, name: str) -> None:
        place = self._names.index(name)
        text = self._parts[place]
        tokens = list(_tokens(text, depth=0))
        words = [token[0].upper() for token in tokens]
        for first in reversed(range(1, len(words))):
            if words[first : first + 2] == ["NOT", "NULL"]:
                last = first + (4 if words[first + 2 : first + 4] == ["ON", "CONFLICT"] else 1)
                text = text[: tokens[first].start()].removesuffix(" ") + text[tokens[last].end() :]
        self._parts[place] = text

    def change_key(self, old_key: Sequence[str], new_key: Sequence[str]) -> None:
        parts = [part for part in self._parts if not _PLAIN_KEY.fullmatch(part)]
        if old_key and parts == self._parts:
            raise sqlite3.NotSupportedError("SQLite cannot change the primary key of a table")
        self._parts = parts
        for name in new_key:
            self.allow_null(name)
            place = self._names.index(name)
            if _PLAIN_COLUMN.fullmatch(parts[place]):
                parts[place] = f"{parts[place].rstrip()} NOT NULL"
        if new_key:
            parts.append(f" PRIMARY KEY ({listed(new_key)})")

    def apply(self, emptied_names: Collection[str] = ()) -> None:
        """Create the table again. Its rows keep their ids, and all values but those of these columns.

        No table is renamed, because SQLite would rewrite the views and foreign keys that name it.
        """
        connection = self._connection
        table = self._target.quoted
        dependents = self._ask(_INDEXES_AND_TRIGGERS)
        stored = self._ask("SELECT name FROM pragma_table_info(?)")  # Without computed columns.
        names = stored if "ROWID" in self._tail.upper() else ["_rowid_", *stored]
        # With a plus, the copy's columns have no affinity, and so convert nothing.
        values = ("NULL" if name in emptied_names else f"+{quoted(name)}" for name in names)
        last_ids = self._last_ids()
        for statement in (
            f"CREATE TABLE {_COPY} AS SELECT {', '.join(values)} FROM {table}",
            f"DROP TABLE {table}",
            self._head + ",".join(self._parts) + self._tail,
            f"INSERT OR ABORT INTO {table} ({listed(names)}) SELECT * FROM {_COPY}",
            f"DROP TABLE {_COPY}",
            *dependents,
        ):
            execute(connection, statement)
        for last_id in last_ids:
            update = "UPDATE sqlite_sequence SET seq = ? WHERE name = ? COLLATE NOCASE"
            connection.exec_driver_sql(update, (last_id, self._target.name))

    def _last_ids(self) -> Sequence[int]:
        """The highest id that AUTOINCREMENT has given out, if any. DROP TABLE forgets it."""
        query = "SELECT 1 FROM sqlite_master WHERE name = 'sqlite_sequence'"
        if not execute(self._connection, query):
            return ()
        return self._ask("SELECT seq FROM sqlite_sequence WHERE name = ? COLLATE NOCASE")

    def _ask(self, query: str) -> Sequence[Any]:
        """The first column of a query whose parameter is the table's name."""
        return self._connection.exec_driver_sql(query, (self._target.name,)).scalars().all()


def _tokens(text: str, *, depth: int) -> Iterator[re.Match[str]]:
    """The tokens within exactly so many parentheses, with the innermost of these. No comments."""
    open_count = 0
    for token in _TOKEN.finditer(text):
        open_count += token[0] == "("
        if open_count == depth and not token["comment"]:
            yield token
        open_count -= token[0] == ")"
