"""A table backed by a topic: the last value of each key, stored as raw bytes."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import lru_cache
from typing import Any

from flowlog.streams.operators.operator import Table
from flowlog.streams.operators.rows import LEFT, ROW_KEY, ROW_TIMESTAMP, ROW_VALUE, Row
from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.serde import BYTES, Serde
from flowlog.streams.state.entry import (
    CACHE_ENTRIES,
    TIMESTAMP_BYTES,
    Flushed,
    Update,
    pack_timestamp,
    unpack_value,
)
from flowlog.streams.state.store import Store


class SourceTable(Table):
    """One partition of a source table.

    It has a changelog like any other table. Its topic cannot serve as one: compaction removes a row
    there as soon as a newer one exists, even if the app has not read that yet.
    """

    def __init__(
        self,
        store: Store | None = None,
        serde: Serde[Any] = BYTES,
        *,
        cache_entries: int = CACHE_ENTRIES,
        keeps_old: bool = False,
    ) -> None:
        """Store and serde are for `value_of`; a table that nobody reads needs neither.

        `keeps_old`: updates carry the value that was emitted before.
        """
        super().__init__(cache_entries)
        self._keeps_old = keeps_old
        self._store = store
        self._serde = serde
        self._latest: dict[bytes, tuple[bytes | None, int]] = {}
        # The deletes of `erase`, in a table that emits each row at once.
        self._erased: list[Update] = []
        # Flushed, and perhaps not in the store yet.
        self._flushed: dict[bytes, tuple[bytes | None, int]] = {}
        # Cached lookups, as of the last flush.
        self._looked_up: dict[bytes, tuple[bytes | None, int]] = {}
        # Decoded lookups, cached only for immutable values.
        self._decoded: dict[bytes, tuple[Any, int]] = {}
        # For `shared_value_of`, until the commit.
        self._shared_decode = lru_cache(cache_entries)(serde.decode)

    def process(self, rows: Iterable[Row], side: int = LEFT) -> list[Update] | None:
        """Remember the last value of each key; a null value deletes."""
        latest = self._latest
        decoded = self._decoded
        for key, value, timestamp_ms, _, _ in rows:
            if key is None:
                self.dropped_count += 1
            else:
                latest[key] = (value, timestamp_ms)
                decoded.pop(key, None)
        return None

    def row_of(self, key: bytes | None) -> tuple[Any, int]:
        """Like `Table.row_of`, but in one call if the value is cached: joins ask for every record."""
        return (None, -1) if key is None else self._decoded.get(key) or self.value_of(key)

    def value_of(self, key: bytes) -> tuple[Any, int]:
        """The latest value and its timestamp, committed or not; see `Lookup`.

        A mutable value is decoded again for each reader.
        """
        row = self._decoded.get(key)
        if row is None:
            encoded, timestamp_ms = (
                self._latest.get(key) or self._looked_up.get(key) or self._look_up(key)
            )
            row = None if encoded is None else self._serde.decode(encoded), timestamp_ms
            if self._serde.is_immutable:
                if len(self._decoded) >= self.cache_entries:
                    self._decoded.clear()
                self._decoded[key] = row
        return row

    def shared_value_of(self, key: bytes) -> tuple[Any, int]:
        encoded, time_ms = self._latest.get(key) or self._looked_up.get(key) or self._look_up(key)
        return None if encoded is None else self._shared_decode(encoded), time_ms

    def erase(self, row_keys: Collection[bytes], time_ms: int) -> bool:
        rows = [(key, None, max(time_ms, self._look_up(key)[1]), None, time_ms) for key in row_keys]
        self._erased = self.process(rows) or []
        return True

    def dirty_count(self) -> int:
        return len(self._latest)

    def flush(self) -> Flushed:
        changelog: list[Any] = [
            (key, value, time_ms) for key, (value, time_ms) in self._latest.items()
        ]
        changes = [
            (key, value if value is None else pack_timestamp(time_ms) + value)
            for key, value, time_ms in changelog
        ]
        flushed = Flushed(changes, changelog, self._updates())
        if self._looked_up:
            for key in self._latest:
                self._looked_up.pop(key, None)
        if self._flushed:  # It has been flushed before in this commit.
            self._flushed |= self._latest
        else:
            self._flushed = self._latest
        self._latest = {}
        return flushed

    def _updates(self) -> list[Update]:
        """The updates to emit at a commit: one for each changed key."""
        before: dict[bytes, bytes | None] = {}
        if self._keeps_old and self._store is not None:
            flushed = self._flushed
            unknown = [key for key in self._latest if key not in flushed]
            stored_rows = zip(unknown, self._store.get_many(unknown), strict=True)
            before = {
                key: stored[TIMESTAMP_BYTES:] for key, stored in stored_rows if stored is not None
            }
            if flushed:
                before |= {key: flushed[key][0] for key in self._latest if key in flushed}
        return [
            (key, Tombstone if value is None else value, time_ms, value, before.get(key))
            for key, (value, time_ms) in self._latest.items()
        ]

    def written(self, stream_time_ms: int) -> None:
        self._flushed = {}
        self._shared_decode.cache_clear()
        if self.cached_count() > self.cache_entries:
            self._decoded.clear()
            self._looked_up.clear()

    def cached_count(self) -> int:
        return max(len(self._decoded), len(self._looked_up))

    def _look_up(self, key: bytes) -> tuple[bytes | None, int]:
        row = self._flushed.get(key)
        if row is None:
            stored = None if self._store is None else self._store.get(key)
            if stored is None:
                row = None, -1
            else:
                timestamp_ms, encoded = unpack_value(stored)
                row = encoded, timestamp_ms
        if len(self._looked_up) >= self.cache_entries:
            self._looked_up.clear()
        self._looked_up[key] = row
        return row


class EachRowTable(SourceTable):
    """A source table that has an update for each row, not one for each key and commit."""

    def process(self, rows: Iterable[Row], side: int = LEFT) -> list[Update]:
        updates = []
        for row in rows:
            if row[ROW_KEY] is not None:
                updates.append(self._update(row[ROW_KEY], row[ROW_VALUE], row[ROW_TIMESTAMP]))
            super().process((row,))
        return updates

    def _updates(self) -> list[Update]:
        updates = self._erased
        self._erased = []
        return updates

    def _update(self, key: bytes, value: bytes | None, timestamp_ms: int) -> Update:
        before = None
        if self._keeps_old:
            before = (self._latest.get(key) or self._looked_up.get(key) or self._look_up(key))[0]
        return key, Tombstone if value is None else value, timestamp_ms, value, before
