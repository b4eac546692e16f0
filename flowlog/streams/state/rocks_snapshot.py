"""Consistent reads of a state store in RocksDB, and the key prefixes that keep its stores apart.

A snapshot is made of one iterator, which never sees later writes.

The iterators of rocksdict's own `Snapshot` do see later writes, so that class is of no use here.

An iterator's bound is fixed when it is made. So until the database's next write, each read takes a new
iterator with a bound of its own. Descending reads have none: rocksdict's lower bound does not work.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from hashlib import blake2b
from typing import Any, Final

import msgspec

from flowlog.streams.errors import StateError, StoreClosedError

from .store import StorePosition

CHUNK_ENTRIES: Final = 64
SLOW_CHUNK_S: Final = 0.001
"""In CPU time. A chunk of an index takes this long if it skips thousands of deleted entries."""


@dataclass(frozen=True, slots=True)
class KeySpace:
    """The keys of one store in a RocksDB. All begin with `head`:

    b"d" + key -> value          b"p" -> position (msgpack)          b"x" + key -> see `indexing`
    """

    head: bytes
    data: bytes
    data_end: bytes
    position: bytes
    index: bytes
    end: bytes

    @classmethod
    def after(cls, head: bytes) -> KeySpace:
        return cls(head, *(head + kind for kind in (b"d", b"e", b"p", b"x", b"y")))


HOST_SPACE: Final = KeySpace.after(b"")
GUESTS: Final = b"z"
"""The first byte of the keys of all other stores."""
AFTER_GUESTS: Final = b"{"


def guest_space(name: str) -> KeySpace:
    """The key space of a store that lives in the database of another."""
    return KeySpace.after(GUESTS + blake2b(name.encode(), digest_size=8).digest())


def iterator_below(db: Any, end: bytes) -> Any:
    """An iterator over the keys below `end`.

    Without the bound, RocksDB would pass every deleted key from `end` to the next live one.

    RocksDB may not copy `end`, so the caller keeps it for as long as the iterator.
    """
    options = _read_options()()
    options.set_iterate_upper_bound(end)
    return db.iter(options)


@cache
def _read_options() -> Any:
    from rocksdict import ReadOptions

    return ReadOptions


class RocksSnapshot:
    """A read-only view of a store in RocksDB, as it was at one moment.

    The iterator keeps RocksDB open, so any thread may close the snapshot.
    """

    def __init__(
        self,
        db: Any,
        space: KeySpace,
        failure: Callable[[Exception, str], StateError],
        on_slow_index: Callable[[], None],
    ) -> None:
        self.space = space
        self._on_slow_index = on_slow_index
        self._db = db
        self._sequence = db.latest_sequence_number()  # First: a write may come in between.
        self._iterator = iterator_below(db, space.end)
        self._failure = failure
        self._lock = threading.Lock()

    def get(self, key: bytes) -> bytes | None:
        return self.raw_get(self.space.data + key)

    def scan(self, begin: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        head = self.space.data
        last = self.space.data_end if end is None else head + end
        for key, value in self.raw_scan(head + begin, last):
            yield key[len(head) :], value

    def scan_index(
        self, begin: bytes, end: bytes | None, is_descending: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        head = self.space.index
        last = self.space.end if end is None else head + end
        for key, value in self.raw_scan(head + begin, last, is_descending):
            yield key[len(head) :], value

    def position(self) -> StorePosition:
        if (stored := self.raw_get(self.space.position)) is None:
            return StorePosition()
        return msgspec.msgpack.decode(stored, type=StorePosition)

    def close(self) -> None:
        with self._lock:
            self._iterator = self._db = None

    def raw_get(self, key: bytes) -> bytes | None:
        """Like `get`, with RocksDB's own key."""
        rows = self._chunk(key, key + b"\0", 1)
        return rows[0][1] if rows else None

    def raw_scan(
        self, begin: bytes, end: bytes, is_descending: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Like `scan`, with RocksDB's own keys. Each chunk seeks, so scans may be interleaved."""
        count = 1
        while True:
            started_s = time.thread_time()
            chunk = self._chunk(begin, end, count, is_descending)
            if begin >= self.space.index and time.thread_time() - started_s > SLOW_CHUNK_S:
                self._on_slow_index()
            yield from chunk
            if len(chunk) < count:
                return
            begin, end = (begin, chunk[-1][0]) if is_descending else (chunk[-1][0] + b"\0", end)
            count = min(4 * count, CHUNK_ENTRIES)

    def _bounded(self, end: bytes) -> Any:
        """A new iterator that stops at `end`; None if it would see later writes."""
        if self._db.latest_sequence_number() != self._sequence:
            return None
        iterator = iterator_below(self._db, end)
        return iterator if self._db.latest_sequence_number() == self._sequence else None

    def _chunk(
        self, begin: bytes, end: bytes, count: int, is_descending: bool = False
    ) -> list[tuple[bytes, bytes]]:
        with self._lock:
            if (iterator := self._iterator) is None:
                raise StoreClosedError("the snapshot or its store is closed")
            chunk = []
            try:
                if is_descending:
                    iterator.seek_for_prev(end)
                    if iterator.valid() and iterator.key() == end:
                        iterator.prev()
                else:
                    iterator = self._bounded(end) or iterator
                    iterator.seek(begin)
                while iterator.valid() and begin <= (key := iterator.key()) < end:
                    chunk.append((key, iterator.value()))
                    if len(chunk) == count:
                        break
                    iterator.prev() if is_descending else iterator.next()
                iterator.status()  # A damaged block ends the iterator early.
            except Exception as error:  # rocksdict raises plain Exceptions
                raise self._failure(error, "read") from error
            finally:
                iterator = None  # A traceback must not keep the iterator alive.
            return chunk
