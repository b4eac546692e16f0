"""The shared resources of a data directory's logs: files, descriptors, loaded indexes, and its health.

It also guards the disk's free space, and decides which I/O errors take the directory offline.

A segment is *sealed* once a newer one takes the appends.
"""

from __future__ import annotations

import errno
import logging
from collections import OrderedDict
from typing import Final, Protocol

import anyio
from kio.schema.errors import ErrorCode

from flowlog.errors import KafkaError, StorageError
from flowlog.records.batch import CorruptBatchError, DecompressedTooLargeError

from .file_pool import FilePool
from .file_system import NO_DESCRIPTORS, FileSystem

FLOOR_SHARE: Final = 100
"""The default free-space floor is the file system's size divided by this."""
FLOOR_MAX_BYTES: Final = 64 * 1024 * 1024
"""Upper bound on the default floor."""
CHECK_INTERVAL_MS: Final = 1000
CHECK_INTERVAL_WHILE_FULL_MS: Final = 100
CHECK_INTERVAL_BYTES: Final = 4 * 1024 * 1024

logger = logging.getLogger(__name__)


class FreeSpace:
    """A guard that refuses appends which would leave too little free disk space.

    The configured minimum is called the *floor*.

    It queries the file system once a second or every 4 MB appended and counts in between; while
    full, ten times a second, so that writes resume promptly.
    """

    __slots__ = ("_files", "_floor_bytes", "_path", "_room_bytes", "_until_ms", "is_full")

    def __init__(self, files: FileSystem, path: str, *, floor_bytes: int = -1) -> None:
        """`floor_bytes` -1: a hundredth of the file system, at most 64 MB; 0: no floor."""
        if floor_bytes < 0:
            floor_bytes = min(FLOOR_MAX_BYTES, files.total_bytes(path) // FLOOR_SHARE)
        self.is_full = False
        self._files = files
        self._path = path
        self._floor_bytes = floor_bytes
        self._room_bytes = 0
        self._until_ms = 0

    def take(self, size_bytes: int, now_ms: int) -> None:
        """Count `size_bytes` that a client wants to append.

        Raises:
            StorageError: ENOSPC; what is left lies below the floor.
        """
        self._room_bytes -= size_bytes
        # If the clock is set back, the byte count still triggers the next check.
        if self._room_bytes < 0 or now_ms >= self._until_ms:
            self._check(size_bytes, now_ms)

    def take_as_follower(self, size_bytes: int, now_ms: int) -> None:
        """As `take`, down to half of the floor: an equally full leader must refuse first.

        Otherwise its last records and transaction markers could never be committed.
        """
        try:
            self.take(size_bytes, now_ms)
        except StorageError:
            if self._files.free_bytes(self._path) - size_bytes < self._floor_bytes // 2:
                raise

    def ran_out(self) -> None:
        """A write ran out of space despite the count; check again before the next one."""
        self._become(is_full=True)
        self._room_bytes = -1
        self._until_ms = 0

    def _check(self, size_bytes: int, now_ms: int) -> None:
        is_recent = 0 <= self._until_ms - now_ms <= CHECK_INTERVAL_WHILE_FULL_MS
        if not (self.is_full and is_recent and now_ms < self._until_ms):
            room_bytes = self._files.free_bytes(self._path) - self._floor_bytes - size_bytes
            self._become(is_full=room_bytes < 0)
            self._room_bytes = min(room_bytes, CHECK_INTERVAL_BYTES)
            interval_ms = CHECK_INTERVAL_WHILE_FULL_MS if self.is_full else CHECK_INTERVAL_MS
            self._until_ms = now_ms + interval_ms
        if self.is_full:
            raise StorageError(
                errno.ENOSPC,
                f"less than {self._floor_bytes} bytes, or no inodes, are left on {self._path}",
            )

    def _become(self, *, is_full: bool) -> None:
        if is_full and not self.is_full:
            logger.error(
                "storage.full: less than %d bytes, or no inodes, are left on %s; client writes"
                " are rejected until space is freed; reads continue",
                self._floor_bytes,
                self._path,
            )
        elif self.is_full and not is_full:
            logger.warning("storage.room: %s has free space again", self._path)
        self.is_full = is_full


LOADED_INDEXES_MAX: Final = 256
"""Sealed segments whose indexes are in memory at once; 5 MB each at the very most."""
RECORD_THREADS_MAX: Final = 2
"""Threads that decode records at once; each competes with the event loop and uses memory."""
NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT)
TEMPORARY: Final = (*NO_SPACE, *NO_DESCRIPTORS)
"""Transient errors, which cast no doubt on earlier writes."""
DISK_ERRORS: Final = (OSError, CorruptBatchError, DecompressedTooLargeError)
"""Errors that segments may raise; `LogErrors` translates them for callers."""
DAMAGES_REPORTED_MAX: Final = 100
"""How many distinct corruptions are logged per log; repeated reads do not log again."""


