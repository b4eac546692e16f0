"""PostgreSQL source: detects changes to the server, the table or the publication that may have made
the source miss rows, such as a restore, a failover or ALTER TABLE.

The slot says nothing of a restore, or of a change in the catalog. A catalog row's `xmin` shows a
change even if it has been reverted since. `pgoutput.LogComparison` checks the log itself.

A restored copy of the data directory leaves the same signs as a crash, so stopping whenever the
slot is behind would cost a new snapshot for each crash. A heartbeat table would need the right to
write.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

import psycopg
from msgspec.structs import replace

from flowlog.io.databases.urls import DatabaseUrl
from flowlog.streams.connectors.protocols import MissedChangesError

from . import ownership, slots
from .catalog import Table
from .connection import Chunks, Connection, connect, one_row
from .progress import Origin, Progress, PublicationState

LOST_PARTITION: Final = (
    "had a partition detached or dropped, and PostgreSQL does not say which rows it had"
)
_TIMELINE_END: Final = re.compile(rb"^(\d+)\t(\w+)/(\w+)", re.MULTILINE)
_PUBLICATION: Final = """
WITH family AS (
    SELECT oid, relnamespace FROM pg_class
    WHERE oid = ANY(%(table)s::oid || ARRAY(SELECT relid::oid FROM pg_partition_ancestors(%(table)s::oid)))
)
SELECT coalesce(r.oid, 0), p.oid, p.xmin::text, concat(pubowner, to_jsonb(p) ->> 'pubgencols'), ARRAY(
    SELECT DISTINCT objid FROM pg_depend entry JOIN pg_depend target USING (classid, objid), family
    WHERE entry.refclassid = 'pg_publication'::regclass AND entry.refobjid = p.oid
        AND target.refobjid IN (family.oid, relnamespace)
    ORDER BY objid
)
FROM pg_publication p LEFT JOIN pg_publication_rel r ON prpubid = p.oid AND prrelid = %(table)s
WHERE pubname = %(name)s AND pubinsert AND pubupdate AND pubdelete AND pubtruncate
    AND CASE WHEN %(is_partitioned)s THEN r.oid IS NOT NULL AND NOT pubviaroot ELSE EXISTS (
        SELECT FROM pg_publication_tables t
        WHERE t.pubname = p.pubname AND to_jsonb(t) ->> 'rowfilter' IS NULL
            AND (schemaname, tablename) = (
                SELECT nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
                WHERE c.oid = %(table)s
            )
    ) END
"""
"""With `publish_via_partition_root`, the server would not send the TRUNCATE of a partition."""
_STORAGE: Final = """
WITH RECURSIVE columns AS (
    SELECT attname, atttypid, xmin FROM pg_attribute WHERE attrelid = %s AND attname = ANY(%s)
), types (oid) AS (
    SELECT atttypid FROM columns
    UNION SELECT unnest(
        ARRAY[typbasetype, typelem] || ARRAY(SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid)
    ) FROM types JOIN pg_type USING (oid)
)
SELECT (SELECT json_object_agg(oid, relfilenode::bigint) FROM pg_class WHERE oid = ANY(%s::oid[])),
    (SELECT json_object_agg(attname, xmin::text) FROM columns),
    (SELECT json_object_agg(oid, enumlabel) FROM pg_enum WHERE enumtypid = ANY(ARRAY(TABLE types)))
"""
"""One statement, so that it sees both effects of a rewrite or neither."""


class ServerHistory(NamedTuple):
    """A server's identity, and the timelines that it has been on.

    `ends`: the LSN at which the server's history leaves each earlier timeline.
    """

    system_id: str
    timeline: int
    ends: dict[int, int]


def identify(url: DatabaseUrl) -> ServerHistory:
    """Ask the server who it is. This also shows that the user may replicate."""
    with connect(url, replication="database") as replication:
        return identity_of(replication)


def identity_of(replication: Connection) -> ServerHistory:
    """The server behind a replication connection."""
    system_id, timeline, *_ = one_row(replication, "IDENTIFY_SYSTEM")
    text = None
    if timeline > 1:
        with suppress(psycopg.errors.UndefinedFile):  # A copy may lack the file of the history.
            result = replication.execute(f"TIMELINE_HISTORY {timeline}").pgresult
            text = result.get_value(0, 1) if result else None
    lines = _TIMELINE_END.findall(text or b"")
    ends = {int(number): int(high, 16) << 32 | int(low, 16) for number, high, low in lines}
    return ServerHistory(system_id, timeline, ends)


def check_log(
    connection: Connection, server: ServerHistory, origin: Origin, progress: Progress
) -> None:
    """Raises MissedChangesError if the server's log cannot contain all that the source has read."""
    if server.system_id != origin.system_id:
        raise MissedChangesError(
            "the table is on another server than the one that was read", hint="check the URL"
        )
    read_lsn = max(progress.lsn, progress.open_lsn, progress.snapshot_commit[0])
    has_switched = progress.timeline not in (0, server.timeline)
    if has_switched and server.ends.get(progress.timeline, 0) < max(read_lsn, progress.overlap_lsn):
        raise MissedChangesError(
            f"the server is on timeline {server.timeline}, which lacks a part of what was read on"
            f" timeline {progress.timeline}: it was restored, or a standby that lagged was promoted"
        )
    if one_row(connection, "SELECT pg_current_wal_insert_lsn() - '0/0'")[0] < read_lsn:
        raise MissedChangesError(
            "the server's log ends before the source's position: it has lost changes that were read,"
            " as in a restore or a failover"
        )


