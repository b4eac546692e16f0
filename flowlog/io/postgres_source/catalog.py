"""PostgreSQL source: checks the server, and describes the table."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from psycopg.sql import Identifier

from flowlog.streams.connectors.protocols import ConnectorError

from .connection import Connection, one_row

_TABLE: Final = """
SELECT oid, oid::regclass::text, relkind = 'p',
    relkind = 'r' AND relpersistence = 'p'
        AND NOT EXISTS (SELECT FROM pg_inherits WHERE inhparent = pg_class.oid),
    ARRAY(
        SELECT attname::text FROM pg_index JOIN pg_attribute ON attrelid = indrelid
        JOIN unnest(indkey) WITH ORDINALITY AS part (number, place) ON attnum = number
        WHERE indrelid = pg_class.oid AND indisprimary AND indimmediate AND place <= indnkeyatts
        ORDER BY place
    )
FROM pg_class WHERE oid = to_regclass(%s)
"""
_COLUMNS: Final = """
SELECT attname::text, attnum, atttypid, atttypmod,
    format_type(atttypid, CASE WHEN typcategory = 'S' THEN -1 ELSE atttypmod END),
    attlen = -1,
    nullif(attcollation, 0)::regcollation::text
FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
WHERE attrelid = %s AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
"""
_PARTITIONS: Final = """
WITH RECURSIVE tree AS (
    SELECT inhrelid, xmin FROM pg_inherits WHERE inhparent = %s
    UNION ALL SELECT i.inhrelid, i.xmin FROM pg_inherits i JOIN tree ON inhparent = tree.inhrelid
)
SELECT oid, oid::regclass::text, tree.xmin::text, relkind <> 'p', relpersistence = 'p'
FROM tree JOIN pg_class ON oid = inhrelid ORDER BY inhrelid
"""
"""`pg_partition_tree` would wait for a lock on each partition."""


class TablePartition(NamedTuple):
    """A partition of the table. `attached_by` is the id of a transaction. Only a leaf has rows."""

    oid: int
    name: str
    attached_by: str
    is_leaf: bool
    is_logged: bool


class Column(NamedTuple):
    """A column of the table. `type` is as SQL spells it, without the length of text."""

    name: str
    number: int
    type_oid: int
    type_modifier: int
    type: str
    may_be_large: bool
    collation: str | None


@dataclass(frozen=True, slots=True)
class Table:
    """The source's table, as the catalog describes it.

    `name` is quoted. `columns` are those to read, and `key` is in the order of its index.
    """

    oid: int
    name: str
    columns: Sequence[Column]
    key: Sequence[Column]
    is_partitioned: bool
    partitions: Sequence[TablePartition]

    @property
    def leaves(self) -> dict[int, str]:
        """The names of the tables that hold the rows, by oid."""
        if self.is_partitioned:
            return {
                partition.oid: partition.name for partition in self.partitions if partition.is_leaf
            }
        return {self.oid: self.name}

    @property
    def key_places(self) -> list[int]:
        """Where the key's columns are among `columns`."""
        return [self.columns.index(column) for column in self.key]

    def with_only(self, partitions: Sequence[TablePartition]) -> Table:
        """The same table, for work on some of its partitions."""
        return replace(self, partitions=partitions)


def check_server(connection: Connection) -> None:
    """Raises ConnectorError if the server cannot do logical replication."""
    if connection.info.server_version < 130_000:
        raise ConnectorError("fl.io.postgres needs PostgreSQL 13 or later")
    level, is_standby = one_row(
        connection, "SELECT current_setting('wal_level'), pg_is_in_recovery()"
    )
    if level != "logical":
        raise ConnectorError(
            f"the server's wal_level is {level}, but reading changes needs logical",
            hint="run ALTER SYSTEM SET wal_level = logical, and restart the server",
        )
    if is_standby:
        raise ConnectionError("the server is a standby, but the source needs the primary")


def describe(
    connection: Connection, path: Sequence[str], fields: Sequence[str], key_names: Sequence[str]
) -> Table:
    """The table at `path`, which is its name with or without a schema.

    Raises:
        ConnectorError: it is missing, cannot be followed, or lacks a column or the key.
    """
    wanted = Identifier(*path).as_string(connection)
    if not (row := one_row(connection, _TABLE, wanted)):
        raise ConnectorError(f"there is no table {wanted}", hint="a schema goes into schema=")
    oid, name, is_partitioned, is_plain, key = row
    if not (is_plain or is_partitioned):
        raise ConnectorError(
            f"{name} is not a plain table",
            hint="views, unlogged tables, and tables that others inherit from cannot be followed",
        )
    if not key:
        raise ConnectorError(
            f"table {name} needs a primary key that is not deferrable",
            hint="if the table is in a publication, PostgreSQL may refuse updates until it has one",
        )
    if sorted(key) != sorted(key_names):
        raise ConnectorError(
            f"the primary key of {name} is ({', '.join(key)}), not ({', '.join(key_names)})",
            hint=f"pass key={key[0] if len(key) == 1 else tuple(key)!r}, and have such fields",
        )
    by_name = {cells[0]: Column(*cells) for cells in connection.execute(_COLUMNS, [oid])}
    for field in fields:
        if field not in by_name:
            raise ConnectorError(
                f"table {name} has no column {field!r}, or it is a generated one",
                hint="each field of value= must be a stored column",
            )
    partitions = [TablePartition(*cells) for cells in connection.execute(_PARTITIONS, [oid])]
    for partition in partitions:
        if partition.is_leaf and not partition.is_logged:
            raise ConnectorError(
                f"partition {partition.name} of {name} is unlogged, so its changes cannot be read",
                hint=f"run ALTER TABLE {partition.name} SET LOGGED",
            )
    columns = [by_name[field] for field in fields]
    return Table(oid, name, columns, [by_name[field] for field in key], is_partitioned, partitions)
