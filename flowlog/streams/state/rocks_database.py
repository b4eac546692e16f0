"""Opens, tunes and closes a RocksDB that holds one state store or several.

It has no write-ahead log: the changelogs are the log.

A damaged database is deleted when it is opened, and its stores are restored from their changelogs.
Damage that shows only while it is read is noted in a file beside it. Another file there has its format.
"""

from __future__ import annotations

import errno
import json
import logging
import os
import socket
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, Final
from weakref import WeakSet, WeakValueDictionary

from flowlog.streams.errors import StateError, StoreClosedError
from flowlog.streams.formats import STATE_FORMAT, check_format

from .budget import StateMemory
from .rocks_snapshot import AFTER_GUESTS, GUESTS, KeySpace, RocksSnapshot, iterator_below

log: Final = logging.getLogger("flowlog.streams.state")

DATABASE_FOLDER: Final = "db"
OPEN_FILES: Final = 512
"""The table files that all databases of a worker keep open, unless they need more."""
OPEN_FILES_MIN: Final = 20  # RocksDB's minimum for one database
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
RECORD_FILE_BYTES: Final = 256 << 10
"""RocksDB's log and its manifest grow with each flush, and start anew at this size."""
ROOM_WAIT_S: Final = 10.0
MEMTABLE_FILTER_SHARE: Final = 0.02
"""A Bloom filter spares the search of the memtable for most keys that it lacks."""
DELETED_RUN: Final = 1000
"""RocksDB compacts a new file at once if it has a run of this many keys, nearly all deleted."""
PURGE_INTERVAL_S: Final = 5.0
_CLOSING: Final = "Already mutably borrowed"
"""rocksdict's error message in other threads while one closes the database."""