def check_snapshot(url: DatabaseUrl, slot: str, progress: Progress) -> Chunks:
    """Raises MissedChangesError if the log differs in the part that only the snapshot has read."""
    lsn, end_lsn, message = progress.snapshot_commit
    if progress.lsn >= lsn:
        return
    with connect(url) as connection:
        logged_lsn, logged_message = yield from slots.last_commit_before(connection, slot, lsn)
    if logged_message != message and max(logged_lsn, end_lsn) > progress.lsn:
        raise MissedChangesError(
            "the server was restored from a copy: its log has other changes than the snapshot read"
        )


def publication_of(
    connection: Connection, table: Table, name: str
) -> tuple[int, PublicationState] | None:
    """`Origin.membership` and `Origin.publication`. None unless the publication suits the source."""
    values = {"table": table.oid, "name": name, "is_partitioned": table.is_partitioned}
    row = connection.execute(_PUBLICATION, values).fetchone()
    if row is None or (table.is_partitioned and ownership.is_shared(connection, name)):
        return None
    return row[0], PublicationState(*row[1:])


def why_unsuitable(table: Table) -> str:
    """What is wrong with a publication that `publication_of` rejects."""
    more = ", has other tables, or has publish_via_partition_root" if table.is_partitioned else ""
    return f"does not publish all changes of {table.name}{more}"


def origin_of(connection: Connection, table: Table, slot: str, system_id: str) -> Origin:
    """Raises MissedChangesError unless the publication has all changes of the table."""
    if (publication := publication_of(connection, table, slot)) is None:
        raise MissedChangesError(f"publication {slot} is gone, or {why_unsuitable(table)}")
    columns = {column.name: (column.number, column.type) for column in table.columns}
    files, versions, labels = one_row(
        connection, _STORAGE, table.oid, list(columns), list(table.leaves)
    )
    return Origin(
        system_id=system_id,
        table_oid=table.oid,
        slot=slot,
        membership=publication[0],
        key=tuple(column.name for column in table.key),
        columns=columns,
        publication=publication[1],
        partitions={partition.oid: partition.attached_by for partition in table.partitions},
        files={int(oid): file for oid, file in (files or {}).items()},
        column_versions=versions or {},
        labels={int(oid): label for oid, label in (labels or {}).items()},
    )


def check_origin(
    connection: Connection, table: Table, before: Origin, empty: Collection[int]
) -> Origin:
    """The origin to store now. Raises MissedChangesError unless the table continues `before`.

    `empty`: the partitions that may be gone.
    """
    if table.oid != before.table_oid:
        raise MissedChangesError(
            f"table {table.name} is not the table that was read: it was created anew, or table= has changed"
        )
    now = origin_of(connection, table, before.slot, before.system_id)
    for problem in (*_table_problems(before, now, empty), *_column_problems(before, now)):
        raise MissedChangesError(f"table {table.name} {problem}")
    # A version of the app that reads fewer columns may be rolled back.
    return replace(now, columns=before.columns, retired_slot=before.retired_slot)


def _table_problems(before: Origin, now: Origin, empty: Collection[int]) -> Iterator[str]:
    was_out = f"was out of publication {now.slot} for a time"
    if now.membership != before.membership:
        yield was_out
    if (old := before.publication) and (new := now.publication):
        if old.oid != new.oid or (old.entries and set(old.entries).isdisjoint(new.entries)):
            yield was_out
        if old.version != new.version and old.harmless == new.harmless:
            yield f"may have changes that were not sent, because publication {now.slot} was altered"
    if now.key != before.key:
        yield "has another primary key than before"
    for oid, _ in before.partitions.items() - now.partitions.items():
        may_have_rows = oid in before.files and oid not in empty
        if may_have_rows or oid in now.partitions:
            yield LOST_PARTITION


def _column_problems(before: Origin, now: Origin) -> Iterator[str]:
    for name, column in now.columns.items():
        if (old := before.columns.get(name)) is None:
            yield f"was read without its column {name!r}"
        elif old[1] != column[1]:
            yield f"has changed {name!r} from {old[1]} to {column[1]}"
        elif old != column:
            yield f"has replaced its column {name!r}"
    if any(now.files.get(oid, file) != file for oid, file in before.files.items()):
        for name, version in before.column_versions.items():
            if now.column_versions.get(name, version) != version:
                yield f"was rewritten and its column {name!r} altered, which can change every row"
    for oid, label in before.labels.items():
        if now.labels.get(oid, label) != label:
            yield f"has an enum whose value {label!r} was renamed to {now.labels[oid]!r}"
