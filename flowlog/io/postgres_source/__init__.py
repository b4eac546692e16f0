"""`fl.io.postgres`: a source that reads a table's rows, and then its changes.

`reading` leads through the steps. `catalog` describes the table. `setup` prepares the server and
cleans it up, with `publishing`, `ownership` and `slots`. `snapshot` and `pgoutput` give the cells of
rows as text, which `records` decodes. `continuity` and `partitions` find out whether changes were
missed. `progress` is what is stored, `diagnosis` has the checks that change nothing, and
`connection` talks to the server.
"""

from __future__ import annotations

import re
from collections.abc import Generator, Iterable, Mapping, Sequence
from dataclasses import dataclass
from types import GenericAlias
from typing import Any, Final

from flowlog.base.extras import require
from flowlog.errors import ConfigError
from flowlog.io.databases.urls import DatabaseUrl
from flowlog.schema.annotations import field_annotations
from flowlog.schema.model import DataType
from flowlog.streams.connectors.protocols import (
    Chunk,
    Diagnosis,
    OutsideResource,
    Source,
    SourceInfo,
    SourceRun,
)
from flowlog.streams.log_positions import LogProgress
from flowlog.streams.serdes.resolve import without_none
from flowlog.streams.serdes.typed_json import type_name

from .progress import log_progress

_SLOT: Final = re.compile("[a-z0-9_]{1,63}")


def postgres[V](
    url: str,
    *,
    table: str,
    value: type[V],
    schema: str | None = None,
    key: str | Sequence[str] | None = None,
    slot: str | None = None,
) -> Source[Any, V]:
    """Read a table of PostgreSQL: its rows, then each change exactly once, keyed by the primary key.

    The server needs `wal_level = logical`. The source creates a publication and a replication slot.
    If it reads columns of variable length, it also sets the table's replica identity to FULL,
    unless PostgreSQL would then refuse the table's updates.

    Args:
        url: as in `postgresql://user:password@host/shop`.
        table, schema: names, taken as they are written.
        value: a class whose fields are the columns to read.
        key: the field that is the primary key, or several, which make the key a tuple. Unless given,
            it is `id`, or else the first field.
        slot: the name of the slot and of the publication; `flowlog_APP_SOURCE` unless given.

    Raises:
        ConfigError: an argument is not valid, or the extra `postgres` is missing.
    """
    parsed = DatabaseUrl(url)
    fields = field_annotations(value)
    if parsed.dialect != "postgresql":
        raise ConfigError(f"fl.io.postgres cannot read {parsed}", hint="use postgresql://...")
    if not fields:
        raise ConfigError(
            f"{type_name(value)} has no fields to name the columns of {table}",
            hint="use a dataclass, a msgspec.Struct, a pydantic model or a TypedDict",
        )
    if key is None:
        key = "id" if "id" in fields else next(iter(fields))
    names = tuple(key) if isinstance(key, tuple | list) else (key,)
    if not names or not all(name in fields for name in names):
        raise ConfigError(
            f"key={key!r} does not name fields of {type_name(value)}",
            hint='name those of the primary key, as in key="id" or key=("shop", "number")',
        )
    if slot is not None and not _SLOT.fullmatch(slot):
        raise ConfigError(f"slot={slot!r} is not valid", hint="use up to 63 of a-z, 0-9 and _")
    require("psycopg", extra="postgres", needed_by="fl.io.postgres")
    parts = tuple(without_none(fields[name]) for name in names)
    key_type = parts[0] if len(parts) == 1 else GenericAlias(tuple, parts)
    return PostgresSource(parsed, table, schema, value, key_type, names, slot)


@dataclass(frozen=True, slots=True)
class PostgresSource:
    """The source that `postgres` returns."""

    url: DatabaseUrl
    table: str
    schema: str | None
    value_type: Any
    key_type: Any
    key_names: tuple[str, ...]
    slot: str | None

    @property
    def info(self) -> SourceInfo:
        description = f"{self.table} in {self.url}"
        return SourceInfo(
            description=description,
            value=self.value_type,
            key=self.key_type,
            has_snapshot=True,
            checks_values=True,
        )

    def read(self, run: SourceRun) -> Generator[Chunk[Any, Any]]:
        from .reading import read_table

        return read_table(self, run)

    def log_progress(self, positions: Mapping[str, Any]) -> LogProgress | None:
        """See `TransactionalSource`."""
        return log_progress(positions, self.url.address)

    def check_start(self, run: SourceRun) -> None:
        """See `CheckedSource`."""
        from .diagnosis import check_table

        check_table(self, run)

    def diagnose(self, run: SourceRun) -> Iterable[Diagnosis]:
        """See `DiagnosedConnector`."""
        from .diagnosis import diagnose

        return diagnose(self, run)

    def resources(self, run: SourceRun) -> Sequence[OutsideResource]:
        """See `RemovableConnector`."""
        from .setup import resources

        return resources(self, run)

    def data_type(self) -> DataType:
        """See `DescribedSource`."""
        from .reading import read_type

        return read_type(self)
