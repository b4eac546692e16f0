"""PostgreSQL source: sets a table's replica identity and creates its publication, without making
its writes fail.

PostgreSQL accepts any combination of identity and publications, and then refuses each UPDATE and
DELETE if a publication leaves out a column of the identity. A row filter may only use columns of
the identity, so the source never narrows one.

Without `FULL`, an update leaves out large values. The source does not look such a value up, because
it may be newer than the change: the record could be a row that never existed.

Source: PostgreSQL's manual, "CREATE PUBLICATION".
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from typing import Final, NamedTuple

from flowlog.streams.connectors.protocols import ConnectorError

from . import ownership
from .catalog import Table
from .connection import Connection, alter, one_row

log: Final = logging.getLogger("flowlog.streams.connectors")

_FULL = "f"
_DEFAULT = "d"
_CHECKS_GENERATED_FROM: Final = 180_000
_WITH_GENERATED: Final = "(publish_generated_columns = stored)"
_IDENTITY: Final = """
SELECT relreplident::text, ARRAY(
    SELECT attname::text FROM pg_attribute
    WHERE attrelid = c.oid AND attnum = ANY(indkey[0:indnkeyatts - 1])
), concat(relnamespace::regnamespace, '.', quote_ident(relname)),
    coalesce((SELECT relname::text FROM pg_class WHERE oid = indexrelid), '')
FROM pg_class c LEFT JOIN pg_index ON indrelid = c.oid
    AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END
WHERE c.oid = %s
"""
_GENERATED: Final = """
SELECT min(quote_ident(attname)) FILTER (WHERE attgenerated = 's'),
    min(quote_ident(attname)) FILTER (WHERE attgenerated = 'v')
FROM pg_attribute WHERE attrelid = %s AND NOT attisdropped
"""
_PUBLICATIONS: Final = """
SELECT quote_ident(pubname), to_jsonb(r) ->> 'prattrs' IS NOT NULL, to_jsonb(p) ->> 'pubgencols' = 's'
FROM pg_publication p CROSS JOIN pg_get_publication_tables(pubname::text) t
LEFT JOIN pg_publication_rel r ON prpubid = p.oid AND prrelid = t.relid
WHERE (pubupdate OR pubdelete)
    AND (t.relid = %(oid)s OR t.relid IN (SELECT relid FROM pg_partition_ancestors(%(oid)s::oid)))
