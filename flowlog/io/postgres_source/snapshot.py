"""PostgreSQL source: copies a table's rows in the order of their key, and tells which changes the
copy already has.

PostgreSQL's snapshot ends with its connection. So each attempt copies the next range of keys under a
snapshot of its own. The slot is older than all of them, and a change from it counts only if the
snapshot of its key's range does not see its transaction.

Starting over after a kill would repeat rows, and watermarks would need writes to the user's
database.

For example, a worker is killed after it has copied key 500:

    snapshot A copies the keys up to 500
    a transaction updates the keys 7 and 900
    snapshot B copies the keys after 500

The slot then sends both updates. That of key 7 is kept. That of key 900 is dropped, as B saw it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Final

from psycopg import RawCursor
from psycopg.sql import Identifier, Literal

from flowlog.streams.connectors.protocols import SNAPSHOT_POSITION, Chunk, ConnectorError

from . import slots
from .catalog import Column, Table
from .connection import WAIT_S, Chunks, Command, Connection, ask_owner, one_row
from .progress import Progress, Range
from .records import Cells, Change, RecordMaker

_ESCAPE: Final = re.compile(rb"\\(.)")
_ESCAPED: Final = {b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t", b"v": b"\v"}
_MAY_READ_COLUMNS: Final = """
SELECT has_table_privilege(%s::oid, 'INSERT, UPDATE, DELETE, TRUNCATE')
    AND bool_and(has_column_privilege(%s::oid, name, 'SELECT'))
FROM unnest(%s::text[]) name
"""
"""Rights on the columns suffice only together with a right that allows LOCK."""
_ALLOW_SLOW_READER: Final = "SET LOCAL tcp_user_timeout TO DEFAULT"
"""A worker reads no rows while it waits for its cluster. A snapshot holds up no other worker."""
_SNAPSHOT: Final = """
SELECT pg_current_snapshot()::text, (pg_current_wal_insert_lsn() - '0/0')::bigint,
    (extract(epoch FROM statement_timestamp()) * 1000)::bigint
"""


def wait_for_older_transactions(connection: Connection, wait: Callable[[float], object]) -> Chunks:
    """Wait until all transactions that are open now have ended.

    A commit is in the log before others can see it. The slot might start between the two.
    """
    (xid,) = one_row(connection, "SELECT pg_current_xact_id()::text")
    query = "SELECT pg_snapshot_xmin(pg_current_snapshot()) > %s::xid8"
    while not one_row(connection, query, xid)[0]:
        yield Chunk()
        wait(WAIT_S)


def check_rights(connection: Connection, table: Table) -> None:
    """Raises ConnectorError unless the user can read all rows. It takes no lock."""
    query = "SELECT has_table_privilege(%s::oid, 'SELECT'), row_security_active(%s::oid), quote_ident(user)"
    may_read, has_policy, user = one_row(connection, query, table.oid, table.oid)
    if has_policy:
        raise ConnectorError(
            f"row security may hide rows of {table.name} from the user {user}",
            hint=f"ask an administrator to run: ALTER ROLE {user} BYPASSRLS",
        )
    names = [column.name for column in table.columns]
    if not may_read and not one_row(connection, _MAY_READ_COLUMNS, table.oid, table.oid, names)[0]:
        raise ConnectorError(
            f"the user {user} may not read {table.name}",
            hint=ask_owner([f"GRANT SELECT ON {table.name} TO {user}"]),
        )


def copy_rows(
    connection: Connection, table: Table, maker: RecordMaker, progress: Progress, slot: str
) -> Chunks:
    """Yield the rows after the last range, and keep `progress` up to date."""
    # The lock comes first: a table that is rewritten looks empty to an older snapshot.
    begin = f"BEGIN ISOLATION LEVEL REPEATABLE READ; LOCK {table.name} IN ACCESS SHARE MODE"
    yield from Command(connection, f"{begin}; {_ALLOW_SLOW_READER}").wait_for_result()
    snapshot, progress.overlap_lsn, time_ms = one_row(connection, _SNAPSHOT)
    # A crash keeps the log that is flushed, so only a restore can change that part.
    (flushed_lsn,) = one_row(connection, "SELECT pg_current_wal_flush_lsn() - '0/0'")
    lsn = min(int(flushed_lsn), progress.overlap_lsn)
    end_lsn, message = yield from slots.last_commit_before(connection, slot, lsn)
    progress.snapshot_commit = lsn, end_lsn, message
    command = Command(connection, _copy_statement(table, progress.ranges))
    current = Range.of_snapshot(snapshot)
    progress.ranges.append(current)
    yield from command.wait_for_result()
    while not command.has_ended:
        lines, _ = command.read()
        if not lines:
            yield Chunk()
            continue
        changes = [(_cells(line), False, time_ms, progress.snapshot_lsn) for line in lines]
        current.last_key = _key_text(table, changes[-1][0])
        records, bad_rows = maker.records(changes)
        yield Chunk(records, progress.positions(), bad_rows, has_more=True)
    yield from command.wait_for_result()
    connection.execute("COMMIT")
    yield Chunk()  # Whoever sees the next commit also sees all rows.
    yield Chunk(positions={SNAPSHOT_POSITION: True, **progress.positions()})


def up_to_key(
    connection: Connection, table: Table, changes: Sequence[Change], last_key: Sequence[str]
) -> list[Change]:
    """The changes whose key is not after `last_key`. Only the server knows the order of keys."""
    numbers = range(1, len(table.key) + 1)
    keys = ", ".join(_typed(f"k{n}", column) for n, column in zip(numbers, table.key, strict=True))
    query = (
        f"SELECT ({keys}) <= ({_key_literal(table, last_key)})"
        f" FROM unnest({', '.join(f'${n}::text[]' for n in numbers)}) WITH ORDINALITY"
        f" AS keys ({', '.join(f'k{n}' for n in numbers)}, place) ORDER BY place"
    )
    parts = zip(*(_key_text(table, cells) for cells, *_ in changes), strict=True)
    with RawCursor(connection) as cursor:
        answers = cursor.execute(query, list(map(list, parts))).fetchall()
    return [change for change, (is_before,) in zip(changes, answers, strict=True) if is_before]


def _copy_statement(table: Table, ranges: Sequence[Range]) -> str:
    names = _listed(table.columns)
    key = _listed(table.key)
    where = f"WHERE ({key}) > ({_key_literal(table, ranges[-1].last_key)})" if ranges else ""
    return f"COPY (SELECT {names} FROM {table.name} {where} ORDER BY {key}) TO STDOUT"


def _listed(columns: Sequence[Column]) -> str:
    return ", ".join(Identifier(column.name).as_string() for column in columns)


def _key_literal(table: Table, key: Sequence[str]) -> str:
    """A key as SQL literals. COPY takes no parameters."""
    parts = zip(key, table.key, strict=True)
    return ", ".join(_typed(Literal(text).as_string(), column) for text, column in parts)


def _typed(text: str, column: Column) -> str:
    return f"{text}::{column.type}" + (f" COLLATE {column.collation}" if column.collation else "")


def _key_text(table: Table, cells: Cells) -> list[str]:
    return [(cells[index] or b"").decode() for index in table.key_places]


def _cells(line: bytes) -> Cells:
    """Split a line of COPY's text format."""
    cells = line[:-1].split(b"\t")
    if b"\\" not in line:
        return cells
    return [
        (None if cell == b"\\N" else _ESCAPE.sub(_unescaped, cell)) if b"\\" in cell else cell
        for cell in cells
    ]


def _unescaped(match: re.Match[bytes]) -> bytes:
    return _ESCAPED.get(match[1], match[1])
