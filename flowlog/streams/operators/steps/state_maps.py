"""The storage behind `fl.StateMap`: a sorted map for each record key, one row for each entry.

The key of a row, in the store and in its changelog:

    length of the record's key, uint32 | the record's key | the entry's key

Entry keys sort as their bytes do. An `int` takes eight bytes, big-endian, with the sign bit flipped.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from heapq import merge
from itertools import groupby, islice
from operator import index
from typing import Any, Final

from flowlog.streams.operators.operator import Operator
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.serde import BYTES, STR, Serde
from flowlog.streams.state.entry import Flushed, PendingWrites, without_timestamp
from flowlog.streams.state.store import Store, prefix_end

_SIGN: Final = 2**63
_FIRST_PAGE: Final = 4

ENTRY_KEYS: Final[dict[type, Serde[Any]]] = {
    str: STR,
    bytes: BYTES,
    int: Serde(
        "int",
        int,
        lambda number: (index(number) + _SIGN).to_bytes(8),
        lambda data: int.from_bytes(data) - _SIGN,
    ),
}

Changes = list[tuple[bytes, bytes | None, bool]]
"""For each changed entry: its key, its new value (None: deleted), and whether it is new."""


def split_row_key(row_key: bytes) -> tuple[bytes, bytes]:
    """The prefix that all rows of a record's key share, and the entry's key."""
    end = 4 + int.from_bytes(row_key[:4])
    return row_key[:end], row_key[end:]


class StateMaps(Operator):
    """One partition of one `fl.StateMap`. Reads and writes go to the map of the current record's key.

    During a call, values are live objects that the function may change. They are encoded when it
    returns, and dropped if it raises.
    """

    def __init__(self, store: Store, serde: Serde[Any]) -> None:
        super().__init__()
        self._store = store
        self._serde = serde
        self._writes = PendingWrites()
        self._unwritten: dict[bytes, dict[bytes, bytes | None]] = {}
        """By record key, the entries that changed since the last commit."""
        self._prefix = b""
        self._timestamp_ms = -1
        self._live: dict[bytes, Any] = {}
        """The entries that the current call has used; UNSET where there is none."""
        self._read: dict[bytes, bytes | None] = {}
        """What the call has read from the store."""

    # One call

    def begin(self, record_key: bytes, timestamp_ms: int) -> None:
        """Start a call, and forget what the last one did unless it was applied."""
        self._prefix = len(record_key).to_bytes(4) + record_key
        self._timestamp_ms = timestamp_ms
        self._live.clear()
        self._read.clear()

    def get(self, key: bytes) -> Any:
        """The entry's value; UNSET if there is none."""
        if key not in self._live:
            encoded = self._encoded(key)
            self._live[key] = UNSET if encoded is None else self._serde.decode(encoded)
        return self._live[key]

    def put(self, key: bytes, value: Any) -> None:
        """Set an entry; UNSET deletes it."""
        self._live[key] = value

    def keys(self, begin: bytes, end: bytes | None) -> Iterator[bytes]:
        """The entries from `begin` on and below `end`, in order. The map may change meanwhile."""
        changed = sorted(
            key
            for key in (*self._unwritten.get(self._prefix, ()), *self._live)
            if begin <= key and (end is None or key < end)
        )
        for key, _ in groupby(merge(changed, self._stored_keys(begin, end))):
            if not self._is_deleted(key):
                yield key

    def changes(self) -> Changes:
        """Encode what the call changed. Raises whatever the serde does."""
        changes: Changes = []
        for key, value in self._live.items():
            before = self._encoded(key)
            after = None
            if value is not UNSET:
                after = self._serde.encode(value)
            if after != before:
                changes.append((key, after, before is None))
        return changes

    def apply(self, changes: Changes) -> None:
        """Keep the changes of a call that succeeded."""
        for key, value, is_new in changes:
            self._unwritten.setdefault(self._prefix, {})[key] = value
            self._read.pop(key, None)
            if value is None:
                self._writes.delete(self._prefix + key, self._timestamp_ms)
            else:
                self._writes.put(self._prefix + key, value, self._timestamp_ms, is_new=is_new)

    # Commits

    def erase(self, row_keys: Collection[bytes], time_ms: int) -> bool:
        for row_key in row_keys:
            prefix, key = split_row_key(row_key)
            self._unwritten.setdefault(prefix, {})[key] = None
            self._writes.delete(row_key, time_ms)
        return True

    def dirty_count(self) -> int:
        return len(self._writes)

    def flush(self) -> Flushed:
        return self._writes.flush()

    def cached_count(self) -> int:
        return 0

    def written(self, stream_time_ms: int) -> None:
        if not self._writes:
            self._unwritten.clear()

    def _is_deleted(self, key: bytes) -> bool:
        if key in self._live:
            return self._live[key] is UNSET
        return self._unwritten.get(self._prefix, {}).get(key, b"") is None

    def _encoded(self, key: bytes) -> bytes | None:
        if key not in self._read:
            unwritten = self._unwritten.get(self._prefix, {})
            if key in unwritten:
                return unwritten[key]
            stored = self._store.get(self._prefix + key)
            self._read[key] = None if stored is None else without_timestamp(stored)
        return self._read[key]

    def _stored_keys(self, begin: bytes, end: bytes | None) -> Iterator[bytes]:
        """Read in pages, so that a scan that the function abandons keeps no iterator open."""
        prefix = self._prefix
        count = _FIRST_PAGE
        start = prefix + begin
        stop = prefix_end(prefix) if end is None else prefix + end
        while True:
            page = [key for key, _ in islice(self._store.scan(start, stop), count)]
            yield from (key[len(prefix) :] for key in page)
            if len(page) < count:
                return
            start = page[-1] + b"\0"
            count = 2 * count
