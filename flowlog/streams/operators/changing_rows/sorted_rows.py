"""The sorted state store of incremental joins, GROUP BY, top N and OVER.

In the store, and in its changelog:

    length of the key, uint32 | key … | list … | name …  ->  msgpack: [count, row, note]

A key has one or more *lists*, such as the two sides of a join. A list is sorted by its entries' names.

Only the beginnings of lists are cached. Each knows where it ends, and is refilled from there. So if the
first entry is removed again and again, no scan passes RocksDB's tombstones of the earlier ones.
A store that was empty at the start is not read at all, until a list has to leave the cache.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import OrderedDict
from collections.abc import Iterable
from heapq import merge
from itertools import islice
from operator import itemgetter
from typing import Any, Final

import msgspec

from flowlog.streams.operators.operator import Operator
from flowlog.streams.state.entry import CACHE_ENTRIES, Flushed, pack_timestamp, unpack_value
from flowlog.streams.state.store import Store, prefix_end

from .row_changes import pack

SPARE_ENTRIES: Final = 16
"""How many more entries of a list are read than were asked for."""
HEAD_ENTRIES: Final = 256
"""Of a list that it has written itself, it caches so many entries if the cache is large."""


class Counted(msgspec.Struct, array_like=True, gc=False):
    """An entry of a list: a row, and how many copies of it there are.

    It is replaced, and never changed. `note` is whatever else its operator needs.
    """

    count: int
    row: bytes = b""
    note: Any = None
    time_ms: int = 0


Named = tuple[bytes, Counted]

NAMED_NAME: Final = 0
NAMED_COUNTED: Final = 1


_INVERTED: Final = bytes(range(255, -1, -1))
_name_of: Final = itemgetter(NAMED_NAME)
_decode: Final = msgspec.msgpack.Decoder(Counted).decode


def list_of(key: bytes, name: bytes = b"") -> bytes:
    """The prefix of a list. No name of a list may be the beginning of another's."""
    return len(key).to_bytes(4) + key + name


def inverted(name: bytes) -> bytes:
    """A name with its bits inverted, for a list in the opposite order.

    No name in that list may be the beginning of another.
    """
    return name.translate(_INVERTED)


def read_entry(stored: bytes) -> Counted:
    time_ms, encoded = unpack_value(stored)
    entry = _decode(encoded)
    entry.time_ms = time_ms
    return entry


class _Head(msgspec.Struct, gc=False):
    """The cached beginning of a list.

    It has all entries whose names are below `end`; if that is None, the whole list.

    size: how many entries its readers need, at most.
    """

    names: list[bytes]
    entries: dict[bytes, Counted]
    end: bytes | None
    size: int = 0


