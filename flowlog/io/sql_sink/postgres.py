"""PostgreSQL: rows go in by COPY. Upserts and deletes go through temporary tables."""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from typing import Any, Final

import psycopg
import sqlalchemy as sa

from flowlog.io.columns import Column
from flowlog.io.postgres_types import BASE_TYPE
from flowlog.io.sql_urls import DatabaseUrl
from flowlog.schema.model import DataType
from flowlog.schema.sql import postgres_type
from flowlog.streams.connectors.protocols import ConnectorError

from .dialect import Blame, Convert, Found, Row, Target, listed
from .postgres_values import postgres_converter

_NAME_BYTES_MAX: Final = 63
_CREATING_LOCK: Final = int.from_bytes(b"flowlog")
_ROW_STATES: Final = ("21", "22", "23", "44", "54000", "P0")
"""Prefixes of SQLSTATE: a key twice, bad data, constraints, a key too long, a trigger's exception."""
_SETUP_STATES: Final = ("0A", "3F", "42", "54")

_COLUMNS: Final = f"""
SELECT attname::text, base.spelled,
    attnotnull AND NOT atthasdef AND attidentity = '' AND typdefault IS NULL
FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid, {BASE_TYPE}
WHERE attrelid = to_regclass(%s) AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""


class Postgres:
    """See `Dialect`."""

    def __init__(self, target: Target) -> None:
        """Raises ConnectorError for a name that PostgreSQL would cut short."""
        for name in target.name, target.schema or "", *target.names:
            if len(name.encode()) > _NAME_BYTES_MAX:
                raise ConnectorError(f"the name {name!r} is longer than {_NAME_BYTES_MAX} bytes")
        self._target = target
        self._found: list[Found] = []

    def column_type(self, described: DataType) -> str:
        return postgres_type(described)

    def engine(self, url: DatabaseUrl) -> sa.Engine:
        return sa.create_engine(
            url.with_scheme("postgresql+psycopg"),
            connect_args={**url.postgres_settings(), "prepare_threshold": None},
            poolclass=sa.NullPool,
        )

    def begin_creating(self, connection: sa.Connection) -> None:
        _driver(connection).execute("SELECT pg_advisory_xact_lock(%s)", [_CREATING_LOCK])

    def columns(self, connection: sa.Connection) -> Sequence[Found]:
        driver, table = _driver(connection), self._target.quoted
        try:
            # The timeout frees the offset's lock if this worker is paused.
            driver.execute(
                "SET LOCAL idle_in_transaction_session_timeout = '30s';"
                f"LOCK TABLE {table} IN ACCESS SHARE MODE"
            )
        except psycopg.errors.UndefinedTable:
            return []
        self._found = [Found(*row) for row in driver.execute(_COLUMNS, [table])]
        return self._found

    def converter(self, column: Column, column_type: str, to_utc: Convert) -> Convert | None:
        return postgres_converter(column, column_type, to_utc)

    def write(self, connection: sa.Connection, rows: Sequence[Row], deleted: Sequence[Row]) -> None:
        driver, target = _driver(connection), self._target
        table, names, keys = target.quoted, listed(target.names), listed(target.key_names)
        if deleted:
            staged = self._stage(driver, keys, deleted)
            driver.execute(f"DELETE FROM {table} WHERE ({keys}) IN (SELECT * FROM {staged})")
            driver.execute(f"DELETE FROM {staged}")  # Rows that are all key come here too.
        if rows and target.is_keyed:
            staged = self._stage(driver, names, rows)
            driver.execute(
                f"INSERT INTO {table} ({names}) OVERRIDING SYSTEM VALUE"
                f" SELECT * FROM {staged} {target.on_conflict}"
            )
        elif rows:
            _copy(driver, f"{table} ({names})", rows)

    def blame(self, error: BaseException) -> Blame | None:
        if isinstance(error, psycopg.DataError | UnicodeEncodeError):
            return "row"
        if not isinstance(error, psycopg.Error):
            return None
        if error.sqlstate is None:
            return "setup" if isinstance(error, psycopg.ProgrammingError) else "passing"
        if error.sqlstate.startswith(_ROW_STATES):
            return "row"
        return "setup" if error.sqlstate.startswith(_SETUP_STATES) else "passing"

    def _stage(self, driver: psycopg.Connection[Any], names: str, rows: Sequence[Row]) -> str:
        """Copy rows into a temporary table, whose name changes with the types of the columns."""
        digest = zlib.crc32(repr((self._target.quoted, names, self._found)).encode())
        staged = f"pg_temp.flowlog_{digest:08x}"
        driver.execute(
            f"CREATE TEMPORARY TABLE IF NOT EXISTS {staged} ON COMMIT DELETE ROWS"
            f" AS SELECT {names} FROM {self._target.quoted} WITH NO DATA"
        )
        _copy(driver, staged, rows)
        return staged


def _driver(connection: sa.Connection) -> psycopg.Connection[Any]:
    driver = connection.connection.driver_connection
    assert isinstance(driver, psycopg.Connection)
    return driver


def _copy(driver: psycopg.Connection[Any], into: str, rows: Sequence[Row]) -> None:
    with driver.cursor() as cursor, cursor.copy(f"COPY {into} FROM STDIN") as copy:
        write = copy.write_row
        for row in rows:
            write(row)
