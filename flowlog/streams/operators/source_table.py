"""A table backed by a topic: the last value of each key, stored as raw bytes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.serde import BYTES, Serde
from flowlog.streams.state.entry import CACHE_ENTRIES, Flushed, pack_value, unpack_value
from flowlog.streams.state.store import Store

from .rows import Row


class SourceTable:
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
        self._keeps_old = keeps_old
        self.dropped_count = 0
        self._store = store
        self._serde = serde
        self._latest: dict[bytes, tuple[bytes | None, int]] = {}
        # Flushed, and perhaps not in the store yet.
        self._flushed: dict[bytes, tuple[bytes | None, int]] = {}
        # Cached lookups, as of the last flush.
        self._looked_up: dict[bytes, tuple[bytes | None, int]] = {}
        # Decoded lookups, cached only for immutable values.
        self._decoded: dict[bytes, tuple[Any, int]] = {}
        self.cache_entries = cache_entries

    def process(self, rows: Iterable[Row]) -> None:
        """Remember the last value of each key; a null value deletes."""
        latest, decoded = self._latest, self._decoded
        for key, value, timestamp_ms, _, _ in rows:
            if key is None:
                self.dropped_count += 1
            else:
                latest[key] = (value, timestamp_ms)
                decoded.pop(key, None)

    def process_each(self, rows: Iterable[Row]) -> list[Any]:
        """Like `process`, but return an update for each row; ignore those of `flush` then."""
        updates = []
        for row in rows:
            key, value, timestamp_ms, _, _ = row
            if key is not None:
                before = None
                if self._keeps_old:
                    before, _ = (
                        self._latest.get(key) or self._looked_up.get(key) or self._look_up(key)
                    )
                updates.append(
                    (key, Tombstone if value is None else value, timestamp_ms, value, before)
                )
            self.process((row,))
        return updates

    def value_of(self, key: bytes) -> tuple[Any, int]:
        """The latest value and its timestamp, committed or not; see `Lookup`.

        A mutable value is decoded again for each reader.
        """
        found = self._decoded.get(key)
        if found is None:
            encoded, timestamp_ms = (
                self._latest.get(key) or self._looked_up.get(key) or self._look_up(key)
            )
            found = None if encoded is None else self._serde.decode(encoded), timestamp_ms
            if self._serde.is_immutable:
                if len(self._decoded) >= self.cache_entries:
                    self._decoded.clear()
                self._decoded[key] = found
        return found

    def dirty_count(self) -> int:
        """How many keys the next commit writes."""
        return len(self._latest)

    def flush(self) -> Flushed:
        """What changed since the last flush."""
        flushed = Flushed()
        for key, (value, timestamp_ms) in self._latest.items():
            stored = None if value is None else pack_value(timestamp_ms, value)
            flushed.changes.append((key, stored))
            flushed.changelog.append((key, value, timestamp_ms))
            update = Tombstone if value is None else value
            before = (
                (self._looked_up.get(key) or self._look_up(key))[0] if self._keeps_old else None
            )
            flushed.updates.append((key, update, timestamp_ms, value, before))
        if self._looked_up:
            for key in self._latest:
                self._looked_up.pop(key, None)
        self._flushed, self._latest = self._latest, {}
        return flushed

    def written(self) -> None:
        """Called once the flushed changes are stored."""
        self._flushed = {}

    def _look_up(self, key: bytes) -> tuple[bytes | None, int]:
        found = self._flushed.get(key)
        if found is None:
            stored = None if self._store is None else self._store.get(key)
            if stored is None:
                found = None, -1
            else:
                timestamp_ms, encoded = unpack_value(stored)
                found = encoded, timestamp_ms
        if len(self._looked_up) >= self.cache_entries:
            self._looked_up.clear()
        self._looked_up[key] = found
        return found