class SortedRows(Operator):
    """One partition of a store of sorted lists.

    Reads see the changes that are not committed yet.
    """

    def __init__(
        self, store: Store, cache_entries: int = CACHE_ENTRIES, *, is_swept: bool = False
    ) -> None:
        """`is_swept`: its `after_flush` deletes expired entries, which a head would keep."""
        super().__init__(cache_entries)
        self._store = store
        self._heads = OrderedDict[bytes, _Head]()
        self._cached_count = 0
        self._has_all_heads = not is_swept and next(iter(store.scan(b"", None)), None) is None
        """Whether a list without a head is empty."""
        self._ahead: dict[bytes, bytes | None] = {}
        """What the store has for the keys of the last `read_ahead`."""
        self._pending: dict[bytes, Counted] = {}
        """What the next flush writes, by its key in the store. A count of 0 deletes."""
        self._new: set[bytes] = set()
        """The keys in `_pending` that the store does not have."""
        self._changed_heads: dict[bytes, _Head] = {}
        """The heads with entries that the store lacks. They are neither shortened nor evicted."""
        self._beyond_heads: dict[bytes, dict[bytes, Counted]] = {}
        """By list, the other entries that the store lacks."""
        self._names_beyond_heads: dict[bytes, list[bytes]] = {}
        """Their sorted names, for the lists that have been read since."""

    def get(self, prefix: bytes, name: bytes) -> Counted | None:
        if (head := self._heads.get(prefix)) is None:
            if self._has_all_heads:
                return None
        elif head.end is None or name < head.end:
            return head.entries.get(name)
        if (unwritten := self._beyond_heads.get(prefix)) and (entry := unwritten.get(name)):
            return entry if entry.count else None
        row_key = prefix + name
        stored = self._ahead[row_key] if row_key in self._ahead else self._store.get(row_key)
        return None if stored is None else read_entry(stored)

    def read_ahead(self, prefixes: Iterable[bytes]) -> None:
        """Read the nameless entries of these lists from the store at once, for the next `get`s."""
        if not self._has_all_heads:
            row_keys = sorted(prefix for prefix in prefixes if prefix not in self._heads)
            self._ahead = dict(zip(row_keys, self._store.get_many(row_keys), strict=True))

    def put(self, prefix: bytes, name: bytes, entry: Counted, *, is_new: bool) -> None:
        """Write an entry. One with a count of 0 deletes the entry that is there."""
        row_key = prefix + name
        pending = self._pending
        if entry.count:
            if is_new and row_key not in pending:
                self._new.add(row_key)
            pending[row_key] = entry
        elif is_new:
            return
        elif row_key in self._new:
            self._new.remove(row_key)
            del pending[row_key]
        else:
            pending[row_key] = entry
        if (head := self._heads.get(prefix)) is None and self._has_all_heads:
            head = self._heads[prefix] = _Head([], {}, None)
            self._cached_count += 1
        if head is None or not (head.end is None or name < head.end):
            unwritten = self._beyond_heads.setdefault(prefix, {})
            if prefix in self._names_beyond_heads and name not in unwritten:
                insort(self._names_beyond_heads[prefix], name)
            unwritten[name] = entry
            return
        entries = head.entries
        self._changed_heads[prefix] = head
        if entry.count:
            if name not in entries:
                insort(head.names, name)
                self._cached_count += 1
            entries[name] = entry
        else:
            del entries[name], head.names[bisect_left(head.names, name)]
            self._cached_count -= 1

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
            row = before.row
            note = before.note
        entry = Counted(max(0, count + weight), row, note, time_ms)
        self.put(prefix, name, entry, is_new=before is None)
        return count

    def first(self, prefix: bytes, limit: int) -> list[Named]:
        """The beginning of a list, which it then caches."""
        if (head := self._heads.get(prefix)) is not None:
            self._heads.move_to_end(prefix)
        elif self._has_all_heads:
            return []
        else:
            if len(self._heads) > 2 * len(self._changed_heads):  # It has to pass all changed ones.
                self._evict()
            head = self._heads[prefix] = _Head([], {}, b"")
            self._cached_count += 1
        names = head.names
        entries = head.entries
        if head.end is None:
            if len(names) <= 1 <= limit:  # Most lists of a join are so short.
                return [*entries.items()]
        elif len(names) < limit:
            # A read may pass all unwritten entries, so with many of those it reads more at once.
            spare = max(SPARE_ENTRIES, len(self._beyond_heads.get(prefix, ())) // SPARE_ENTRIES)
            head.size = max(head.size, limit + 2 * spare)
            wanted = limit - len(names) + spare
            more = self._read(prefix, head.end, wanted)
            names += map(_name_of, more)
            entries.update(more)
            head.end = names[-1] + b"\0" if len(more) == wanted else None
            self._cached_count += len(more)
        return [(name, entries[name]) for name in names[:limit]]

    def page(self, prefix: bytes, begin: bytes, limit: int) -> list[Named]:
        """The entries of a list from a name on."""
        if (head := self._heads.get(prefix)) is None:
            return self._read(prefix, begin, limit)
        start = bisect_left(head.names, begin)
        entries = [(name, head.entries[name]) for name in head.names[start : start + limit]]
        if head.end is not None and len(entries) < limit:
            entries += self._read(prefix, max(begin, head.end), limit - len(entries))
        return entries

    def _read(self, prefix: bytes, begin: bytes, limit: int) -> list[Named]:
        """Like `page`, from a name beyond the list's head."""
        unwritten = self._beyond_heads.get(prefix)
        size = len(prefix)
        rows = self._store.scan(prefix + begin, prefix_end(prefix))
        if not unwritten:
            return [(key[size:], read_entry(value)) for key, value in islice(rows, limit)]
        if (names := self._names_beyond_heads.get(prefix)) is None:
            names = self._names_beyond_heads[prefix] = sorted(unwritten)
        later = map(names.__getitem__, range(bisect_left(names, begin), len(names)))
        changed = ((name, unwritten[name]) for name in later if unwritten[name].count)
        stored = (
            (key[size:], read_entry(value)) for key, value in rows if key[size:] not in unwritten
        )
        return list(islice(merge(changed, stored, key=_name_of), limit))

    def dirty_count(self) -> int:
        return len(self._pending)

    def flush(self) -> Flushed:
        changelog: list[Any] = [
            (
                row_key,
                pack((entry.count, entry.row, entry.note)) if entry.count else None,
                entry.time_ms,
            )
            for row_key, entry in self._pending.items()
        ]
        self._pending = {}
        self._new = set()
        return Flushed(
            [
                (row_key, encoded and pack_timestamp(time_ms) + encoded)
                for row_key, encoded, time_ms in changelog
            ],
            changelog,
        )

    def cached_count(self) -> int:
        return self._cached_count

    def written(self, stream_time_ms: int) -> None:
        self._ahead = {}
        if not self._pending:
            self._shorten_changed_heads()
            self._beyond_heads.clear()
            self._names_beyond_heads.clear()
        self._evict()

    def _shorten_changed_heads(self) -> None:
        usual_size = min(HEAD_ENTRIES, self.cache_entries // SPARE_ENTRIES)
        for prefix, head in self._changed_heads.items():
            names = head.names
            if not names and head.end is None and self._has_all_heads:
                del self._heads[prefix]
                self._cached_count -= 1
            elif len(names) > usual_size and len(names) > (size := max(usual_size, head.size)):
                head.end = names[size]
                self._cached_count -= len(names) - size
                del names[size:]
                head.entries = {name: head.entries[name] for name in names}
        self._changed_heads = {}

    def _evict(self) -> None:
        """Forget the lists that were read the longest time ago."""
        heads = self._heads
        changed = self._changed_heads
        while self._cached_count > self.cache_entries and len(heads) > len(changed):
            prefix, head = heads.popitem(last=False)
            if prefix in changed:
                heads[prefix] = head
            else:
                self._cached_count -= 1 + len(head.names)
                self._has_all_heads = False
