"""The operator of a table without windows: reduces (folds) records into one state per key.

It has the cache, the dirty keys, and what a commit writes.

States are live Python objects; a fold may change the one it is given. They are encoded once per
commit. After a commit everything is clean, and only then are the least recently used forgotten.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from operator import itemgetter
from typing import Any, Final

from flowlog.streams.operators.column_batch import GROUP_KEY, Group
from flowlog.streams.operators.fold import Fold, inlined
from flowlog.streams.operators.group_fold import GroupUpdate, fold_groups
from flowlog.streams.operators.operator import Table
from flowlog.streams.operators.rows import LEFT, ROW_KEY, OnFailure, Row
from flowlog.streams.operators.state_guard import StateGuard
from flowlog.streams.records import UNSET, Tombstone
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import (
    CACHE_ENTRIES,
    Entry,
    Flushed,
    pack_timestamp,
    unpack_value,
)
from flowlog.streams.state.store import Store

READ_AHEAD_MIN: Final = 16
"""For so many rows, one read of the store is faster than one for each key."""


class KeyedStates(Table):
    """A write-back cache of one partition's states by key; subclasses change the states."""

    def __init__(
        self,
        store: Store,
        serde: Serde[Any],
        fold: Fold,
        *,
        on_failure: OnFailure,
        cache_entries: int = CACHE_ENTRIES,
        keeps_old: bool = False,
    ) -> None:
        """`keeps_old`: updates carry the value that was emitted before."""
        super().__init__(cache_entries)
        self._keeps_old = keeps_old
        self._store = store
        self._serde = serde
        self._fold = fold
        self._guard: StateGuard | None = None
        """Set by a subclass that keeps `Entry.encoded` up to date."""
        self._on_failure = on_failure
        self._young: dict[bytes, Entry] = {}
        self._old: dict[bytes, Entry] = {}
        self._dirty: list[Entry] = []
        self._ahead: dict[bytes, bytes | None] = {}
        """What the store has for keys that the current batch will load."""
        # If true, the cache holds every key, so a miss needs no store lookup.
        self._is_complete = next(iter(store.scan(b"", None)), None) is None

    def value_of(self, key: bytes) -> tuple[Any, int]:
        """The latest state and its timestamp, committed or not; see `Lookup`.

        The reader gets a copy if it could change the state.
        """
        entry = self._young.get(key) or self._load(key)
        value = entry.value
        if value is UNSET:
            value = None
        elif not self._serde.is_immutable:
            value = self._serde.decode(self._serde.encode(value))
            if (result := self._fold.result) is not None:
                if result.key_field:
                    setattr(value, result.key_field, key)
                value = result.of(value)
        return value, entry.timestamp_ms

    def process_groups(self, groups: Sequence[Group], update: GroupUpdate) -> list[Group]:
        self._read_ahead(groups)
        cached = self._young.get
        load = self._load
        entries = [cached(group[GROUP_KEY]) or load(group[GROUP_KEY]) for group in groups]
        return fold_groups(groups, entries, update, self._fold.init, self._dirty)

    def add_first_state(self, key: bytes) -> None:
        """Give a key a state, unless it has one. Its time is before that of any record."""
        entry = self._young.get(key) or self._load(key)
        if entry.value is UNSET:
            entry.value = self._fold.init()
            entry.timestamp_ms = max(entry.timestamp_ms, 0)
            entry.encoded = None
            if not entry.is_dirty:
                entry.is_dirty = True
                self._dirty.append(entry)

    def erase(self, row_keys: Collection[bytes], time_ms: int) -> bool:
        for key in row_keys:
            entry = self._young.get(key) or self._load(key)
            entry.value = UNSET
            entry.is_dirty = True
            self._dirty.append(entry)
        return True

    def dirty_count(self) -> int:
        return len(self._dirty)

    def flush(self) -> Flushed:
        """Encode what changed since the last flush."""
        flushed = Flushed()
        changes = flushed.changes
        changelog = flushed.changelog
        updates = flushed.updates
        encode = self._serde.encode
        result = self._fold.result
        key_field = "" if result is None else result.key_field
        for entry in self._dirty:
            entry.is_dirty = False
            key = entry.key
            value = entry.value
            timestamp_ms = entry.timestamp_ms
            if value is UNSET:
                changes.append((key, None))
                changelog.append((key, None, timestamp_ms))
                updates.append((key, Tombstone, timestamp_ms, None, entry.last_sent))
                entry.last_sent = None
                continue
            if key_field:
                setattr(value, key_field, key)
                entry.encoded = None
            encoded = entry.encoded or encode(value)
            changes.append((key, pack_timestamp(timestamp_ms) + encoded))
            changelog.append((key, encoded, timestamp_ms))
            if result is not None:
                value = result.of(value)
                encoded = result.encode(value)
            updates.append((key, value, timestamp_ms, encoded, entry.last_sent))
            if self._keeps_old:
                entry.last_sent = encoded
        self._dirty.clear()
        return flushed

    def written(self, stream_time_ms: int) -> None:
        """Called once the flushed changes are stored: evict the least recently used."""
        if len(self._young) > self.cache_entries // 2:
            self._is_complete = self._is_complete and not self._old
            self._old = self._young
            self._young = {}
        if self.cached_count() > self.cache_entries and self._old and not self._dirty:
            self._is_complete = False
            self._old = {}

    def cached_count(self) -> int:
        return len(self._young) + len(self._old)

    def _read_ahead(self, rows: Iterable[Any]) -> None:
        """Read the keys of these rows from the store at once, unless they are cached."""
        if not self._is_complete and isinstance(rows, list) and len(rows) >= READ_AHEAD_MIN:
            keys = list(
                set(map(itemgetter(ROW_KEY), rows)).difference(self._young).difference(self._old)
                - {None}
            )
            self._ahead = dict(zip(keys, self._store.get_many(keys), strict=True))

    def _entries_for(self, row: Any) -> Sequence[Entry]:
        """The entry that a row is folded into; see `state_guard.EntriesOf`."""
        return (self._young.get(row[ROW_KEY]) or self._load(row[ROW_KEY]),)

    def _load(self, key: bytes) -> Entry:
        entry = self._old.pop(key, None)
        if entry is None:
            if key in self._ahead:
                stored = self._ahead.pop(key)
            else:
                stored = None if self._is_complete else self._store.get(key)
            entry = Entry(key)
            if stored is not None:
                entry.timestamp_ms, encoded = unpack_value(stored)
                entry.value = self._serde.decode(encoded)
                if self._guard is not None and self._fold.result is None:
                    entry.encoded = encoded
                if self._keeps_old:
                    result = self._fold.result
                    entry.last_sent = result.encode(result.of(entry.value)) if result else encoded
        self._young[key] = entry
        return entry


