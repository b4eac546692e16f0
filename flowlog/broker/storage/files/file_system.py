"""`FileSystem`: storage's interface to the disk, and helpers that read, replace and copy files.

`OsFiles` is the real one; `tests.fakes.files.MemoryFiles` loses power on demand. Both pass
the same tests. Paths are absolute strings. Failures are OSError, as the operating system has them.

What survives a loss of power: bytes of a file after `sync` on it; names (created, renamed,
removed) after `sync_dir` on the directory that holds them. Everything else may be there, gone, or
torn at any byte.
"""

from __future__ import annotations

import errno
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from flowlog.records.batch import Buffer

TEMPORARY_SUFFIX: Final = ".tmp"
COPY_CHUNK_BYTES: Final = 1024 * 1024
NO_DESCRIPTORS: Final = (errno.EMFILE, errno.ENFILE)


@dataclass(frozen=True, slots=True)
class DirEntry:
    """A name in a directory; `size_bytes` is 0 for directories."""

    name: str
    size_bytes: int
    is_directory: bool
    modified_ms: int


class Readable(Protocol):
    """The interface of a file that can be read."""

    def pread(self, size: int, position: int) -> bytes: ...


class File(Protocol):
    """An open file, read and written at explicit positions."""

    def pread(self, size: int, position: int) -> bytes:
        """Up to `size` bytes; fewer only where the file ends."""
        ...

    def pwrite(self, data: Buffer, position: int) -> None:
        """Write all of `data`. After an OSError any part of it may have been written."""
        ...

    def pwritev(self, buffers: Sequence[Buffer], position: int) -> None:
        """Write the buffers one after the other, as `pwrite` of their concatenation."""
        ...

    def send(self, socket_fd: int, size: int, position: int) -> int:
        """Give a socket up to `size` bytes without copying them; return how many it took.

        0 if that is not possible now, for any reason. Only `truncate` may change those bytes later.
        """
        ...

    def unshare(self, position: int) -> None:
        """Replace the file by a copy if a cut at `position` would change bytes that were sent."""
        ...

    def truncate(self, size_bytes: int) -> None:
        """Cut the file, after `unshare`."""
        ...

    def size_bytes(self) -> int: ...

    def is_at(self, path: str) -> bool:
        """Whether the path still leads to this very file."""
        ...

    def sync(self) -> None:
        """Return when the file's bytes are on the disk. May be called from any thread."""
        ...

    def close(self) -> None: ...


class Lock(Protocol):
    """A directory held by this process until `release`."""

    def release(self) -> None: ...


class FileSystem(Protocol):
    """All that storage asks of a file system, so that tests can put a fake in its place."""

    @property
    def is_short_of_descriptors(self) -> bool:
        """Whether the process is out of descriptors; callers should close any they can spare."""
        ...

    def open(self, path: str, *, create: bool = False) -> File:
        """Open for reading and writing; `create` makes an empty file where there is none, for this
        user alone.

        A symbolic link is refused: nothing in a log directory may lead out of it.
        """
        ...

    def list_dir(self, path: str) -> list[DirEntry]:
        """Files and directories, in no order; symbolic links are left out."""
        ...

    def exists(self, path: str) -> bool: ...

    def changed_ns(self, path: str) -> int:
        """When a file or its attributes last changed (ctime). A copy has a later time."""
        ...

    def make_dir(self, path: str) -> None:
        """Make one directory, for this user alone; FileExistsError if the name is taken."""
        ...

    def make_dirs(self, path: str) -> None:
        """Make a directory and its parents where missing, for this user alone."""
        ...

    def is_open_to_others(self, path: str) -> bool:
        """Whether every user of the machine may look into a directory."""
        ...

    def is_writable(self, path: str) -> bool:
        """Whether this process may make files in a directory."""
        ...

    def boot_id(self) -> str:
        """An id that changes on reboot, when writes may have been lost; "" if unknown."""
        ...

    def rename(self, old: str, new: str) -> None:
        """Rename within one directory, replacing a file of the new name."""
        ...

    def link(self, path: str, new: str) -> None:
        """Give a file a second name, in any directory of its file system. Some cannot."""
        ...

    def remove(self, path: str) -> None:
        """Remove a file; FileNotFoundError if it is gone already."""
        ...

    def remove_dir(self, path: str) -> None:
        """Remove a directory and the files in it."""
        ...

    def sync_dir(self, path: str) -> None: ...

    def free_bytes(self, path: str) -> int:
        """Bytes available on the file system that holds `path`."""
        ...

    def total_bytes(self, path: str) -> int:
        """The size of the file system that holds `path`."""
        ...

    def lock(self, path: str) -> Lock:
        """Take the lock file at `path`; BlockingIOError if another process holds it."""
        ...


class ReadableFile(Protocol):
    """An open file that is only read; every `File` is one."""

    def pread(self, size: int, position: int) -> bytes: ...

    def size_bytes(self) -> int: ...

    def close(self) -> None: ...


class ReadableFiles(Protocol):
    """A file system that is only read; every `FileSystem` is one."""

    def open(self, path: str) -> ReadableFile: ...

    def list_dir(self, path: str) -> list[DirEntry]: ...

    def exists(self, path: str) -> bool: ...


def read_file(files: ReadableFiles, path: str) -> bytes:
    """The whole content. Raises OSError."""
    file = files.open(path)
    try:
        return file.pread(file.size_bytes(), 0)
    finally:
        file.close()


def write_file(files: FileSystem, path: str, data: bytes) -> None:
    """Create a file or overwrite it; durable only once it and its directory are synced."""
    file = files.open(path, create=True)
    try:
        if file.size_bytes():  # After a truncation, ext4 starts writing to the disk on close.
            file.truncate(0)
        file.pwrite(data, 0)
    finally:
        file.close()


def replace_file(files: FileSystem, path: str, data: bytes) -> None:
    """Put `data` at `path` durably: after a crash there is the old content or the new, whole."""
    temporary = path + TEMPORARY_SUFFIX
    file = files.open(temporary, create=True)
    try:
        file.truncate(0)
        file.pwrite(data, 0)
        file.sync()
    finally:
        file.close()
    files.rename(temporary, path)
    files.sync_dir(path.rpartition("/")[0])


def copy_bytes(files: FileSystem, source: Readable, path: str, position: int, end: int) -> None:
    """Copy `[position, end)` to a new file at `path`; sync the file but not its directory."""
    target = files.open(path, create=True)
    try:
        target.truncate(0)
        for start in range(position, end, COPY_CHUNK_BYTES):
            data = source.pread(min(COPY_CHUNK_BYTES, end - start), start)
            target.pwrite(data, start - position)
        target.sync()
    finally:
        target.close()
