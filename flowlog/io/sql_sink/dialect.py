"""The interface that the SQL sink's writer needs of each kind of database.

It also has what the dialects share: the description of the target table, and helpers for SQL
statements.
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from sqlalchemy import Connection, Engine
from sqlalchemy.exc import DBAPIError

from flowlog.io.databases.urls import DatabaseUrl
from flowlog.io.error_classes import ErrorClass
from flowlog.io.writing.columns import Column, Layout
from flowlog.streams.connectors.postponing import RowConflictError
from flowlog.streams.connectors.protocols import Diagnosis

Row = Sequence[Any]
Convert = Callable[[Any], Any]
"""Makes a value that is not None fit for its column. Raises ValueError if the column would change it."""
LOCK_WAIT_S: Final = 2
"""How long ALTER TABLE waits for its lock. Other users' queries queue up behind it meanwhile."""
_LOOKUPS_PER_QUERY: Final = 50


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
    adds_columns: bool

    @property
    def quoted(self) -> str:
        return self.in_schema(self.name)

    def in_schema(self, table: str) -> str:
        return f"{quoted(self.schema)}.{quoted(table)}" if self.schema else quoted(table)

    @property
    def names(self) -> list[str]:
        return [column.name for column in self.layout.columns]

    @property
    def key_names(self) -> list[str]:
        return self.names[: self.layout.key_count]

    @property
    def value_names(self) -> list[str]:
        return self.names[self.layout.key_count :]

    @property
    def on_conflict(self) -> str:
        """The clause that makes an INSERT an upsert."""
        others = map(quoted, self.value_names)
        changes = ", ".join(f"{name} = excluded.{name}" for name in others)
        action = f"UPDATE SET {changes}" if changes else "NOTHING"
        return f"ON CONFLICT ({listed(self.key_names)}) DO {action}"

    def is_key_index(self, index: UniqueIndex) -> bool:
        return index.is_plain and set(index.columns) == set(self.key_names)

    def other_indexes(self, indexes: Iterable[UniqueIndex]) -> list[UniqueIndex]:
        return [index for index in indexes if not self.is_key_index(index)]

    def names_in(self, expression: str) -> list[str]:
        """The columns that the text of an index seems to use."""
        return [name for name in self.names if re.search(rf"\b{re.escape(name)}\b", expression)]


class UniqueIndex(NamedTuple):
    """A unique index of the table. `is_plain`: it compares whole columns, and in all rows."""

    columns: Sequence[str]
    is_plain: bool


class Found(NamedTuple):
    """A column as the database has it. `is_required`: NOT NULL, and without a default."""

    name: str
    type: str
    is_required: bool


@dataclass(slots=True)
class TableChange:
    """The changes that a table needs before its rows are replaced.

    redefined: these columns get the type of a new column, allow NULL, and may lose their values.
    new_key: the new primary key, for which all rows are deleted. None if the key stays.
    """

    added: list[Column] = field(default_factory=list)
    dropped: list[str] = field(default_factory=list)
    redefined: list[Column] = field(default_factory=list)
    old_key: Sequence[str] = ()
    new_key: Sequence[str] | None = None


def execute(connection: Connection, statement: str) -> Sequence[Row]:
    """Run a statement without parameters, in which a name may hold any character. Return its rows."""
    with closing(connection.connection.cursor()) as cursor:
        cursor.execute(statement)
        return cursor.fetchall() if cursor.description else ()


def matching(connection: Connection, target: Target, names: Sequence[str]) -> str:
    """What follows FROM to name the rows in which these columns equal the statement's parameters."""
    marker = "?" if connection.dialect.paramstyle == "qmark" else "%s"
    matches = (f"{_escaped(connection, quoted(name))} = {marker}" for name in names)
    return f"{_escaped(connection, target.quoted)} WHERE {' AND '.join(matches)}"


def _escaped(connection: Connection, text: str) -> str:
    return text if connection.dialect.paramstyle == "qmark" else text.replace("%", "%%")


def key_collision(stored: Row, exact: str) -> RowConflictError:
    """The error for a key that only the database finds equal to a stored key.

    `exact` tells them apart.
    """
    return RowConflictError(
        f"the table's collation takes this key for the key {stored!r} of another row; give"
        f" the key's columns {exact}"
    )


def look_up(
    connection: Connection,
    target: Target,
    by: Sequence[str],
    values: Sequence[Row],
    wanted: Sequence[str],
) -> dict[int, Row]:
    """The wanted columns of the row that has each of `values`, by position. The database compares."""
    query = f"{_escaped(connection, listed(wanted))} FROM {matching(connection, target, by)}"
    rows: dict[int, Row] = {}
    with closing(connection.connection.cursor()) as cursor:
        for start in range(0, len(values), _LOOKUPS_PER_QUERY):
            batch = values[start : start + _LOOKUPS_PER_QUERY]
            union = " UNION ALL ".join(
                f"SELECT {position}, {query}" for position in range(len(batch))
            )
            cursor.execute(union, [part for lookup in batch for part in lookup])
            rows |= {start + row[0]: row[1:] for row in cursor.fetchall()}
    return rows


