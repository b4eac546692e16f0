"""PostgreSQL source: the checks of a start that change nothing, for `flowlog doctor` and for a rebuild.

A worker may be reading, and moving the slot past the positions that these checks were given.

A source's *positions* are named values that say how far it has read the other system.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from flowlog.streams.connectors.protocols import (
    SNAPSHOT_POSITION,
    ConnectorError,
    Diagnosis,
    SourceRun,
)

from . import catalog, continuity, ownership, publishing, slots, snapshot
from .connection import Connection, ask_owner, connect, one_row, translated
from .progress import stored_in
from .records import rounded_columns
from .setup import SourceSetup, describe

if TYPE_CHECKING:
    from . import PostgresSource

_MAY_PUBLISH: Final = """
SELECT bool_and(pg_has_role(relowner, 'USAGE'))
    AND (%s OR has_database_privilege(current_database(), 'CREATE'))
FROM pg_class WHERE oid = ANY(%s::oid[])
"""
_HAS_STANDBY: Final = "SELECT 1 FROM pg_replication_slots WHERE slot_type = 'physical'"


def check_table(source: PostgresSource, run: SourceRun) -> None:
    """Raise what would stop the source; see `CheckedSource`."""
    for _ in diagnose(source, run):
        pass


def diagnose(source: PostgresSource, run: SourceRun) -> Iterator[Diagnosis]:
    """Check the server, the table and the slot. Raises what would stop the source."""
    with translated(source.url), connect(source.url) as connection:
        catalog.check_server(connection)
        server = continuity.identify(source.url)
        yield Diagnosis("ok", f"{source.url} allows logical replication")
        setup = SourceSetup(source, run, connection)
        table = describe(source, connection)
        yield Diagnosis("ok", f"table {table.name} has the primary key and the columns")
        for name in rounded_columns(connection, table, source.value_type):
            yield Diagnosis(
                "warning",
                f"column {name!r} can have more digits than its float field, which rounds them",
                "declare the field as a Decimal",
            )
        if run.positions:
            yield from _check_positions(setup, table, server)
        elif run.is_resync:
            setup.check_access(table)
        else:
            yield from _check_publishing(setup, table)
        yield from setup.strays()
        yield from _check_failover(connection)


def _check_positions(
    setup: SourceSetup, table: catalog.Table, server: continuity.ServerHistory
) -> Iterator[Diagnosis]:
    connection = setup.connection
    origin, progress = stored_in(setup.run.positions)
    continuity.check_log(connection, server, origin, progress)
    slots.existing_lsn(connection, origin.slot)
    continuity.check_origin(connection, table, origin, progress.empty_partitions)
    if SNAPSHOT_POSITION not in setup.run.positions:
        snapshot.check_rights(connection, table)
    held_bytes = slots.held_bytes(connection, [origin.slot])
    yield Diagnosis(
        "ok", f"slot {origin.slot} holds {held_bytes / 1e6:,.1f} MB of the server's log"
    )
    if refusal := publishing.why_writes_fail(connection, table):
        yield Diagnosis("failed", refusal)
    if origin.slot != setup.slot:
        yield from _check_publishing(setup, table)


def _check_publishing(setup: SourceSetup, table: catalog.Table) -> Iterator[Diagnosis]:
    plan = setup.plan(table)
    if plan.statements:
        exists = ownership.has_publication(setup.connection, setup.slot)
        if not one_row(setup.connection, _MAY_PUBLISH, exists, [table.oid, *table.leaves])[0]:
            raise ConnectorError(
                f"the user may not publish {table.name}", hint=ask_owner(plan.statements)
            )
    yield Diagnosis("ok", f"the source can read {table.name} through the slot {setup.slot}")
    yield from (Diagnosis("warning", warning) for warning in plan.warnings)


def _check_failover(connection: Connection) -> Iterator[Diagnosis]:
    if one_row(connection, _HAS_STANDBY) and not slots.waits_for_standbys(connection):
        yield Diagnosis(
            "warning",
            "the server has a slot for a standby, but the source may need a resync after a failover",
            "on PostgreSQL 17 or later, set synchronized_standby_slots on the primary, and"
            " sync_replication_slots on the standby",
        )
