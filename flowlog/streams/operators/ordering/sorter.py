"""`stream.in_order`: buffers records, and emits them sorted by event time.

A record is held until stream time is more than `grace` past it.

A record is late once its time has been emitted, so a key's records of one time always leave together.

Records stay in memory only until the next commit. Those that still wait then are stored, and are read
again when they are due, so the sorter keeps nothing between commits. The changelog's keys are the same.

    timestamp ms, uint64 | key length, uint32 | key … | sequence, uint64  ->  the record, in MessagePack

A commit stores many records as *packs* of such rows. A pack is opened and deleted
when its first row is due. Its rows that still wait at the next commit are then stored singly.

    0xff | first timestamp ms, uint64 | first sequence, uint64  ->  the rows in order, in MessagePack
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from operator import itemgetter
from typing import Any, ClassVar, Final

import msgspec

from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.rows import (
    LEFT,
    ROW_HEADERS,
    ROW_KEY,
    ROW_STREAM_TIME,
    ROW_TIMESTAMP,
    ROW_VALUE,
    OnFailure,
    Record,
)
from flowlog.streams.operators.steps.parked_records import ParkedMessage
from flowlog.streams.operators.steps.timers import TimerCause
from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import TIMESTAMP_BYTES, Flushed, pack_timestamp
from flowlog.streams.state.layout import PARTITION, Expiry, RowKind, StoreLayout
from flowlog.streams.state.store import Store

ROW_MAX_BYTES: Final = 1_000_000
"""A changelog takes no larger record."""

PACK_ROWS: Final = 256
PACK_BYTES_MAX: Final = 256 << 10
PACKED_BYTES_MAX: Final = 32 << 20
"""Of all packs together, because an erasure or a rewrite may have to hold them all."""

_PACKS: Final = b"\xff"
_HEAD: Final = struct.Struct(">QI")
_SEQUENCE_BYTES: Final = 8
_key_of: Final = itemgetter(0)
_time_of: Final = itemgetter(ROW_TIMESTAMP)
_key_and_time: Final = itemgetter(ROW_KEY, ROW_TIMESTAMP)

_Stored = tuple[bytes, bytes]
"""A row's key, and its record without the timestamp."""

_STORED_KEY: Final = 0
_STORED_RECORD: Final = 1

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_pack: Final = msgspec.msgpack.Decoder(list[_Stored]).decode


def _key_in(row_key: bytes) -> bytes:
    return row_key[_HEAD.size : -_SEQUENCE_BYTES]


class _Packs:
    """The `Packing` of a sorter's store, which lists and filters the keys in a pack.

    That serves to repartition the store or to erase a key.
    """

    def owners(self, value: bytes) -> set[bytes]:
        return {_key_in(row_key) for row_key, _ in _decode_pack(value)}

    def only(self, value: bytes, is_kept: Callable[[bytes], bool]) -> bytes | None:
        rows = [row for row in _decode_pack(value) if is_kept(_key_in(row[_STORED_KEY]))]
        return _encode(rows) if rows else None


SORTER_LAYOUT: Final = StoreLayout(
    RowKind("record to sort", _key_in, Expiry.WHEN_DUE, end=_PACKS),
    others=(RowKind("pack to sort", PARTITION, Expiry.WHEN_DUE, _PACKS, packing=_Packs()),),
)

Rank = Callable[[Any], Any]
"""From a value to what orders it among its key's values of the same time. None is a delete."""


class _Held(msgspec.Struct, array_like=True, gc=False):
    """The stored form of a record that waits in the sorter.

    value: True if it is the message's, and None for a delete.
    """

    headers: list[tuple[str, bytes | None]] | None
    message: ParkedMessage | None
    timer: TimerCause | None
    value: bytes | bool | None = True


_decode: Final = msgspec.msgpack.Decoder(_Held).decode


