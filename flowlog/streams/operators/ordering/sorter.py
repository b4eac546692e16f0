"""Holds records until stream time is more than `grace` past them, and emits them in the order of time.

A record is late once its time has been emitted, so a key's records of one time always leave together.

Records stay in memory only until the next commit. Those that still wait then are stored, and are read
again when they are due, so the sorter keeps nothing between commits. The changelog's keys are the same.

    timestamp ms, uint64 | key length, uint32 | key … | sequence, uint64  ->  the record, in MessagePack
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from operator import itemgetter
from typing import Any, Final

import msgspec

from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.rows import LEFT, OnFailure, Record
from flowlog.streams.operators.steps.parked_records import ParkedMessage
from flowlog.streams.operators.steps.timers import TimerCause
from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import TIMESTAMP_BYTES, Flushed, pack_timestamp
from flowlog.streams.state.layout import Expiry, RowKind, StoreLayout
from flowlog.streams.state.store import Store

ROW_MAX_BYTES: Final = 1_000_000
"""A changelog takes no larger record."""

_HEAD: Final = struct.Struct(">QI")
_SEQUENCE_BYTES: Final = 8
_time_of: Final = itemgetter(2)
_key_and_time: Final = itemgetter(0, 2)

SORTER_LAYOUT: Final = StoreLayout(
    RowKind("record to sort", lambda at: at[_HEAD.size : -_SEQUENCE_BYTES], Expiry.WHEN_DUE)
)

Rank = Callable[[Any], Any]
"""From a value to what orders it among its key's values of the same time. None is a delete."""


class _Held(msgspec.Struct, array_like=True, gc=False):
    """value: True if it is the message's, and None for a delete."""

    headers: list[tuple[str, bytes | None]] | None
    message: ParkedMessage | None
    timer: TimerCause | None
    value: bytes | bool | None = True


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(_Held).decode


