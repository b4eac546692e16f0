"""Disk overflow for keys that are queued by time, such as open windows, beyond their cache's limit.

They lie in the key space of a store's indexes, so they are no part of a commit. The next opening of the
store deletes them, and their operator finds them again in its rows.

    SPILLED | name, one byte | time ms + 2**63, uint64 | key …  ->  value …
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing
from itertools import islice
from typing import Final

from .store import Change, Store, prefix_end

SPILLED: Final = b"\xffspilled"
_TIME_BYTES: Final = 8
_ZERO_MS: Final = 2**63
_WRITTEN_ROWS: Final = 5_000

Timed = tuple[int, bytes]
"""A time in ms, and a key."""

TIMED_TIME: Final = 0
TIMED_KEY: Final = 1


def clear_spilled(store: Store, prefix: bytes = SPILLED) -> None:
    """Delete what an earlier operator has left."""
    if next(store.scan_index(prefix, prefix_end(prefix)), None):
        store.write_index((), cleared=[prefix])


def write_spilled(store: Store, changes: Iterable[Change]) -> None:
    """Write a few at a time, so that it takes little memory."""
    rest = iter(changes)
    while chunk := list(islice(rest, _WRITTEN_ROWS)):
        store.write_index(chunk)


class SpilledTimes:
    """A set of times and keys on the disk, in order.

    It begins empty. The sets of one store must have different names.
    """

    def __init__(self, store: Store, name: bytes) -> None:
        self.first: Timed | None = None
        """No entry is earlier; None if there are none."""
        self.last: Timed = (-_ZERO_MS, b"")
        """No entry is later."""
        self._has_last = False
        self._store = store
        self._prefix = SPILLED + name
        self._removed: set[Timed] = set()
        clear_spilled(store, self._prefix)

    def __contains__(self, entry: Timed) -> bool:
        if self.first is None or not self.first <= entry <= self.last or entry in self._removed:
            return False
        return self._store.read_index([self._pack(entry)]) != [None]

    def last_ms(self) -> int | None:
        """The time of the last entry; None if there are none."""
        if self.first is not None and not self._has_last:
            self.write()
            begin = self._pack(self.first)
            end = self._pack(self.last) + b"\0"
            with closing(self._store.snapshot()) as snapshot:
                last_row = next(snapshot.scan_index(begin, end, is_descending=True), None)
            if last_row is None:
                self.first = None
            else:
                last_key, _ = last_row
                self.last = self._unpack(last_key)
                self._has_last = True
        return None if self.first is None else self.last[TIMED_TIME]

    def add(self, entries: Iterable[tuple[Timed, bytes]]) -> None:
        """Add entries, each with a value. It is faster if they are sorted."""
        self.write()
        write_spilled(self._store, ((self._added(entry), value) for entry, value in entries))

    def remove(self, entry: Timed) -> None:
        """Remove an entry. It stays on the disk until the next `write`."""
        self._removed.add(entry)
        self._has_last &= entry != self.last

    def take(self, limit: int) -> list[tuple[Timed, bytes]]:
        """Remove the first entries."""
        assert self.first is not None, "there may be entries"
        self.write()
        rows = self._store.scan_index(self._pack(self.first), self._pack(self.last) + b"\0")
        entries = [(self._unpack(key), value) for key, value in islice(rows, limit + 1)]
        self.first = entries.pop()[0] if len(entries) > limit else None
        self._removed.update(entry for entry, _ in entries)
        return entries

    def write(self) -> None:
        if self._removed:
            write_spilled(
                self._store, ((self._pack(entry), None) for entry in sorted(self._removed))
            )
            self._removed.clear()

    def _added(self, entry: Timed) -> bytes:
        if self.first is None or entry >= self.last:
            self.last = entry
            self._has_last = True
        if self.first is None or entry < self.first:
            self.first = entry
        return self._pack(entry)

    def _pack(self, entry: Timed) -> bytes:
        time_ms, key = entry
        return self._prefix + (time_ms + _ZERO_MS).to_bytes(_TIME_BYTES) + key

    def _unpack(self, key: bytes) -> Timed:
        key_at = len(self._prefix) + _TIME_BYTES
        return int.from_bytes(key[len(self._prefix) : key_at]) - _ZERO_MS, key[key_at:]
