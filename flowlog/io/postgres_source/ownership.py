"""PostgreSQL source: records which source a publication belongs to, and removes it without harm to
other readers.

The record is the publication's comment. It commits together with the changes that it describes, and
it outlasts the source's positions. A stored format.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Final

import msgspec
from psycopg.sql import Identifier, Literal

from .connection import Connection, alter, one_row

log: Final = logging.getLogger("flowlog.streams.connectors")

_IS_SHARED: Final = """
SELECT puballtables OR (
    SELECT count(*) > 1 OR bool_or(classid <> 'pg_publication_rel'::regclass) FROM pg_depend
    WHERE refclassid = 'pg_publication'::regclass AND refobjid = p.oid
)
FROM pg_publication p WHERE pubname = %s
"""
_FULL_TABLES: Final = """
WITH published AS MATERIALIZED (
    SELECT quote_ident(pubname) AS publication, t.relid
    FROM pg_publication CROSS JOIN pg_get_publication_tables(pubname::text) t
    WHERE pubname <> %s AND (pubupdate OR pubdelete)
)
SELECT name, (
    SELECT min(publication) FROM published
    WHERE relid = c.oid OR relid IN (SELECT a.relid FROM pg_partition_ancestors(c.oid) a)
), ARRAY(SELECT i.relname::text FROM pg_index JOIN pg_class i ON i.oid = indexrelid WHERE indrelid = c.oid)
FROM pg_class c, concat(relnamespace::regnamespace, '.', quote_ident(relname)) name
WHERE relreplident = 'f' AND name = ANY(%s) ORDER BY name
"""


class PublicationNote(msgspec.Struct, frozen=True):
    """The comment on a publication.

    owner: "APP/SOURCE".
    identities: by table, its `relreplident` and its identity's index before a source set FULL.
    """

    owner: str = msgspec.field(name="flowlog_source")
    identities: dict[str, tuple[str, str]] = {}

    def statement(self, publication: str) -> str:
        """The statement that stores the note."""
        text = Literal(msgspec.json.encode(self).decode()).as_string()
        return f'COMMENT ON PUBLICATION "{publication}" IS {text}'


def notes(connection: Connection) -> dict[str, PublicationNote]:
    """The notes in this database, by the name of their publication."""
    query = "SELECT pubname::text, obj_description(oid, 'pg_publication') FROM pg_publication"
    by_name = {}
    for name, comment in connection.execute(query):
        with suppress(msgspec.DecodeError):
            by_name[name] = msgspec.json.decode(comment or "", type=PublicationNote)
    return by_name


def has_publication(connection: Connection, name: str) -> bool:
    """Whether this database has such a publication."""
    return bool(one_row(connection, "SELECT 1 FROM pg_publication WHERE pubname = %s", name))


def is_shared(connection: Connection, publication: str) -> bool:
    """Whether the publication names more than one table, so that others probably use it too."""
    return any(one_row(connection, _IS_SHARED, publication))


def set_identity(table: str, kind: str, index: str) -> str:
    """The statement that gives a table the identity of a note."""
    if kind == "i" and index:
        return f"ALTER TABLE {table} REPLICA IDENTITY USING INDEX {Identifier(index).as_string()}"
    return f"ALTER TABLE {table} REPLICA IDENTITY {'NOTHING' if kind == 'n' else 'DEFAULT'}"


def withdraw(connection: Connection, publication: str) -> None:
    """Drop the publication, and restore the identities that no other publication may rely on."""
    if not has_publication(connection, publication):
        return
    statements = [f'DROP PUBLICATION "{publication}"']
    identities = notes(connection).get(publication, PublicationNote("")).identities
    for table, other, indexes in connection.execute(_FULL_TABLES, [publication, list(identities)]):
        kind, index = identities[table]
        if other:
            log.warning(
                "%s keeps REPLICA IDENTITY FULL, which publication %s may need", table, other
            )
        else:
            statements.append(set_identity(table, kind, index if index in indexes else ""))
    alter(connection, statements)
