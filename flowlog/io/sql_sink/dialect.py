"""The interface that the SQL sink's writer needs of each kind of database.

It also has what the dialects share: the description of the target table, and helpers for SQL
statements.
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from sqlalchemy import Connection, Engine
from sqlalchemy.exc import DBAPIError

from flowlog.io.databases.urls import DatabaseUrl
from flowlog.io.error_classes import ErrorClass
from flowlog.io.writing.columns import Column, Layout
from flowlog.io.writing.target_rules import MARKED, TargetRules
from flowlog.streams.connectors.postponing import RowConflictError
from flowlog.streams.connectors.protocols import Diagnosis

Row = Sequence[Any]
Convert = Callable[[Any], Any]
"""Makes a value that is not None fit for its column. Raises ValueError if the column would change it."""
LOCK_WAIT_S: Final = 2
"""How long ALTER TABLE waits for its lock. Other users' queries queue up behind it meanwhile."""
_LOOKUPS_PER_QUERY: Final = 50
_IDS: Final = re.compile(r"\b(nextval|\w*uuid\w*|rand\w*)\(", re.IGNORECASE)
_CLOCKS: Final = re.compile(
    r"\b(current_(timestamp|date|time)|localtime(stamp)?)\b|[(,] ?'now'"
    r"|\b(now|sysdate|curdate|curtime|unixepoch|\w+_timestamp)\(",
    re.IGNORECASE,
)
"""The functions of sequences and random numbers, and those of clocks, in any of the databases."""
_OFFSET: Final = re.compile(r"\+|-\s*[\d(']|\binterval\b", re.IGNORECASE)


def quoted(name: str) -> str:
    """A name for a statement that goes directly to the driver."""
    return '"' + name.replace('"', '""') + '"'


def listed(names: Iterable[str]) -> str:
    """Names, quoted, with commas between them."""
    return ", ".join(map(quoted, names))


def generates_values(default: str) -> bool:
    """Whether a column's default gives each row an id, a random value or the time of its insertion.

    Any other time, such as a due date, is a first value that people may change.
    """
    return bool(_IDS.search(default) or (_CLOCKS.search(default) and not _OFFSET.search(default)))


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
    """A column as the database has it.

    is_required: NOT NULL, and without a default.
    default: an SQL expression for the value of a row that was inserted without one.
    is_generated: the database gives each new row a value of its own, such as an id or a time.
    is_computed: its values follow from the row's other columns.
    """

    name: str
    type: str
    is_required: bool
    default: str = "NULL"
    is_generated: bool = False
    is_computed: bool = False


class ForeignKey(NamedTuple):
    """A foreign key that refers to the sink's table.

    table, quoted: the name of the table that has it, plain and for a statement.
    columns, referred_columns: those of that table, and those of the sink's table.
    cascades: a DELETE in the sink's table deletes or changes the rows that refer to it.
    is_readable: the user can see all of those rows.
    is_own: it is the sink's table that has it.
    """

    table: str
    quoted: str
    columns: Sequence[str]
    referred_columns: Sequence[str]
    cascades: bool
    is_readable: bool
    is_own: bool


@dataclass(slots=True)
class TableChange:
    """The changes that a table needs before its rows are replaced. None of them drops a column.

    relaxed: these columns allow NULL from now on, and are otherwise left as they are.
    redefined: these columns get the type of a new column, allow NULL, and may lose their values.
    new_key: the new primary key, for which all rows are deleted. None if the key stays.
    """

    added: list[Column] = field(default_factory=list)
    relaxed: list[str] = field(default_factory=list)
    redefined: list[Column] = field(default_factory=list)
    old_key: Sequence[str] = ()
    new_key: Sequence[str] | None = None


def execute(connection: Connection, statement: str) -> Sequence[Row]:
    """Run a statement without parameters, in which a name may hold any character. Return its rows."""
    with closing(connection.connection.cursor()) as cursor:
        cursor.execute(statement)
        return cursor.fetchall() if cursor.description else ()


def where_equal(connection: Connection, start: str, names: Sequence[str]) -> str:
    """A statement for the rows in which these columns equal its parameters.

    `start` is its text before WHERE.
    """
    is_qmark = connection.dialect.paramstyle == "qmark"
    start, *columns = (
        text if is_qmark else text.replace("%", "%%") for text in (start, *map(quoted, names))
    )
    matches = (f"{column} = {'?' if is_qmark else '%s'}" for column in columns)
    return f"{start} WHERE {' AND '.join(matches)}"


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
    wanted: str,
) -> dict[int, Row]:
    """The SELECT list `wanted` of the row that has each of `values`, by position. The database compares."""
    query = where_equal(connection, f"{wanted} FROM {target.quoted}", by)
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

    rules: TargetRules = MARKED
    """The rules of the target. The writer sets them."""
    staged_targets: Sequence[Target] = ()
    """If its statements run in a staged output's long transaction, all the tables that are written in it."""
    has_row_locks = True
    """Whether other apps can write to the database while a transaction is open."""
    rolls_back_ddl = True
    only_reads = False
    """Whether its transactions change nothing, and so need not wait for other writers."""
    row_id_names: Sequence[str] = ()
    """The hidden columns that identify a row of a table without a primary key."""
    ignores_case = True
    """Whether two names of columns that differ only in case are the same."""

    @property
    def is_staging(self) -> bool:
        return bool(self.staged_targets)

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
    def begin_staging(self, connection: Connection) -> None:
        """Let the transaction be long and idle, and disturb readers as little as possible."""

    def commit_staged_output(self, connection: Connection) -> None:
        connection.commit()

    def end_staging_step(self, connection: Connection) -> None:
        """Check what a worker's commit would check, and end the settings that it would end."""
        return

    def check_staged_output(self, connection: Connection) -> None:
        """Check the constraints that have waited for the rows of all the staged output's tables."""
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

    def foreign_keys(self, connection: Connection) -> Sequence[ForeignKey]:
        """The foreign keys that refer to the target, if the connection enforces such keys."""
        return ()

    def referring_tables(self, connection: Connection) -> Sequence[str]:
        """The other tables with a foreign key to the target."""
        return sorted({key.table for key in self.foreign_keys(connection) if not key.is_own})

    def has_value(self, column: Found) -> str:
        """The condition that a row has a value in the column, which is not just its default."""
        condition = f"{quoted(column.name)} IS NOT NULL"
        if column.default == "NULL" or column.is_generated:
            return condition
        return f"({condition} AND {self.differs_from_default(column)})"

    @abstractmethod
    def differs_from_default(self, column: Found) -> str:
        """The condition that a column's value is not `Found.default`."""

    def emptying(self, column: Found) -> str:
        """The assignment by which an UPDATE gives a column its default, or else NULL."""
        return f"{quoted(column.name)} = DEFAULT"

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

    @abstractmethod
    def alter(self, connection: Connection, change: TableChange) -> None:
        """Carry out the change, and leave all else that belongs to the table."""

    def check_constraints_at_once(self, connection: Connection) -> None:
        """Have each statement check the constraints that would wait for the batch's end."""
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
