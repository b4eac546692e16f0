"""Checks the server, the table, the publication and the slot."""

from __future__ import annotations

import re
import zlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from psycopg.sql import Identifier

from flowlog.streams.connectors.protocols import ConnectorError

from .connection import Connection, one_row
from .progress import START_ANEW, Origin

_NAME_LENGTH_MAX: Final = 63
_TABLE: Final = """
SELECT oid, oid::regclass::text,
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
_MEMBERSHIP: Final = """
SELECT coalesce((SELECT oid FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid = %s), 0)
FROM pg_publication p JOIN pg_publication_tables t USING (pubname)
WHERE pubname = %s AND pubinsert AND pubupdate AND pubdelete AND pubtruncate
    AND to_jsonb(t) ->> 'rowfilter' IS NULL
    AND (schemaname, tablename) = (
        SELECT nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        WHERE c.oid = %s
    )
"""
_SLOT: Final = """
SELECT (confirmed_flush_lsn - '0/0')::bigint, wal_status = 'lost',
    plugin = 'pgoutput' AND database = current_database()
FROM pg_replication_slots WHERE slot_name = %s
"""


class Column(NamedTuple):
    """`type`: as SQL spells it, without the length of text."""

    name: str
    number: int
    type_oid: int
    type_modifier: int
    type: str
    may_be_large: bool
    collation: str | None


@dataclass(frozen=True, slots=True)
class Table:
    """`name` is quoted. `columns` are those to read, and `key` is in the order of its index."""

    oid: int
    name: str
    columns: Sequence[Column]
    key: Sequence[Column]

    @property
    def key_places(self) -> list[int]:
        """Where the key's columns are among `columns`."""
        return [self.columns.index(one) for one in self.key]


def slot_name(app: str, source: str) -> str:
    """The default name of the slot and the publication."""
    name = re.sub("[^a-z0-9]", "_", f"flowlog_{app}_{source}".lower())
    if len(name) <= _NAME_LENGTH_MAX:
        return name
    return f"{name[: _NAME_LENGTH_MAX - 8]}{zlib.crc32(name.encode()):08x}"


def check_server(connection: Connection) -> None:
    """Raises ConnectorError if it cannot do logical replication."""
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
    oid, name, is_plain, key = row
    if not is_plain:
        raise ConnectorError(
            f"{name} is not a plain table",
            hint="views, unlogged tables, and tables with partitions or children cannot be followed",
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
    found = {one[0]: Column(*one) for one in connection.execute(_COLUMNS, [oid])}
    for field in fields:
        if field not in found:
            raise ConnectorError(
                f"table {name} has no column {field!r}, or it is a generated one",
                hint="each field of value= must be a stored column",
            )
    return Table(oid, name, [found[one] for one in fields], [found[one] for one in key])


def origin_of(connection: Connection, table: Table, slot: str, system_id: str) -> Origin:
    """Raises ConnectorError unless the publication has all changes of the table."""
    if not (row := one_row(connection, _MEMBERSHIP, table.oid, slot, table.oid)):
        raise ConnectorError(
            f"publication {slot} is gone, or does not publish all changes of {table.name}",
            hint=START_ANEW,
        )
    columns = {one.name: (one.number, one.type) for one in table.columns}
    return Origin(system_id, table.oid, slot, row[0], tuple(one.name for one in table.key), columns)


def check_origin(table: Table, before: Origin, now: Origin) -> None:
    """Raises ConnectorError if the topic's records do not continue with this table's changes."""
    problems = [
        (now.system_id != before.system_id, "is on another server than the one that was read"),
        (now.table_oid != before.table_oid, "is not the table that was read"),
        (now.slot != before.slot, f"was read through the slot {before.slot}"),
        (now.membership != before.membership, f"was out of publication {now.slot} for a time"),
        (now.key != before.key, "has another primary key than before"),
    ]
    for name, column in now.columns.items():
        if (old := before.columns.get(name)) is None:
            problems.append((True, f"was read without its column {name!r}"))
        else:
            problems.append(
                (old[1] != column[1], f"has changed {name!r} from {old[1]} to {column[1]}")
            )
            problems.append((old != column, f"has replaced its column {name!r}"))
    for is_so, problem in problems:
        if is_so:
            raise ConnectorError(f"table {table.name} {problem}", hint=START_ANEW)


def slot_lsn(connection: Connection, slot: str) -> int | None:
    """From where the slot has the changes. None if there is no such slot.

    Raises:
        ConnectorError: it is of no use.
    """
    if not (row := one_row(connection, _SLOT, slot)):
        return None
    lsn, is_lost, is_ours = row
    if not is_ours:
        raise ConnectorError(
            f"slot {slot} belongs to another database or program", hint="choose another with slot="
        )
    if is_lost:
        raise ConnectorError(
            f"slot {slot} is lost: the server has removed changes that were not read yet",
            hint=f"raise max_slot_wal_keep_size; {START_ANEW}",
        )
    if lsn is None:
        raise ConnectionError(f"slot {slot} is still being created")
    return int(lsn)


def check_slot(connection: Connection, slot: str, needed_lsn: int) -> None:
    """Raises ConnectorError unless it has all changes from `needed_lsn` on.

    The server would start at a later place without a word.
    """
    lsn = slot_lsn(connection, slot)
    if lsn is None:
        raise ConnectorError(f"slot {slot} is gone, and with it changes", hint=START_ANEW)
    if one_row(connection, "SELECT pg_current_wal_insert_lsn() - '0/0'")[0] < needed_lsn:
        raise ConnectorError(
            "the server's log ends before the source's position: it has lost changes that were read,"
            " as in a restore or a failover",
            hint=START_ANEW,
        )
    if lsn > needed_lsn:
        raise ConnectorError(
            f"slot {slot} is past the source's position: it was created anew, or has another reader",
            hint=START_ANEW,
        )
