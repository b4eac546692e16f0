"""What the source stores as its positions `origin` and `progress`. A stored format."""

from __future__ import annotations

from typing import Final

import msgspec

START_ANEW: Final = "to read the table anew, give the source a new name, and drop its old slot"
_XID_COUNT: Final = 1 << 32


class Origin(msgspec.Struct, frozen=True):
    """What was read. If any of it differs later, changes may have been missed.

    membership: the oid of the table's entry in the publication; 0 if that is for all tables.
    columns: the number and the type of each column that is read, by name.
    """

    system_id: str
    table_oid: int
    slot: str
    membership: int
    key: tuple[str, ...]
    columns: dict[str, tuple[int, str]]


class Range(msgspec.Struct):
    """Rows that were copied under one snapshot: from the range before up to `last_key`.

    The other fields are the snapshot's, as `pg_current_snapshot` gives them.
    """

    xmax: int
    running: frozenset[int]
    last_key: list[str] = []

    def sees(self, xid: int) -> bool:
        """Whether the rows have the changes of a committed transaction. Its id has only 32 bits."""
        age = (self.xmax - xid) % _XID_COUNT
        return 0 < age < _XID_COUNT // 2 and self.xmax - age not in self.running


class Progress(msgspec.Struct):
    """How far the source is. An LSN is a position in PostgreSQL's write-ahead log.

    lsn: all transactions that commit before it are done.
    open_lsn, open_count: so many changes are done of the transaction that commits there.
    ranges: one for each attempt at the snapshot. Each sees all that the one before it sees.
    overlap_lsn: no range sees a transaction that commits after it.
    """

    lsn: int
    open_lsn: int = 0
    open_count: int = 0
    ranges: list[Range] = []
    overlap_lsn: int = 0

    def positions(self) -> dict[str, object]:
        """A copy, for a chunk."""
        return {"progress": msgspec.to_builtins(self)}
