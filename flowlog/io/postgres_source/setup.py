"""PostgreSQL source: checks, creates and removes its replication slot and publication."""

from __future__ import annotations

import logging
from collections.abc import Callable, Generator
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import psycopg

from flowlog.schema.annotations import field_annotations
from flowlog.streams.connectors.protocols import (
    Chunk,
    ConnectorError,
    Diagnosis,
    MissedChangesError,
    OutsideResource,
    SourceRun,
)

from . import catalog, continuity, ownership, publishing, slots, snapshot
from .catalog import Table
from .connection import Connection, alter, connect, translated
from .progress import Origin, stored_in

if TYPE_CHECKING:
    from . import PostgresSource

log: Final = logging.getLogger("flowlog.streams.connectors")


def describe(source: PostgresSource, connection: Connection) -> Table:
    """The source's table, as it is now."""
    path = [source.schema, source.table] if source.schema else [source.table]
    fields = list(field_annotations(source.value_type))
    return catalog.describe(connection, path, fields, source.key_names)


def resources(source: PostgresSource, run: SourceRun) -> list[OutsideResource]:
    """The slots and publications that can be removed. The table may be gone."""

    def remove(action: Callable[[Connection, str], None], name: str) -> None:
        with translated(source.url), connect(source.url) as connection:
            action(connection, name)

    removable = []
    with translated(source.url), connect(source.url) as connection:
        setup = SourceSetup(source, run, connection)
        notes = ownership.notes(connection)
        for name in setup.slot_names:
            if slots.exists(connection, name) and not setup.other_owner(name):
                what = f'the replication slot "{name}"'
                removable.append(OutsideResource(what, partial(remove, slots.drop, name)))
            if setup.owns_publication(name):
                what = f'the publication "{name}"'
                if name in notes and notes[name].identities:
                    what += ", and REPLICA IDENTITY FULL unless another publication has the table"
                removable.append(OutsideResource(what, partial(remove, ownership.withdraw, name)))
    return removable


class SourceSetup:
    """The manager of one source's slot and publication, which have the same name.

    slot: the name in the configuration. slot_names: that name, and those in the positions.
    """

    def __init__(self, source: PostgresSource, run: SourceRun, connection: Connection) -> None:
        self.source = source
        self.run = run
        self.connection = connection
        self.owner = f"{run.app}/{run.name}"
        self._default_name = slots.default_name(run.app, run.name)
        self.slot = source.slot or self._default_name
        self.slot_names = [self.slot]
        if run.positions:
            origin, _ = stored_in(run.positions)
            self.slot_names += sorted({origin.slot, origin.retired_slot} - {self.slot, ""})

    def other_owner(self, name: str) -> str:
        """The other source that has created this publication, or else an empty string."""
        note = ownership.notes(self.connection).get(name)
        return note.owner if note and note.owner != self.owner else ""

    def owns_publication(self, name: str) -> bool:
        """Whether the publication exists and is for this source alone.

        Without a note of its owner, that takes the default name.
        """
        note = ownership.notes(self.connection).get(name)
        return (
            (note.owner == self.owner if note else name == self._default_name)
            and ownership.has_publication(self.connection, name)
            and not ownership.is_shared(self.connection, name)
        )

    def strays(self) -> list[Diagnosis]:
        """Idle slots of a source with this name. They may belong to another deployment of the app."""
        query = "SELECT slot_name::text FROM pg_replication_slots WHERE NOT active"
        return [
            Diagnosis(
                "warning",
                f"slot {name} was also created for {self.owner}, and holds the server's log",
                f"unless another deployment uses it, run: SELECT pg_drop_replication_slot('{name}');"
                f' DROP PUBLICATION "{name}"',
            )
            for (name,) in self.connection.execute(query)
            if name not in self.slot_names and self.owns_publication(name)
        ]

    def plan(self, table: Table) -> publishing.PublishingPlan:
        """Plan the publishing, without changing anything. Raise each refusal that can be foreseen."""
        connection = self.connection
        slot = self.slot
        self.check_access(table)
        if slots.slot_lsn(connection, slot) is None:
            slots.check_room(connection)
        if self._has_unsuitable_publication(table):
            problem = f"publication {slot} {continuity.why_unsuitable(table)}"
            if self.owns_publication(slot):
                raise MissedChangesError(problem)
            raise ConnectorError(problem, hint="correct or drop it, or choose another with slot=")
        return publishing.plan(connection, table, slot, self.owner)

    def check_access(self, table: Table) -> None:
        """Raises ConnectorError if the source may not read the table, or not use the slot."""
        snapshot.check_rights(self.connection, table)
        if other := self.other_owner(self.slot):
            raise ConnectorError(
                f"the slot and the publication {self.slot} belong to the source {other}",
                hint="choose another name with slot=, or drop both if that source is gone",
            )

    def prepare(
        self, table: Table, server: continuity.ServerHistory
    ) -> Generator[Chunk[Any, Any], None, Origin]:
        """Publish the table and create the slot. If the slot is refused, undo the publishing."""
        connection = self.connection
        plan = self.plan(table)
        with connect(self.source.url, replication="database") as replication:
            plan.apply(connection)
            try:
                origin = continuity.origin_of(connection, table, self.slot, server.system_id)
                if not slots.exists(connection, self.slot):
                    yield from slots.create(replication, self.slot)
            except psycopg.Error, ConnectorError:
                if not slots.exists(connection, self.slot):  # Else a successor has created it.
                    alter(connection, plan.undo)
                raise
        yield from snapshot.wait_for_older_transactions(connection, self.run.wait)
        return origin

    def clear_for_resync(self, table: Table) -> None:
        """Drop the slot. A publication that still suits stays, because the user may not own it."""
        self.check_access(table)
        slots.drop(self.connection, self.slot)
        if self.owns_publication(self.slot) and self._has_unsuitable_publication(table):
            ownership.withdraw(self.connection, self.slot)

    def retire(self, name: str) -> None:
        """Drop a slot that the source needs no longer, and its publication if the source may."""
        slots.drop(self.connection, name)
        if not self.owns_publication(name):
            log.info("publication %s stays, because others may use it", name)
            return
        try:
            ownership.withdraw(self.connection, name)
        except ConnectorError as error:
            log.warning("publication %s stays: %s; %s", name, error, error.hint)

    def _has_unsuitable_publication(self, table: Table) -> bool:
        exists = ownership.has_publication(self.connection, self.slot)
        return exists and continuity.publication_of(self.connection, table, self.slot) is None
