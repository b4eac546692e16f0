"""A store in RocksDB, without a write-ahead log: the changelog is the log.

Values and position are in one column family, so they agree whichever prefix of the writes survives
a killed process; the rest is restored from the changelog.

    b"d" + key -> value          b"p" -> position (msgpack)          b"x" + key -> see `indexing`

A damaged store is deleted when it is opened, and restored from its changelog. Damage that shows only
while it is read is noted in a file beside it. Another file there has the store's format.
"""

from __future__ import annotations

import json
import logging
import os
import shutil
import socket
import threading
import time
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from functools import cache
from operator import itemgetter
from pathlib import Path
from typing import Any, Final
from weakref import WeakSet

import msgspec

from flowlog.streams.errors import StateError, StoreClosedError
from flowlog.streams.formats import FORMAT, check_format

from .budget import StateMemory
from .rocks_snapshot import (
    DATA,
    DATA_END,
    INDEX,
    INDEX_END,
    POSITION_KEY,
    RocksSnapshot,
    iterator_below,
)
from .store import Change, IndexKeeper, StorePosition, prefix_end

log: Final = logging.getLogger("flowlog.streams.state")

_OWNER_FILE: Final = "owner.json"
_DAMAGED_FILE: Final = "damaged"
_FORMAT_FILE: Final = "format"
_FULL_MEMTABLES: Final = "rocksdb.num-immutable-mem-table"
_NEWEST_FILES: Final = "rocksdb.num-files-at-level0"
LOCK_WAIT_S: Final = 10.0
MEMTABLE_BYTES: Final = 16 << 20
ARENA_BYTES: Final = 64 << 10  # what a store takes for its first row
LOADING_MEMTABLE_BYTES: Final = 4 << 20
LOADING_MEMTABLES: Final = 4
LOADING_FILES: Final = 16
ROOM_WAIT_S: Final = 10.0
MEMTABLE_FILTER_SHARE: Final = 0.02
"""A Bloom filter spares the search of the memtable for most keys that it lacks."""
DELETED_RUN: Final = 1000
"""RocksDB compacts a new file at once if it has a run of this many keys, nearly all deleted."""
PURGE_INTERVAL_S: Final = 5.0
_CLOSING: Final = "Already mutably borrowed"
"""rocksdict's error message in other threads while one closes the database."""


