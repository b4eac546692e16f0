"""The SQL sink for MySQL and MariaDB: rows go in by INSERT statements with many rows each."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any, Final

import pymysql
import sqlalchemy as sa
from pymysql.constants import ER

from flowlog.io.databases.urls import DatabaseUrl
from flowlog.io.error_classes import ErrorClass
from flowlog.io.writing.columns import Column
from flowlog.schema.sql import mysql_type
from flowlog.streams.connectors.protocols import ConnectorError, Diagnosis

from .dialect import (
    LOCK_WAIT_S,
    Convert,
    Dialect,
    ForeignKey,
    Found,
    Row,
    TableChange,
    Target,
    UniqueIndex,
    generates_values,
    key_collision,
    listed,
    look_up,
    quoted,
)
from .mysql_connection import MySqlSession
from .mysql_declarations import Declarations
from .mysql_values import mysql_converter
from .own_tables import OFFSETS_TABLE
from .target_rows import delete_rows

_NUMBERS: Final[Sequence[tuple[ErrorClass, Sequence[int]]]] = (
    ("retry", (0, 2002, 2003, 2005, 2006, 2013, 2014, 2055)),  # The driver has no connection.
    (
        "retry",
        (1042, 1043, 1047, 1053, 1152, *range(1154, 1162), 1184, 1927, 4031),
    ),  # It has ended.
    ("retry", (1045, 1129, 1130, 1698)),  # The login is refused.
    ("retry", (1021, 1030, 1037, 1038, 1040, 1041, 1114, 1135, 1203, 1206, 1226)),  # No resources.
    ("retry", (1020, 1180, 1205, 1213, 1305, 1412, 1637, 3100, 3101)),  # Other transactions.
    ("retry", (1317, 1969, 3024)),  # The statement was cancelled.
    ("retry", (1290, 1792, 1836, 3032, 3989)),  # Read-only or offline, as during a failover.
    ("bad row", (1022, 1048, 1062, 1169, 1586)),  # NULL, or a duplicate.
    ("bad row", (1216, 1217, 1451, 1452, 1761, 1762, 3819, 4025)),  # A foreign key or a check.
    ("bad row", (1264, 1265, 1292, 1365, 1366, 1367, 1406, 1690, 3140, 3157)),  # A bad value.
    ("bad row", (1267, 1270, 1271, 1300, 1977, 3854, 3988)),  # An unsupported character.
    ("bad row", (1916, 1918, 3751, 3752, *range(3903, 3908))),  # A cast or an index refuses it.
    ("bad row", (1118, 1153, 1526, 1644)),  # Too large, without a partition, or a trigger's SIGNAL.
)
"""Any other error stops the sink. Sources: "MySQL Error Reference", and "MariaDB Error Codes"."""
_CLASSES: Final[Mapping[int, ErrorClass]] = {
    number: error_class for error_class, numbers in _NUMBERS for number in numbers
}
_EXACT_COLLATIONS: Final = ("utf8mb4_0900_bin", "utf8mb4_nopad_bin")
"""The exact collations of MySQL and MariaDB. Most others ignore case, accents or trailing spaces."""
_KEY_CHARACTERS: Final = 720
"""An index has at most 3,072 bytes. This leaves room for the parts of a key that are not text."""
_STATEMENT_CHARACTERS: Final = 200_000
_WITHOUT_TRANSACTIONS: Final = """
SELECT coalesce(t.engine, 'a view') FROM information_schema.tables t
LEFT JOIN information_schema.engines e ON e.engine = t.engine
WHERE table_schema = database() AND table_name = %s AND NOT e.transactions <=> 'YES'
"""
_FOREIGN_KEYS: Final = """
SELECT k.table_schema, k.table_name, k.constraint_name, k.column_name, k.referenced_column_name,
    coalesce(r.delete_rule, 'hidden') NOT IN ('RESTRICT', 'NO ACTION'),
    k.table_schema = k.referenced_table_schema AND k.table_name = k.referenced_table_name
