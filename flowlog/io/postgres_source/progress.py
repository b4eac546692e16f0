"""PostgreSQL source: the state from which it resumes. A stored format.

The position `origin` identifies the server and the table, and `progress` says how far they were read.

A source's *positions* are named values that say how far it has read the other system.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Self

import msgspec

from flowlog.streams.connectors.protocols import SNAPSHOT_POSITION
from flowlog.streams.log_positions import LogProgress

_XID_COUNT: Final = 1 << 32


class PublicationState(msgspec.Struct, frozen=True):
    """The state of a publication, as read from its rows in PostgreSQL's catalog.

    version: the transaction that last altered the publication's own row.
    harmless: the settings in that row that do not affect which changes are sent.
    entries: the oids of the entries that select the table, one of its parents, or their schemas.
    """

    oid: int
    version: str
    harmless: str
    entries: list[int]


class Origin(msgspec.Struct, frozen=True):
    """The identity of the data that the source has read.

    If any of it differs later, changes may have been missed.

    membership: the oid of the table's entry in the publication; 0 if that is for all tables.
    columns: the number and the type of each column that is read, by name.
    partitions: the transaction that attached each partition, by its oid.
    files: the file of the table, or of each partition, by its oid. A rewrite changes it.
    column_versions: the transaction that last altered each column that is read.
    labels: the values of the enums that are read, by their oid.
    retired_slot: the slot before `slot=` was changed, until it is dropped.

    A stored origin may lack the fields that have defaults. Those are then not known.
    """

    system_id: str
    table_oid: int
    slot: str
    membership: int
    key: tuple[str, ...]
    columns: dict[str, tuple[int, str]]
    publication: PublicationState | None = None
    partitions: dict[int, str] = {}
    files: dict[int, int] = {}
    column_versions: dict[str, str] = {}
    labels: dict[int, str] = {}
    retired_slot: str = ""

    def positions(self) -> dict[str, object]:
        """The origin as positions for a chunk. They are a copy."""
        return {"origin": msgspec.to_builtins(self, str_keys=True)}


class Range(msgspec.Struct):
    """Rows that were copied under one snapshot: from the range before up to `last_key`.

    The other fields are the snapshot's, as `pg_current_snapshot` gives them.
    """

    xmax: int
    running: frozenset[int]
    last_key: list[str] = []

    @classmethod
    def of_snapshot(cls, text: str) -> Self:
        """Parse the text of `pg_current_snapshot`."""
        _, xmax, running = text.split(":")
        return cls(int(xmax), frozenset(int(xid) for xid in running.split(",") if xid))

    def sees(self, xid: int) -> bool:
        """Whether the rows have the changes of a committed transaction. Its id has only 32 bits."""
        age = (self.xmax - xid) % _XID_COUNT
        return 0 < age < _XID_COUNT // 2 and self.xmax - age not in self.running


class RowCount(msgspec.Struct):
    """The row count of a new table partition under a snapshot, which sees no commit after `lsn`.

    unexplained: how many of these rows the changes that were read do not account for.
    """

    name: str
    snapshot: Range
    lsn: int
    unexplained: int


class Progress(msgspec.Struct):
    """The source's read position. An LSN is a position in PostgreSQL's write-ahead log.

    lsn: all transactions that commit before it are done.
    open_lsn, open_count: so many changes are done of the transaction that commits there.
    ranges: one for each attempt at the snapshot. Each sees all that the one before it sees.
    overlap_lsn: no range sees a transaction that commits after it.
    timeline: the server's timeline that these positions belong to; 0 if it is not known.
    last_commit: the LSN, the time and the id of the last transaction that the slot has sent.
        With an id of 0, the slot has sent no transaction since that LSN.
    new_partitions: by oid, those that may have been attached with rows.
    empty_partitions: those that were found empty, and of which no change was read since.
    snapshot_commit: an LSN of the last range, and the result of `last_commit_before` for it.
    """

    lsn: int
    open_lsn: int = 0
    open_count: int = 0
    ranges: list[Range] = []
    overlap_lsn: int = 0
    timeline: int = 0
    last_commit: tuple[int, int, int] | None = None
    new_partitions: dict[int, RowCount] = {}
    empty_partitions: set[int] = set()
    snapshot_commit: tuple[int, int, str] = (0, 0, "")

    @property
    def snapshot_lsn(self) -> int:
        """The position of the snapshot's rows, and of the changes up to there that it lacks."""
        return max(0, self.overlap_lsn - 1)

    def positions(self) -> dict[str, object]:
        """The progress as positions for a chunk. They are a copy."""
        return {"progress": msgspec.to_builtins(self, str_keys=True)}


def stored_in(positions: Mapping[str, object]) -> tuple[Origin, Progress]:
    """Decode the positions of a source that has started before."""
    return (
        msgspec.convert(positions["origin"], Origin, str_keys=True),
        msgspec.convert(positions["progress"], Progress, str_keys=True),
    )


def log_progress(positions: Mapping[str, object], address: str) -> LogProgress | None:
    """What these positions say of the server's log. `address`: see `DatabaseUrl.address`.

    A copy of a server has its system id, but another address and usually another timeline. After a failover,
    the sources have the same address, and for a moment different timelines.
    """
    if not ("origin" in positions and "progress" in positions):
        return None
    origin, progress = stored_in(positions)
    names = {f"{origin.system_id} at {address}", f"{origin.system_id} on {progress.timeline}"}
    is_complete = SNAPSHOT_POSITION in positions and progress.lsn > progress.snapshot_lsn
    return LogProgress(
        log_names=frozenset(names),
        snapshot_lsn=progress.snapshot_lsn,
        complete_lsn=progress.lsn - 1 if is_complete else None,
        written_lsn=max(progress.lsn - 1, progress.open_lsn, progress.snapshot_lsn),
    )