class Sorter(Operator):
    """One partition of `in_order`. The value of a delete is None on the way in."""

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
        self._store, self._serde, self._rank, self._grace_ms = store, serde, rank, grace_ms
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
        self._last_ms = self._sequence = 0
        for at, _ in store.scan(b"", None):
            self._first, self._last_ms = self._first or at, _HEAD.unpack_from(at)[0]
            self._sequence = max(self._sequence, int.from_bytes(at[-_SEQUENCE_BYTES:]))

    def process(self, rows: Iterable[Record], side: int = LEFT) -> None:
        keep, open_ms, grace_ms = self._fresh.append, self._open_ms, self._grace_ms
        for row in rows:
            if row[0] is None:
                self.dropped_count += 1
            elif row[2] < open_ms or row[2] + grace_ms < row[4]:
                self.late.append(row[:5])
            else:
                keep(row)

    def advance(self, stream_time_ms: int) -> list[Record] | None:
        if stream_time_ms - self._grace_ms <= self._open_ms and not self._has_due_rows():
            return None
        self._open_ms = max(self._open_ms, stream_time_ms - self._grace_ms)
        return self.take_due(self.step_rows)

    def resume_due(self, stream_time_ms: int, count: int) -> None:
        """The records that were emitted are gone from the store."""
        self._open_ms = max(self._open_ms, stream_time_ms - self._grace_ms)
        self.due = iter(())

    def take_due(self, limit: int) -> list[Record]:
        """`limit` counts stored records. A step never ends among a key's records of one time."""
        records = self._read_due(limit) if self._has_due_rows() else []
        self.due = iter(()) if self._has_due_rows() else None
        fresh = self._fresh
        if self.due is None:
            fresh.sort(key=_time_of)
            count = bisect_left(fresh, self._open_ms, key=_time_of)
        else:
            assert self._first is not None, "rows are due"
            fresh.sort(key=_group_of)
            count = bisect_left(fresh, self._first[:-_SEQUENCE_BYTES], key=_group_of)
        if records and count:
            records = sorted(records + fresh[:count], key=_time_of)
        elif count:
            records = fresh[:count]
        del fresh[:count]
        if self._rank is not None and _has_ties(records):
            records = self._ranked(records, self._rank)
        return [one if one[1] is not None else (one[0], Tombstone, *one[2:]) for one in records]

    def held_until_ms(self) -> int | None:
        if not self.is_holding():
            return None
        return max(self._last_ms, *map(_time_of, self._fresh), 0) + self._grace_ms + 1

    def is_holding(self) -> bool:
        return self._first is not None or bool(self._fresh)

    # Commits

    def dirty_count(self) -> int:
        return len(self._fresh) + len(self._emitted)

    def expired_count(self) -> int:
        return len(self._emitted)

    def cached_count(self) -> int:
        return 0

    def flush(self) -> Flushed:
        flushed = Flushed(
            [(at, None) for at in self._emitted], [(at, None, 0) for at in self._emitted]
        )
        rows = self._unwritten
        for record in self._fresh:
            try:
                held = self._held(record)
            except Exception as error:  # A serde may raise anything.
                self._on_failure(error, record)
                continue
            self._sequence += 1
            at = _group_of(record) + self._sequence.to_bytes(_SEQUENCE_BYTES)
            rows.append(row := (at, pack_timestamp(record[2]) + held))
            flushed.changes.append(row)
            flushed.changelog.append((at, held, record[2]))
            if self._first is None or at < self._first:
                self._first = at
            if record[2] > self._last_ms:
                self._last_ms = record[2]
        self._fresh, self._emitted = [], []
        return flushed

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
                headers, message := ParkedMessage.of(cause, getattr(cause, "era", 0)), None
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

    def _has_due_rows(self) -> bool:
        return self._first is not None and _HEAD.unpack_from(self._first)[0] < self._open_ms

    def _read_due(self, limit: int) -> list[Record]:
        records: list[Record] = []
        emitted, open_ms, decode = self._emitted, self._open_ms, self._serde.decode
        for at, stored in self._rows_from_first():
            timestamp_ms = _HEAD.unpack_from(at)[0]
            if timestamp_ms >= open_ms or (
                len(records) >= limit and at[:-_SEQUENCE_BYTES] != emitted[-1][:-_SEQUENCE_BYTES]
            ):
                self._first = at
                return records
            emitted.append(at)
            held, key = _decode(stored[TIMESTAMP_BYTES:]), at[_HEAD.size : -_SEQUENCE_BYTES]
            encoded, cause = held.value, held.message or held.timer
            if isinstance(encoded, bool):
                encoded = None if held.message is None else held.message.value_bytes
            try:
                value = None if encoded is None else decode(encoded)
            except Exception as error:  # The type has changed since the record came.
                self._on_failure(error, (key, encoded, timestamp_ms, cause, open_ms))
                continue
            records.append((key, value, timestamp_ms, cause, open_ms, held.headers))
        self._first = None
        return records

    def _rows_from_first(self) -> Iterator[tuple[bytes, bytes]]:
        first = self._first or b""
        rows = self._store.scan(first, None)
        if not self._unwritten:
            return rows
        return iter(merge(rows, sorted(row for row in self._unwritten if row[0] >= first)))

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
                pairs.append((rank(record[1]), record))
            except Exception as error:
                self._on_failure(error, record)
        try:
            return [record for _, record in sorted(pairs, key=itemgetter(0))]
        except TypeError as error:
            for _, record in pairs:
                self._on_failure(error, record)
            return []


def rank_by(serde: Serde[Any], first: Callable[[Any], Any] | None) -> Rank:
    """Values rank by `first`, where None is the greatest, and then by their bytes. Deletes come last."""

    def rank(value: Any) -> tuple[Any, ...]:
        if value is None:
            return (2,)
        own = None if first is None else first(value)
        return int(own is None), own, serde.encode(value)

    return rank


def _group_of(record: Record) -> bytes:
    """What the rows of a key's records of one time begin with."""
    key = record[0] or b""
    return _HEAD.pack(record[2], len(key)) + key


def _has_ties(records: list[Record]) -> bool:
    count = len(records)
    return len(set(map(_time_of, records))) < count > len(set(map(_key_and_time, records)))
