"""PostgreSQL source: decodes logical replication messages into row changes, and tracks the LSN. No I/O.

It also detects a server that was restored from a copy.

Source: PostgreSQL's manual, "Streaming Replication Protocol" and "Logical Replication Message
Formats". Version 1 of pgoutput sends each transaction whole, after its commit.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Sequence
from operator import itemgetter
from typing import Any, Final

from flowlog.streams.connectors.protocols import MissedChangesError

from .catalog import Table
from .progress import Progress
from .records import Change

_EPOCH_MS: Final = 946_684_800_000
"""PostgreSQL counts time from the year 2000."""
_BODY: Final = 26
"""Where a message's fields begin: after "w", two LSNs, a time and the message's kind."""
_KIND: Final = _BODY - 1
_KEEPALIVE: Final = struct.Struct(">xQ8x?")
_STATUS: Final = struct.Struct(">cQQQq?")
_BEGIN: Final = struct.Struct(">QqI")
_COMMIT: Final = struct.Struct(">9xQ")
_COLUMN_TYPE: Final = struct.Struct(">Ii")
_number_at: Final = struct.Struct(">I").unpack_from
_NO_OID: Final = bytes(4)
_IN_IDENTITY: Final = 1
_UNCHANGED: Final = object()
_DATA, _TEXT, _NULL, _NEW = b"wtnN"
_BEGINS, _COMMITS, _RELATION, _INSERT, _UPDATE, _DELETE, _TRUNCATE = b"BCRIUDT"
_ROW_KINDS: Final = _INSERT, _UPDATE, _DELETE


def status_message(confirmed_lsn: int, now_ms: int) -> bytes:
    """Tells the server that it may forget what is before `confirmed_lsn`."""
    return _STATUS.pack(b"r", *[confirmed_lsn] * 3, (now_ms - _EPOCH_MS) * 1000, False)


def relations_in(messages: Iterable[bytes]) -> set[int]:
    """The oids of the tables whose rows the messages change."""
    changes = (
        message for message in messages if message[0] == _DATA and message[_KIND] in _ROW_KINDS
    )
    return {_number_at(message, _BODY)[0] for message in changes}


class LogComparison:
    """A check of the server's log against what the source has read.

    It covers the log between the slot and the source's position.

    A slot is behind the position after a crash, and after a restore from a copy of the server's
    disk. Only the log tells these apart. It must have the last transaction that was read, unless the
    slot is past that, and no later transaction before the position.
    """

    def __init__(self, progress: Progress, slot_lsn: int) -> None:
        assert progress.last_commit is not None
        lsn, _, xid = progress.last_commit
        self._expected = progress.last_commit if xid and slot_lsn <= lsn else None
        self._end_lsn = progress.lsn
        self._is_in_transaction = False
        self.is_done = self._expected is None and max(lsn, slot_lsn) >= progress.lsn

    def unread(self, messages: Iterable[bytes]) -> list[bytes]:
        """The messages for the decoder. Raises MissedChangesError if the log differs."""
        return [message for message in messages if self.is_done or self._is_needed(message)]

    def _is_needed(self, message: bytes) -> bool:
        if message[0] != _DATA:
            sent_lsn, _ = _KEEPALIVE.unpack(message)
            if self._expected is None:
                self.is_done = sent_lsn >= self._end_lsn and not self._is_in_transaction
            elif sent_lsn > self._expected[0]:
                raise self._error("lacks the last transaction that was read")
            return self.is_done
        kind = message[_KIND]
        if kind == _BEGINS:
            commit = _BEGIN.unpack_from(message, _BODY)
            if self._expected is None and commit[0] < self._end_lsn:
                raise self._error("has changes before the source's position that were never read")
            if self._expected not in (None, commit):
                raise self._error("lacks the last transaction that was read")
            self._expected = None
            self._is_in_transaction = True
            self.is_done = commit[0] >= self._end_lsn
        elif kind == _COMMITS:
            self._is_in_transaction = False
        return self.is_done or kind == _RELATION

    def _error(self, problem: str) -> MissedChangesError:
        return MissedChangesError(f"the server was restored from a copy: its log {problem}")


class Decoder:
    """A decoder of one table's row changes, which keeps `progress` up to date.

    changes: what was decoded, in runs. A run's number is that of the first range of the snapshot
        that sees it, or None. The caller takes them away.
    last_keys: of those ranges.
    """

    def __init__(self, table: Table, progress: Progress) -> None:
        self.changes: list[tuple[int | None, list[Change]]] = []
        self.last_keys = [key_range.last_key for key_range in progress.ranges]
        self.is_in_transaction = False
        self.wants_reply = False
        self._table = table
        self._progress = progress
        self._key_of = itemgetter(*table.key_places)
        self._layouts: dict[bytes, tuple[Any, str, bool]] = {}
        """The next three attributes for the table, or for each of its partitions, by oid."""
        self._pick: Callable[[Sequence[Any]], Sequence[Any]] = tuple
        """Picks the cells of `table.columns` from those of a message."""
        self._problem = ""
        """Why the changes that follow cannot be read."""
        self._shows_old_key = True
        """Whether the replica identity has the primary key. If not, a change of the key is hidden."""
        self._seen_from: int | None = None
        self._time_ms = self._lsn = self._count = self._xid = 0

    def feed(self, messages: Iterable[bytes]) -> None:
        """Decode the messages into `changes`.

        Raises MissedChangesError at a change that records cannot express. Earlier ones stand.
        """
        progress = self._progress
        oid = _NO_OID
        for message in messages:
            if message[0] != _DATA:
                self._keep_alive(message)
                continue
            kind = message[_KIND]
            if kind in _ROW_KINDS:
                if not message.startswith(oid, _BODY):
                    if (other := message[_BODY : _BODY + 4]) not in self._layouts:
                        continue
                    oid = other
                    self._pick, self._problem, self._shows_old_key = self._layouts[oid]
                self._count += 1
                if self._count > progress.open_count:
                    if self._seen_from != 0:
                        self._change(kind, message)
                    if progress.new_partitions:
                        self._explain_row(kind, int.from_bytes(oid))
                    progress.open_count = self._count
            elif kind == _BEGINS:
                self._begin(*_BEGIN.unpack_from(message, _BODY))
            elif kind == _COMMITS:
                (progress.lsn,) = _COMMIT.unpack_from(message, _BODY)
                progress.open_lsn = progress.open_count = 0
                self.is_in_transaction = False
            elif kind == _RELATION and self._is_followed(_number_at(message, _BODY)[0]):
                self._relation(message)
                oid = _NO_OID
            elif kind == _TRUNCATE:
                self._truncate(message)

    def _is_followed(self, oid: int) -> bool:
        """Whether the relation belongs to the table.

        The publication of a partitioned table has no other table.
        """
        return self._table.is_partitioned or oid == self._table.oid

    def _explain_row(self, kind: int, oid: int) -> None:
        count = self._progress.new_partitions.get(oid)
        if count is not None and kind != _UPDATE and count.snapshot.sees(self._xid):
            count.unexplained -= 1 if kind == _INSERT else -1

    def _keep_alive(self, message: bytes) -> None:
        sent_lsn, wants_reply = _KEEPALIVE.unpack(message)
        self.wants_reply |= wants_reply
        if not self.is_in_transaction:
            self._progress.lsn = max(self._progress.lsn, sent_lsn)

    def _begin(self, commit_lsn: int, time_us: int, xid: int) -> None:
        progress = self._progress
        if commit_lsn != progress.open_lsn:
            progress.open_lsn = commit_lsn
            progress.open_count = 0
        self.is_in_transaction = True
        self._count = 0
        self._seen_from = None
        progress.last_commit = (commit_lsn, time_us, xid)
        self._xid = xid
        self._time_ms = _EPOCH_MS + time_us // 1000
        self._lsn = max(commit_lsn, progress.snapshot_lsn)
        if commit_lsn > progress.overlap_lsn:
            progress.ranges.clear()
        else:
            seeing = (
                index for index, key_range in enumerate(progress.ranges) if key_range.sees(xid)
            )
            self._seen_from = next(seeing, None)

    def _relation(self, message: bytes) -> None:
        """Note the table's columns, as of the changes that follow."""
        position = message.index(0, message.index(0, _BODY + 4) + 1) + 2
        count = int.from_bytes(message[position : position + 2])
        position += 2
        columns: dict[str, tuple[int, int]] = {}
        identity = set()
        for place in range(count):
            end = message.index(0, position + 1)
            name = message[position + 1 : end].decode()
            columns[name] = place, _number_at(message, end + 1)[0]
            if message[position] & _IN_IDENTITY:
                identity.add(name)
            position = end + 1 + _COLUMN_TYPE.size
        shows_old_key = all(column.name in identity for column in self._table.key)
        places = []
        problem = ""
        for column in self._table.columns:
            place, type_oid = columns.get(column.name, (0, None))
            places.append(place)
            if type_oid != column.type_oid:
                problem = f"has changed or lost its column {column.name!r}"
        pick = itemgetter(*places) if len(places) > 1 else lambda cells: [cells[places[0]]]
        self._layouts[message[_BODY : _BODY + 4]] = pick, problem, shows_old_key

    def _truncate(self, message: bytes) -> None:
        (count,) = _number_at(message, _BODY)
        oids = struct.unpack_from(f">{count}I", message, _BODY + 5)
        if any(map(self._is_followed, oids)) and self._seen_from != 0:
            what = "has a partition that was" if self._table.is_partitioned else "was"
            raise self._error(f"{what} truncated, and PostgreSQL does not say which rows it had")

    def _change(self, kind: int, message: bytes) -> None:
        if self._problem:
            raise self._error(self._problem)
        if kind != _INSERT and not self._shows_old_key:
            raise self._error("has a replica identity without its primary key")
        if not self.changes or self.changes[-1][0] != self._seen_from:
            self.changes.append((self._seen_from, []))
        changes = self.changes[-1][1]
        time_ms = self._time_ms
        cells, position = _tuple_at(message, _BODY + 5)
        row = self._pick(cells)
        old = None
        if kind == _UPDATE and message[_BODY + 4] != _NEW:
            old = row
            row = self._pick(_tuple_at(message, position + 1)[0])
        if _UNCHANGED in row:
            row = self._completed(row, old)
        if old is not None and self._key_of(old) != self._key_of(row):
            changes.append((old, True, time_ms, self._lsn))
        changes.append((row, kind == _DELETE, time_ms, self._lsn))

    def _completed(self, row: Sequence[Any], old: Sequence[Any] | None) -> list[Any]:
        """Fill in the cells that an update has left out.

        Large values that an update has not changed are only in the old row.
        """
        cells = list(row)
        for position, column in enumerate(self._table.columns):
            if cells[position] is _UNCHANGED:
                if old is None or not isinstance(old[position], bytes):
                    raise self._error(
                        f"does not have REPLICA IDENTITY FULL, so an update lacks {column.name!r}",
                        hint="first remove what prevents REPLICA IDENTITY FULL, which flowlog doctor"
                        " FILE.py names, or take that field out of the source's type",
                    )
                cells[position] = old[position]
        return cells

    def _error(self, problem: str, *, hint: str = "") -> MissedChangesError:
        return MissedChangesError(f"table {self._table.name} {problem}", hint=hint)


def _tuple_at(message: bytes, position: int) -> tuple[list[Any], int]:
    """The cells of a row, and where they end."""
    cells: list[Any] = []
    count = message[position] << 8 | message[position + 1]
    position += 2
    for _ in range(count):
        kind = message[position]
        if kind == _TEXT:
            start = position + 5
            position = start + _number_at(message, position + 1)[0]
            cells.append(message[start:position])
        else:
            cells.append(None if kind == _NULL else _UNCHANGED)
            position += 1
    return cells, position