FROM information_schema.key_column_usage k
LEFT JOIN information_schema.referential_constraints r ON r.constraint_schema = k.constraint_schema
    AND r.table_name = k.table_name AND r.constraint_name = k.constraint_name
WHERE k.referenced_table_schema = database() AND k.referenced_table_name = %s
"""
"""A row for each column. The server hides the tables on which the user has no right."""
_NEEDING: Final = {
    "SELECT": "SELECT {column} FROM {table}",
    "INSERT": "INSERT INTO {table} ({column}) VALUES (NULL)",
    "UPDATE": "UPDATE {table} SET {column} = NULL",
    "DELETE": "DELETE FROM {table}",
    "CREATE": "CREATE TABLE {table} (a INT)",
}
"""For each right, a statement that the server prepares only for a user who has it."""


class MySql(Dialect):
    """The dialect of MySQL and MariaDB. DDL commits the transaction that it is part of."""

    rolls_back_ddl = False

    def __init__(self, target: Target) -> None:
        self._target = target
        self._is_mariadb = False
        self._collations: dict[str, str | None] = {}
        self._has_serial = False
        """Whether a column that the sink does not write is AUTO_INCREMENT."""

    def column_type(self, column: Column) -> str:
        keys = [
            other for other in self._target.layout.columns if other.is_key and self._target.is_keyed
        ]
        long_count = sum(key.kind in ("text", "bytes", "json", "uuid") for key in keys)
        length = min(255, _KEY_CHARACTERS // max(1, long_count)) if column in keys else None
        name = mysql_type(column.type, key_length=length)
        is_text = "CHAR" in name or "TEXT" in name
        return f"{name} COLLATE {_EXACT_COLLATIONS[self._is_mariadb]}" if is_text else name

    def engine(self, url: DatabaseUrl) -> sa.Engine:
        def connect() -> MySqlSession:
            session = MySqlSession(url)
            self._is_mariadb = session.is_mariadb
            return session

        engine = sa.create_engine(
            "mysql+pymysql://",
            creator=connect,
            isolation_level="READ COMMITTED",
            poolclass=sa.NullPool,
        )
        sa.event.listen(engine, "begin", lambda connection: _session(connection).limit_idle_time())
        return engine

    def begin_creating(self, connection: sa.Connection) -> None:
        _session(connection).lock_for_creating()

    def begin_staging(self, connection: sa.Connection) -> None:
        _session(connection).begin_staging()

    def limit_lock_wait(self, connection: sa.Connection) -> None:
        _session(connection).query(f"SET lock_wait_timeout = {LOCK_WAIT_S}")

    def columns(self, connection: sa.Connection) -> Sequence[Found]:
        """The table's columns. Raises ConnectorError if a rollback would not undo a write."""
        session = _session(connection)
        table = self._target.quoted
        try:
            session.rows(f"SELECT 1 FROM {table} LIMIT 0")  # It takes the metadata lock.
        except pymysql.Error as error:
            if _number(error) == ER.NO_SUCH_TABLE:
                return []
            raise
        for name in self._target.name, OFFSETS_TABLE:
            for (engine,) in session.rows(_WITHOUT_TRANSACTIONS, name):
                raise ConnectorError(
                    f"table {quoted(name)} is {engine}, but the sink needs a table with transactions",
                    hint=f"run: ALTER TABLE {_backquoted(name)} ENGINE = InnoDB",
                )
        rows = session.rows(f"SHOW FULL COLUMNS FROM {table}")
        self._collations = {column: collation for column, _, collation, *_ in rows}
        self._has_serial = any(
            "auto_increment" in extra and column not in self._target.names
            for column, _, _, _, _, _, extra, *_ in rows
        )
        return [
            _found(name, spelled, default, extra, is_nullable=nullable != "NO")
            for name, spelled, _, nullable, _, default, extra, *_ in rows
        ]

    def foreign_keys(self, connection: sa.Connection) -> Sequence[ForeignKey]:
        session = _session(connection)
        keys = dict[tuple[str, str], ForeignKey]()
        for row in session.rows(_FOREIGN_KEYS, self._target.name):
            schema, name, constraint, column, referred, cascades, is_own = row
            table = f"{quoted(schema)}.{quoted(name)}"
            blank = ForeignKey(name, table, (), (), bool(cascades), True, bool(is_own))
            key = keys.get((table, constraint), blank)
            keys[table, constraint] = key._replace(
                columns=(*key.columns, column),
                referred_columns=(*key.referred_columns, referred),
                is_readable=key.is_readable
                and self._may_run(session, f"SELECT {quoted(column)} FROM {table}"),
            )
        return list(keys.values())

    def differs_from_default(self, column: Found) -> str:
        return f"NOT ({quoted(column.name)} <=> {column.default})"

    def unique_indexes(self, connection: sa.Connection) -> Sequence[UniqueIndex]:
        indexes: dict[str, UniqueIndex] = {}
        query = f"SHOW INDEX FROM {self._target.quoted} WHERE Non_unique = 0"
        for _, _, name, _, column, _, _, prefix, *more in _session(connection).rows(query):
            columns, is_plain = indexes.get(name, UniqueIndex((), True))
            added = [column] if column else self._target.names_in(more[-1])
            is_plain = is_plain and bool(column) and prefix is None
            indexes[name] = UniqueIndex((*columns, *added), is_plain)
        return list(indexes.values())

    def converter(self, column: Column, column_type: str, to_utc: Convert) -> Convert | None:
        return mysql_converter(column, column_type)

    def retiring_statement(self, column: Found) -> str:
        table = _backquoted(self._target.name)
        name = _backquoted(column.name)
        collate = f" COLLATE {collation}" if (collation := self._collations[column.name]) else ""
        return f"ALTER TABLE {table} MODIFY {name} {column.type}{collate} NULL"

    def write(self, connection: sa.Connection, rows: Sequence[Row], deleted: Sequence[Row]) -> None:
        session = _session(connection)
        target = self._target
        if not target.is_keyed:
            self._insert(session, rows)
            return
        self._delete(connection, deleted)
        # ON DUPLICATE KEY would overwrite whichever row matches in any unique index, and would
        # take an id for a row that it only updates.
        must_update = self._has_serial or target.other_indexes(self.unique_indexes(connection))
        if not (must_update or self._loose_places()):
            self._upsert(session, rows)
            return
        stored = self._equal_keys(connection, rows)
        for position, key in stored.items():
            if not self._is_same_key(rows[position], key):
                raise key_collision(key, f"the collation {_EXACT_COLLATIONS[self._is_mariadb]}")
        change = self._update if must_update else self._upsert
        change(session, [rows[position] for position in sorted(stored)])
        self._insert(session, [row for position, row in enumerate(rows) if position not in stored])

    def stored_keys(self, connection: sa.Connection, keys: Sequence[Row]) -> set[Row]:
        """Find the stored keys in bulk. A lookup for each key would take longer than the write."""
        if self._loose_places():
            stored = self._equal_keys(connection, keys)
            return {
                key for position, key in stored.items() if self._is_same_key(keys[position], key)
            }
        session = _session(connection)
        names = self._target.key_names
        query = f"SELECT {listed(names)} FROM {self._target.quoted} WHERE"
        # With `(a, b) IN (...)`, MySQL 9.6 misses keys whose parts are of certain types.
        matches = (_pairs(session, names, key, " AND ") for key in keys)
        texts = _joined(matches, " OR ", _STATEMENT_CHARACTERS // 10)
        return {key for text in texts for key in session.rows(f"{query} {text}")}

    def same_form(self, row: Row) -> Row:
        """A form in which a row equals its stored copy.

        The driver reads a time of day as a duration, and MySQL spells JSON in its own way.
        """
        values = list(row)
        for place, column in enumerate(self._target.layout.columns):
            value = values[place]
            if column.kind == "time" and isinstance(value, timedelta):
                values[place] = (datetime.min + value % timedelta(days=1)).time()
            elif column.kind == "json" and isinstance(value, str):
                with suppress(ValueError):
                    parsed = json.loads(value, parse_float=Decimal)
                    values[place] = json.dumps(parsed, sort_keys=True, default=repr)
        return super().same_form(values)

    def alter(self, connection: sa.Connection, change: TableChange) -> None:
        """Alter the table.

        Each statement commits, so the stored values stay wherever the server can convert them.
        """
        session = _session(connection)
        table = self._target.quoted
        self._is_mariadb = session.is_mariadb
        declared = Declarations(session, self._target, self.columns(connection))
        actions = ["DROP PRIMARY KEY"] if change.old_key else []
        actions += [f"MODIFY {declared.relaxed(name)}" for name in change.relaxed]
        actions += [f"ADD COLUMN {self.definition(column)}" for column in change.added]
        actions += [
            f"MODIFY {declared.retyped(column.name, self.column_type(column))}"
            for column in change.redefined
        ]
        if change.new_key:
            actions.append(f"ADD PRIMARY KEY ({listed(change.new_key)})")
        statement = f"ALTER TABLE {table} {', '.join(actions)}"
        try:
            session.query(statement)
            return
        except pymysql.Error as error:
            if self.class_of(error) != "bad row" and _number(error) != ER.INVALID_USE_OF_NULL:
                raise
        if change.new_key is not None:
            delete_rows(connection, self._target)
        else:
            for column in change.redefined:
                session.query(f"ALTER TABLE {table} MODIFY {declared.relaxed(column.name)}")
                session.query(f"UPDATE {table} SET {quoted(column.name)} = NULL")
        session.query(statement)

    def class_of(self, error: BaseException) -> ErrorClass | None:
        if isinstance(error, UnicodeEncodeError):
            return "bad row"
        return _CLASSES.get(_number(error), "stop") if isinstance(error, pymysql.Error) else None

    def is_conflict(self, error: BaseException) -> bool:
        return _number(error) == ER.DUP_ENTRY

    def is_denial(self, error: BaseException | None) -> bool:
        return _number(error) in (ER.TABLEACCESS_DENIED_ERROR, ER.COLUMNACCESS_DENIED_ERROR)

    def surviving_errors(self, connection: sa.Connection) -> AbstractContextManager[Any]:
        """No savepoint is needed.

        An error leaves the transaction usable, and DDL would end a savepoint.
        """
        return nullcontext()

    def has_right(self, connection: sa.Connection, table: str, right: str) -> bool:
        """Try a right by preparing a statement. ALTER cannot be checked without running it."""
        column = "sink" if table == OFFSETS_TABLE else self._target.names[0]
        statement = _NEEDING.get(right, "").format(table=quoted(table), column=quoted(column))
        return not statement or self._may_run(_session(connection), statement)

    def _may_run(self, session: MySqlSession, statement: str) -> bool:
        try:
            session.rows("PREPARE never_run FROM %s", statement)
        except pymysql.Error as error:
            return not self.is_denial(error)  # The check of the columns reports other errors.
        return True

    def diagnose(self, connection: sa.Connection) -> Iterator[Diagnosis]:
        if not self._target.is_keyed:
            return
        for place in self._loose_places():
            yield Diagnosis(
                "warning",
                f"column {self._target.names[place]!r} may ignore case or trailing spaces; of two"
                " keys that differ only so, the second is a bad row",
                f"give it the collation {_EXACT_COLLATIONS[self._is_mariadb]}",
            )

    def _loose_places(self) -> list[int]:
        """The parts of the key in which different texts may be equal."""
        collations = enumerate(self._collations[name] for name in self._target.key_names)
        return [
            place
            for place, collation in collations
            if collation and collation not in _EXACT_COLLATIONS
        ]

    def _is_same_key(self, row: Row, stored: Row) -> bool:
        return all(row[position] == stored[position] for position in self._loose_places())

    def _equal_keys(self, connection: sa.Connection, rows: Sequence[Row]) -> dict[int, Row]:
        names = self._target.key_names
        return look_up(
            connection, self._target, names, [row[: len(names)] for row in rows], listed(names)
        )

    def _delete(self, connection: sa.Connection, keys: Sequence[Row]) -> None:
        session = _session(connection)
        target = self._target
        if self._loose_places():
            stored = self._equal_keys(connection, keys)
            keys = [
                keys[position]
                for position, key in stored.items()
                if self._is_same_key(keys[position], key)
            ]
        matches = (_pairs(session, target.key_names, key, " AND ") for key in keys)
        for text in _joined(matches, " OR ", _STATEMENT_CHARACTERS // 10):
            session.query(f"DELETE FROM {target.quoted} WHERE {text}")

    def _insert(self, session: MySqlSession, rows: Sequence[Row], ending: str = "") -> None:
        into = f"INSERT INTO {self._target.quoted} ({listed(self._target.names)})"
        for text in _joined(_tuples(session, rows), ",", _STATEMENT_CHARACTERS):
            session.query(f"{into} VALUES {text} {ending}")

    def _upsert(self, session: MySqlSession, rows: Sequence[Row]) -> None:
        names = map(quoted, self._target.value_names or self._target.key_names)
        changes = ", ".join(f"{name} = VALUES({name})" for name in names)
        self._insert(session, rows, f"ON DUPLICATE KEY UPDATE {changes}")

    def _update(self, session: MySqlSession, rows: Sequence[Row]) -> None:
        table = self._target.quoted
        keys = self._target.key_names
        names = self._target.value_names
        if not names:
            return
        for row in rows:
            changes = _pairs(session, names, row[len(keys) :], ", ")
            match = _pairs(session, keys, row[: len(keys)], " AND ")
            if not session.query(f"UPDATE {table} SET {changes} WHERE {match}"):
                self._insert(session, [row])  # Somebody has just deleted it.


def _session(connection: sa.Connection) -> MySqlSession:
    session = connection.connection.driver_connection
    assert isinstance(session, MySqlSession)
    return session


def _found(name: str, spelled: str, default: str | None, extra: str, *, is_nullable: bool) -> Found:
    """A column from its row of SHOW COLUMNS. MySQL's DEFAULT() refuses a default that is an expression."""
    has_constant = default is not None and "DEFAULT_GENERATED" not in extra
    return Found(
        name,
        spelled,
        is_required=not is_nullable and default is None and not extra,
        default=f"DEFAULT({quoted(name)})" if has_constant else "NULL",
        is_generated="auto_increment" in extra or generates_values(f"{default} {extra}"),
        is_computed=" GENERATED" in extra,
    )


def _number(error: BaseException | None) -> int:
    first = next(iter(error.args), 0) if isinstance(error, pymysql.Error) else 0
    return first if isinstance(first, int) else 0


def _backquoted(name: str) -> str:
    """For a statement that the user runs, without ANSI_QUOTES."""
    return "`" + name.replace("`", "``") + "`"


def _tuples(session: MySqlSession, rows: Sequence[Row]) -> Iterator[str]:
    spell = session.cursor().mogrify
    markers = ",".join(["%s"] * len(rows[0] if rows else ()))
    return (spell(f"({markers})", tuple(row)) for row in rows)


def _pairs(session: MySqlSession, names: Sequence[str], values: Row, separator: str) -> str:
    spell = session.cursor().mogrify
    pairs = zip(names, values, strict=True)
    return separator.join(quoted(name) + spell(" = %s", [value]) for name, value in pairs)


def _joined(parts: Iterable[str], separator: str, length_max: int) -> Iterator[str]:
    """Join the parts into texts of about this length, or of a single part."""
    taken = list[str]()
    length = 0
    for part in parts:
        if taken and length + len(part) > length_max:
            yield separator.join(taken)
            taken = []
            length = 0
        taken.append(part)
        length += len(part)
    if taken:
        yield separator.join(taken)
