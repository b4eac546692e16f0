"""Joins each record of a stream with the version that a table's row had at the record's time.

The join stores the versions itself, because a table keeps only its latest rows. For a table that is
computed row by row from other tables, it stores the versions of those, and computes the row when a
record needs it.

- A record waits until stream time is `grace` past it, so that a version that arrives late counts.
  Without a grace it does not wait, also where stream time lags behind it.
- A record is late once stream time is past it by more than `history`.
- A version is dropped when its key is next used and only late records could need it.

One store holds both. The changelog's keys are the same.

    b"r" | timestamp ms, int64 | sequence, uint64 | key …      a waiting record
    b"v" | key length, uint32 | key … | timestamp ms, int64    a version: b"+" and the value, or b"-"

The versions of a second table begin with b"w", and so on.

Source: KIP-889 and KIP-923.
"""

from __future__ import annotations

import logging
import struct
from bisect import bisect_right
from collections.abc import Callable, Iterable
from functools import partial
from heapq import heappop, heappush
from math import inf
from operator import itemgetter
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.streams.losses import note_loss
from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.rows import LEFT, Joined, OnFailure, Row
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import (
    CACHE_ENTRIES,
    Flushed,
    PendingWrites,
    without_timestamp,
)
from flowlog.streams.state.layout import Expiry, KeyAfter, RowKind, StoreLayout
from flowlog.streams.state.spilled_times import Timed
from flowlog.streams.state.store import Store, prefix_end
from flowlog.streams.state.time_queue import TimeQueue

from .waiting_records import WAITING_MESSAGE, WAITING_TIMESTAMP, WaitingRecords

log: Final = logging.getLogger("flowlog.streams.tasks")

MISSED_VERSION: Final = (
    "%s: a row of key %.80r came %d ms too late, so records were joined with the row before it. %s"
)
_MORE_GRACE: Final = "Give the join a longer grace="
_UNSORTED: Final = (
    "%s: the table is folded from records that are out of order, so its earlier rows are wrong. Put"
    " .in_order(...) before the fold"
)
_READ_AHEAD: Final = 64  # how many more versions of a key are read than are needed
_RECORD: Final = struct.Struct(">cqQ")
_VERSIONS: Final = struct.Struct(">BI")
_TIME: Final = struct.Struct(">q")
_DELETED: Final = b"-"
AS_OF_LAYOUT: Final = StoreLayout(
    RowKind(
        "version", lambda index: index[_VERSIONS.size : -_TIME.size], Expiry.NEVER, b"v", b"\xff"
    ),
    others=(RowKind("waiting record", KeyAfter(_RECORD.size), Expiry.WHEN_DUE, b"r", b"s"),),
)

Version = tuple[int, bytes]
"""The time in ms from which the version is valid, and its stored form."""

_VERSION_TIME: Final = 0
_VERSION_STORED: Final = 1
_time_of: Final = itemgetter(_VERSION_TIME)


RowReader = Callable[[Callable[[int], bytes | None]], Any]
"""Returns the row to join, or None. It gets a function from a table's number to its stored row."""


