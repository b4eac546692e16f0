"""What the writer needs of each kind of database."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple, Protocol

from sqlalchemy import Connection, Engine

from flowlog.io.columns import Column, Layout
from flowlog.io.sql_urls import DatabaseUrl
from flowlog.schema.model import DataType

Row = Sequence[Any]
Convert = Callable[[Any], Any]
"""Makes a value that is not None fit for its column. Raises ValueError if the column would change it."""
Blame = Literal["row", "setup", "passing"]


def quoted(name: str) -> str:
    """A name for a statement that goes directly to the driver."""
    return '"' + name.replace('"', '""') + '"'


def listed(names: Iterable[str]) -> str:
    """Names, quoted, with commas between them."""
    return ", ".join(map(quoted, names))


@dataclass(frozen=True, slots=True)
class Target:
    """The table that a sink writes. `is_keyed`: rows are upserted and deleted, not appended."""

    name: str
    schema: str | None
    layout: Layout
    is_keyed: bool

    @property
    def quoted(self) -> str:
        return f"{quoted(self.schema)}.{quoted(self.name)}" if self.schema else quoted(self.name)

    @property
    def names(self) -> list[str]:
        return [column.name for column in self.layout.columns]

    @property
    def key_names(self) -> list[str]:
        return self.names[: self.layout.key_count]

    @property
    def on_conflict(self) -> str:
        """The clause that makes an INSERT an upsert."""
        others = map(quoted, self.names[self.layout.key_count :])
        changes = ", ".join(f"{name} = excluded.{name}" for name in others)
        action = f"UPDATE SET {changes}" if changes else "NOTHING"
        return f"ON CONFLICT ({listed(self.key_names)}) DO {action}"


class Found(NamedTuple):
    """A column as the database has it. `is_required`: NOT NULL, and without a default."""

    name: str
    type: str
    is_required: bool


class Dialect(Protocol):
    """The methods that take a connection run within its transaction."""

    def column_type(self, described: DataType) -> str:
        """For a new table."""

    def engine(self, url: DatabaseUrl) -> Engine:
        """It does not connect yet."""

    def begin_creating(self, connection: Connection) -> None:
        """Make other workers wait, so that only one creates the tables."""

    def columns(self, connection: Connection) -> Sequence[Found]:
        """They cannot change until the transaction ends. Empty if there is no such table."""

    def converter(self, column: Column, column_type: str, to_utc: Convert) -> Convert | None:
        """None if values go in as they are. `to_utc` is for instants; see `schema.clock_times`.

        Raises:
            TypeError: the type cannot hold the column's values.
        """

    def write(self, connection: Connection, rows: Sequence[Row], deleted: Sequence[Row]) -> None:
        """Delete keys, then insert or upsert rows. In a keyed table, no key comes twice."""

    def blame(self, error: BaseException) -> Blame | None:
        """What caused an error of the driver. None if it is not the driver's."""
