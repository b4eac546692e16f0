"""A table whose keys expire when they have not changed for `ttl` in stream time.

Folds and joins treat an expired key as deleted at once; the next commit deletes it from the store
and the changelog and emits a tombstone. So results do not depend on commit boundaries.

To find expired keys, the whole store is scanned once per tenth of the `ttl`; keys that will expire
before the next scan are remembered. Each commit scans and deletes a bounded number of keys, and
more commits follow while some are left.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, Final

from flowlog.streams.operators.rows import LEFT, ROW_KEY, ROW_STREAM_TIME, ROW_TIMESTAMP, Row
from flowlog.streams.records import UNSET
from flowlog.streams.state.entry import Entry, Flushed, unpack_value
from flowlog.streams.state.store import Store

from .keyed_table import KeyedStates, KeyedTable

SWEEPS_PER_TTL: Final = 10
SCANNED_PER_EXPIRED: Final = 5
_NOTE_BYTES: Final = 150
LATE_SHARE: Final = 0.01
"""A row is late if it is behind stream time by more than this share of the `ttl`."""


def read_at(
    tables: Sequence[ExpiringTable], read: Callable[[bytes], Any], key: bytes, time_ms: int
) -> Any:
    """Read a key of a join of these tables, ignoring rows that have expired at `time_ms`."""
    before = [(table, table.now_ms) for table in tables]
    for table in tables:
        table.now_ms = time_ms
    try:
        return read(key)
    finally:
        for table, now_ms in before:
            table.now_ms = now_ms


class Aging:
    """The periodic scan that finds the keys of a store that may have expired."""

    def __init__(self, store: Store, ttl_ms: int) -> None:
        self.has_work_left = False
        """As of the last `take_old`."""
        self._is_busy = False
        """Whether it has yet to finish a scan, or to give the expired keys that it has found."""
        self._store = store
        self._ttl_ms = ttl_ms
        self._heap: list[tuple[int, bytes]] = []
        """All keys that were last changed before `_noted_ms`, and some changed since."""
        self._noted_ms = -1
        self._next_key: bytes | None = None
        """While a scan fills the heap, where it goes on."""

    @property
    def size_bytes(self) -> int:
        return _NOTE_BYTES * len(self._heap)

    def take_old(self, now_ms: int, limit: int) -> Iterator[bytes]:
        """At most `limit` stored keys that have expired, or have changed again; the oldest first."""
        before_ms = now_ms - self._ttl_ms
        heap = self._heap
        if before_ms > self._noted_ms and not self._is_busy:
            self._noted_ms = before_ms + self._ttl_ms // SWEEPS_PER_TTL
            self._next_key = b""
            heap.clear()
        if self._next_key is not None:
            self._scan_on(self._next_key, SCANNED_PER_EXPIRED * limit)
        while limit and self._next_key is None and heap and heap[0][0] < before_ms:
            limit -= 1
            yield heapq.heappop(heap)[1]
        self._is_busy = self._next_key is not None or bool(heap and heap[0][0] < before_ms)
        self.has_work_left = self._is_busy or before_ms > self._noted_ms

    def _scan_on(self, begin: bytes, limit: int) -> None:
        count = 0
        key = b""
        for key, stored in islice(self._store.scan(begin, None), limit):
            count += 1
            if (timestamp_ms := unpack_value(stored)[0]) < self._noted_ms:
                heapq.heappush(self._heap, (timestamp_ms, key))
        self._next_key = key + b"\0" if count == limit else None

    def note(self, flushed: Flushed) -> None:
        """Remember the written keys that will expire before the next scan."""
        for key, encoded, timestamp_ms in flushed.changelog:
            if timestamp_ms < self._noted_ms and encoded is not None and key is not None:
                heapq.heappush(self._heap, (timestamp_ms, key))


class ExpiringStates(KeyedStates):
    """The base of the operators for one partition of states with a `ttl`.

    Subclasses change the states and keep `now_ms`.
    """

    def __init__(self, *arguments: Any, ttl_ms: int, stream_time_ms: int, **options: Any) -> None:
        """`stream_time_ms` is the task's, as of the last commit; the others: see `KeyedStates`."""
        super().__init__(*arguments, **options)
        self._ttl_ms = ttl_ms
        self.now_ms = stream_time_ms
        self._aging = Aging(self._store, ttl_ms)
        self.on_late: Callable[[Sequence[Row]], None] = lambda rows: None
        """Gets rows that find no state, and are so far behind that it may have expired too early."""

    def value_of(self, key: bytes) -> tuple[Any, int]:
        return self.value_at(key, self.now_ms)

    def value_at(self, key: bytes, stream_time_ms: int) -> tuple[Any, int]:
        """The state and its timestamp as of a stream time; see `Lookup`."""
        value, timestamp_ms = super().value_of(key)
        if value is not None and timestamp_ms + self._ttl_ms < stream_time_ms:
            return None, timestamp_ms + self._ttl_ms
        return value, timestamp_ms

    def lookup_at(self, key: bytes | None, stream_time_ms: int) -> Any:
        """Like `lookup`, as of a stream time."""
        return None if key is None else self.value_at(key, stream_time_ms)[0]

    def flush(self) -> Flushed:
        for entry in self._dirty:
            self._end_if_old(entry, self.now_ms)
        for key in self._aging.take_old(self.now_ms, self.step_rows + len(self._dirty)):
            self._end_if_old(self._young.get(key) or self._load(key), self.now_ms)
        flushed = super().flush()
        self._aging.note(flushed)
        self.is_expiring = self._aging.has_work_left
        return flushed

    def pinned_bytes(self) -> int:
        return self._aging.size_bytes

    def _end_if_old(self, entry: Entry, now_ms: int) -> None:
        if entry.value is UNSET or entry.timestamp_ms + self._ttl_ms >= now_ms:
            return
        entry.value = UNSET
        entry.timestamp_ms += self._ttl_ms
        if not entry.is_dirty:
            entry.is_dirty = True
            self._dirty.append(entry)


