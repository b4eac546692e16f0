"""`fl.io.sql`: a sink that writes a table of PostgreSQL, MySQL, MariaDB or SQLite.

`writer` creates the tables, and writes each batch with its `offsets`. Each `dialect` knows which columns
hold a value exactly, writes the rows, and classes its errors. `unique_values` and `postponed` deal with
rows that collide in a second unique index. `staged_outputs` holds a whole run's batches in one transaction,
in which a `replacement` alters the table if need be (`altering`), and deletes its `stale_rows`. It
asks before it destroys `other_values` than the sink's own.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from flowlog.base.extras import require
from flowlog.errors import ConfigError
from flowlog.io.databases.urls import DatabaseUrl
from flowlog.io.writing.columns import KeyNames, layout_of
from flowlog.streams.connectors.clearing import StagedOutput, TargetFacts
from flowlog.streams.connectors.protocols import (
    Diagnosis,
    OutsideResource,
    Sink,
    SinkInfo,
    SinkRun,
    SinkWriter,
)

if TYPE_CHECKING:
    from .dialect import Dialect, Target

_DRIVERS: Final = {
    "postgresql": "psycopg",
    "mysql": "pymysql",
    "mariadb": "pymysql",
    "sqlite": "pysqlite",
}


def sql(
    url: str,
    *,
    table: str,
    schema: str | None = None,
    key: KeyNames = None,
    timestamp: str | None = None,
    add_columns: bool = False,
) -> Sink:
    """Write to a table of PostgreSQL, MySQL, MariaDB or SQLite, exactly once.

    The rows of a table are upserted and deleted by key. Those of a stream are appended. A missing
    table is created.

    Args:
        url: as SQLAlchemy spells it: `postgresql://user:password@host/shop`, `mysql://...`,
            `mariadb://...` or `sqlite:///shop.db`.
        table, schema: names, taken as they are written. A schema is for PostgreSQL only.
        key: the name of the key's column, or one name for each part of the key. `()` leaves out the
            key of a stream.
        timestamp: the name of a column for each record's time.
        add_columns: at a start, add a nullable column for each field that the table lacks.

    Raises:
        ConfigError: the URL is not valid or is of another database, or an extra is missing.
    """
    parsed = DatabaseUrl(url)
    if parsed.dialect not in _DRIVERS:
        raise ConfigError(
            f"fl.io.sql writes to PostgreSQL, MySQL, MariaDB and SQLite, not to {parsed.dialect}"
        )
    if parsed.driver not in (None, _DRIVERS[parsed.dialect]):
        raise ConfigError(
            f"fl.io.sql does not use the driver {parsed.driver}",
            hint=f"begin the URL with {parsed.dialect}://",
        )
    if not table:
        raise ConfigError("fl.io.sql needs the name of a table")
    if parsed.dialect == "postgresql":
        for module in "sqlalchemy", "psycopg":
            require(module, extra="postgres", needed_by="fl.io.sql")
    elif parsed.dialect == "sqlite":
        _check_sqlite(parsed, schema)
        require("sqlalchemy", extra="sql", needed_by="fl.io.sql")
    else:
        _check_mysql(parsed, schema)
    return _SqlSink(parsed, table, schema, key, timestamp, add_columns)


def _check_mysql(url: DatabaseUrl, schema: str | None) -> None:
    if schema is not None:
        raise ConfigError("schema= is for PostgreSQL", hint="name the database in the URL")
    for module in "sqlalchemy", "pymysql":
        require(module, extra="mysql", needed_by="fl.io.sql")
    from .mysql_connection import check_url

    check_url(url)


def _check_sqlite(url: DatabaseUrl, schema: str | None) -> None:
    if url.path in ("", "/") or ":memory:" in url.path or url.query.get("mode") == "memory":
        raise ConfigError("a database in memory would lose its rows", hint="use sqlite:///shop.db")
    if schema is not None:
        raise ConfigError("SQLite has no schemas", hint="leave out schema=")


@dataclass(frozen=True, slots=True)
class _SqlSink:
    """The sink that `sql` returns."""

    url: DatabaseUrl
    table: str
    schema: str | None
    key: KeyNames
    timestamp: str | None
    add_columns: bool

    @property
    def info(self) -> SinkInfo:
        return SinkInfo(kind="sql", description=f"{self.table} in {self.url}", takes_answers=True)

    def open(self, run: SinkRun) -> AbstractContextManager[SinkWriter]:
        from .writer import open_writer

        return open_writer(self.url, *self._target_and_dialect(run), run)

    def diagnose(self, run: SinkRun) -> Iterable[Diagnosis]:
        from .inspecting import SqlInspection

        return SqlInspection(self.url, *self._target_and_dialect(run), run.id).diagnose()

    def resources(self, run: SinkRun) -> Sequence[OutsideResource]:
        from .inspecting import SqlInspection

        return SqlInspection(self.url, *self._target_and_dialect(run), run.id).resources()

    def describe_target(self, run: SinkRun, own_ids: Collection[str]) -> TargetFacts:
        from .inspecting import SqlInspection

        return SqlInspection(self.url, *self._target_and_dialect(run), run.id).facts(own_ids)

    def stage_output(
        self, run: SinkRun, replaced_ids: Collection[str] | None, shared: dict[Any, Any]
    ) -> AbstractContextManager[StagedOutput]:
        from .staged_outputs import open_staged_output

        return open_staged_output(
            self.url, *self._target_and_dialect(run), run, replaced_ids, shared
        )

    def _target_and_dialect(self, run: SinkRun) -> tuple[Target, Dialect]:
        from .dialect import Target

        layout = layout_of(run, key=self.key, timestamp=self.timestamp)
        target = Target(self.table, self.schema, layout, run.is_table, self.add_columns)
        if self.url.dialect == "postgresql":
            from .postgres import Postgres

            return target, Postgres(target)
        if self.url.dialect == "sqlite":
            from .sqlite import Sqlite

            return target, Sqlite(target)
        from .mysql import MySql

        return target, MySql(target)