class Database:
    """An open RocksDB, which closes when its last store has left.

    RocksDB's own lock keeps other processes out.
    """

    def __init__(
        self,
        path: Path,
        memory: StateMemory,
        *,
        store_count: int = 1,
        lock_wait_s: float = LOCK_WAIT_S,
    ) -> None:
        """Open or create it; a damaged one is deleted and recreated, empty.

        Raises:
            StateError: another process holds it for longer than `lock_wait_s`, or the
                files may not be read, or a later release has written them.
        """
        from rocksdict import DbClosedError, WriteOptions

        self.path = path
        self.damage = ""
        """RocksDB's error, once any thread has met damage."""
        self.is_loading = self.is_closed = False
        self.lock = threading.RLock()
        """Held while it is closed or reopened, and while stores come and go."""
        self._memory = memory
        self._store_count = store_count
        self._lock_wait_s = lock_wait_s
        self._closed_error = DbClosedError
        self._write_options = WriteOptions()
        self._write_options.disable_wal = True
        self._stores = WeakValueDictionary[KeySpace, Any]()
        self._loading: set[KeySpace] = set()
        self._snapshots = WeakSet[RocksSnapshot]()
        self._has_indexes = self._has_unflushed = self._is_flushing = False
        self._next_purge_s = 0.0
        _check_format(path)
        _make_private(path)
        self.db = _open(path / DATABASE_FOLDER, _options(memory, store_count), lock_wait_s)
        (path / _FORMAT_FILE).touch(mode=0o600)
        (path / _FORMAT_FILE).write_text(f"{STATE_FORMAT}\n")
        owner = path / _OWNER_FILE
        owner.touch(mode=0o600)
        owner.write_text(json.dumps({"pid": os.getpid(), "host": socket.gethostname()}))

    def enter(self, space: KeySpace, store: object) -> None:
        """Register a store that is being opened. Raises StateError if it is open already."""
        with self.lock:
            if self._stores.setdefault(space, store) is not store:
                raise StateError(f"a store in {self.path} is open already")

    def leave(self, space: KeySpace) -> None:
        """Release a closed store, and close the database if that was the last."""
        with self.lock:
            del self._stores[space]
            for snapshot in [snapshot for snapshot in self._snapshots if snapshot.space is space]:
                snapshot.close()
            if not self._stores:
                self.close()
            elif not self.damage:
                self.end_load(space)

    def write(self, batch: Any) -> None:
        try:
            if self.is_loading:
                self._wait_for_room()
            self.db.write(batch, self._write_options)
        except Exception as error:
            raise self.failure(error, "written") from error
        self._has_unflushed = True

    def delete_guests(self, kept: Iterable[KeySpace]) -> None:
        """Delete the keys of all stores except the host and these. No store may be open."""
        from rocksdict import WriteBatch

        heads = sorted(space.head for space in kept)
        begins = [GUESTS, *(head + b"\xff" for head in heads)]
        ends = [*heads, AFTER_GUESTS]
        for begin, end in zip(begins, ends, strict=True):
            if self._has_keys(begin, end):
                batch = WriteBatch(raw_mode=True)
                batch.delete_range(begin, end)
                self.write(batch)

    def _has_keys(self, begin: bytes, end: bytes) -> bool:
        iterator = iterator_below(self.db, end)
        iterator.seek(begin)
        return bool(iterator.valid())

    def snapshot(self, space: KeySpace) -> RocksSnapshot:
        with self.lock:
            try:
                snapshot = RocksSnapshot(self.db, space, self.failure, self._purge_deleted)
            except Exception as error:
                raise self.failure(error, "read") from error
            self._snapshots.add(snapshot)
        return snapshot

    def allow_indexes(self) -> None:
        """Reopen the database for stores with indexes.

        Indexes read their store at every write, so it is never loaded in bulk from now on.
        """
        with self.lock:
            if not self._has_indexes:
                self._has_indexes = True
                self._loading.clear()
                self._reopen()

    def begin_load(self, space: KeySpace) -> None:
        """Switch to bulk loading. All stores here are slow to read until each load has ended."""
        with self.lock:
            if not self._has_indexes:
                self._loading.add(space)
                if not self.is_loading:
                    self._reopen()

    def end_load(self, space: KeySpace) -> None:
        with self.lock:
            self._loading.discard(space)
            if self.is_loading and not self._loading:
                self._reopen()

    def flush(self, *, waits: bool = True) -> None:
        """See `Store.flush`."""
        if self._has_unflushed or (waits and self._is_flushing):
            self._has_unflushed = False
            self._is_flushing = True
            try:
                self.db.flush(wait=waits)
            except Exception as error:
                raise self.failure(error, "written") from error
            self._is_flushing = not waits

    def close(self) -> None:
        """Flush and close it."""
        with self.lock:
            self.is_closed = True
            try:
                if not self.damage:
                    self.flush()
            finally:
                self._has_unflushed = self._is_flushing = False
                try:
                    self._close_files()
                except self._closed_error:  # closed before, or reopening failed after a load
                    pass
                except Exception as error:  # what a thread of RocksDB has run into
                    if not self.damage:
                        raise self.failure(error, "closed") from error

    def failure(self, error: Exception, action: str) -> StateError:
        """The error to raise; damage is noted for the next time the store is opened."""
        if isinstance(error, self._closed_error | StoreClosedError) or str(error) == _CLOSING:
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

    def _purge_deleted(self) -> None:
        """Flush now and then, so that RocksDB can drop deleted entries.

        Each change of a ranked row leaves a deleted entry, which readers have to skip.

        Only a compaction removes such entries, and only from files; see `DELETED_RUN`.
        """
        if time.monotonic() >= self._next_purge_s:
            self._next_purge_s = time.monotonic() + PURGE_INTERVAL_S
            with self.lock, suppress(Exception):  # The next write reports any failure.
                self.db.flush(wait=False)

    def _close_files(self) -> None:
        """Close RocksDB and its snapshots. An open snapshot would keep RocksDB's lock."""
        for snapshot in self._snapshots:
            snapshot.close()
        self.db.close()

    def _reopen(self) -> None:
        """Close the database, and open it with the options that it needs now.

        The kind of memtable and the triggers of compactions are chosen when RocksDB is opened.

        Raises:
            StateError: it is damaged, or another process took it meanwhile.
        """
        self.flush()
        sequence = self.db.latest_sequence_number()
        self._close_files()
        self.is_loading = bool(self._loading)
        options = _options(self._memory, self._store_count)
        if self.is_loading:
            _set_for_loading(options)
        if self._has_indexes:
            options.add_compact_on_deletion_collector_factory(DELETED_RUN, DELETED_RUN * 9 // 10, 0)
        self.db = _open(self.path / DATABASE_FOLDER, options, self._lock_wait_s)
        if self.db.latest_sequence_number() < sequence:  # It was damaged, and is empty now.
            self.damage = "it was damaged while it was restored"
            raise StateError(
                f"store {self.path} was damaged while it was restored",
                code="STATE_DAMAGED",
                hint="restart the worker: it restores the store from its changelog",
            )

    def _wait_for_room(self) -> None:
        """Let RocksDB's threads keep up: a write that has to wait holds the interpreter's lock."""
        count = self.db.property_int_value
        deadline = time.monotonic() + ROOM_WAIT_S
        while count(_FULL_MEMTABLES) >= LOADING_MEMTABLES or count(_NEWEST_FILES) >= LOADING_FILES:
            if time.monotonic() > deadline:
                return  # the write will say what is wrong, as with a full disk
            time.sleep(0.005)


def _check_format(path: Path) -> None:
    """Refuse a store of a newer format, before RocksDB opens it.

    RocksDB might take it for damaged, and it would then be deleted.
    """
    with suppress(FileNotFoundError, NotADirectoryError):
        format_text = (path / _FORMAT_FILE).read_text(errors="replace").strip()
        if format_text.isdecimal():  # A crash may leave the file empty or garbled.
            check_format(format_text, f"store {path}")


def _make_private(path: Path) -> None:
    """Make a folder and its parents where missing, for this user alone.

    RocksDB gives its files the umask's mode: it is the folder that keeps others out.
    """
    for folder in reversed((path, *path.parents)):
        if not folder.is_dir():
            folder.mkdir(mode=0o700, exist_ok=True)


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
            if not is_held(error):
                raise StateError(f"store {path.parent} cannot be opened: {error}") from error
            if time.monotonic() >= deadline:
                raise StateError(
                    f"store {path.parent} is held by another process{owner_text(path.parent)}",
                    hint="stop it, or give this worker another --state-dir",
                ) from None
        time.sleep(0.05)


def is_held(error: Exception) -> bool:
    """Whether the error means that this process or another has the database open.

    Only the ends of the message count, because the store's path is between them.
    """
    text = str(error)
    if text.startswith("IO error: While lock file"):
        return text.endswith((os.strerror(errno.EAGAIN), os.strerror(errno.EACCES)))
    return text.startswith("IO error: lock hold by current process")


def _is_damage(error: Exception) -> bool:
    """Whether the error means corruption, rather than no space, permission or descriptor."""
    text = str(error)
    return "Corruption: " in text or "No such file or directory" in text


def owner_text(path: Path) -> str:
    """Names the process that opened the database last."""
    try:
        owner = json.loads((path / _OWNER_FILE).read_text())
        return f" (pid {owner['pid']} on {owner['host']})"
    except OSError, ValueError, KeyError:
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


def _options(memory: StateMemory, store_count: int) -> Any:
    from rocksdict import BlockBasedOptions, DBCompressionType, Options

    blocks, buffers = _shared_by_stores(memory)
    options = Options(raw_mode=True)
    options.create_if_missing(True)
    options.set_compression_type(DBCompressionType.lz4())
    options.set_keep_log_file_num(1)
    options.set_max_log_file_size(RECORD_FILE_BYTES)
    options.set_max_manifest_file_size(RECORD_FILE_BYTES)
    options.set_stats_dump_period_sec(0)
    share = min(1.0, store_count / memory.store_count)
    options.set_max_open_files(max(OPEN_FILES_MIN, int(OPEN_FILES * share)))
    options.set_write_buffer_size(MEMTABLE_BYTES)
    # The filter is allocated at once, so it is sized for the database's share of the memory.
    filled = min(1.0, memory.memtables_bytes * share / MEMTABLE_BYTES)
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


def _set_for_loading(options: Any) -> None:
    """In bulk loads, rows are appended unsorted, and a RocksDB thread sorts them on flush.
    Several times faster than a sorted memtable, but slow to read. Ingested files (`SstFileWriter`)
    are slower too: their keys must be sorted and added one by one, under the interpreter lock."""
    from rocksdict import MemtableFactory

    options.set_memtable_factory(MemtableFactory.vector())
    options.set_memtable_whole_key_filtering(False)
    options.set_allow_concurrent_memtable_write(False)
    options.set_write_buffer_size(LOADING_MEMTABLE_BYTES)
    options.set_max_write_buffer_number(LOADING_MEMTABLES + 2)
