"""SQL sink. SQLite's dialect: how its tables are created, checked and written.

A column changes values by its affinity, so each kind needs certain affinities.
Source: https://www.sqlite.org/datatype3.html, section 3.
"""

from __future__ import annotations

import logging
import os
import re
import sqlite3
import time
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from decimal import Decimal
from functools import lru_cache
from math import isfinite, isnan
from pathlib import Path
from typing import Final

import sqlalchemy as sa

from flowlog.io.databases.urls import DatabaseUrl
from flowlog.io.error_classes import ErrorClass
from flowlog.io.writing.columns import Column
from flowlog.schema.model import Kind
from flowlog.schema.sql import SQLITE_DIGITS, sqlite_type
from flowlog.streams.connectors.protocols import BadRowError, ConnectorError

from .dialect import (
    Convert,
    Dialect,
    Found,
    Row,
    TableChange,
    Target,
    UniqueIndex,
    execute,
    generates_values,
    key_collision,
    listed,
    quoted,
)
from .skipped_changes import SkippedChanges
from .sqlite_altering import Declaration
from .target_rows import delete_rows

log: Final = logging.getLogger("flowlog.io")

LOCKED_S: Final = 120.0
"""How long a command waits for another program's lock. A worker's sink tries again without end."""
_LOCKED_PAUSE_S: Final = 0.05
_NUMBERS_AND_TEXT: Final = "NUMERIC_BLOB"
"""The type of a NUMERIC column once it has got a decimal that is too long for a number.

Its affinity is "blob", so it converts nothing: such a decimal is text, and the others stay numbers.
"""
_AFFINITIES: Final = {
    "INT": "integer",
    **dict.fromkeys(("CHAR", "CLOB", "TEXT"), "text"),
    "BLOB": "blob",
    **dict.fromkeys(("REAL", "FLOA", "DOUB"), "real"),
}
"""By a part of the type's name. The first match counts."""
_HOLDERS: Final[Mapping[Kind, Sequence[str]]] = {
    "int": ("integer", "numeric"),
    "float": ("real",),
    "text": ("text",),
    "bool": ("integer", "numeric"),
    "bytes": (),
    "decimal": ("text", "numeric"),
    "duration": ("integer", "numeric"),
    "date": ("text", "numeric"),
    "time": ("text", "numeric"),
    "datetime": ("text", "numeric"),
    "uuid": ("text", "numeric"),
    "json": ("text",),
}
"""The affinities that hold each kind, besides "blob", which changes nothing."""
_CLASSES: Final[Mapping[int, ErrorClass]] = {
    sqlite3.SQLITE_ABORT: "retry",
    sqlite3.SQLITE_BUSY: "retry",
    sqlite3.SQLITE_LOCKED: "retry",
    sqlite3.SQLITE_NOMEM: "retry",
    sqlite3.SQLITE_INTERRUPT: "retry",
    sqlite3.SQLITE_IOERR: "retry",
    sqlite3.SQLITE_FULL: "retry",
    sqlite3.SQLITE_PROTOCOL: "retry",
    sqlite3.SQLITE_SCHEMA: "retry",
    sqlite3.SQLITE_TOOBIG: "bad row",
    sqlite3.SQLITE_CONSTRAINT: "bad row",
    sqlite3.SQLITE_MISMATCH: "bad row",
}
"""By primary result code. Any other stops the sink. Source: https://www.sqlite.org/rescode.html."""
_CONFLICTS: Final = sqlite3.SQLITE_CONSTRAINT_UNIQUE, sqlite3.SQLITE_CONSTRAINT_PRIMARYKEY
_STAGING_PAGES: Final = 50_000
"""So many changed pages, about 200 MB, wait in memory. Writing them to the file locks readers out."""
_UNIQUE_INDEXES: Final = """
SELECT name, partial, sql FROM pragma_index_list(?) LEFT JOIN sqlite_master USING (name)
WHERE "unique" AND origin <> 'pk'
"""
_COLLATIONS: Final = """
SELECT list.name, part.name, upper(coll) FROM pragma_index_list(?) list, pragma_index_xinfo(list.name) part
WHERE "unique" AND NOT partial AND part.key
"""
_COLUMNS: Final = """
SELECT name, type, "notnull", dflt_value,
    pk AND upper(type) = 'INTEGER' AND (SELECT max(pk) FROM pragma_table_info(?)) = 1
FROM pragma_table_info(?)
"""
"""The last value says whether the column is the row's id."""
_AUTOINCREMENT: Final = """
SELECT part.name FROM sqlite_master owner, pragma_table_info(owner.name) part
WHERE owner.type = 'table' AND owner.name = ? COLLATE NOCASE AND sql LIKE '%AUTOINCREMENT%'
    AND pk AND upper(part.type) = 'INTEGER' AND (SELECT max(pk) FROM pragma_table_info(owner.name)) = 1
"""
_BARE_WORD: Final = re.compile(
    r'(?!(?:null|true|false|current_\w+)$)(?:[^\W\d]\w*|".*")', re.IGNORECASE
)
"""As a default, SQLite takes such a name for a text."""
_TRIGGERS: Final = """
SELECT 1 FROM sqlite_master t JOIN sqlite_master owner ON owner.name = t.tbl_name COLLATE NOCASE
WHERE t.type = 'trigger' AND owner.type = 'table' AND owner.name = ? COLLATE NOCASE
"""