class RocksStore:
    """One RocksDB in one directory; RocksDB's own lock keeps other processes out."""

    def __init__(
        self, path: Path, memory: StateMemory | None = None, *, lock_wait_s: float = LOCK_WAIT_S
    ) -> None:
        """Open or create; a damaged store is deleted and recreated, empty.

        Raises:
            StateError: another process holds the store for longer than `lock_wait_s`, or the
                files may not be read, or a later release has written them.
        """
        from rocksdict import DbClosedError, WriteBatch, WriteOptions

        self.path = path
        self._indexes: IndexKeeper | None = None
        self._next_purge_s = 0.0
        self.damage = ""
        """RocksDB's error, once any thread has met damage."""
        self._closed_error = DbClosedError
        self._write_batch: Any = WriteBatch
        self._write_options = WriteOptions()
        self._write_options.disable_wal = True
        _check_format(path)
        _make_private(path)
        self._memory = memory or StateMemory()
        self._lock_wait_s = lock_wait_s
        self._db = _open(path / "db", _options(self._memory), lock_wait_s)
        (path / _FORMAT_FILE).touch(mode=0o600)
        (path / _FORMAT_FILE).write_text(f"{FORMAT}\n")
        owner = path / _OWNER_FILE
        owner.touch(mode=0o600)
        owner.write_text(json.dumps({"pid": os.getpid(), "host": socket.gethostname()}))
        self._has_unflushed = False
        self._is_loading = False
        self._snapshots = WeakSet[RocksSnapshot]()
        self._snapshots_lock = threading.Lock()
        self._position = self._stored_position()

    @property
    def indexes(self) -> IndexKeeper | None:
        return self._indexes

    @indexes.setter
    def indexes(self, indexes: IndexKeeper | None) -> None:
        self._indexes = indexes
        if indexes:
            self._reopen(is_loading=False)

    def get(self, key: bytes) -> bytes | None:
        try:
            value: bytes | None = self._db.get(DATA + key)
        except Exception as error:  # rocksdict raises plain Exceptions
            raise self._failure(error, "read") from error
        return value

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        return self._read_all(DATA, keys)

    def scan(self, begin: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        last = DATA_END if end is None else DATA + end
        found = None
        try:
            found = iterator_below(self._db, last)
            found.seek(DATA + begin)
            while found.valid():
                yield found.key()[1:], found.value()
                found.next()
            found.status()  # a damaged block ends it early
        except Exception as error:
            raise self._failure(error, "read") from error
        finally:
            found = None  # a traceback could keep the iterator alive, and with it RocksDB open

    def write(self, changes: Collection[Change], position: StorePosition) -> None:
        batch = self._write_batch(raw_mode=True)
        if not self._is_loading:  # RocksDB inserts keys, and reads pointers, faster in order.
            changes = sorted(changes, key=itemgetter(0))
        if self.indexes:
            _add_changes(batch, INDEX, self.indexes.changes_for(changes, position))
        _add_changes(batch, DATA, changes)
        batch[POSITION_KEY] = msgspec.msgpack.encode(position)
        self._write(batch)
        self._position = position

    def read_index(self, keys: list[bytes], prefix: bytes = b"") -> list[bytes | None]:
        return self._read_all(INDEX + prefix, keys)

    def _read_all(self, head: bytes, keys: list[bytes]) -> list[bytes | None]:
        try:
            values: list[bytes | None] = self._db.get([head + key for key in keys])
        except Exception as error:
            raise self._failure(error, "read") from error
        return values

    def write_index(self, changes: Collection[Change], cleared: Collection[bytes] = ()) -> None:
        batch = self._write_batch(raw_mode=True)
        for prefix in cleared:
            batch.delete_range(INDEX + prefix, prefix_end(INDEX + prefix))
        _add_changes(batch, INDEX, changes)
        self._write(batch)

    def _write(self, batch: Any) -> None:
        try:
            if self._is_loading:
                self._wait_for_room()
            self._db.write(batch, self._write_options)
        except Exception as error:
            raise self._failure(error, "written") from error
        self._has_unflushed = True

    def clear(self) -> None:
        try:
            self._db.delete_range(DATA, INDEX_END, self._write_options)
        except Exception as error:
            raise self._failure(error, "cleared") from error
        if self.indexes:
            self.indexes.note_cleared()
        self.write((), StorePosition())

    def position(self) -> StorePosition:
        return self._position

    def snapshot(self) -> RocksSnapshot:
        with self._snapshots_lock:
            try:
                snapshot = RocksSnapshot(self._db, self._failure, self._purge_deleted)
            except Exception as error:
                raise self._failure(error, "read") from error
            self._snapshots.add(snapshot)
        return snapshot

    def begin_load(self) -> None:
        if not (self._is_loading or self.indexes):  # Indexes read the store at every write.
            self._reopen(is_loading=True)

    def end_load(self) -> None:
        if self._is_loading:
            self._reopen(is_loading=False)

    def flush(self) -> None:
        if self._has_unflushed:
            try:
                self._db.flush()
            except Exception as error:
                raise self._failure(error, "written") from error
            self._has_unflushed = False

    def close(self) -> None:
        try:
            if not self.damage:
                self.flush()
        finally:
            self._has_unflushed = False
            try:
                self._close_database()
            except self._closed_error:  # closed before, or reopening failed after a load
                pass
            except Exception as error:  # what a thread of RocksDB has run into
                if not self.damage:
                    raise self._failure(error, "closed") from error

    def cache_capacity_bytes(self) -> int:
        """The capacity of the store's block cache, which may be shared."""
        capacity: int = self._db.property_int_value("rocksdb.block-cache-capacity")
        return capacity

    def _purge_deleted(self) -> None:
        """Each change of a ranked row leaves a deleted entry, which readers have to skip.

        Only a compaction removes such entries, and only from files; see `DELETED_RUN`.
        """
        if time.monotonic() >= self._next_purge_s:
            self._next_purge_s = time.monotonic() + PURGE_INTERVAL_S
            with self._snapshots_lock, suppress(Exception):  # The next write reports any failure.
                self._db.flush(wait=False)

    def _close_database(self) -> None:
        """An open snapshot would keep RocksDB's lock."""
        with self._snapshots_lock:
            for snapshot in self._snapshots:
                snapshot.close()
            self._db.close()

    def _stored_position(self) -> StorePosition:
        try:
            stored = self._db.get(POSITION_KEY)
        except Exception as error:
            raise self._failure(error, "read") from error
        if stored is None:
            return StorePosition()
        return msgspec.msgpack.decode(stored, type=StorePosition)

    def _reopen(self, *, is_loading: bool) -> None:
        """The kind of memtable and the triggers of compactions are chosen when a store is opened.

        Raises:
            StateError: it is damaged, or another process took it meanwhile.
        """
        self.flush()
        self._close_database()
        options = _loading_options(self._memory) if is_loading else _options(self._memory)
        if self.indexes:
            options.add_compact_on_deletion_collector_factory(DELETED_RUN, DELETED_RUN * 9 // 10, 0)
        self._db = _open(self.path / "db", options, self._lock_wait_s)
        self._is_loading = is_loading
        if self._stored_position() != self._position:  # it was damaged, and is empty now
            raise StateError(
                f"store {self.path} was damaged while it was restored",
                code="STATE_DAMAGED",
                hint="restart the worker: it restores the store from its changelog",
            )

    def _wait_for_room(self) -> None:
        """Let RocksDB's threads keep up: a write that has to wait holds the interpreter's lock."""
        count, deadline = self._db.property_int_value, time.monotonic() + ROOM_WAIT_S
        while count(_FULL_MEMTABLES) >= LOADING_MEMTABLES or count(_NEWEST_FILES) >= LOADING_FILES:
            if time.monotonic() > deadline:
                return  # the write will say what is wrong, as with a full disk
            time.sleep(0.005)

    def _failure(self, error: Exception, action: str) -> StateError:
        """The error to raise; damage is noted for the next time the store is opened."""
        if isinstance(error, self._closed_error) or str(error) == _CLOSING:
            return StoreClosedError(f"store {self.path} is closed")
        if not _is_damage(error):
            return StateError(
                f"store {self.path} cannot be {action}: {error}",
                hint="check the disk of --state-dir, then restart the worker",
            )
        with suppress(FileNotFoundError):  # Its folder was deleted, so the next start restores it.
            (self.path / _DAMAGED_FILE).touch()
        self.damage = str(error)
        return StateError(
            f"store {self.path} is damaged: {error}",
            code="STATE_DAMAGED",
            hint="the worker restores the store from its changelog; restart it if it has stopped",
        )


def _add_changes(batch: Any, space: bytes, changes: Iterable[Change]) -> None:
    for key, value in changes:
        if value is None:
            batch.delete(space + key)
        else:
            batch[space + key] = value  # faster than `put`


def _check_format(path: Path) -> None:
    """Before RocksDB opens the store: it might take a newer one for damaged, which is deleted."""
    with suppress(FileNotFoundError, NotADirectoryError):
        found = (path / _FORMAT_FILE).read_text(errors="replace").strip()
        if found.isdecimal():  # A crash may leave the file empty or garbled.
            check_format(found, f"store {path}")


def _make_private(path: Path) -> None:
    """Make a folder and its parents where missing, for this user alone.

    RocksDB gives its files the umask's mode: it is the folder that keeps others out.
    """
    for folder in reversed((path, *path.parents)):
        if not folder.is_dir():
            folder.mkdir(mode=0o700, exist_ok=True)


def delete_stores(folder: Path) -> None:
    """Delete all stores below a folder, and the folder.

    Raises:
        StateError: a process has one of them open.
    """
    from rocksdict import Options, Rdict

    for database in sorted(folder.glob("**/db")):
        try:
            Rdict.destroy(str(database), Options(raw_mode=True))
        except Exception as error:
            raise StateError(
                f"store {database.parent} is held by another process{_owner(database.parent)}",
                hint="stop it, or name another --state-dir",
            ) from error
    shutil.rmtree(folder)


def _open(path: Path, options: Any, lock_wait_s: float) -> Any:
    from rocksdict import Rdict

    deadline = time.monotonic() + lock_wait_s
    damaged = path.parent / _DAMAGED_FILE
    while True:
        try:
            if damaged.exists():
                Rdict.destroy(str(path), options)  # not while another process holds it
            # Without naming the family, it would get the options that the store was made with.
            db = Rdict(str(path), options, column_families={"default": options})
            damaged.unlink(missing_ok=True)
            return db
        except Exception as error:  # rocksdict raises plain Exceptions
            if _is_damage(error) and not damaged.exists():
                log.warning("store %s is damaged and will be recreated: %s", path.parent, error)
                damaged.touch()
                continue
            if "lock" not in str(error).lower():
                raise StateError(f"store {path.parent} cannot be opened: {error}") from error
            if time.monotonic() >= deadline:
                raise StateError(
                    f"store {path.parent} is held by another process{_owner(path.parent)}",
                    hint="stop it, or give this worker another --state-dir",
                ) from None
        time.sleep(0.05)


def _is_damage(error: Exception) -> bool:
    """Whether the error means corruption, rather than no space, permission or descriptor."""
    text = str(error)
    return "Corruption" in text or "No such file or directory" in text


def _owner(path: Path) -> str:
    try:
        owner = json.loads((path / _OWNER_FILE).read_text())
        return f" (pid {owner['pid']} on {owner['host']})"
    except (OSError, ValueError, KeyError):
        return ""


@cache
def _shared_by_stores(memory: StateMemory) -> tuple[Any, Any]:
    """The block cache, and the write buffer manager that charges memtables to it."""
    from rocksdict import Cache, WriteBufferManager

    # The usual cache has 64 shards. A file's filter that is larger than one of them would be read
    # again for each key. This cache has few shards; 0 lets it choose the size of its table.
    blocks = Cache.new_hyper_clock_cache(memory.rocks_bytes, 0)
    buffers = WriteBufferManager.new_write_buffer_manager_with_cache(
        memory.memtables_bytes, False, blocks
    )
    return blocks, buffers


def _options(memory: StateMemory) -> Any:
    from rocksdict import BlockBasedOptions, DBCompressionType, Options

    blocks, buffers = _shared_by_stores(memory)
    options = Options(raw_mode=True)
    options.create_if_missing(True)
    options.set_compression_type(DBCompressionType.lz4())
    options.set_keep_log_file_num(1)
    options.set_max_open_files(memory.open_files())
    options.set_write_buffer_size(MEMTABLE_BYTES)
    # The filter is allocated at once, so it is sized for the store's share of the memory.
    filled = min(1.0, memory.memtables_bytes / memory.store_count / MEMTABLE_BYTES)
    options.set_memtable_prefix_bloom_ratio(MEMTABLE_FILTER_SHARE * filled)
    options.set_memtable_whole_key_filtering(True)
    options.set_arena_block_size(ARENA_BYTES)
    options.set_write_buffer_manager(buffers)
    table = BlockBasedOptions()
    table.set_block_cache(blocks)
    table.set_cache_index_and_filter_blocks(True)
    table.set_bloom_filter(10.0, False)
    options.set_block_based_table_factory(table)
    return options


def _loading_options(memory: StateMemory) -> Any:
    """Options for bulk loads: rows are appended unsorted, and a RocksDB thread sorts them on flush.
    Several times faster than a sorted memtable, but slow to read. Ingested files (`SstFileWriter`)
    are slower too: their keys must be sorted and added one by one, under the interpreter lock."""
    from rocksdict import MemtableFactory

    options = _options(memory)
    options.set_memtable_factory(MemtableFactory.vector())
    options.set_memtable_whole_key_filtering(False)
    options.set_allow_concurrent_memtable_write(False)
    options.set_write_buffer_size(LOADING_MEMTABLE_BYTES)
    options.set_max_write_buffer_number(LOADING_MEMTABLES + 2)
    return options
