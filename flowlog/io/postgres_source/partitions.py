"""PostgreSQL source: follows a table's new partitions, and detects those that were attached with rows.

It also finds the empty partitions, which can be dropped without a loss.

PostgreSQL sends nothing for the rows that a table has when it is attached, and its catalog does not
say whether there were any. So the source counts a new partition's rows under a snapshot. The inserts
and deletes which that snapshot sees must add up to the count.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import psycopg
from psycopg.sql import Literal

from flowlog.streams.connectors.protocols import ConnectorError, MissedChangesError

from . import publishing
from .catalog import Table, TablePartition
from .connection import Chunks, Command, Connection, connect, one_row
from .progress import Progress, Range, RowCount
from .setup import SourceSetup

log: Final = logging.getLogger("flowlog.streams.connectors")

_HAS_WRITER: Final = (
    "SELECT 1 FROM pg_locks WHERE relation = %s::regclass AND mode = 'RowExclusiveLock'"
)


def admit(
    setup: SourceSetup, table: Table, added: Sequence[TablePartition], slot: str, progress: Progress
) -> Chunks:
    """Set the replica identity of the added partitions, and put their counts into `progress`."""
    table = table.with_only(added)
    with connect(setup.source.url) as connection:
        try:
            publishing.plan(connection, table, slot, setup.owner).apply(connection)
        except ConnectorError as error:  # The decoder stops at a change that needs the identity.
            log.warning("a new partition keeps its replica identity: %s; %s", error, error.hint)
        for oid, name in table.leaves.items():
            # The user may have rights on the parent alone. The bounds spare the other partitions.
            (bounds,) = one_row(connection, "SELECT pg_get_partition_constraintdef(%s)", oid)
            command = Command(
                connection,
                "SELECT pg_current_snapshot(), pg_current_wal_insert_lsn() - '0/0', count(*)"
                f" FROM {table.name} WHERE tableoid = '{oid}' AND {bounds or 'true'}",
            )
            yield from command.wait_for_result()
            snapshot, lsn, rows = command.first_row
            progress.new_partitions[oid] = RowCount(
                name, Range.of_snapshot(snapshot), int(lsn), int(rows)
            )
            log.info("following the new partition %s of %s", name, table.name)
        # This commit moves the log of an idle server past the counts.
        connection.execute("SELECT pg_current_xact_id()")


def find_empty(connection: Connection, partitions: Sequence[TablePartition]) -> set[int]:
    """The oids of the leaves without rows. A leaf that cannot be read at once is left out."""
    empty_oids: set[int] = set()
    for name in (partition.name for partition in partitions if partition.is_leaf):
        oid = f"{Literal(name).as_string()}::regclass::oid"
        with suppress(psycopg.DatabaseError), connection.transaction():
            connection.execute("SET LOCAL statement_timeout = '100ms'")
            # A commit can be decoded before queries see it. Until then, it holds its lock.
            if not one_row(connection, _HAS_WRITER, name):
                empty_oids.update(
                    one_row(connection, f"SELECT {oid} WHERE NOT EXISTS (SELECT FROM {name})")
                )
    return empty_oids


def check_counts(table: Table, progress: Progress) -> None:
    """Forget the counts that have come out right. Raises MissedChangesError for one that has not."""
    for oid, count in list(progress.new_partitions.items()):
        if progress.lsn < count.lsn:
            continue
        if count.unexplained:
            raise MissedChangesError(
                f"partition {count.name} was attached to {table.name} with rows, which PostgreSQL does not send"
            )
        del progress.new_partitions[oid]