def _number(value: float) -> float:
    if isnan(value):
        raise ValueError("SQLite would store NaN as NULL")
    if float(value) != value:
        raise ValueError(f"{value} would be rounded")
    return value


def _decimal_number(value: Decimal) -> float:
    """The decimal as an exact number.

    SQLite keeps a whole number of 64 bits, and 15 digits of any other.
    """
    if isfinite(value) and abs(value) < 2**63 and value == int(value):
        return int(value)
    if not (isfinite(value) and abs(value) < 1e15 and Decimal(f"{float(value):.15g}") == value):
        raise ValueError(
            f"{value} has more than the 15 digits that SQLite keeps; round it, or create the table"
            " with a TEXT column"
        )
    return float(value)


def _decimal_number_or_text(value: Decimal) -> float | str:
    try:
        return _decimal_number(value)
    except ValueError:
        if not value.is_finite():
            raise
        return str(value)


def _text(value: str) -> str:
    if "\0" in value:
        raise ValueError("SQLite would end the text at its NUL character")
    return value


@lru_cache(maxsize=1024)  # The rows of a window share its start and end.
def _datetime(value: datetime) -> str:
    """Spell a time in UTC, as SQLAlchemy and SQLite's own functions read it."""
    return value.replace(tzinfo=None).isoformat(" ", "microseconds")


_CONVERTERS: Final[Mapping[Kind, Convert]] = {
    "float": _number,
    "text": _text,
    "duration": lambda value: value // timedelta(microseconds=1),
    "decimal": str,
    "date": str,
    "time": str,
    "uuid": str,
}


