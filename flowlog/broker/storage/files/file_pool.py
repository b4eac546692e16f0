"""A pool that opens log files on demand and bounds the number of open descriptors.

2,000 partitions of several segments do not fit in a process's descriptor limit. A `PooledFile`
stands for a path; its descriptor comes and goes. Reads, writes and evictions happen on the event
loop's thread; `pinned` keeps a descriptor open while a worker thread syncs it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from flowlog.records.batch import Buffer

from .file_system import File, FileSystem

OPEN_FILES_DEFAULT: Final = 512


class FilePool:
    """A pool of open files: at most `max_open`, give or take those that are pinned."""

    def __init__(self, files: FileSystem, *, max_open: int = OPEN_FILES_DEFAULT) -> None:
        assert max_open > 0, max_open
        self.files = files
        self._max_open = max_open
        self._open: deque[PooledFile] = deque()
        self.pinned_count = 0

    @property
    def open_count(self) -> int:
        return len(self._open)

    @property
    def has_room_for_pins(self) -> bool:
        """Whether files may be kept open for slow clients."""
        return self.pinned_count < self._max_open // 2

    def file(self, path: str) -> PooledFile:
        """A file that exists; it is opened at its first use."""
        return PooledFile(self, path)

    def create_later(self, path: str, prepare: Callable[[], None]) -> PooledFile:
        """A file that is created on first use, after `prepare` has created its directory."""
        pooled = PooledFile(self, path)
        pooled.prepare = prepare
        return pooled

    def create(self, path: str) -> PooledFile:
        """Make an empty file, or empty the one that is there."""
        pooled = PooledFile(self, path)
        file = self.open(path, create=True)
        file.truncate(0)
        self.admit(pooled, file)
        return pooled

    def open(self, path: str, *, create: bool = False) -> File:
        """Open a file; where the process has no descriptor left, others are closed for it."""
        file = self.files.open(path, create=create)
        if self.files.is_short_of_descriptors:
            self._close_unused(keep=len(self._open) // 2)
        return file

    def admit(self, pooled: PooledFile, file: File) -> None:
        """Add an open file, evicting roughly the least recently used one.

        Second chance: a file used since it was last looked at goes to the back of the queue.
        """
        self._close_unused(keep=self._max_open - 1)
        pooled.descriptor = file
        self._open.append(pooled)

    def _close_unused(self, *, keep: int) -> None:
        for _ in range(2 * len(self._open)):
            if len(self._open) <= keep:
                break
            candidate = self._open.popleft()
            if candidate.pins or candidate.was_used:
                candidate.was_used = False
                self._open.append(candidate)
            else:
                candidate.drop_descriptor()

    def forget(self, pooled: PooledFile) -> None:
        self._open.remove(pooled)


class PooledFile:
    """A file in a `FilePool`, which is opened on demand."""

    __slots__ = ("_is_closing", "_pool", "descriptor", "path", "pins", "prepare", "was_used")

    def __init__(self, pool: FilePool, path: str) -> None:
        self.path = path
        self.descriptor: File | None = None
        self.was_used = False
        self.pins = 0
        self.prepare: Callable[[], None] | None = None
        self._pool = pool
        self._is_closing = False

    def _use(self) -> File:
        self.was_used = True
        if self.descriptor is None:
            self._open()
        assert self.descriptor is not None
        return self.descriptor

    def _open(self) -> None:
        if self.prepare is None:
            self._pool.admit(self, self._pool.open(self.path))
        else:
            self.prepare()
            self._pool.admit(self, self._pool.open(self.path, create=True))
            self.prepare = None

    def ensure_created(self) -> None:
        """Create the file now if its creation was deferred."""
        if self.prepare is not None:
            self._use()

    def pread(self, size: int, position: int) -> bytes:
        return self._use().pread(size, position)

    def pwrite(self, data: Buffer, position: int) -> None:
        self.was_used = True
        (self.descriptor or self._use()).pwrite(data, position)

    def pwritev(self, buffers: Sequence[Buffer], position: int) -> None:
        self._use().pwritev(buffers, position)

    def unshare(self, position: int) -> None:
        self._use().unshare(position)

    def truncate(self, size_bytes: int) -> None:
        self._use().truncate(size_bytes)

    def size_bytes(self) -> int:
        return self._use().size_bytes()

    def sync(self) -> None:
        """Sync on this thread; `pin` is for syncing on another."""
        self._use().sync()

    def pin(self) -> File:
        """Keep the descriptor open until `unpin`; for work in another thread."""
        file = self._use()
        if not self.pins:
            self._pool.pinned_count += 1
        self.pins += 1
        return file

    def unpin(self) -> None:
        assert self.pins > 0, self.path
        self.pins -= 1
        if not self.pins:
            self._pool.pinned_count -= 1
            if self._is_closing:
                self.close()

    def close(self) -> None:
        """Close the descriptor, now or on the last unpin; a later use reopens it."""
        if self.descriptor is None:
            return
        self._is_closing = bool(self.pins)
        if not self.pins:
            self._pool.forget(self)
            self.drop_descriptor()

    def drop_descriptor(self) -> None:
        assert self.descriptor is not None, self.path
        assert not self.pins, self.path
        file = self.descriptor
        self.descriptor = None
        file.close()
