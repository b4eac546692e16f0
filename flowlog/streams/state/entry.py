"""The cache in front of a state store: each key's live Python object, and what a commit writes.

A stored value is the timestamp of the result, then the value as its serde writes it:

    timestamp ms, int64 | value …
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from typing import Any, Final

from flowlog.streams.records import UNSET

from .store import Change, Store

_TIMESTAMP: Final = struct.Struct(">q")
TIMESTAMP_BYTES: Final = _TIMESTAMP.size
pack_timestamp: Final = _TIMESTAMP.pack

ChangelogRow = tuple[bytes | None, bytes | None, int]
"""Key, value (None: deleted) and timestamp in ms, as they go to one partition of a topic."""

CHANGELOG_KEY: Final = 0
CHANGELOG_VALUE: Final = 1
CHANGELOG_TIMESTAMP: Final = 2


Update = tuple[bytes, Any, int, bytes | None, bytes | None]
"""A changed row, as a table emits it: key, value (or `Tombstone`), timestamp in ms, the encoded
value, and the previously emitted encoded value (None: there was none, or it is not needed)."""

UPDATE_KEY: Final = 0
UPDATE_VALUE: Final = 1
UPDATE_TIMESTAMP: Final = 2
UPDATE_ENCODED: Final = 3
UPDATE_OLD_ENCODED: Final = 4


class Entry:
    """The cache's entry for one key. `value` is UNSET where the key has none.

    `last_sent` is the encoded value that was last emitted, if downstream steps need it.
    `encoded` is the encoded `value`, if a `StateGuard` has kept it. Whoever else changes such a value
    must set it to None. It means nothing while the value is UNSET.
    """

    __slots__ = ("encoded", "is_dirty", "key", "last_sent", "start_ms", "timestamp_ms", "value")

    def __init__(
        self, key: bytes, value: Any = UNSET, timestamp_ms: int = -1, start_ms: int = 0
    ) -> None:
        self.key = key
        self.value = value
        self.timestamp_ms = timestamp_ms
        self.start_ms = start_ms
        self.is_dirty = False
        self.last_sent: bytes | None = None
        self.encoded: bytes | None = None


@dataclass(slots=True)
class Flushed:
    """The rows that a commit writes for one table: to its store, its changelog and its readers."""

    changes: list[Change] = field(default_factory=list)
    changelog: list[ChangelogRow] = field(default_factory=list)
    updates: list[Update] = field(default_factory=list)


def pack_value(timestamp_ms: int, value: bytes) -> bytes:
    """The stored form."""
    return pack_timestamp(timestamp_ms) + value


def unpack_value(stored: bytes) -> tuple[int, bytes]:
    """Timestamp and value of the stored form."""
    (timestamp_ms,) = _TIMESTAMP.unpack_from(stored)
    return timestamp_ms, stored[TIMESTAMP_BYTES:]


def without_timestamp(stored: bytes) -> bytes:
    """The value of the stored form."""
    return stored[TIMESTAMP_BYTES:]


def unpack_timestamps(packed: list[bytes]) -> tuple[int, ...]:
    """The reverse of `pack_timestamp`, for many at once."""
    return struct.unpack(f">{len(packed)}q", b"".join(packed))


class PendingWrites:
    """The writes since the last flush, for a store whose changelog has the same keys."""

    def __init__(self) -> None:
        self._latest: dict[bytes, tuple[bytes | None, int]] = {}
        self._new: set[bytes] = set()

    def __len__(self) -> int:
        return len(self._latest)

    def put(self, key: bytes, value: bytes, timestamp_ms: int, *, is_new: bool) -> None:
        """Set a key's value.

        `is_new` says that the key has no value now. If such a key is deleted before the flush, it
        is never written.
        """
        if is_new and key not in self._latest:
            self._new.add(key)
        self._latest[key] = value, timestamp_ms

    def delete(self, key: bytes, timestamp_ms: int) -> None:
        """Delete a key that has a value."""
        if key in self._new:
            self._new.remove(key)
            del self._latest[key]
        else:
            self._latest[key] = None, timestamp_ms

    def flush(self) -> Flushed:
        """What the commit writes."""
        flushed = Flushed()
        for key, (value, timestamp_ms) in self._latest.items():
            stored = None if value is None else pack_value(timestamp_ms, value)
            flushed.changes.append((key, stored))
            flushed.changelog.append((key, value, timestamp_ms))
        self._latest.clear()
        self._new.clear()
        return flushed


CACHE_ENTRIES: Final = 200_000


class StoreCache:
    """The stored bytes of recently used keys, including those of the commit in progress."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._young: dict[bytes, bytes | None] = {}
        self._old: dict[bytes, bytes | None] = {}

    def get(self, key: bytes) -> bytes | None:
        """What is stored, or will be once the flushed changes are written."""
        if key in self._young:
            return self._young[key]
        stored = self._old[key] if key in self._old else self._store.get(key)
        self._young[key] = stored
        return stored

    def read_ahead(self, keys: set[bytes]) -> None:
        """Read these keys from the store at once, unless they are cached."""
        unknown = sorted(key for key in keys if key not in self._young and key not in self._old)
        self._young.update(zip(unknown, self._store.get_many(unknown), strict=True))

    def put(self, key: bytes, stored: bytes | None) -> None:
        """Note a change that is being flushed; None deletes."""
        self._young[key] = stored

    def written(self, cache_entries: int) -> None:
        """Called once the flushed changes are stored: evict the least recently used."""
        if len(self._young) > cache_entries // 2:
            self._old = self._young
            self._young = {}
        if len(self) > cache_entries:
            self._old = {}

    def __len__(self) -> int:
        return len(self._young) + len(self._old)


def leading_key(row_key: bytes) -> bytes:
    """The key at the start of a row's key, where its length comes first as a uint32."""
    return row_key[4 : 4 + int.from_bytes(row_key[:4])]
