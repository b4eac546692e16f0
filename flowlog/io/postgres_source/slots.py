"""PostgreSQL source: creates, checks and drops replication slots.

Source: PostgreSQL's manual, "pg_replication_slots" and "Logical Replication Failover".
"""

from __future__ import annotations

import logging
import re
import time
import zlib
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from psycopg import errors

from flowlog.streams.connectors.protocols import Chunk, ConnectorError, MissedChangesError

from .connection import Chunks, Command, Connection, one_row

log: Final = logging.getLogger("flowlog.streams.connectors")

RELEASE_WAIT_S: Final = 5.0
"""The server releases a slot shortly after its reader has disconnected."""
_RELEASE_POLL_S: Final = 0.05
_NAME_LENGTH_MAX: Final = 63
_FAILOVER_FROM: Final = 170_000
_IS_USABLE: Final = "plugin = 'pgoutput' AND database = current_database()"
_NAMED: Final = f"FROM pg_replication_slots WHERE slot_name = %s AND {_IS_USABLE}"
_SLOT: Final = f"""
SELECT (confirmed_flush_lsn - '0/0')::bigint, wal_status = 'lost', {_IS_USABLE}
FROM pg_replication_slots WHERE slot_name = %s
"""
_HELD: Final = """
SELECT greatest(0, pg_current_wal_lsn() - min(restart_lsn))
FROM pg_replication_slots WHERE slot_name = ANY(%s)
"""


def default_name(app: str, source: str) -> str:
    """The name of the slot and the publication, unless `slot=` is given."""
    name = re.sub("[^a-z0-9]", "_", f"flowlog_{app}_{source}".lower())
    if len(name) <= _NAME_LENGTH_MAX:
        return name
    return f"{name[: _NAME_LENGTH_MAX - 8]}{zlib.crc32(name.encode()):08x}"


def exists(connection: Connection, slot: str) -> bool:
    """Whether the slot exists. False also for a slot of another database or plugin."""
    return bool(one_row(connection, f"SELECT 1 {_NAMED}", slot))


def held_bytes(connection: Connection, slots: Sequence[str]) -> int:
    """The size of the log that the server keeps for these slots."""
    return int(one_row(connection, _HELD, list(slots))[0])


def slot_lsn(connection: Connection, slot: str) -> int | None:
    """From where the slot has the changes. None if there is no such slot.

    Raises:
        ConnectorError: it is of no use.
    """
    if not (row := one_row(connection, _SLOT, slot)):
        return None
    lsn, is_lost, is_usable = row
    if not is_usable:
        raise ConnectorError(
            f"slot {slot} belongs to another database or program", hint="choose another with slot="
        )
    if is_lost:
        raise MissedChangesError(
            f"slot {slot} is lost: the server has removed changes that were not read yet",
            hint="raise max_slot_wal_keep_size, or idle_replication_slot_timeout if that is set",
        )
    if lsn is None:
        raise ConnectionError(f"slot {slot} is still being created")
    return int(lsn)


def existing_lsn(connection: Connection, slot: str) -> int:
    """Like `slot_lsn`, but raises MissedChangesError if the slot is gone."""
    if (lsn := slot_lsn(connection, slot)) is None:
        raise MissedChangesError(
            f"slot {slot} is gone, and with it changes: it was dropped, or lost in a restore or a failover"
        )
    return lsn


def check_slot(connection: Connection, slot: str, needed_lsn: int) -> int:
    """The slot's position. Raises MissedChangesError unless it has all changes from `needed_lsn` on.

    The server would start at a later place without a word.
    """
    if (lsn := existing_lsn(connection, slot)) > needed_lsn:
        raise MissedChangesError(
            f"slot {slot} is past the source's position: it was created anew, it has another reader,"
            " or the app's topics were restored"
        )
    return lsn


@contextmanager
def explaining_loss(slot: str) -> Iterator[None]:
    """Raise MissedChangesError if the slot, its publication or a part of the log is gone."""
    try:
        yield
    except (
        errors.UndefinedObject,
        errors.ObjectNotInPrerequisiteState,
        errors.UndefinedFile,
    ) as error:
        text = " ".join(str(error).split())
        raise MissedChangesError(f"slot {slot} cannot be read: {text}") from None


def last_commit_before(
    connection: Connection, slot: str, lsn: int
) -> Generator[Chunk[Any, Any], None, tuple[int, str]]:
    """The end and the message of the slot's last commit up to an LSN. The slot does not move."""
    limit = f"'{lsn >> 32:X}/{lsn & 0xFFFF_FFFF:X}'"
    command = Command(
        connection,
        "SELECT lsn - '0/0', encode(data, 'hex') FROM pg_logical_slot_peek_binary_changes("
        f"'{slot}', {limit}, NULL, 'proto_version', '1', 'publication_names', '\"{slot}\"')"
        f" WHERE get_byte(data, 0) = ascii('C') AND lsn <= {limit} ORDER BY lsn DESC LIMIT 1",
    )
    with explaining_loss(slot):
        yield from command.wait_for_result()
    end, message = command.first_row or ("0", "")
    return int(end), message


def check_room(connection: Connection) -> None:
    """Raises ConnectorError if the server cannot have another slot."""
    query = (
        "SELECT count(*), current_setting('max_replication_slots')::int FROM pg_replication_slots"
    )
    used, limit = one_row(connection, query)
    if used >= limit:
        raise ConnectorError(
            f"all {limit} replication slots of the server are in use",
            hint="drop a slot that nobody needs, or raise max_replication_slots",
        )


def create(replication: Connection, slot: str) -> Chunks:
    """Create a slot, which standbys may copy if the server's version allows that."""
    log.info("creating slot %s; this waits for open transactions to end", slot)
    options = (
        "(SNAPSHOT 'nothing', FAILOVER)" if _has_failover(replication) else "NOEXPORT_SNAPSHOT"
    )
    text = f'CREATE_REPLICATION_SLOT "{slot}" LOGICAL pgoutput {options}'
    yield from Command(replication, text).wait_for_result()
    log.info("created slot %s", slot)


def waits_for_standbys(connection: Connection) -> bool:
    """Whether the server is set up so that a failover slot is never ahead of its standbys."""
    return bool(
        one_row(connection, "SELECT current_setting('synchronized_standby_slots', true)")[0]
    )


def enable_failover(connection: Connection, replication: Connection, slot: str) -> Chunks:
    """Make an older slot a failover slot, if the server is set up for those."""
    if waits_for_standbys(connection) and one_row(
        connection, f"SELECT 1 {_NAMED} AND NOT failover", slot
    ):
        text = f'ALTER_REPLICATION_SLOT "{slot}" (FAILOVER)'
        yield from Command(replication, text).wait_for_result()
        log.info("ran %s", text)


def drop(connection: Connection, slot: str) -> None:
    """Drop the slot if it exists. The server refuses that while somebody reads the slot."""
    end_s = time.monotonic() + RELEASE_WAIT_S
    while one_row(connection, f"SELECT 1 {_NAMED} AND active", slot) and time.monotonic() < end_s:
        time.sleep(_RELEASE_POLL_S)
    if one_row(connection, f"SELECT pg_drop_replication_slot(slot_name) {_NAMED}", slot):
        log.info("dropped slot %s", slot)


def _has_failover(connection: Connection) -> bool:
    return connection.info.server_version >= _FAILOVER_FROM
