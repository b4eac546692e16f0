"""`fl.io.sql`: a sink that writes a table of PostgreSQL or SQLite.

`writer` creates the tables and keeps the offsets. `postgres` and `sqlite` know which columns hold a
value exactly, and write the rows.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Final

from flowlog.base.extras import require
from flowlog.errors import ConfigError
from flowlog.io.columns import KeyNames, layout_of
from flowlog.io.sql_urls import DatabaseUrl
from flowlog.streams.connectors.protocols import Sink, SinkInfo, SinkRun, SinkWriter

_DRIVERS: Final = {"postgresql": "psycopg", "sqlite": "pysqlite"}


def sql(
    url: str,
    *,
    table: str,
    schema: str | None = None,
    key: KeyNames = None,
    timestamp: str | None = None,
) -> Sink:
    """Write to a table of PostgreSQL or SQLite, exactly once. The table is created if it is missing.

    The rows of a table are upserted and deleted by key. Those of a stream are appended.

    Args:
        url: as SQLAlchemy spells it: `postgresql://user:password@host/shop`, `sqlite:///shop.db`.
        table, schema: names, taken as they are written. A schema is for PostgreSQL only.
        key: the name of the key's column, or one name for each part of the key. `()` leaves out the
            key of a stream.
        timestamp: the name of a column for each record's time.

    Raises:
        ConfigError: the URL is not valid or is of another database, or an extra is missing.
    """
    parsed = DatabaseUrl(url)
    if parsed.dialect not in _DRIVERS:
        raise ConfigError(f"fl.io.sql writes to PostgreSQL and SQLite, not to {parsed.dialect}")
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
    else:
        _check_sqlite(parsed, schema)
        require("sqlalchemy", extra="sql", needed_by="fl.io.sql")
    return _SqlSink(parsed, table, schema, key, timestamp)


def _check_sqlite(url: DatabaseUrl, schema: str | None) -> None:
    if url.path in ("", "/") or ":memory:" in url.path or url.query.get("mode") == "memory":
        raise ConfigError("a database in memory would lose its rows", hint="use sqlite:///shop.db")
    if schema is not None:
        raise ConfigError("SQLite has no schemas", hint="leave out schema=")


@dataclass(frozen=True, slots=True)
class _SqlSink:
    url: DatabaseUrl
    table: str
    schema: str | None
    key: KeyNames
    timestamp: str | None

    @property
    def info(self) -> SinkInfo:
        return SinkInfo(kind="sql", description=f"{self.table} in {self.url}")

    def open(self, run: SinkRun) -> AbstractContextManager[SinkWriter]:
        from .dialect import Dialect, Target
        from .writer import open_writer

        layout = layout_of(run, key=self.key, timestamp=self.timestamp)
        target = Target(self.table, self.schema, layout, run.is_table)
        dialect: Dialect
        if self.url.dialect == "postgresql":
            from .postgres import Postgres

            dialect = Postgres(target)
        else:
            from .sqlite import Sqlite

            dialect = Sqlite(target)
        return open_writer(self.url, target, dialect, run)