class ExpiringTable(ExpiringStates, KeyedTable):
    """One partition of a table with a `ttl`."""

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        self._read_ahead(rows)
        if self._guard is not None:
            rows = self._guard.folding_ahead(self._fold, rows, self._unexpired_entries_for)
        super().process(self._after_expiry(rows))

    def _unexpired_entries_for(self, row: Any) -> Sequence[Entry]:
        """A row's entry, unless it is empty or has expired; see `state_guard.EntriesOf`."""
        [entry] = self._entries_for(row)
        if entry.value is UNSET or entry.timestamp_ms + self._ttl_ms < max(
            row[ROW_TIMESTAMP], row[ROW_STREAM_TIME]
        ):
            return ()
        return (entry,)

    def _after_expiry(self, rows: Iterable[Row]) -> Iterator[Row]:
        """The rows that have a key. Each is folded in before the next is taken."""
        for row in rows:
            if row[ROW_KEY] is None:
                self.dropped_count += 1
                continue
            entry = self._young.get(row[ROW_KEY]) or self._load(row[ROW_KEY])
            self._end_if_old(
                entry, max(row[ROW_TIMESTAMP], row[ROW_STREAM_TIME])
            )  # stream time lags after rekeying
            gone_ms = entry.timestamp_ms if entry.value is UNSET else -1
            if entry.value is UNSET:
                entry.timestamp_ms = -1  # the new state does not inherit the old timestamp
                if row[ROW_STREAM_TIME] - row[ROW_TIMESTAMP] > self._ttl_ms * LATE_SHARE:
                    self.on_late((row,))
            yield row
            if entry.value is UNSET:
                entry.timestamp_ms = max(gone_ms, entry.timestamp_ms)

    def advance(self, stream_time_ms: int) -> None:
        """Record the current stream time."""
        self.now_ms = stream_time_ms
