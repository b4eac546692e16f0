"""`fl.io.iceberg`: its arguments. The other modules are imported when the sink is opened."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, field

from flowlog.base.extras import require
from flowlog.errors import ConfigError
from flowlog.io.writing.arrow_options import ColumnOptions, Decimals, sink_info
from flowlog.io.writing.columns import KeyNames
from flowlog.streams.connectors.protocols import Diagnosis, Sink, SinkInfo, SinkRun, SinkWriter
from flowlog.streams.durations import Duration


def iceberg(
    catalog: str,
    table: str,
    *,
    properties: Mapping[str, str] | None = None,
    max_rows: int = 100_000,
    max_age: Duration = "1m",
    key: KeyNames = None,
    timestamp: str | None = None,
    decimals: Decimals | None = None,
) -> Sink:
    """Write to an Iceberg table, exactly once. The table is created if it is missing.

    The rows of a table are upserted and deleted by key. Those of a stream are appended.

    Args:
        catalog: its name. pyiceberg looks it up in `.pyiceberg.yaml` and the environment.
        table: `namespace.name`.
        properties: the catalog's, such as `uri` and `warehouse`. They override pyiceberg's files.
        max_rows, max_age: a partition commits when so many rows wait, or one has waited so long.
        key: the name of the key's column, or one name for each part of the key. `()` leaves out the
            key of a stream.
        timestamp: the name of a column for each record's time.
        decimals: by column of a new table, its digits in all and after the point. The default is
            `(38, 18)`.

    Raises:
        ConfigError: an argument is not valid, or the extra is missing.
    """
    if not isinstance(catalog, str) or not catalog or ":" in catalog:
        raise ConfigError(
            "fl.io.iceberg needs the name of a catalog",
            hint='as in fl.io.iceberg("lake", "shop.sales", properties={"uri": ...})',
        )
    if "." not in table or not all(table.split(".")):
        raise ConfigError(f"table {table!r} is not namespace.name", hint="as in shop.sales")
    for module in "pyiceberg", "pyarrow":
        require(module, extra="iceberg", needed_by="fl.io.iceberg")
    info = sink_info("iceberg", f"{table} in catalog {catalog}", max_rows, max_age)
    columns = ColumnOptions(key, timestamp, dict(decimals or {}))
    return _IcebergSink(info, columns, catalog, table, dict(properties or {}))


@dataclass(frozen=True, slots=True)
class _IcebergSink:
    """The sink that `iceberg` returns."""

    info: SinkInfo
    columns: ColumnOptions
    catalog: str
    table: str
    properties: Mapping[str, str] = field(repr=False)

    @contextmanager
    def open(self, run: SinkRun) -> Iterator[SinkWriter]:
        from .catalog import Connection
        from .writer import IcebergWriter

        with closing(Connection(self.catalog, self.properties)) as connection:
            yield IcebergWriter(connection, self.table, run, self.columns)

    def diagnose(self, run: SinkRun) -> Iterator[Diagnosis]:
        from .diagnosis import diagnose_table

        return diagnose_table(self.catalog, self.properties, self.table, run, self.columns)
