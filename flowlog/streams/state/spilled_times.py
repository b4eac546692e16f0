"""Keys by time, on the disk instead of in memory.

They lie in the key space of a store's indexes, so they are no part of a commit. The next opening of the
store deletes them, and their operator finds them again in its rows.
"""

from __future__ import annotations

from contextlib import closing
from itertools import islice
from typing import Final

from .indexing import CATALOG_KEY
from .store import Store

_PREFIX: Final = b"t"
_END: Final = b"u"
_TIME_BYTES: Final = 8
_ZERO_MS: Final = 2**63
_EMPTY_CATALOG: Final = b"\x80"

Timed = tuple[int, bytes]
"""A time in ms, and a key."""


class SpilledTimes:
    """For a store without indexes. It begins empty."""

    def __init__(self, store: Store) -> None:
        self.first: Timed | None = None
        """No entry is earlier; None if there are none."""
        self._store = store
        self._removed: list[Timed] = []
        if store.read_index([CATALOG_KEY]) != [None]:
            store.write_index((), cleared=[b""])

    def add(self, entries: list[Timed]) -> None:
        """`entries` are sorted."""
        self.write()
        rows = [(_pack(one), b"") for one in entries]
        self._store.write_index([(CATALOG_KEY, _EMPTY_CATALOG), *rows])
        self.first = min(entries[0], self.first or entries[0])

    def remove(self, entry: Timed) -> None:
        """It stays on the disk until the next `write`."""
        self._removed.append(entry)

    def take(self, limit: int) -> list[Timed]:
        """Remove the first entries."""
        assert self.first is not None, "there may be entries"
        self.write()
        with closing(self._store.snapshot()) as snapshot:
            rows = islice(snapshot.scan_index(_pack(self.first), _END), limit + 1)
            found = [_unpack(key) for key, _ in rows]
        self.first = found.pop() if len(found) > limit else None
        self._removed += found
        return found

    def write(self) -> None:
        if self._removed:
            self._store.write_index([(_pack(one), None) for one in self._removed])
            self._removed.clear()


def _pack(entry: Timed) -> bytes:
    return _PREFIX + (entry[0] + _ZERO_MS).to_bytes(_TIME_BYTES) + entry[1]


def _unpack(key: bytes) -> Timed:
    key_at = len(_PREFIX) + _TIME_BYTES
    return int.from_bytes(key[len(_PREFIX) : key_at]) - _ZERO_MS, key[key_at:]