class Dialect(ABC):
    """The operations that differ between the kinds of database.

    The methods that take a connection run within its transaction.
    """

    is_legacy = False
    """Whether the release 02b56778 has written the target. The writer sets it."""
    is_draft = False
    """Whether its statements run in a draft's transaction, which stays open for many batches."""
    has_row_locks = True
    """Whether other apps can write to the database while a transaction is open."""
    rolls_back_ddl = True
    only_reads = False
    """Whether its transactions change nothing, and so need not wait for other writers."""
    row_id_names: Sequence[str] = ()
    """The hidden columns that identify a row of a table without a primary key."""
    default_value = "DEFAULT"
    """What an UPDATE assigns to empty a column."""

    @abstractmethod
    def column_type(self, column: Column) -> str:
        """The SQL type for a new column."""

    def definition(self, column: Column) -> str:
        """The name and type of a new column that allows NULL."""
        return f"{quoted(column.name)} {self.column_type(column)}"

    def adding_statement(self, target: Target, column: Column) -> str:
        return f"ALTER TABLE {target.quoted} ADD COLUMN {self.definition(column)}"

    @abstractmethod
    def engine(self, url: DatabaseUrl) -> Engine:
        """Create the engine, without connecting yet."""

    def identity(self, url: DatabaseUrl) -> str:
        """A text that is equal for URLs that can share a connection. It may hold a password."""
        return url.with_scheme(type(self).__name__)

    def has_database(self, url: DatabaseUrl) -> bool:
        """Whether the database exists. False if connecting would create it."""
        return True

    @abstractmethod
    def begin_creating(self, connection: Connection) -> None:
        """Make other workers wait, so that only one creates the tables."""

    @abstractmethod
    def begin_draft(self, connection: Connection) -> None:
        """Let the transaction be long and idle, and disturb readers as little as possible."""

    def commit_draft(self, connection: Connection) -> None:
        connection.commit()

    def end_draft_step(self, connection: Connection) -> None:
        """Check what a commit would check, and end the settings that it would end."""
        return

    @abstractmethod
    def limit_lock_wait(self, connection: Connection) -> None:
        """Let statements wait for a lock for at most `LOCK_WAIT_S`."""

    @abstractmethod
    def columns(self, connection: Connection) -> Sequence[Found]:
        """The table's columns.

        They cannot change until the transaction ends. Empty if there is no such table.
        """

    @abstractmethod
    def unique_indexes(self, connection: Connection) -> Sequence[UniqueIndex]:
        """The table's unique indexes, with its primary key."""

    def referring_tables(
        self, connection: Connection, *, only_cascading: bool = False
    ) -> Sequence[str]:
        """The other tables with a foreign key to the target, if the connection enforces such keys.

        `only_cascading`: only those in which a DELETE in the target deletes or changes rows.
        """
        return ()

    @abstractmethod
    def converter(self, column: Column, column_type: str, to_utc: Convert) -> Convert | None:
        """The conversion of values for a column of this type; None if they go in as they are.

        `to_utc` is for instants; see `schema.clock_times`.

        Raises:
            TypeError: the type cannot hold the column's values.
        """

    @abstractmethod
    def retiring_statement(self, column: Found) -> str:
        """What a user runs so that rows need no value for a NOT NULL column."""

    @abstractmethod
    def write(self, connection: Connection, rows: Sequence[Row], deleted: Sequence[Row]) -> None:
        """Delete keys, then insert or upsert rows in order. In a keyed table, no key comes twice.

        Raises:
            BadRowError, ConnectorError: a change had no effect.
        """

    def comparable(self, names: Sequence[str]) -> str:
        """A SELECT list whose values Python can hash, and which `write` takes back unchanged."""
        return listed(names)

    def as_comparable(self, connection: Connection, rows: Sequence[Row]) -> Sequence[Row]:
        """The rows as `comparable` would give them once they are stored."""
        return rows

    def same_form(self, row: Row) -> Row:
        """A hashable form that is equal for a row of `as_comparable` and for its stored copy."""
        return tuple(bytes(value) if isinstance(value, bytearray) else value for value in row)

    @abstractmethod
    def stored_keys(self, connection: Connection, keys: Sequence[Row]) -> set[Row]:
        """Return the given keys that the table has, in the form that `comparable` gives them.

        Call it after `columns`. A stored key that only a collation finds equal does not count.
        """

    def created_columns(self, connection: Connection) -> Collection[str]:
        """The columns with which a sink has created the table, if the database shows that."""
        return ()

    @abstractmethod
    def used_columns(self, connection: Connection) -> Collection[str]:
        """The columns that cannot be dropped without an index or the like, except the primary key."""

    @abstractmethod
    def alter(self, connection: Connection, change: TableChange) -> None:
        """Carry out the change, and leave all else that belongs to the table."""

    def check_constraints_at_once(self, connection: Connection) -> None:
        """Have each statement check the constraints that would wait for the commit."""
        return

    @abstractmethod
    def class_of(self, error: BaseException) -> ErrorClass | None:
        """What to do about an error. None if the error is not the driver's."""

    @abstractmethod
    def is_conflict(self, error: BaseException) -> bool:
        """Whether the error says that another row has a unique value."""

    def is_denial(self, error: BaseException | None) -> bool:
        """Whether the error says that the user lacks a right."""
        return False

    def surviving_errors(self, connection: Connection) -> AbstractContextManager[Any]:
        """A block after whose errors the transaction can go on."""
        return connection.begin_nested()

    @contextmanager
    def unless_denied(self, connection: Connection) -> Iterator[None]:
        """Leave the block without an error if the user lacks a right."""
        try:
            with self.surviving_errors(connection):
                yield
        except DBAPIError as error:
            if not self.is_denial(error.orig):
                raise

    @abstractmethod
    def has_right(self, connection: Connection, table: str, right: str) -> bool:
        """Whether the user has a right on the table.

        `right`: SELECT, INSERT, UPDATE, DELETE, ALTER, or CREATE for a missing table.
        """

    def diagnose(self, connection: Connection) -> Iterable[Diagnosis]:
        """Problems that only this kind of database has. It is called after `columns`."""
        return ()
