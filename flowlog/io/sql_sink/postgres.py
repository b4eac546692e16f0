"""SQL sink. PostgreSQL's dialect: how its tables are inspected, altered and written.

Rows go in by COPY. Upserts and deletes go through temporary tables.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Sequence
from typing import Any, Final

import psycopg
import sqlalchemy as sa

from flowlog.base.keepalive import allowing_slow_reader
from flowlog.io.databases.postgres_errors import class_of
from flowlog.io.databases.postgres_keepalive import server_statements
from flowlog.io.databases.postgres_types import BASE_TYPE
from flowlog.io.databases.urls import DatabaseUrl
from flowlog.io.error_classes import ErrorClass
from flowlog.io.writing.columns import Column
from flowlog.schema.sql import postgres_type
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
    execute,
    generates_values,
    listed,
    quoted,
)
from .postgres_constraints import batch_constraints, foreign_keys
from .postgres_effects import WriteEffects
from .postgres_keys import LooseKeys
from .postgres_values import postgres_converter
from .target_rows import delete_rows

_NAME_BYTES_MAX: Final = 63
_CREATING_LOCK: Final = int.from_bytes(b"flowlog")
_STAGING_LIMITS: Final = (
    "SET LOCAL idle_in_transaction_session_timeout = 0; SET LOCAL lock_timeout = '60s'"
)
_LONG_TRANSACTION: Final = """
SELECT set_config(name, '0', true) FROM pg_settings WHERE name = 'transaction_timeout'
"""
"""The timeout exists since version 17."""
_IDLE_LIMIT: Final = "SET LOCAL idle_in_transaction_session_timeout = '30s';"
"""It frees the locks of a worker that is paused, or has vanished behind a connection pool."""

_COLUMNS: Final = f"""
SELECT attname::text, base.spelled,
    attnotnull AND NOT atthasdef AND attidentity = '' AND typdefault IS NULL,
    coalesce(pg_get_expr(adbin, adrelid), typdefault, 'NULL'), attidentity <> '', attgenerated <> '',
    has_column_privilege(attrelid, attnum, 'SELECT') AND has_column_privilege(attrelid, attnum, 'INSERT')
FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum, {BASE_TYPE}
WHERE attrelid = to_regclass(%s) AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""
_ATTRIBUTES: Final = """
SELECT attname, atttypid, atttypmod, attnotnull, atthasdef, attidentity, attcollation FROM pg_attribute
WHERE attrelid = to_regclass(%s) AND attnum > 0
"""
"""A query that shows whether the columns have changed.

It is much cheaper to plan than `_COLUMNS`.
"""
_UNIQUE_INDEXES: Final = """
SELECT ARRAY(
        SELECT attname::text FROM generate_series(0, indnkeyatts - 1) AS place
        JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[place] ORDER BY place
    ),
    concat(pg_get_expr(indexprs, indrelid), pg_get_expr(indpred, indrelid)),
    indisunique, indimmediate
FROM pg_index WHERE indrelid = to_regclass(%s) AND (indisunique OR indisexclusion)
"""
_EXACT_TEXTS: Final = "SET LOCAL extra_float_digits = 3; SET LOCAL DateStyle = ISO"
"""With these, a value that is cast to text reads back unchanged."""
_RIGHTS: Final = {
    "CREATE": "has_schema_privilege(coalesce(%(schema)s, current_schema()), 'CREATE')",
    "ALTER": "pg_has_role(relowner, 'USAGE') FROM pg_class WHERE oid = to_regclass(%(table)s)",
    "DELETE": "has_table_privilege(%(table)s, 'DELETE')",
    "TEMPORARY": "has_database_privilege(current_database(), 'TEMPORARY')",
}