class Sorter(Operator):
    """The operator that sorts one partition's records for `in_order`.

    The value of a delete is None on the way in.
    """

    pack_rows_min: ClassVar[int] = 64
    """Fewer rows are stored singly: their pack would be opened long before most of them are due."""

    def __init__(
        self,
        store: Store,
        serde: Serde[Any],
        *,
        grace_ms: int,
        rank: Rank | None,
        stream_time_ms: int,
        on_failure: OnFailure,
    ) -> None:
        """Without a `rank`, records of equal times keep their order."""
        super().__init__()
        self._store = store
        self._serde = serde
        self._rank = rank
        self._grace_ms = grace_ms
        self._on_failure = on_failure
        self._open_ms = max(0, stream_time_ms - grace_ms)
        """Earlier records are due, or late if they come now."""
        self._fresh: list[Record] = []
        """The records since the last flush."""
        self._unwritten: list[tuple[bytes, bytes]] = []
        """The rows that are flushed, and not in the store yet."""
        self._emitted: list[bytes] = []
        """The rows that the next commit deletes."""
        self._first: bytes | None = None
        """The key of the first row that is not emitted. A scan from there meets no deleted rows."""
        self._first_pack: bytes | None = None
        """Likewise, of the first pack that is not opened."""
        self._opened: list[_Stored] = []
        """The rows of opened packs that are not emitted, in order."""
        self._last_ms = self._sequence = self._packed_bytes = 0
        for row_key, stored in store.scan(b"", None):
            keys = [row_key]
            if row_key < _PACKS:
                self._first = self._first or row_key
            else:
                self._first_pack = self._first_pack or row_key
                self._packed_bytes += len(stored) - TIMESTAMP_BYTES
                keys += (key for key, _ in _decode_pack(stored[TIMESTAMP_BYTES:]))
            self._last_ms = max(self._last_ms, _time_in(keys[-1]))
            self._sequence = max(self._sequence, *map(_sequence_in, keys))

    def process(self, rows: Iterable[Record], side: int = LEFT) -> None:
        keep = self._fresh.append
        open_ms = self._open_ms
        grace_ms = self._grace_ms
        for row in rows:
            if row[ROW_KEY] is None:
                self.dropped_count += 1
            elif (
                row[ROW_TIMESTAMP] < open_ms or row[ROW_TIMESTAMP] + grace_ms < row[ROW_STREAM_TIME]
            ):
                self.late.append(row[:ROW_HEADERS])
            else:
                keep(row)

    def advance(self, stream_time_ms: int) -> list[Record] | None:
        if stream_time_ms - self._grace_ms <= self._open_ms and not self._has_due_rows():
            return None
        self._open_ms = max(self._open_ms, stream_time_ms - self._grace_ms)
        return self.take_due(self.step_rows)

    def resume_due(self, stream_time_ms: int, count: int) -> None:
        """Continue to emit due records. Those that were emitted are gone from the store."""
        self._open_ms = max(self._open_ms, stream_time_ms - self._grace_ms)
        self.due = iter(())

    def take_due(self, limit: int) -> list[Record]:
        """Remove and return the next due records, in order.

        `limit` counts stored records. A step never ends among a key's records of one time.
        """
        records = self._read_due(limit) if self._has_due_rows() else []
        self.due = iter(()) if self._has_due_rows() else None
        fresh = self._fresh
        if self.due is None:
            fresh.sort(key=_time_of)
            count = bisect_left(fresh, self._open_ms, key=_time_of)
        else:
            fresh.sort(key=_group_of)
            count = bisect_left(fresh, self._next_group(), key=_group_of)
        if records and count:
            records = sorted(records + fresh[:count], key=_time_of)
        elif count:
            records = fresh[:count]
        del fresh[:count]
        if self._rank is not None and _has_ties(records):
            records = self._ranked(records, self._rank)
        return [
            record
            if record[ROW_VALUE] is not None
            else (record[ROW_KEY], Tombstone, *record[ROW_TIMESTAMP:])
            for record in records
        ]

    def held_until_ms(self) -> int | None:
        if not self.is_holding():
            return None
        return max(self._last_ms, *map(_time_of, self._fresh), 0) + self._grace_ms + 1

    def is_holding(self) -> bool:
        return bool(self._fresh or self._first or self._first_pack or self._opened)

    # Commits

    def dirty_count(self) -> int:
        return len(self._fresh) + len(self._emitted) + len(self._opened)

    def expired_count(self) -> int:
        return len(self._emitted)

    def cached_count(self) -> int:
        return 0

    def flush(self) -> Flushed:
        flushed = Flushed()
        rows: list[_Stored] = []
        for record in self._fresh:
            try:
                held = self._held(record)
            except Exception as error:  # A serde may raise anything.
                self._on_failure(error, record)
                continue
            self._sequence += 1
            rows.append((_group_of(record) + self._sequence.to_bytes(_SEQUENCE_BYTES), held))
        rows.sort(key=_key_of)
        if rows:
            self._last_ms = max(self._last_ms, _time_in(rows[-1][_STORED_KEY]))
        singles, packs = self._packed(rows)
        singles += self._opened
        self._first = _least(self._first, singles)
        self._first_pack = _least(self._first_pack, packs)
        for row_key, value in (*singles, *packs):
            time_ms = _time_in(row_key.removeprefix(_PACKS))
            self._unwritten.append(row := (row_key, pack_timestamp(time_ms) + value))
            flushed.changes.append(row)
            flushed.changelog.append((row_key, value, time_ms))
        # Without a transaction, a commit may be cut off. A pack must not go before its rows are back.
        flushed.changes += [(row_key, None) for row_key in self._emitted]
        flushed.changelog += [(row_key, None, 0) for row_key in self._emitted]
        self._fresh = []
        self._emitted = []
        self._opened = []
        return flushed

    def _packed(self, rows: list[_Stored]) -> tuple[list[_Stored], list[_Stored]]:
        """The rows that are stored singly, and the packs of the others."""
        # No pack may lie before one that was opened, so rows that are due stay single.
        first = bisect_left(rows, pack_timestamp(self._open_ms), key=_key_of)
        singles = rows[:first]
        packs = list[_Stored]()
        for start in range(first, len(rows), PACK_ROWS):
            pack_rows = rows[start : start + PACK_ROWS]
            may_pack = (
                len(pack_rows) >= self.pack_rows_min and self._packed_bytes < PACKED_BYTES_MAX
            )
            if may_pack and len(value := _encode(pack_rows)) <= PACK_BYTES_MAX:
                self._packed_bytes += len(value)
                row_key = pack_rows[0][_STORED_KEY]
                packs.append(
                    (_PACKS + row_key[:TIMESTAMP_BYTES] + row_key[-_SEQUENCE_BYTES:], value)
                )
            else:
                singles += pack_rows
        return singles, packs

    def written(self, stream_time_ms: int) -> None:
        self._unwritten = []

    def _held(self, record: Record) -> bytes:
        _, value, _, cause, _, headers = record
        encoded = None if value is None else self._serde.encode(value)
        if cause is None:
            held = _Held(headers, None, None, encoded)
        elif type(cause) is TimerCause:
            held = _Held(headers, None, cause, encoded)
        else:
            held = _Held(
                headers,
                message := ParkedMessage.of(cause, getattr(cause, "erasure_epoch", 0)),
                None,
            )
            if encoded != message.value_bytes:
                held.value = encoded
        row = _encode(held)
        if len(row) > ROW_MAX_BYTES:
            raise ValueError(f"with its source record it has {len(row):,} bytes, too many to wait")
        if headers:
            _decode(row)  # Users may give headers of any type.
        return row

    # Emitting

    def _next_group(self) -> bytes:
        """A lower bound for the `_group_of` all stored records that are still to be emitted."""
        firsts = self._first, self._opened[0][_STORED_KEY] if self._opened else None
        groups = [row_key[:-_SEQUENCE_BYTES] for row_key in firsts if row_key is not None]
        if self._first_pack is not None:
            groups.append(self._first_pack[len(_PACKS) : -_SEQUENCE_BYTES])
        return min(groups, default=_PACKS)

    def _has_due_rows(self) -> bool:
        return self._next_group() < pack_timestamp(self._open_ms)

    def _read_due(self, limit: int) -> list[Record]:
        open_ms = self._open_ms
        decode = self._serde.decode
        end = self._open_packs(pack_timestamp(open_ms), limit)
        rows = self._take_singles(end, limit)
        if self._first is not None:
            end = min(end, self._first[:-_SEQUENCE_BYTES])
        if count := bisect_left(self._opened, end, key=_key_of):
            rows = sorted(rows + self._opened[:count], key=_key_of)
            del self._opened[:count]
        records: list[Record] = []
        for row_key, stored in rows:
            timestamp_ms = _HEAD.unpack_from(row_key)[0]
            held = _decode(stored)
            key = row_key[_HEAD.size : -_SEQUENCE_BYTES]
            encoded = held.value
            cause = held.message or held.timer
            if isinstance(encoded, bool):
                encoded = None if held.message is None else held.message.value_bytes
            try:
                value = None if encoded is None else decode(encoded)
            except Exception as error:  # The type has changed since the record came.
                self._on_failure(error, (key, encoded, timestamp_ms, cause, open_ms))
                continue
            records.append((key, value, timestamp_ms, cause, open_ms, held.headers))
        return records

    def _open_packs(self, end: bytes, limit: int) -> bytes:
        """Open some packs that begin before `end`.

        Returns the time before which no pack is left.
        """
        if self._first_pack is None or self._first_pack >= _PACKS + end:
            return end
        packs = self._rows_from(self._first_pack, None)
        opened = self._opened
        self._first_pack = None
        for number, (row_key, stored) in enumerate(packs):
            if row_key >= _PACKS + end or (number and len(opened) >= limit):
                end = min(end, row_key[len(_PACKS) : -_SEQUENCE_BYTES])
                self._first_pack = row_key
                break
            self._emitted.append(row_key)
            self._packed_bytes -= len(stored) - TIMESTAMP_BYTES
            opened += _decode_pack(stored[TIMESTAMP_BYTES:])
        opened.sort(key=_key_of)
        return end

    def _take_singles(self, end: bytes, limit: int) -> list[_Stored]:
        """Remove and return about `limit` of the single rows before the time `end`."""
        rows: list[_Stored] = []
        if self._first is None or self._first >= end:
            return rows
        stored = self._rows_from(self._first, _PACKS)
        self._first = None
        for row_key, value in stored:
            if row_key >= end or (
                len(rows) >= limit
                and row_key[:-_SEQUENCE_BYTES] != rows[-1][_STORED_KEY][:-_SEQUENCE_BYTES]
            ):
                self._first = row_key
                break
            rows.append((row_key, value[TIMESTAMP_BYTES:]))
        self._emitted += map(_key_of, rows)
        return rows

    def _rows_from(self, first: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        rows = self._store.scan(first, end)
        unwritten = sorted(
            (key, value)
            for key, value in self._unwritten
            if key >= first and (end is None or key < end)
        )
        return iter(merge(rows, unwritten)) if unwritten else rows

    def _ranked(self, records: list[Record], rank: Rank) -> list[Record]:
        """Order each key's records of one time. If they cannot be compared, they fail."""
        groups: dict[tuple[bytes, int], list[Record]] = {}
        for record in records:
            groups.setdefault(_key_and_time(record), []).append(record)
        ranked: list[Record] = []
        for group in groups.values():
            ranked += group if len(group) == 1 else self._ranked_peers(group, rank)
        return ranked

    def _ranked_peers(self, peers: list[Record], rank: Rank) -> list[Record]:
        pairs = []
        for record in peers:
            try:
                pairs.append((rank(record[ROW_VALUE]), record))
            except Exception as error:
                self._on_failure(error, record)
        try:
            return [record for _, record in sorted(pairs, key=itemgetter(0))]
        except TypeError as error:
            for _, record in pairs:
                self._on_failure(error, record)
            return []


def rank_by(serde: Serde[Any], first: Callable[[Any], Any] | None) -> Rank:
    """Make the function that orders values of the same time.

    Values rank by `first`, where None is the greatest, and then by their bytes. Deletes come last.
    """

    def rank(value: Any) -> tuple[Any, ...]:
        if value is None:
            return (2,)
        own = None if first is None else first(value)
        return int(own is None), own, serde.encode(value)

    return rank


def _group_of(record: Record) -> bytes:
    """What the rows of a key's records of one time begin with."""
    key = record[ROW_KEY] or b""
    return _HEAD.pack(record[ROW_TIMESTAMP], len(key)) + key


def _time_in(row_key: bytes) -> int:
    return int.from_bytes(row_key[:TIMESTAMP_BYTES])


def _sequence_in(row_key: bytes) -> int:
    return int.from_bytes(row_key[-_SEQUENCE_BYTES:])


def _least(first: bytes | None, rows: list[_Stored]) -> bytes | None:
    return min(filter(None, (first, *map(_key_of, rows))), default=None)


def _has_ties(records: list[Record]) -> bool:
    count = len(records)
    return len(set(map(_time_of, records))) < count > len(set(map(_key_and_time, records)))
