"""SQLite: a column changes values by its affinity, so each kind needs certain affinities.

Source: https://www.sqlite.org/datatype3.html, section 3.
"""

from __future__ import annotations

import logging
import sqlite3
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from decimal import Decimal
from math import isfinite, isnan
from typing import Final

import sqlalchemy as sa

from flowlog.io.columns import Column
from flowlog.io.sql_urls import DatabaseUrl
from flowlog.schema.model import DataType, Kind
from flowlog.schema.sql import sqlite_type

from .dialect import Blame, Convert, Found, Row, Target, listed, quoted

log: Final = logging.getLogger("flowlog.io")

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
"""Besides "blob", which changes nothing."""
_ROW_CODES: Final = (sqlite3.SQLITE_CONSTRAINT, sqlite3.SQLITE_MISMATCH, sqlite3.SQLITE_TOOBIG)
_SETUP_CODES: Final = (
    *(sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_READONLY),
    *(sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_CORRUPT),
)


def _number(value: float) -> float:
    if isnan(value):
        raise ValueError("SQLite would store NaN as NULL")
    if float(value) != value:
        raise ValueError(f"{value} would be rounded")
    return value


def _decimal_number(value: Decimal) -> float:
    """SQLite keeps 15 digits of a number."""
    if not (isfinite(value) and abs(value) < 1e15 and Decimal(f"{float(value):.15g}") == value):
        raise ValueError(f"{value} has more than the 15 digits that SQLite keeps; use TEXT")
    return float(value)


def _text(value: str) -> str:
    if "\0" in value:
        raise ValueError("SQLite would end the text at its NUL character")
    return value


def _datetime(value: datetime) -> str:
    """In UTC, as SQLAlchemy and SQLite's own functions read it."""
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


class Sqlite:
    """See `Dialect`."""

    def __init__(self, target: Target) -> None:
        self._target = target

    def column_type(self, described: DataType) -> str:
        return sqlite_type(described)

    def engine(self, url: DatabaseUrl) -> sa.Engine:
        """Each transaction takes the write lock at once. The driver would begin none before DDL."""
        engine = sa.create_engine(
            url.with_scheme("sqlite"), connect_args={"isolation_level": None}, poolclass=sa.NullPool
        )
        sa.event.listen(engine, "begin", lambda one: one.exec_driver_sql("BEGIN IMMEDIATE"))
        return engine

    def begin_creating(self, connection: sa.Connection) -> None:
        """The transaction has the write lock already."""

    def columns(self, connection: sa.Connection) -> Sequence[Found]:
        rows = connection.exec_driver_sql(
            """SELECT name, type, "notnull" AND dflt_value IS NULL AND NOT (pk AND type = 'INTEGER')
            FROM pragma_table_info(?)""",
            (self._target.name,),
        )
        return [Found(*row) for row in rows]

    def converter(self, column: Column, column_type: str, to_utc: Convert) -> Convert | None:
        matches = (one for part, one in _AFFINITIES.items() if part in column_type.upper())
        kind, affinity = column.kind, next(matches, "numeric" if column_type else "blob")
        if affinity not in ("blob", *_HOLDERS[kind]):
            raise TypeError(column_type)
        if kind == "datetime":
            return lambda value: _datetime(to_utc(value))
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
        target, driver = self._target, connection.connection.driver_connection
        assert driver is not None
        if deleted:
            matches = " AND ".join(f"{quoted(name)} = ?" for name in target.key_names)
            driver.executemany(f"DELETE FROM {target.quoted} WHERE {matches}", deleted)
        # OR ABORT overrides a table's own ON CONFLICT IGNORE, which would drop rows.
        insert = f"INSERT OR ABORT INTO {target.quoted} ({listed(target.names)})"
        insert += f" VALUES ({', '.join('?' * len(target.names))})"
        driver.executemany(f"{insert} {target.on_conflict}" if target.is_keyed else insert, rows)

    def blame(self, error: BaseException) -> Blame | None:
        if isinstance(error, OverflowError | UnicodeEncodeError):
            return "row"
        if not isinstance(error, sqlite3.Error):
            return None
        code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR) & 0xFF
        if code in _ROW_CODES:
            return "row"
        return "setup" if code in _SETUP_CODES else "passing"