class DirectoryHealth:
    """The record of whether a data directory is online; once offline, it stays offline."""

    __slots__ = ("_files", "_removed", "directory", "failure")

    def __init__(self, directory: str, files: FileSystem) -> None:
        self.directory = directory
        self.failure: OSError | None = None
        self._files = files
        self._removed: set[str] = set()

    def is_external_removal(self, error: OSError) -> bool:
        """Whether a file or partition folder was removed externally, which is no disk fault."""
        if error.errno != errno.ENOENT or not self._files.exists(self.directory):
            return False
        path = error.filename
        if path and path not in self._removed and len(self._removed) < DAMAGES_REPORTED_MAX:
            self._removed.add(path)
            logger.error(
                "storage.removed: %s was removed while the broker was running; its partition rejects "
                "writes. Put it back and restart the broker",
                path,
            )
        return True

    def take_offline(self, error: OSError) -> None:
        if self.failure is None:
            logger.error(
                "storage.offline: nothing in %s is served any more: %s. Check the disk, then"
                " restart the broker",
                self.directory,
                error,
            )
            self.failure = error

    def check(self) -> None:
        """Raise StorageError if the directory is offline."""
        if self.failure is not None:
            raise StorageError(self.failure.errno, f"log directory is offline: {self.failure}")

    def storage_error(self, action: str, error: OSError) -> StorageError:
        """The error to raise for `error`, which takes the directory offline unless the disk is just
        full, or the process has too many files open: only those are transient.
        """
        if isinstance(error, StorageError):
            return error
        if error.errno not in TEMPORARY and not self.is_external_removal(error):
            self.take_offline(error)
        return StorageError(error.errno, f"{action}: {error.strerror or error}")


class LogErrors:
    """A translator of one log's I/O errors and corruption into errors for its callers."""

    __slots__ = ("_health", "_log_name", "_reported")

    def __init__(self, log_name: str, health: DirectoryHealth) -> None:
        self._log_name = log_name
        self._health = health
        self._reported: tuple[str, ...] = ()

    def translate(self, action: str, error: Exception) -> Exception:
        """The error to raise for one of DISK_ERRORS: StorageError, or KafkaError for bad bytes."""
        if isinstance(error, OSError):
            return self._health.storage_error(f"{action} {self._log_name}", error)
        damage = str(error)
        if damage not in self._reported and len(self._reported) < DAMAGES_REPORTED_MAX:
            self._reported += (damage,)
            logger.error("storage.damage: %s %s: %s", action, self._log_name, damage)
        return KafkaError(ErrorCode.corrupt_message, f"{action} {self._log_name}: {damage}")


class Unloadable(Protocol):
    """The interface of an object, such as a segment, that can free data and reload it from a file."""

    def unload(self) -> None: ...


class LoadedIndexes:
    """The sealed segments whose indexes are loaded, least recently used first."""

    def __init__(self, max_loaded: int = LOADED_INDEXES_MAX) -> None:
        self._loaded: OrderedDict[Unloadable, None] = OrderedDict()
        self._max_loaded = max_loaded

    def __len__(self) -> int:
        return len(self._loaded)

    def touch(self, segment: Unloadable) -> None:
        self._loaded[segment] = None
        self._loaded.move_to_end(segment)
        while len(self._loaded) > self._max_loaded:
            self._loaded.popitem(last=False)[0].unload()

    def forget(self, segment: Unloadable) -> None:
        self._loaded.pop(segment, None)


class StorageEnvironment:
    """Resources shared by the logs of one data directory."""

    __slots__ = ("files", "free_space", "health", "indexes", "pool", "record_threads")

    def __init__(
        self,
        files: FileSystem,
        *,
        open_files_max: int | None = None,
        free_space: FreeSpace | None = None,
        directory: str = "the log directory",
    ) -> None:
        """Without `free_space` clients may fill the disk."""
        self.files = files
        self.pool = FilePool(files, max_open=open_files_max) if open_files_max else FilePool(files)
        self.indexes = LoadedIndexes()
        self.health = DirectoryHealth(directory, files)
        self.free_space = free_space
        self.record_threads = anyio.CapacityLimiter(RECORD_THREADS_MAX)
