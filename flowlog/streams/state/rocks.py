"""The state store on disk: one table partition, in its own key range of a RocksDB.

Its values and its *position* (how far it is in its changelog) are in one column family, so they
agree whichever prefix of the writes survives a killed process; the rest is restored from the
changelog.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from itertools import islice
from operator import itemgetter
from pathlib import Path
from typing import Any, Final

import msgspec

from flowlog.records.native import codec
from flowlog.streams.errors import StoreClosedError

from .budget import StateMemory
from .rocks_database import LOCK_WAIT_S, Database
from .rocks_snapshot import HOST_SPACE, KeySpace, RocksSnapshot, iterator_below
from .store import Change, IndexKeeper, StorePosition, StoreWatcher, prefix_end

COPIED_ROWS: Final = 10_000


class _Closed:
    """A stand-in for the database of a closed store, which other stores may still use."""

    @property
    def db(self) -> Any:
        raise StoreClosedError("the store is closed")


class RocksStore:
    """A state store on disk, in a RocksDB that other stores may share."""

    def __init__(
        self,
        place: Path | Database,
        memory: StateMemory | None = None,
        *,
        space: KeySpace = HOST_SPACE,
        lock_wait_s: float = LOCK_WAIT_S,
    ) -> None:
        """Open or create it in a database, or in a folder of its own. Raises as `Database`."""
        from rocksdict import WriteBatch

        if isinstance(place, Path):
            place = Database(place, memory or StateMemory(), lock_wait_s=lock_wait_s)
        self.path = place.path
        self._database = place
        self._failure = place.failure
        self._reader: Database | _Closed = place
        self._space = space
        self._data = space.data
        self._indexes: IndexKeeper | None = None
        self.watcher: StoreWatcher | None = None
        self._write_batch: Any = WriteBatch
        place.enter(space, self)
        self._position = self._stored_position()

    @property
    def damage(self) -> str:
        return self._database.damage

    @property
    def indexes(self) -> IndexKeeper | None:
        return self._indexes

    @indexes.setter
    def indexes(self, indexes: IndexKeeper | None) -> None:
        self._indexes = indexes
        if indexes:
            self._database.allow_indexes()

    def get(self, key: bytes) -> bytes | None:
        try:
            value: bytes | None = self._reader.db.get(self._data + key)
        except Exception as error:  # rocksdict raises plain Exceptions
            raise self._failure(error, "read") from error
        return value

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        return self._read_all(self._data, keys)

    def scan(self, begin: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        last = self._space.data_end if end is None else self._data + end
        return self._scan(self._data + begin, last, len(self._data))

    def _scan(self, begin: bytes, end: bytes, head_length: int) -> Iterator[tuple[bytes, bytes]]:
        iterator = None
        try:
            iterator = iterator_below(self._reader.db, end)
            iterator.seek(begin)
            while iterator.valid():
                yield iterator.key()[head_length:], iterator.value()
                iterator.next()
            iterator.status()  # a damaged block ends it early
        except Exception as error:
            raise self._failure(error, "read") from error
        finally:
            iterator = None  # a traceback could keep the iterator alive, and with it RocksDB open

    def write(self, changes: Collection[Change], position: StorePosition) -> None:
        batch = self._write_batch(raw_mode=True)
        is_ordered = not self._database.is_loading  # RocksDB reads and inserts faster in order.
        if is_ordered and (codec is None or self._indexes or self.watcher):
            changes = sorted(changes, key=itemgetter(0))
        if self._indexes:
            _add_changes(batch, self._space.index, self._indexes.changes_for(changes, position))
        if self.watcher:
            self.watcher.note_changes(changes)
        add = codec.add_in_order if is_ordered and codec else _add_changes
        add(batch, self._data, changes)
        batch[self._space.position] = msgspec.msgpack.encode(position)
        self._open_database().write(batch)
        self._position = position

    def read_index(self, keys: list[bytes], prefix: bytes = b"") -> list[bytes | None]:
        return self._read_all(self._space.index + prefix, keys)

    def scan_index(self, begin: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        head = self._space.index
        return self._scan(head + begin, self._space.end if end is None else head + end, len(head))

    def _read_all(self, head: bytes, keys: list[bytes]) -> list[bytes | None]:
        try:
            values: list[bytes | None] = self._reader.db.get([head + key for key in keys])
        except Exception as error:
            raise self._failure(error, "read") from error
        return values

    def write_index(self, changes: Collection[Change], cleared: Collection[bytes] = ()) -> None:
        batch = self._write_batch(raw_mode=True)
        head = self._space.index
        for prefix in cleared:
            batch.delete_range(head + prefix, prefix_end(head + prefix))
        _add_changes(batch, head, changes)
        self._open_database().write(batch)

    def clear(self) -> None:
        batch = self._write_batch(raw_mode=True)
        batch.delete_range(self._data, self._space.end)
        self._open_database().write(batch)
        if self._indexes:
            self._indexes.note_cleared()
        self.write((), StorePosition())

    def copy_from(self, other: RocksStore) -> None:
        """Replace all that it holds with the rows, indexes and position of another store."""
        if next(self._scan(self._data, self._space.end, 0), None):
            self.clear()
        rows = other._scan(other._data, other._space.end, len(other._space.head))
        while chunk := list(islice(rows, COPIED_ROWS)):
            batch = self._write_batch(raw_mode=True)
            _add_changes(batch, self._space.head, chunk)
            batch.delete(self._space.position)
            self._open_database().write(batch)
        self.write((), other.position())

    def position(self) -> StorePosition:
        return self._position

    def snapshot(self) -> RocksSnapshot:
        return self._open_database().snapshot(self._space)

    def begin_load(self) -> None:
        self._open_database().begin_load(self._space)

    def end_load(self) -> None:
        self._open_database().end_load(self._space)

    def flush(self, *, waits: bool = True) -> None:
        self._open_database().flush(waits=waits)

    def close(self) -> None:
        if self._reader is self._database:
            watcher = self.watcher
            self.watcher = None
            if watcher and not self.damage:
                watcher.before_close()
            self._reader = _Closed()
            self._database.leave(self._space)

    def cache_capacity_bytes(self) -> int:
        """The capacity of the store's block cache, which may be shared."""
        capacity: int = self._reader.db.property_int_value("rocksdb.block-cache-capacity")
        return capacity

    def _open_database(self) -> Database:
        if self._reader is not self._database:
            raise StoreClosedError(f"store {self.path} is closed")
        return self._database

    def _stored_position(self) -> StorePosition:
        [stored] = self._read_all(self._space.position, [b""])
        if stored is None:
            return StorePosition()
        return msgspec.msgpack.decode(stored, type=StorePosition)


def _add_changes(batch: Any, head: bytes, changes: Iterable[Change]) -> None:
    for key, value in changes:
        if value is None:
            batch.delete(head + key)
        else:
            batch[head + key] = value  # faster than `put`
