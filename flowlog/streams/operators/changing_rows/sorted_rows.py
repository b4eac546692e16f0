"""The sorted store behind the steps over changing rows. In the store, and in its changelog:

    length of the key, uint32 | key … | list … | name …  ->  msgpack: [count, row, note]

A key has one or more *lists*, such as the two sides of a join. A list is sorted by its entries' names.

Only the beginnings of lists are cached. Each knows where it ends, and is refilled from there. So if the
first entry is removed again and again, no scan passes RocksDB's tombstones of the earlier ones.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import OrderedDict
from heapq import merge
from itertools import islice
from operator import itemgetter
from typing import Any, Final

import msgspec

from flowlog.streams.operators.operator import Operator
from flowlog.streams.state.entry import CACHE_ENTRIES, Flushed, PendingWrites, unpack_value
from flowlog.streams.state.store import Store, prefix_end

from .row_changes import pack

SPARE_ENTRIES: Final = 16
"""How many more entries of a list are read than were asked for."""


class Counted(msgspec.Struct, array_like=True, gc=False):
    """An entry. It is replaced, and never changed. `note` is whatever else its operator needs."""

    count: int
    row: bytes = b""
    note: Any = None
    time_ms: int = 0


Named = tuple[bytes, Counted]

_decode: Final = msgspec.msgpack.Decoder(Counted).decode


def list_of(key: bytes, name: bytes = b"") -> bytes:
    """The prefix of a list. No name of a list may be the beginning of another's."""
    return len(key).to_bytes(4) + key + name


def read_entry(stored: bytes) -> Counted:
    time_ms, encoded = unpack_value(stored)
    entry = _decode(encoded)
    entry.time_ms = time_ms
    return entry


class _Head:
    """All entries of a list whose names are below `end`; if that is None, the whole list."""

    __slots__ = ("end", "entries", "names", "size")

    def __init__(self) -> None:
        self.names: list[bytes] = []
        self.entries: dict[bytes, Counted] = {}
        self.end: bytes | None = b""
        self.size = 0

    def covers(self, name: bytes) -> bool:
        return self.end is None or name < self.end

    def put(self, name: bytes, entry: Counted | None) -> None:
        if entry is None:
            del self.entries[name], self.names[bisect_left(self.names, name)]
            return
        if name not in self.entries:
            insort(self.names, name)
        self.entries[name] = entry
        if len(self.names) > self.size:
            self.end = self.names.pop()
            del self.entries[self.end]


class SortedRows(Operator):
    """One partition of such a store. Reads see the changes that are not committed yet."""

    def __init__(self, store: Store, cache_entries: int = CACHE_ENTRIES) -> None:
        super().__init__(cache_entries)
        self._store = store
        self._writes = PendingWrites()
        self._unwritten: dict[bytes, dict[bytes, Counted | None]] = {}
        self._heads = OrderedDict[bytes, _Head]()
        self._cached_count = 0

    def get(self, prefix: bytes, name: bytes) -> Counted | None:
        if (head := self._heads.get(prefix)) is not None and head.covers(name):
            return head.entries.get(name)
        if name in (unwritten := self._unwritten.get(prefix, {})):
            return unwritten[name]
        stored = self._store.get(prefix + name)
        return None if stored is None else read_entry(stored)

    def put(self, prefix: bytes, name: bytes, entry: Counted, *, is_new: bool) -> None:
        """Write an entry. One with a count of 0 deletes the entry that is there."""
        if entry.count:
            value = pack((entry.count, entry.row, entry.note))
            self._writes.put(prefix + name, value, entry.time_ms, is_new=is_new)
        elif is_new:
            return
        else:
            self._writes.delete(prefix + name, entry.time_ms)
        kept = self._unwritten.setdefault(prefix, {})[name] = entry if entry.count else None
        if (head := self._heads.get(prefix)) is not None and head.covers(name):
            self._cached_count -= len(head.names)
            head.put(name, kept)
            self._cached_count += len(head.names)

    def add(
        self,
        prefix: bytes,
        name: bytes,
        weight: int,
        time_ms: int,
        row: bytes = b"",
        note: Any = None,
    ) -> int:
        """Change an entry's count, but not below 0, and return the earlier one.

        A retraction goes by the name alone, so its row need not have the stored bytes.
        """
        before = self.get(prefix, name)
        count = 0 if before is None else before.count
        if weight < 0 and before is not None:
            row, note = before.row, before.note
        entry = Counted(max(0, count + weight), row, note, time_ms)
        self.put(prefix, name, entry, is_new=before is None)
        return count

    def first(self, prefix: bytes, limit: int) -> list[Named]:
        """The beginning of a list, which it then caches."""
        if (head := self._heads.get(prefix)) is None:
            self._evict()
            head = self._heads[prefix] = _Head()
            self._cached_count += 1
        self._heads.move_to_end(prefix)
        if len(head.names) < limit and head.end is not None:
            # Each read passes all unwritten entries, so with many of those it reads more at once.
            spare = max(SPARE_ENTRIES, len(self._unwritten.get(prefix, ())) // SPARE_ENTRIES)
            head.size, wanted = max(head.size, limit + 2 * spare), limit - len(head.names) + spare
            more = self.page(prefix, head.end, wanted)
            head.names += (name for name, _ in more)
            head.entries.update(more)
            head.end = head.names[-1] + b"\0" if len(more) == wanted else None
            self._cached_count += len(more)
        return [(name, head.entries[name]) for name in head.names[:limit]]

    def page(self, prefix: bytes, begin: bytes, limit: int) -> list[Named]:
        """The entries of a list from a name on."""
        unwritten, size = self._unwritten.get(prefix, {}), len(prefix)
        changed = [(name, x) for name, x in unwritten.items() if x is not None and name >= begin]
        changed.sort(key=itemgetter(0))
        stored = (
            (key[size:], read_entry(value))
            for key, value in self._store.scan(prefix + begin, prefix_end(prefix))
            if key[size:] not in unwritten
        )
        return list(islice(merge(changed, stored, key=itemgetter(0)) if changed else stored, limit))

    def dirty_count(self) -> int:
        return len(self._writes)

    def flush(self) -> Flushed:
        return self._writes.flush()

    def cached_count(self) -> int:
        return self._cached_count

    def written(self, stream_time_ms: int) -> None:
        if not self._writes:
            self._unwritten.clear()
        self._evict()

    def _evict(self) -> None:
        while self._cached_count > self.cache_entries:
            self._cached_count -= 1 + len(self._heads.popitem(last=False)[1].names)