class KeyedTable(KeyedStates):
    """The operator for one partition of a table without windows."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        """The arguments are those of `KeyedStates`."""
        super().__init__(*arguments, **options)
        if self._fold.needs_guard:
            self._guard = StateGuard(self._serde)
            self.wants_long_batches = self._guard.wants_long_batches(self._fold)

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        """Fold the rows in; one whose function raises goes to `on_failure` and changes nothing."""
        self._read_ahead(rows)
        entries = self._young
        dirty = self._dirty
        init = self._fold.init
        fold, heartbeat = inlined(self._fold.function)
        guard = self._guard
        bind = self._fold.bind
        if guard is not None:
            rows = guard.folding_ahead(self._fold, rows, self._entries_for)
        for row in rows:
            key, value, timestamp_ms, message, _ = row
            if key is None:
                self.dropped_count += 1
                continue
            entry = entries.get(key)
            if entry is None:
                entry = self._load(key)
            try:
                if guard is not None:
                    state = guard.next_state(self._fold, entry, row)
                else:  # `Fold.next_state`, without the cost of calling it
                    if bind is not None:
                        bind(message, key, timestamp_ms)
                    if heartbeat.is_due:
                        heartbeat.beat()
                    state = entry.value
                    state = fold(init() if state is UNSET else state, value)
                    if state is None:
                        self._fold.refuse_none()
            except Exception as error:
                self._on_failure(error, row)
                continue
            entry.value = UNSET if state is Tombstone else state
            if timestamp_ms > entry.timestamp_ms:
                entry.timestamp_ms = timestamp_ms
            if not entry.is_dirty:
                entry.is_dirty = True
                dirty.append(entry)


class CountTable(KeyedStates):
    """A `KeyedTable` specialized for counting, without a function call per record."""

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        self._read_ahead(rows)
        entries = self._young
        dirty = self._dirty
        for key, _, timestamp_ms, _, _ in rows:
            if key is None:
                self.dropped_count += 1
                continue
            entry = entries.get(key)
            if entry is None:
                entry = self._load(key)
            entry.value = 1 if entry.value is UNSET else entry.value + 1
            if timestamp_ms > entry.timestamp_ms:
                entry.timestamp_ms = timestamp_ms
            if not entry.is_dirty:
                entry.is_dirty = True
                dirty.append(entry)