ORDER BY pubname
"""
"""`to_jsonb` reads columns that older versions lack. A partition may be published as its parent."""


class _ReplicaIdentity(NamedTuple):
    """The columns by which PostgreSQL identifies a changed row.

    `table` is quoted, and has its schema.
    """

    kind: str
    columns: list[str]
    table: str
    index_name: str


class _Obstacle(NamedTuple):
    """A reason why writes fail under REPLICA IDENTITY FULL."""

    cause: str
    remedy: str


class PublishingPlan(NamedTuple):
    """The statements that publish a table.

    `undo` reverts `statements`. `warnings` name the tables that cannot get the identity FULL.
    """

    statements: list[str]
    undo: list[str]
    warnings: list[str]

    def apply(self, connection: Connection) -> None:
        """Run the statements. Raises ConnectorError if the user may not. Nothing is changed then."""
        alter(connection, self.statements)
        for warning in self.warnings:
            log.warning("%s", warning)


def plan(connection: Connection, table: Table, slot: str, owner: str) -> PublishingPlan:
    """How to set the replica identities, and to create the publication if it is missing.

    Raises:
        ConnectorError: the table's writes would fail.
    """
    statements: list[str] = []
    undo: list[str] = []
    warnings: list[str] = []
    notes = ownership.notes(connection)
    identities = {}
    # Of several sources on one table, the last that is removed restores the identity.
    noted = {
        name: identity for note in notes.values() for name, identity in note.identities.items()
    }
    for oid, identity in _identities(connection, table):
        if _should_set_full_identity(connection, table, oid, identity, warnings):
            statements.append(f"ALTER TABLE {identity.table} REPLICA IDENTITY FULL")
            identities[identity.table] = identity.kind, identity.index_name
            undo.append(ownership.set_identity(identity.table, identity.kind, identity.index_name))
        elif identity.table in noted:
            identities[identity.table] = noted[identity.table]
    if not ownership.has_publication(connection, slot):
        # Also for a table without generated columns, which may get one later.
        options = f" WITH {_WITH_GENERATED}" if _checks_generated(connection) else ""
        statements.append(f'CREATE PUBLICATION "{slot}" FOR TABLE {table.name}{options}')
        statements.append(ownership.PublicationNote(owner, identities).statement(slot))
        undo.append(f'DROP PUBLICATION "{slot}"')
    elif statements and slot in notes:
        identities = notes[slot].identities | identities
        statements.append(ownership.PublicationNote(owner, identities).statement(slot))
        undo.append(notes[slot].statement(slot))
    return PublishingPlan(statements, undo, warnings)


def why_writes_fail(connection: Connection, table: Table) -> str:
    """The cause and the remedy, if a later change has broken the published table. Else empty."""
    for oid, identity in _identities(connection, table):
        refusal = f"PostgreSQL refuses updates or deletes of {identity.table}"
        if identity.kind == _FULL and (obstacle := _obstacle_to_full(connection, oid)):
            return f"{refusal}: its replica identity is FULL, and {obstacle.cause}; {obstacle.remedy}, or {_use_key(identity)}"
        if identity.kind != _FULL and not identity.columns:
            return f"{refusal}: it is published without a replica identity; {_use_key(identity)}"
    return ""


def _identities(connection: Connection, table: Table) -> Iterator[tuple[int, _ReplicaIdentity]]:
    """The replica identity of each leaf, with its oid.

    A partition does not inherit the identity of its parent.
    """
    for oid in table.leaves:
        if row := one_row(connection, _IDENTITY, oid):
            yield oid, _ReplicaIdentity(*row)


def _should_set_full_identity(
    connection: Connection, table: Table, oid: int, identity: _ReplicaIdentity, warnings: list[str]
) -> bool:
    # An update leaves out large values that it does not change. Only the whole old row has them.
    # A column that is too short for them may be made longer.
    large = [
        column.name for column in table.columns if column.may_be_large and column not in table.key
    ]
    if identity.kind == _DEFAULT and not large:
        return False
    if (obstacle := _obstacle_to_full(connection, oid)) is None:
        return identity.kind != _FULL
    problem = f"{identity.table} cannot be published with REPLICA IDENTITY FULL: {obstacle.cause}, so its updates would fail"
    if not all(column.name in identity.columns for column in table.key):
        raise ConnectorError(
            problem,
            hint=f"{obstacle.remedy}. Or, if the primary key suits all its publications, {_use_key(identity)}",
        )
    if large:
        warnings.append(
            f"{problem}. The source will stop if an update leaves a large value of {', '.join(large)}"
            f" unchanged. To prevent that, {obstacle.remedy}, and then set that identity"
        )
    return False


def _obstacle_to_full(connection: Connection, oid: int) -> _Obstacle | None:
    stored = virtual = None
    if _checks_generated(connection):
        stored, virtual = one_row(connection, _GENERATED, oid)
    if virtual:
        return _Obstacle(f"its column {virtual} is virtual", "replace that column by a stored one")
    for name, has_list, has_generated in connection.execute(_PUBLICATIONS, {"oid": oid}):
        if has_list:
            return _Obstacle(f"publication {name} has a column list", "remove that list")
        if stored and not has_generated:
            return _Obstacle(
                f"publication {name} leaves out the generated column {stored}",
                f"run ALTER PUBLICATION {name} SET {_WITH_GENERATED} if its subscribers allow that",
            )
    return None


def _checks_generated(connection: Connection) -> bool:
    return connection.info.server_version >= _CHECKS_GENERATED_FROM


def _use_key(identity: _ReplicaIdentity) -> str:
    return f"run ALTER TABLE {identity.table} REPLICA IDENTITY DEFAULT"