class AsOfJoin(Operator):
    """One partition of an as-of join. The values of right rows are bytes; None deletes."""

    cache_scale = 10

    def __init__(
        self,
        name: str,
        store: Store,
        left: Serde[Any],
        right: RowReader,
        join: Callable[[Any, Any], Any],
        *,
        table_count: int,
        is_inner: bool,
        history_ms: int,
        grace_ms: int,
        on_failure: OnFailure,
        input_time: Callable[[], int],
        may_split_causes: Callable[[], bool] = lambda: True,
        cache_entries: int = CACHE_ENTRIES,
    ) -> None:
        """`input_time`: the time that its records have reached, if stream time waits for its results."""
        assert grace_ms <= history_ms, "a waiting record would lose its version"
        super().__init__(cache_entries)
        self._name = name
        self._store = store
        self._input_time = input_time
        self._may_split_causes = may_split_causes
        self._released: dict[int, Any] = {}  # by identity, the messages joined since the last flush
        self._left = left
        self._right = right
        self._join = join
        self._is_inner = is_inner
        self._history_ms = history_ms
        self._grace_ms = grace_ms
        self._on_failure = on_failure
        self._writes = PendingWrites()
        self._versions: list[dict[bytes, list[Version]]] = [{} for _ in range(table_count)]
        self._unread_ms: dict[tuple[int, bytes], int] = {}
        """By table and cached key: from this time on, the store may have versions that the cache lacks."""
        self._joined_ms: dict[bytes, int] = {}  # the latest record of each cached key
        self._cached_count = 0
        self._now_ms = -1
        self._used = TimeQueue[Timed](store, b"u")  # when to look for old versions of a key
        self._waiting = WaitingRecords(store, may_split_causes)
        self._sequence = 0
        for stored_key, stored in store.scan(b"r", b"s"):
            _, timestamp_ms, sequence = _RECORD.unpack_from(stored_key)
            key = stored_key[_RECORD.size :]
            encoded = without_timestamp(stored)
            self._sequence = max(self._sequence, sequence)
            heappush(self._waiting.heap, (timestamp_ms, sequence, key, encoded, None))
            if len(self._waiting.heap) > cache_entries // 2:
                self._trim()

    def process(self, rows: Iterable[Row], side: int = LEFT) -> list[Joined]:
        """Take records (side 0) or the versions of a table; late records are added to `late`."""
        results: list[Joined] = []
        for row in rows:
            key, value, timestamp_ms, _, stream_time_ms = row
            if key is None:
                if side == LEFT and not self._is_inner:
                    self._emit(row, None, results)
                else:
                    self.dropped_count += 1
                continue
            if side != LEFT:
                self._add_version(side - 1, key, max(0, timestamp_ms), value)
            elif timestamp_ms < max(0, stream_time_ms - self._history_ms):
                self.late.append(row)
            else:
                self._add_record(key, row)
            results += self._release(stream_time_ms, stream_time_ms)
            if side != LEFT:
                self._drop_versions(key, before_ms=stream_time_ms - self._history_ms)
        return results

    def advance(self, stream_time_ms: int) -> list[Joined]:
        """Join, in order of time, the records that have waited for long enough."""
        return self._release(max(stream_time_ms, self._input_time()), stream_time_ms)

    def add_row(
        self, table: int, key: bytes, timestamp_ms: int, value: bytes | None, *, is_sum: bool
    ) -> None:
        """Take a row that a fold has just computed. `is_sum`: it includes the fold's earlier records."""
        versions = self._versions_of(table, key, inf if is_sum else -1)
        timestamp_ms = max(0, timestamp_ms)
        if is_sum and versions and timestamp_ms < versions[-1][_VERSION_TIME]:
            note_loss("joined_rows")
            log.warning(_UNSORTED, self._name, extra=RARELY)
            timestamp_ms = versions[-1][_VERSION_TIME]
        self._add_version(table, key, timestamp_ms, value)
        self._drop_versions(key, before_ms=self._now_ms - self._history_ms)

    def version_of(self, table: int, key: bytes, timestamp_ms: int) -> tuple[bool, bytes | None]:
        """Whether the key has a version of exactly this time, and its row; None for a delete."""
        versions = self._versions_of(table, key, timestamp_ms)
        index = bisect_right(versions, timestamp_ms, key=_time_of)
        return bool(index) and versions[index - 1][_VERSION_TIME] == timestamp_ms, self._row_at(
            key, timestamp_ms, table
        )

    def _release(self, input_ms: int, stream_time_ms: int) -> list[Joined]:
        results: list[Joined] = []
        self._now_ms = stream_time_ms
        until_ms = input_ms - self._grace_ms if self._grace_ms else inf
        queue = self._waiting
        heap = self._waiting.heap
        while (
            queue.has_due(until_ms)
            if queue.spilled.first
            else heap and heap[0][WAITING_TIMESTAMP] <= until_ms
        ):
            timestamp_ms, sequence, key, encoded, message = heappop(heap)
            self._writes.delete(_RECORD.pack(b"r", timestamp_ms, sequence) + key, timestamp_ms)
            row = key, self._left.decode(encoded), timestamp_ms, message, stream_time_ms
            self._emit(row, partial(self._row_at, key, timestamp_ms), results)
            if self._grace_ms:
                self._released[id(message)] = message
            self._joined_ms[key] = max(timestamp_ms, self._joined_ms.get(key, -1))
            heappush(self._used.heap, (timestamp_ms, key))
        while self._used.has_due(stream_time_ms):
            timestamp_ms, key = heappop(self._used.heap)
            self._drop_versions(key, before_ms=min(timestamp_ms, stream_time_ms - self._history_ms))
        return results

    def held_until_ms(self) -> int | None:
        """The stream time at which no record waits any more; None if none does."""
        last_ms = self._waiting.last_ms()
        return None if last_ms is None else last_ms + self._grace_ms

    def is_holding(self) -> bool:
        return not self._waiting.is_empty()

    def dirty_count(self) -> int:
        return len(self._writes)

    def flush(self) -> Flushed:
        """What changed since the last flush; results were emitted before."""
        released = self._released
        self._released = {}
        if released and not self._may_split_causes():
            # `ctx.id` counts a message's results within a commit, so the rest would repeat its ids.
            heap = self._waiting.heap
            heap[:] = [
                (*waiting[:WAITING_MESSAGE], None)
                if id(waiting[WAITING_MESSAGE]) in released
                else waiting
                for waiting in heap
            ]
        return self._writes.flush()

    def cached_count(self) -> int:
        return self._cached_count + len(self._waiting.heap) + len(self._used.heap)

    def written(self, stream_time_ms: int) -> None:
        """Called once the flushed changes are stored: empty the cache if it is too large."""
        self._trim()
        if self.cached_count() > self.cache_entries and not self._writes:
            self._versions = [{} for _ in self._versions]
            self._unread_ms.clear()
            self._joined_ms.clear()
            self._cached_count = 0

    def _trim(self) -> None:
        self._waiting.trim(self.cache_entries // 2)
        self._used.trim(self.cache_entries // 4)

    def _add_record(self, key: bytes, row: Row) -> None:
        _, value, timestamp_ms, message, _ = row
        try:
            encoded = self._left.encode(value)
            self._left.decode(encoded)  # A value that cannot be read back fails now, not later.
        except Exception as error:
            self._on_failure(error, row)
            return
        self._sequence += 1
        heappush(self._waiting.heap, (timestamp_ms, self._sequence, key, encoded, message))
        stored_key = _RECORD.pack(b"r", timestamp_ms, self._sequence) + key
        self._writes.put(stored_key, encoded, timestamp_ms, is_new=True)

    def _row_at(self, key: bytes, timestamp_ms: int, table: int) -> bytes | None:
        versions = self._versions_of(table, key, timestamp_ms)
        index = bisect_right(versions, timestamp_ms, key=_time_of)
        return (
            versions[index - 1][_VERSION_STORED][1:]
            if index and versions[index - 1][_VERSION_STORED] != _DELETED
            else None
        )

    def _emit(
        self, row: Row, stored: Callable[[int], bytes | None] | None, results: list[Joined]
    ) -> None:
        key, value, timestamp_ms, message, stream_time_ms = row
        try:
            other = None if stored is None else self._right(stored)
            if other is None and self._is_inner:
                self.unmatched_count += 1
                return
            result = self._join(value, other)
        except Exception as error:
            self._on_failure(error, row)
        else:
            results.append((key, result, timestamp_ms, message, stream_time_ms, None))

    def _add_version(self, table: int, key: bytes, timestamp_ms: int, value: bytes | None) -> None:
        """Add a version, replacing any with the same timestamp."""
        late_ms = self._joined_ms.get(key, -1) - timestamp_ms
        versions = self._versions_of(table, key, timestamp_ms if late_ms > 0 else -1)
        stored = _DELETED if value is None else b"+" + value
        index = bisect_right(versions, timestamp_ms, key=_time_of)
        is_new = not index or versions[index - 1][_VERSION_TIME] != timestamp_ms
        if late_ms > 0 and stored != (versions[index - 1][_VERSION_STORED] if index else _DELETED):
            note_loss("joined_rows")
            log.warning(MISSED_VERSION, self._name, key, late_ms, _MORE_GRACE, extra=RARELY)
        versions[index if is_new else index - 1 : index] = [(timestamp_ms, stored)]
        self._cached_count += is_new
        if self._unread_ms and timestamp_ms >= self._unread_ms.get((table, key), inf):
            is_new = False  # The store may have it.
        stored_key = _version_key(table, key, timestamp_ms)
        self._writes.put(stored_key, stored, timestamp_ms, is_new=is_new)

    def _drop_versions(self, key: bytes, *, before_ms: int) -> None:
        """Drop the versions that had been superseded by `before_ms`."""
        for table in range(len(self._versions)):
            versions = self._versions_of(table, key, before_ms)
            count = max(0, bisect_right(versions, before_ms, key=_time_of) - 1)
            for timestamp_ms, _ in versions[:count]:
                self._writes.delete(_version_key(table, key, timestamp_ms), timestamp_ms)
            del versions[:count]
            self._cached_count -= count

    def _versions_of(self, table: int, key: bytes, until_ms: float) -> list[Version]:
        """The key's versions, oldest first. Some that are later than `until_ms` may be missing."""
        versions = self._versions[table].get(key)
        if versions is None:
            versions = self._versions[table][key] = []
            self._cached_count += 1
            self._read_versions(table, key, 0, until_ms)
        elif (
            self._unread_ms
            and (table, key) in self._unread_ms
            and self._unread_ms[table, key] <= until_ms
        ):
            self._read_versions(table, key, self._unread_ms.pop((table, key)), until_ms)
        return versions

    def _read_versions(self, table: int, key: bytes, from_ms: int, until_ms: float) -> None:
        """Cache a key's stored versions from `from_ms` to a little beyond `until_ms`.

        A table that is far ahead of the records has more versions than fit the memory.
        """
        versions = self._versions[table][key]
        begin = _version_key(table, key, from_ms)
        spare_count = min(_READ_AHEAD, self.cache_entries)
        for stored_key, stored in self._store.scan(begin, prefix_end(begin[: -_TIME.size])):
            [timestamp_ms] = _TIME.unpack(stored_key[-_TIME.size :])
            if timestamp_ms > until_ms and (spare_count := spare_count - 1) < 0:
                self._unread_ms[table, key] = timestamp_ms
                return
            index = bisect_right(versions, timestamp_ms, key=_time_of)
            if (
                not index or versions[index - 1][_VERSION_TIME] != timestamp_ms
            ):  # Otherwise the cached one is newer.
                versions.insert(index, (timestamp_ms, without_timestamp(stored)))
                self._cached_count += 1


def _version_key(table: int, key: bytes, timestamp_ms: int) -> bytes:
    return _VERSIONS.pack(ord("v") + table, len(key)) + key + _TIME.pack(timestamp_ms)