class Postgres(Dialect):
    """The dialect of PostgreSQL."""

    row_id_names = "tableoid", "ctid"
    ignores_case = False

    def __init__(self, target: Target) -> None:
        """Raises ConnectorError for a name that PostgreSQL would cut short."""
        for name in target.name, target.schema or "", *target.names:
            if len(name.encode()) > _NAME_BYTES_MAX:
                raise ConnectorError(f"the name {name!r} is longer than {_NAME_BYTES_MAX} bytes")
        self._target = target
        self._found: list[Found] = []
        self._attributes: list[Row] = []
        self._serial_names: list[str] = []
        """The other columns that a sequence fills, if the user may read and write them."""

    def column_type(self, column: Column) -> str:
        return postgres_type(column.type)

    def engine(self, url: DatabaseUrl) -> sa.Engine:
        def begin(connection: sa.Connection) -> None:
            version = _driver(connection).info.server_version
            connection.exec_driver_sql(server_statements(url.query, version, is_local=True))

        engine = sa.create_engine(
            url.with_scheme("postgresql+psycopg"),
            connect_args={**url.postgres_settings(), "prepare_threshold": None},
            poolclass=sa.NullPool,
        )
        sa.event.listen(engine, "begin", begin)
        return engine

    def begin_creating(self, connection: sa.Connection) -> None:
        lock = f"SELECT pg_advisory_xact_lock({_CREATING_LOCK})"
        _driver(connection).execute(f"{self._idle_limit} {lock}")

    @property
    def _idle_limit(self) -> str:
        """A staged output has none, because it may wait for its user."""
        return "" if self.is_staging else _IDLE_LIMIT

    def begin_staging(self, connection: sa.Connection) -> None:
        _driver(connection).execute(f"{_STAGING_LIMITS}; {_EXACT_TEXTS}; {_LONG_TRANSACTION}")

    def end_staging_step(self, connection: sa.Connection) -> None:
        """Check the deferred constraints.

        No statement restores each constraint's own mode, so all wait for the end of the next step.
        """
        self.check_constraints_at_once(connection)
        _driver(connection).execute(f"SET CONSTRAINTS ALL DEFERRED; {_STAGING_LIMITS}")

    def check_staged_output(self, connection: sa.Connection) -> None:
        _driver(connection).execute("SET CONSTRAINTS ALL IMMEDIATE")

    def limit_lock_wait(self, connection: sa.Connection) -> None:
        _driver(connection).execute(f"SET LOCAL lock_timeout = '{LOCK_WAIT_S}s'")

    def columns(self, connection: sa.Connection) -> Sequence[Found]:
        driver = _driver(connection)
        table = self._target.quoted
        try:
            driver.execute(f"{self._idle_limit} LOCK TABLE {table} IN ACCESS SHARE MODE")
        except psycopg.errors.UndefinedTable:
            return []
        if (attributes := driver.execute(_ATTRIBUTES, [table]).fetchall()) != self._attributes:
            self._read_columns(driver)
            self._keys = LooseKeys(driver, self._target, self._found)
            self._attributes = attributes
        return self._found

    def _read_columns(self, driver: psycopg.Connection[Any]) -> None:
        found = []
        serial_names = []
        for row in driver.execute(_COLUMNS, [self._target.quoted]):
            name, spelled, is_required, default, is_identity, is_computed, may_copy = row
            is_generated = is_identity or generates_values(default)
            found.append(Found(name, spelled, is_required, default, is_generated, is_computed))
            if (is_identity or "nextval(" in default) and may_copy:
                serial_names.append(name)
        self._found = found
        self._serial_names = [name for name in serial_names if name not in self._target.names]

    def foreign_keys(self, connection: sa.Connection) -> Sequence[ForeignKey]:
        return foreign_keys(_driver(connection), self._target)

    def differs_from_default(self, column: Found) -> str:
        """Compare as text, because some types, such as json, have no equality."""
        default = f"({column.default})::{column.type}::text"
        return f"{quoted(column.name)}::text IS DISTINCT FROM {default}"

    def unique_indexes(self, connection: sa.Connection) -> Sequence[UniqueIndex]:
        rows = _driver(connection).execute(_UNIQUE_INDEXES, [self._target.quoted])
        return [
            UniqueIndex([*names, *self._target.names_in(expression)], is_unique and not expression)
            for names, expression, is_unique, _ in rows
        ]

    def retiring_statement(self, column: Found) -> str:
        return f"ALTER TABLE {self._target.quoted} ALTER {quoted(column.name)} DROP NOT NULL"

    def converter(self, column: Column, column_type: str, to_utc: Convert) -> Convert | None:
        return postgres_converter(column, column_type, to_utc)

    def write(self, connection: sa.Connection, rows: Sequence[Row], deleted: Sequence[Row]) -> None:
        driver = _driver(connection)
        target = self._target
        table = target.quoted
        names = listed(target.names)
        keys = listed(target.key_names)
        effects = WriteEffects(driver, target, self.rules)
        if deleted:
            doomed = self._keys.rows_with(self._stage(driver, keys, deleted))
            done = driver.execute(f"DELETE FROM {doomed}")
            self._keys.check_spelling(driver, deleted)
            effects.check_deleted(doomed, len(deleted), done.rowcount)
        if rows and target.is_keyed:
            staged = self._stage(driver, names, rows)
            count = self._upsert(driver, staged)
            self._keys.check_upserted(driver, staged)
            self._keys.check_spelling(driver, rows)
            effects.check_upserted(staged, len(rows), count)
        elif rows and effects.has_row_security:  # COPY is refused there.
            count = self._insert(driver, names, self._stage(driver, names, rows))
            effects.check_appended(len(rows), count)
        elif rows:
            effects.check_appended(len(rows), _copy(driver, f"{table} ({names})", rows))

    def _upsert(self, driver: psycopg.Connection[Any], staged: str) -> int:
        """Upsert the staged rows in their order, the new ones last. Return the server's count.

        An INSERT takes a number from each sequence before it meets the conflict. So a row that
        exists brings its own numbers, and the triggers still see what any upsert shows them.
        """
        target = self._target
        on_conflict = self._target.on_conflict
        names = listed(target.names)
        if not self._serial_names:
            return self._insert(driver, names, f"{staged} {on_conflict}")
        all_names = listed([*target.names, *self._serial_names])
        known = self._stage(driver, all_names, ())
        same = self._keys.same_key("t", "s")
        numbers = ", ".join(f"t.{quoted(name)}" for name in self._serial_names)
        driver.execute(
            f"INSERT INTO {known} SELECT s.*, {numbers} FROM {staged} s"
            f" JOIN {target.quoted} t ON {same} ORDER BY s.ctid"
        )
        new = f"{staged} s WHERE NOT EXISTS (SELECT FROM {known} t WHERE {same}) ORDER BY s.ctid"
        count = self._insert(driver, all_names, f"{known} {on_conflict}")
        return count + self._insert(driver, names, f"{new} {on_conflict}")

    def _insert(self, driver: psycopg.Connection[Any], names: str, source: str) -> int:
        into = f"INSERT INTO {self._target.quoted} ({names}) OVERRIDING SYSTEM VALUE"
        return driver.execute(f"{into} SELECT * FROM {source}").rowcount

    def comparable(self, names: Sequence[str]) -> str:
        """Select the columns as text. COPY takes the text of any type."""
        return ", ".join(f"{quoted(name)}::text" for name in names)

    def as_comparable(self, connection: sa.Connection, rows: Sequence[Row]) -> Sequence[Row]:
        names = self._target.names
        staged = self._stage(_driver(connection), listed(names), rows)
        return execute(connection, f"SELECT {self.comparable(names)} FROM {staged}")

    def stored_keys(self, connection: sa.Connection, keys: Sequence[Row]) -> set[Row]:
        """Find the stored keys in bulk.

        The server would plan a lookup for each key, which takes longer than the write.
        """
        names = self._target.key_names
        rows = self._keys.rows_with(self._stage(_driver(connection), listed(names), keys))
        return set(execute(connection, f"SELECT {self.comparable(names)} FROM {rows}"))

    def alter(self, connection: sa.Connection, change: TableChange) -> None:
        target = self._target
        actions = []
        if change.new_key is not None:
            delete_rows(connection, target)
        if change.old_key:
            constraint = sa.inspect(connection).get_pk_constraint(target.name, target.schema)
            actions.append(f"DROP CONSTRAINT {quoted(constraint['name'] or '')}")
        actions += [f"ALTER {quoted(name)} DROP NOT NULL" for name in change.relaxed]
        actions += [f"ADD COLUMN {self.definition(column)}" for column in change.added]
        for column in change.redefined:
            name = quoted(column.name)
            actions.append(f"ALTER {name} DROP NOT NULL")
            actions.append(f"ALTER {name} TYPE {self.column_type(column)} USING NULL")
        if change.new_key:
            actions.append(f"ADD PRIMARY KEY ({listed(change.new_key)})")
        for action in actions:
            execute(connection, f"ALTER TABLE {target.quoted} {action}")

    def check_constraints_at_once(self, connection: sa.Connection) -> None:
        if names := batch_constraints(_driver(connection), self.staged_targets):
            _driver(connection).execute(f"SET CONSTRAINTS {names} IMMEDIATE")

    def class_of(self, error: BaseException) -> ErrorClass | None:
        if isinstance(error, UnicodeEncodeError):
            return "bad row"
        return class_of(error) if isinstance(error, psycopg.Error) else None

    def is_conflict(self, error: BaseException) -> bool:
        return isinstance(error, psycopg.errors.UniqueViolation | psycopg.errors.ExclusionViolation)

    def is_denial(self, error: BaseException | None) -> bool:
        return isinstance(error, psycopg.errors.InsufficientPrivilege)

    def has_right(self, connection: sa.Connection, table: str, right: str) -> bool:
        check = _RIGHTS.get(right, f"has_any_column_privilege(%(table)s, '{right}')")
        names = {"schema": self._target.schema, "table": self._target.in_schema(table)}
        return _driver(connection).execute(f"SELECT {check}", names).fetchone() == (True,)

    def diagnose(self, connection: sa.Connection) -> Iterator[Diagnosis]:
        driver = _driver(connection)
        target = self._target
        effects = WriteEffects(driver, target)
        yield from effects.diagnose()
        stages = target.is_keyed or effects.has_row_security
        if stages and not self.has_right(connection, target.name, "TEMPORARY"):
            hint = "grant it TEMPORARY on the database"
            yield Diagnosis("failed", "the user may not create temporary tables", hint)
        for names, _, _, is_immediate in driver.execute(_UNIQUE_INDEXES, [target.quoted]):
            if target.is_keyed and set(names) == set(target.key_names) and not is_immediate:
                message = f"the key of table {target.quoted} is deferrable, so upserts fail"
                yield Diagnosis("failed", message, "create the constraint again as NOT DEFERRABLE")

    def _stage(self, driver: psycopg.Connection[Any], names: str, rows: Sequence[Row]) -> str:
        """Copy rows into a temporary table, whose name changes with the types of the columns."""
        digest = zlib.crc32(repr((self._target.quoted, names, self._found)).encode())
        staged = f"pg_temp.flowlog_{digest:08x}"
        # Deleted rows stay until the commit, and each later batch of a staged output would scan them.
        empty = "TRUNCATE" if self.is_staging else "DELETE FROM"
        driver.execute(
            f"CREATE TEMPORARY TABLE IF NOT EXISTS {staged} ON COMMIT DELETE ROWS"
            f" AS SELECT {names} FROM {self._target.quoted} WITH NO DATA; {empty} {staged}"
        )
        _copy(driver, staged, rows)
        return staged


def _driver(connection: sa.Connection) -> psycopg.Connection[Any]:
    driver = connection.connection.driver_connection
    assert isinstance(driver, psycopg.Connection)
    return driver


def _copy(driver: psycopg.Connection[Any], into: str, rows: Sequence[Row]) -> int:
    """Copy rows into a table. Return how many rows the server has stored.

    The server reads no further rows while one of them waits for a lock, or for a slow trigger.
    """
    with allowing_slow_reader(driver.fileno()), driver.cursor() as cursor:
        with cursor.copy(f"COPY {into} FROM STDIN") as copy:
            write = copy.write_row
            for row in rows:
                write(row)
        return cursor.rowcount