class Sqlite(Dialect):
    """The dialect of SQLite."""

    has_row_locks = False
    row_id_names = ("_rowid_",)

    def __init__(self, target: Target) -> None:
        self._target = target
        self._exact_match = " AND ".join(
            f"{quoted(name)} = ? COLLATE BINARY" for name in target.key_names
        )

    def column_type(self, column: Column) -> str:
        return sqlite_type(column.type)

    def engine(self, url: DatabaseUrl) -> sa.Engine:
        """Create the engine.

        A transaction that writes takes its lock at once. The driver would begin none before DDL.
        """
        engine = sa.create_engine(
            url.with_scheme("sqlite"), connect_args={"isolation_level": None}, poolclass=sa.NullPool
        )
        sa.event.listen(engine, "begin", self._begin)
        return engine

    def _begin(self, connection: sa.Connection) -> None:
        if self.only_reads:
            connection.exec_driver_sql("BEGIN")
            self._wait_for_lock(connection, "SELECT 1 FROM sqlite_master LIMIT 1")
        else:
            connection.exec_driver_sql("BEGIN IMMEDIATE")

    def commit_staged_output(self, connection: sa.Connection) -> None:
        """Commit, waiting for readers.

        A COMMIT that readers keep out leaves the transaction open, so it can be tried again.
        """
        self._wait_for_lock(connection, "COMMIT")
        connection.commit()

    def _wait_for_lock(self, connection: sa.Connection, statement: str) -> None:
        """Run a statement until no other program's lock keeps it out."""
        problem = f"another program has locked {connection.engine.url.database}"
        end_s = time.monotonic() + LOCKED_S
        has_warned = False
        while True:
            try:
                execute(connection, statement)
                return
            except sqlite3.OperationalError as error:
                if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_BUSY:
                    raise
            if time.monotonic() >= end_s:
                raise ConnectorError(
                    problem,
                    hint="end its query or transaction, and run this again. Readers never keep the"
                    " sink out once you have run PRAGMA journal_mode = WAL in that database",
                )
            if not has_warned:
                log.warning("%s; waiting up to %d s", problem, LOCKED_S)
                has_warned = True
            time.sleep(_LOCKED_PAUSE_S)

    def identity(self, url: DatabaseUrl) -> str:
        return os.path.realpath(_path_of(url))

    def has_database(self, url: DatabaseUrl) -> bool:
        """Whether the file exists.

        Raises ConnectorError if the file is missing, and cannot be created.
        """
        path = _path_of(url)
        if not (path.exists() or os.access(path.parent, os.W_OK)):
            raise ConnectorError(f"{url}: the folder {path.parent} is missing or read-only")
        return path.exists()

    def begin_creating(self, connection: sa.Connection) -> None:
        """Nothing to do. The transaction has the write lock already."""

    def begin_staging(self, connection: sa.Connection) -> None:
        connection.exec_driver_sql(f"PRAGMA cache_spill = {_STAGING_PAGES}")

    def limit_lock_wait(self, connection: sa.Connection) -> None:
        """Nothing to do. The driver limits every wait to 5 s."""

    def columns(self, connection: sa.Connection) -> Sequence[Found]:
        found = []
        for row in connection.exec_driver_sql(_COLUMNS, (self._target.name,) * 2):
            name, spelled, is_not_null, default, is_id = row
            is_required = bool(is_not_null and default is None and not is_id)
            default = _expression_of(default or "NULL")
            is_generated = bool(is_id) or generates_values(default)
            found.append(Found(name, spelled, is_required, default, is_generated))
        return found

    def differs_from_default(self, column: Found) -> str:
        return f"{quoted(column.name)} IS NOT ({column.default})"

    def emptying(self, column: Found) -> str:
        return f"{quoted(column.name)} = ({column.default})"

    def unique_indexes(self, connection: sa.Connection) -> Sequence[UniqueIndex]:
        run = connection.exec_driver_sql
        table = (self._target.name,)
        primary = run("SELECT name FROM pragma_table_info(?) WHERE pk", table).scalars().all()
        indexes = [UniqueIndex(primary, True)] if primary else []
        for name, is_partial, text in run(_UNIQUE_INDEXES, table).all():
            names = run("SELECT name FROM pragma_index_info(?)", (name,)).scalars().all()
            is_plain = None not in names and not is_partial
            indexes.append(
                UniqueIndex(names if is_plain else self._target.names_in(text), is_plain)
            )
        return indexes

    def retiring_statement(self, column: Found) -> str:
        """The statement that drops the column, because SQLite cannot change one."""
        return f"ALTER TABLE {self._target.quoted} DROP COLUMN {quoted(column.name)}"

    def converter(self, column: Column, column_type: str, to_utc: Convert) -> Convert | None:
        matches = (
            affinity for part, affinity in _AFFINITIES.items() if part in column_type.upper()
        )
        kind = column.kind
        affinity = next(matches, "numeric" if column_type else "blob")
        if affinity not in ("blob", *_HOLDERS[kind]):
            raise TypeError(column_type)
        if kind == "datetime":
            return lambda value: _datetime(to_utc(value))
        if kind == "decimal" and column_type == _NUMBERS_AND_TEXT:
            return _decimal_number_or_text
        if column_type == "NUMERIC" and _may_be_long(column):
            return _decimal_number_or_text
        if (kind, affinity) == ("decimal", "numeric"):
            return _decimal_number
        if kind == "decimal":
            log.warning(
                "SQLite sorts and compares the decimals in %s of %s as text, which keeps all their"
                " digits; write CAST(%s AS REAL) in queries, or create the table with a NUMERIC"
                " column, which takes up to 15 digits",
                quoted(column.name),
                self._target.quoted,
                quoted(column.name),
            )
        return column.json_writer() if kind == "json" else _CONVERTERS.get(kind)

    def write(self, connection: sa.Connection, rows: Sequence[Row], deleted: Sequence[Row]) -> None:
        target = self._target
        driver = connection.connection.driver_connection
        assert driver is not None
        self._admit_long_decimals(connection, [*rows, *deleted])
        # Only a trigger can skip a row. The triggers of a view report no rows at all.
        may_skip = driver.execute(_TRIGGERS, (target.name,)).fetchall()
        loose_matches = self._loose_matches(driver) if target.is_keyed else []
        if loose_matches:
            deleted = [key for key in deleted if not self._twin_of(driver, key, loose_matches)]
        if deleted:
            matches = loose_matches[0] if loose_matches else self._exact_match
            counts = _run(driver, f"DELETE FROM {target.quoted} WHERE {matches}", deleted)
            query = f"SELECT 1 FROM {target.quoted} WHERE {matches}"
            left = (
                sum(len(driver.execute(query, key).fetchall()) for key in deleted)
                if may_skip
                else 0
            )
            SkippedChanges(left, *counts).check(
                target.quoted, "delete", may_skip=self.rules.lets_triggers_skip
            )
        counts = self._insert(driver, rows)
        if loose_matches:
            for row in rows:
                if twin := self._twin_of(driver, row[: target.layout.key_count], loose_matches):
                    raise key_collision(twin, "the collation BINARY")
        if may_skip and (left := len(rows) - counts[0]):
            if target.is_keyed:
                left = min(left, sum(not self._has_row(driver, row) for row in rows))
            SkippedChanges(left, *counts).check(
                target.quoted, "row", may_skip=self.rules.lets_triggers_skip
            )

    def _insert(self, driver: sqlite3.Connection, rows: Sequence[Row]) -> tuple[int, int]:
        """Insert or upsert rows. Return the counts of `_run`.

        An upsert would take a number for an AUTOINCREMENT column before it meets the conflict, so
        a row that exists brings its own.
        """
        target = self._target
        values = dict.fromkeys(target.names, "?")
        for (name,) in driver.execute(_AUTOINCREMENT, (target.name,)).fetchall():
            if target.is_keyed and name not in values:
                [match, *_] = *self._loose_matches(driver), self._exact_match
                values[name] = f"(SELECT {quoted(name)} FROM {target.quoted} WHERE {match})"
                rows = [(*row, *row[: target.layout.key_count]) for row in rows]
        # OR ABORT overrides a table's own ON CONFLICT IGNORE, which would drop rows.
        insert = f"INSERT OR ABORT INTO {target.quoted} ({listed(values)})"
        insert += f" VALUES ({', '.join(values.values())})"
        return _run(driver, f"{insert} {target.on_conflict}" if target.is_keyed else insert, rows)

    def _admit_long_decimals(self, connection: sa.Connection, rows: Sequence[Row]) -> None:
        """Prepare the columns that get a long decimal.

        A NUMERIC column would round the text of a long decimal, so it gets another type first.
        """
        for place, column in enumerate(self._target.layout.columns):
            if not _may_be_long(column):
                continue
            values = (row[place] for row in rows if place < len(row))  # A key is shorter.
            text = next((value for value in values if isinstance(value, str)), None)
            if text is None or self._type_of(connection, column) != "NUMERIC":
                continue
            problem = f"{text} has more than the 15 digits that SQLite keeps in a number"
            try:
                declaration = Declaration(connection, self._target)
                declaration.retype(column.name, _NUMBERS_AND_TEXT)
                declaration.apply()
            except sqlite3.NotSupportedError:
                hint = "round it, or create the table with a TEXT column"
                raise BadRowError(f"column {column.name!r}: {problem}; {hint}") from None
            log.warning(
                "%s, so %s has such values as text, which sorts after all numbers; write"
                " CAST(%s AS REAL) to sort or compare them",
                problem,
                self._target.quoted,
                quoted(column.name),
            )

    def _type_of(self, connection: sa.Connection, column: Column) -> str:
        return next(
            existing.type for existing in self.columns(connection) if existing.name == column.name
        )

    def stored_keys(self, connection: sa.Connection, keys: Sequence[Row]) -> set[Row]:
        driver = connection.connection.driver_connection
        assert driver is not None
        # The first match lets SQLite use an index that has another collation.
        matches = [*self._loose_matches(driver)[:1], self._exact_match]
        query = f"SELECT {listed(self._target.key_names)} FROM {self._target.quoted}"
        query += f" WHERE {' AND '.join(matches)}"
        return {stored for key in keys for stored in driver.execute(query, [*key] * len(matches))}

    def alter(self, connection: sa.Connection, change: TableChange) -> None:
        for column in change.added:
            execute(connection, self.adding_statement(self._target, column))
        if not (change.relaxed or change.redefined or change.new_key is not None):
            return
        declaration = Declaration(connection, self._target)
        retyped_names = [column.name for column in change.redefined]
        for column in change.redefined:
            declaration.retype(column.name, self.column_type(column))
        for name in *change.relaxed, *retyped_names:
            declaration.allow_null(name)
        if change.new_key is not None:
            declaration.change_key(change.old_key, change.new_key)
            delete_rows(connection, self._target)  # Its triggers would not see the rows go.
        declaration.apply(emptied_names=retyped_names)

    def class_of(self, error: BaseException) -> ErrorClass | None:
        if isinstance(error, OverflowError | UnicodeEncodeError):
            return "bad row"
        if not isinstance(error, sqlite3.Error):
            return None
        return _CLASSES.get(getattr(error, "sqlite_errorcode", 0) & 0xFF, "stop")

    def is_conflict(self, error: BaseException) -> bool:
        return getattr(error, "sqlite_errorcode", 0) in _CONFLICTS

    def has_right(self, connection: sa.Connection, table: str, right: str) -> bool:
        """Whether the file's permissions allow it.

        A write also needs a journal in the file's folder.
        """
        path = Path(connection.exec_driver_sql("PRAGMA database_list").all()[0][2])
        return right == "SELECT" or (os.access(path, os.W_OK) and os.access(path.parent, os.W_OK))

    def _loose_matches(self, driver: sqlite3.Connection) -> list[str]:
        """A condition for each index of the key in which different texts may be equal."""
        names = self._target.key_names
        indexes = dict[str, dict[str, str]]()
        for index, name, collation in driver.execute(_COLLATIONS, (self._target.name,)):
            indexes.setdefault(index, {})[name] = collation
        return [
            " AND ".join(f"{quoted(name)} = ? COLLATE {quoted(collations[name])}" for name in names)
            for collations in indexes.values()
            if collations.keys() == set(names) and set(collations.values()) != {"BINARY"}
        ]

    def _twin_of(self, driver: sqlite3.Connection, key: Row, matches: list[str]) -> Row | None:
        """The stored key that differs from this key, although an index finds them equal."""
        query = f"SELECT {listed(self._target.key_names)} FROM {self._target.quoted}"
        query += f" WHERE ({' OR '.join(matches)}) AND NOT ({self._exact_match})"
        return next(iter(driver.execute(query, [*key] * (len(matches) + 1)).fetchall()), None)

    def _has_row(self, driver: sqlite3.Connection, start: Row) -> bool:
        """Whether a row has these values in its first columns."""
        same = " AND ".join(f"{quoted(name)} IS ?" for name in self._target.names[: len(start)])
        query = f"SELECT 1 FROM {self._target.quoted} WHERE {same}"
        return bool(driver.execute(query, start).fetchall())


def _expression_of(default: str) -> str:
    """A column's declared default, in a form that means the same in a query."""
    if not _BARE_WORD.fullmatch(default):
        return default
    text = default[1:-1].replace('""', '"') if default.startswith('"') else default
    return "'" + text.replace("'", "''") + "'"


def _may_be_long(column: Column) -> bool:
    """Whether it is a decimal that is declared with more digits than SQLite's numbers have."""
    return column.kind == "decimal" and (column.type.precision or 0) > SQLITE_DIGITS


def _path_of(url: DatabaseUrl) -> Path:
    return Path((sa.make_url(url.with_scheme("sqlite")).database or "").removeprefix("file:"))


def _run(driver: sqlite3.Connection, statement: str, rows: Sequence[Row]) -> tuple[int, int]:
    """Return how many rows the statement has changed, and how many its triggers have."""
    before = driver.total_changes
    count = driver.executemany(statement, rows).rowcount
    return count, driver.total_changes - before - count
