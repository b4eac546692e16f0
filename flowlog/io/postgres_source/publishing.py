"""Sets a table's replica identity and creates its publication, without making its writes fail.

PostgreSQL accepts any combination of identity and publications, and then refuses each UPDATE and
DELETE if a publication leaves out a column of the identity. A row filter may only use columns of
the identity, so the source never narrows one.

Source: PostgreSQL's manual, "CREATE PUBLICATION".
"""

from __future__ import annotations

import logging
from typing import Final, NamedTuple

import psycopg

from flowlog.streams.connectors.protocols import ConnectorError

from .catalog import Table
from .connection import Connection, one_row

log: Final = logging.getLogger("flowlog.streams.connectors")

_FULL, _DEFAULT = "f", "d"
_CHECKS_GENERATED_FROM: Final = 180_000
_WITH_GENERATED: Final = "(publish_generated_columns = stored)"
_IDENTITY: Final = """
SELECT relreplident::text, ARRAY(
    SELECT unnest(indkey[0:indnkeyatts - 1]) FROM pg_index WHERE indrelid = pg_class.oid
        AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END
)
FROM pg_class WHERE oid = %s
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


class _Obstacle(NamedTuple):
    """Why writes fail under REPLICA IDENTITY FULL."""

    cause: str
    remedy: str


def publish(connection: Connection, table: Table, slot: str) -> None:
    """Set the replica identity, and create the publication if it is missing.

    Raises:
        ConnectorError: the user may not, or the table's writes would fail. Nothing is changed.
    """
    statements = []
    if _should_set_full_identity(connection, table):
        statements.append(f"ALTER TABLE {table.name} REPLICA IDENTITY FULL")
    if not one_row(connection, "SELECT 1 FROM pg_publication WHERE pubname = %s", slot):
        # Also for a table without generated columns, which may get one later.
        options = f" WITH {_WITH_GENERATED}" if _checks_generated(connection) else ""
        statements.append(f'CREATE PUBLICATION "{slot}" FOR TABLE {table.name}{options}')
    if not statements:
        return
    script = "; ".join(statements)
    try:
        with connection.transaction():
            # The table's other users queue up behind a statement that waits for its lock.
            connection.execute(f"SET LOCAL lock_timeout = '1s'; {script}")
    except psycopg.errors.InsufficientPrivilege as error:
        raise ConnectorError(str(error), hint=f"ask the table's owner to run: {script}") from None
    log.info("ran %s", script)


def why_writes_fail(connection: Connection, table: Table) -> str:
    """The cause and the remedy, if a later change has broken the published table. Else empty."""
    identity, numbers = one_row(connection, _IDENTITY, table.oid) or (_FULL, [])
    if identity == _FULL and (obstacle := _obstacle_to_full(connection, table)):
        return f"its replica identity is FULL, and {obstacle.cause}; {obstacle.remedy}, or {_use_key(table)}"
    if identity != _FULL and not numbers:
        return f"it is published without a replica identity; {_use_key(table)}"
    return ""


def _should_set_full_identity(connection: Connection, table: Table) -> bool:
    identity, numbers = one_row(connection, _IDENTITY, table.oid)
    # An update leaves out large values that it does not change. Only the whole old row has them.
    # A column that is too short for them may be made longer.
    large = [one.name for one in table.columns if one.may_be_large and one not in table.key]
    if identity == _DEFAULT and not large:
        return False
    if (obstacle := _obstacle_to_full(connection, table)) is None:
        return bool(identity != _FULL)
    problem = f"{table.name} cannot be published with REPLICA IDENTITY FULL: {obstacle.cause}, so its updates would fail"
    if not all(one.number in numbers for one in table.key):
        raise ConnectorError(
            problem,
            hint=f"{obstacle.remedy}. Or, if the primary key suits all its publications, {_use_key(table)}",
        )
    if large:
        log.warning(
            "%s. The source will stop if an update leaves a large value of %s unchanged."
            " To prevent that, %s, and then set that identity",
            *(problem, ", ".join(large), obstacle.remedy),
        )
    return False


def _obstacle_to_full(connection: Connection, table: Table) -> _Obstacle | None:
    stored = virtual = None
    if _checks_generated(connection):
        stored, virtual = one_row(connection, _GENERATED, table.oid)
    if virtual:
        return _Obstacle(f"its column {virtual} is virtual", "replace that column by a stored one")
    for name, has_list, has_generated in connection.execute(_PUBLICATIONS, {"oid": table.oid}):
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


def _use_key(table: Table) -> str:
    return f"run ALTER TABLE {table.name} REPLICA IDENTITY DEFAULT"
