"""Implements storage's `FileSystem` interface on the operating system's files."""

from __future__ import annotations

import contextlib
import os
import shutil
import stat
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from queue import SimpleQueue
from typing import Final

from flowlog.base import file_locks
from flowlog.base.durable_files import sync, sync_folder
from flowlog.records.batch import Buffer

from . import shared_pages
from .file_system import NO_DESCRIPTORS, DirEntry, File, Lock

LARGE_BYTES: Final = 1024 * 1024
"""About a quarter of a millisecond."""

_to_close: SimpleQueue[int] = SimpleQueue()
_start_lock = threading.Lock()
_thread: threading.Thread | None = None


def hold_if_large(path: str) -> int | None:
    """A descriptor that keeps the bytes of the file at `path`; None if it is small or not there."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK)
    except OSError:  # The caller's removal reports the error.
        return None
    if os.fstat(fd).st_size >= LARGE_BYTES:
        return fd
    os.close(fd)
    return None


def close_in_background(fd: int) -> None:
    """Return at once; the process may also end before the file is closed."""
    global _thread
    with _start_lock:
        if _thread is None:
            _thread = threading.Thread(target=_close_all, name="flowlog-close", daemon=True)
            _thread.start()
    _to_close.put(fd)


def _close_all() -> None:
    while True:
        fd = _to_close.get()
        os.close(fd)


# Records are for the broker's user alone, whatever the umask.
_FILE_MODE = 0o600
_DIRECTORY_MODE = 0o700
SPARE_DESCRIPTORS: Final = 16


class OsFile:
    """An open file of the operating system, held by one descriptor.

    Positions are explicit, so threads may share it for reading and syncing.
    """

    __slots__ = ("_fd",)

    def __init__(self, fd: int) -> None:
        self._fd = fd

    def pread(self, size: int, position: int) -> bytes:
        data = os.pread(self._fd, size, position)
        if len(data) == size or not data:
            return data
        return self._pread_rest(data, size, position)

    def _pread_rest(self, data: bytes, size: int, position: int) -> bytes:
        """Finish a short read, which the OS may return even before the end of the file."""
        parts = [data]
        done = len(data)
        while done < size:
            part = os.pread(self._fd, size - done, position + done)
            if not part:
                break
            parts.append(part)
            done += len(part)
        return b"".join(parts)

    def pwrite(self, data: Buffer, position: int) -> None:
        written = os.pwrite(self._fd, data, position)
        while written != len(data):
            written += os.pwrite(self._fd, memoryview(data)[written:], position + written)

    def pwritev(self, buffers: Sequence[Buffer], position: int) -> None:
        written = os.pwritev(self._fd, buffers, position)
        if written != sum(map(len, buffers)):
            self.pwrite(b"".join(buffers)[written:], position + written)

    def send(self, socket_fd: int, size: int, position: int) -> int:
        return shared_pages.send(self._fd, socket_fd, size, position)

    def unshare(self, position: int) -> None:
        shared_pages.unshare(self._fd, position)

    def truncate(self, size_bytes: int) -> None:
        self.unshare(size_bytes)
        os.ftruncate(self._fd, size_bytes)

    def size_bytes(self) -> int:
        return os.lseek(self._fd, 0, os.SEEK_END)  # Cheaper than fstat; every append calls it.

    def is_at(self, path: str) -> bool:
        try:
            return os.path.samestat(os.fstat(self._fd), os.stat(path))
        except FileNotFoundError:
            return False

    def sync(self) -> None:
        sync(self._fd, only_data=True)

    def close(self) -> None:
        os.close(self._fd)


class SpareDescriptors:
    """Descriptors reserved for when the process runs out, for instance through connections.

    Storage must be able to finish an operation: a rename that cannot be synced is half done.
    """

    def __init__(self) -> None:
        self._fds: list[int] = []
        self._wanted = 0
        self._holders = 0

    @property
    def is_short(self) -> bool:
        return len(self._fds) < self._wanted

    def hold(self) -> None:
        """Reserve the descriptors; pair each call with a `release`."""
        self._holders += 1
        self._wanted = SPARE_DESCRIPTORS
        self.refill()

    def refill(self) -> None:
        with contextlib.suppress(OSError):
            while len(self._fds) < self._wanted:
                self._fds.append(os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC))

    def release(self) -> None:
        self._holders -= 1
        if self._holders:
            return
        self._wanted = 0
        while self.release_one():
            pass

    def release_one(self) -> bool:
        """Close one spare descriptor; return whether there was one."""
        try:
            os.close(self._fds.pop())
        except IndexError:
            return False
        return True


class OsLock:
    """Advisory locks on a file and, if supported, on its directory, so that the lock holds even if
    the file is removed.

    The system drops them when the process ends, however it ends.
    """

    def __init__(self, fds: Sequence[int], spare: SpareDescriptors) -> None:
        self._fds = fds
        self._spare = spare

    def release(self) -> None:
        self._spare.release()
        _unlock_and_close(self._fds)


class OsFiles:
    """The machine's file system. While a data directory is locked, some descriptors are held back."""

    def __init__(self) -> None:
        self._spare = SpareDescriptors()

    @property
    def is_short_of_descriptors(self) -> bool:
        return self._spare.is_short

    def _open(self, path: str, flags: int) -> int:
        if self._spare.is_short:
            self._spare.refill()
        while True:
            try:
                return os.open(path, flags | os.O_CLOEXEC, _FILE_MODE)
            except OSError as error:
                if error.errno not in NO_DESCRIPTORS or not self._spare.release_one():
                    raise

    def open(self, path: str, *, create: bool = False) -> File:
        flags = os.O_RDWR | os.O_NOFOLLOW
        return OsFile(self._open(path, flags | os.O_CREAT if create else flags))

    def list_dir(self, path: str) -> list[DirEntry]:
        entries = []
        with os.scandir(path) as found:
            for entry in found:
                if entry.is_symlink():
                    continue
                with contextlib.suppress(FileNotFoundError):
                    status = entry.stat(follow_symlinks=False)
                    is_directory = entry.is_dir(follow_symlinks=False)
                    size = 0 if is_directory else status.st_size
                    modified_ms = status.st_mtime_ns // 1_000_000
                    entries.append(DirEntry(entry.name, size, is_directory, modified_ms))
        return entries

    def exists(self, path: str) -> bool:
        return os.path.lexists(path)

    def changed_ns(self, path: str) -> int:
        return os.lstat(path).st_ctime_ns

    def make_dir(self, path: str) -> None:
        os.mkdir(path, _DIRECTORY_MODE)

    def make_dirs(self, path: str) -> None:
        parent = os.path.dirname(path)
        if not os.path.isdir(parent):
            self.make_dirs(parent)
        try:
            os.mkdir(path, _DIRECTORY_MODE)
        except OSError:
            if not os.path.isdir(path):
                raise
        else:
            sync_folder(Path(parent))

    def is_open_to_others(self, path: str) -> bool:
        return bool(os.stat(path).st_mode & stat.S_IRWXO)

    def is_writable(self, path: str) -> bool:
        return os.access(path, os.W_OK | os.X_OK)

    def boot_id(self) -> str:
        try:
            return shared_pages.boot_id()
        except OSError:
            return ""

    def rename(self, old: str, new: str) -> None:
        with _freed_in_background(new):
            os.replace(old, new)

    def link(self, path: str, new: str) -> None:
        os.link(path, new)

    def remove(self, path: str) -> None:
        with _freed_in_background(path):
            os.unlink(path)

    def remove_dir(self, path: str) -> None:
        for entry in self.list_dir(path):
            if not entry.is_directory:
                self.remove(f"{path}/{entry.name}")
        shutil.rmtree(path)

    def sync_dir(self, path: str) -> None:
        fd = self._open(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            sync(fd)
        finally:
            os.close(fd)

    def free_bytes(self, path: str) -> int:
        stat = os.statvfs(path)
        if stat.f_files and not stat.f_favail:
            return 0  # Without a free inode no file can be made, whatever the room.
        return stat.f_bavail * stat.f_frsize

    def total_bytes(self, path: str) -> int:
        status = os.statvfs(path)
        return status.f_blocks * status.f_frsize

    def lock(self, path: str) -> Lock:
        fds = [self._open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW)]
        try:
            file_locks.lock(fds[0], wait=False)
            fds.append(self._open(os.path.dirname(path), os.O_RDONLY | os.O_DIRECTORY))
            _maybe_lock_directory(fds[1])
        except OSError:
            _unlock_and_close(fds)
            raise
        self._spare.hold()
        return OsLock(fds, self._spare)


def _unlock_and_close(fds: Sequence[int]) -> None:
    for fd in fds:
        file_locks.unlock(fd)
        os.close(fd)


def _maybe_lock_directory(fd: int) -> None:
    """Lock a directory, where that is possible.

    Not every file system has locks for directories; raises BlockingIOError if it is taken.
    """
    try:
        file_locks.lock(fd, wait=False)
    except BlockingIOError:
        raise
    except OSError:
        pass


@contextlib.contextmanager
def _freed_in_background(path: str) -> Iterator[None]:
    """Free the space of a file unlinked in this block without blocking the caller."""
    held = hold_if_large(path)
    try:
        yield
    finally:
        if held is not None:
            close_in_background(held)
