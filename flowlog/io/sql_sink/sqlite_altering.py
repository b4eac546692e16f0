"""SQL sink. Changes of a SQLite table for which ALTER TABLE has no form: another type, or another primary key.

Both follow "Making Other Kinds Of Table Schema Changes" in https://www.sqlite.org/lang_altertable.html.
They apply only to definitions that are spelled as the sink spells them, so nothing of a user's is lost.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Sequence
from typing import Final

import sqlalchemy as sa

from .dialect import Target, execute, listed, quoted
from .target_rows import delete_rows

_NAME: Final = r'"(?:[^"]|"")+"'
_TYPE: Final = r"[A-Z_]+"
_COLUMN: Final = rf"{_NAME} {_TYPE}(?: NOT NULL)?"
_KEY: Final = rf"PRIMARY KEY \({_NAME}(?:, {_NAME})*\)"
_PLAIN_TABLE: Final = re.compile(
    rf"CREATE TABLE {_NAME} \(\s*{_COLUMN}(?:\s*,\s*(?:{_COLUMN}|{_KEY}))*\s*\)"
)
_IS_TABLE: Final = "type = 'table' AND name = ? COLLATE NOCASE"
_INDEXES_AND_TRIGGERS: Final = """
SELECT sql FROM sqlite_master
WHERE type IN ('index', 'trigger') AND tbl_name = ? COLLATE NOCASE AND sql IS NOT NULL
"""


def created_columns(connection: sa.Connection, target: Target) -> list[str]:
    """The columns of the sink's own CREATE TABLE, which has each on a line of its own."""
    text = _definition_of(connection, target)
    if not (_PLAIN_TABLE.fullmatch(text) and ", \n\t" in text):
        return []
    return [name[1:-1].replace('""', '"') for name in re.findall(rf"\n\t({_NAME})", text)]


def redefine_column(
    connection: sa.Connection, target: Target, name: str, new_type: str, *, allows_null: bool
) -> None:
    """Change a column's declaration in place. Its stored values must be valid for the new one.

    Raises:
        sqlite3.NotSupportedError: somebody else has declared the column.
    """

    def new_definition(old: re.Match[str]) -> str:
        not_null = "" if allows_null else old["not_null"]
        return f"{old['before']}{quoted(name)} {new_type}{not_null}"

    column = (
        rf"(?P<before>[(,]\s+){re.escape(quoted(name))} {_TYPE}(?P<not_null> NOT NULL|)(?=\s*[,)])"
    )
    text, count = re.subn(column, new_definition, _definition_of(connection, target))
    if count != 1 or not text.endswith(")"):  # A STRICT table allows only a few types.
        raise sqlite3.NotSupportedError(f"SQLite cannot change the type of column {name!r}")
    [(version,)] = execute(connection, "PRAGMA schema_version")
    execute(connection, "PRAGMA writable_schema = ON")
    try:
        update = f"UPDATE sqlite_master SET sql = ? WHERE {_IS_TABLE}"
        connection.exec_driver_sql(update, (text, target.name))
        execute(connection, f"PRAGMA schema_version = {version + 1}")
    finally:
        execute(connection, "PRAGMA writable_schema = RESET")
    # This parses the new text, so a mistake in it would never be committed.
    execute(connection, f"SELECT 1 FROM {target.quoted} LIMIT 0")


def change_key(
    connection: sa.Connection, target: Target, definitions: Sequence[str], key: Sequence[str]
) -> None:
    """Empty the table, and declare it again with its indexes and triggers. SQLite has no other way.

    Raises:
        sqlite3.NotSupportedError: somebody else has declared the table, or a part of it.
    """
    if not _PLAIN_TABLE.fullmatch(_definition_of(connection, target)):
        raise sqlite3.NotSupportedError("SQLite cannot change the primary key of a table")
    dependents = connection.exec_driver_sql(_INDEXES_AND_TRIGGERS, (target.name,)).scalars().all()
    parts = list(definitions)
    if key:
        parts.append(f"PRIMARY KEY ({listed(key)})")
    delete_rows(connection, target)  # Its triggers would not see the rows go with the table.
    execute(connection, f"DROP TABLE {target.quoted}")
    execute(connection, f"CREATE TABLE {target.quoted} ( {', '.join(parts)} )")
    for statement in dependents:
        execute(connection, statement)


def _definition_of(connection: sa.Connection, target: Target) -> str:
    query = f"SELECT sql FROM sqlite_master WHERE {_IS_TABLE}"
    return connection.exec_driver_sql(query, (target.name,)).scalar() or ""
