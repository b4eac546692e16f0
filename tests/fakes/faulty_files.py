"""Real files whose operations fail on demand, as those of a dying disk do."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from flowlog.broker.storage.files.file_system import DirEntry, File, FileSystem, Lock
from flowlog.broker.storage.files.os_file_system import OsFiles
from flowlog.records.batch import Buffer

Decide = Callable[[str, str], OSError | None]


class FaultyFile:
    """An open file of `FaultyFiles`."""

    def __init__(self, files: FaultyFiles, path: str, file: File) -> None:
        self._files = files
        self._path = path
        self._file = file

    def pread(self, size: int, position: int) -> bytes:
        self._files.maybe_fail("read", self._path)
        return self._file.pread(size, position)

    def pwrite(self, data: Buffer, position: int) -> None:
        self.pwritev((data,), position)

    def pwritev(self, buffers: Sequence[Buffer], position: int) -> None:
        data = b"".join(buffers)
        try:
            self._files.maybe_fail("write", self._path)
        except OSError:  # A write that fails may have got half way.
            self._file.pwrite(data[: len(data) // 2], position)
            raise
        self._file.pwrite(data, position)

    def send(self, socket_fd: int, size: int, position: int) -> int:
        return 0  # So that every read can fail.

    def unshare(self, position: int) -> None:
        self._file.unshare(position)

    def truncate(self, size_bytes: int) -> None:
        self._files.maybe_fail("truncate", self._path)
        self._file.truncate(size_bytes)

    def size_bytes(self) -> int:
        self._files.maybe_fail("size", self._path)
        return self._file.size_bytes()

    def is_at(self, path: str) -> bool:
        return self._file.is_at(path)

    def sync(self) -> None:
        self._files.maybe_fail("sync", self._path)
        self._file.sync()

    def close(self) -> None:
        self._file.close()


class FaultyFiles:
    """Wraps a `FileSystem`, by default the operating system's, to inject faults. Thread-safe."""

    def __init__(self, files: FileSystem | None = None) -> None:
        self._files = files or OsFiles()
        self._decisions: tuple[Decide, ...] = ()

    def fail_when(self, decide: Decide) -> None:
        """Call `decide(operation, path)` before each operation; it may return an error to raise.

        Operations: open, read, write, truncate, size, sync, list, rename, link, remove, make, sync_dir.
        """
        self._decisions += (decide,)

    def heal(self) -> None:
        """Stop injecting faults; this does not undo errors that the broker has already seen."""
        self._decisions = ()

    def maybe_fail(self, operation: str, path: str) -> None:
        for decide in self._decisions:
            error = decide(operation, path)
            if error is not None:
                raise error

    # The `FileSystem` interface

    @property
    def is_short_of_descriptors(self) -> bool:
        return self._files.is_short_of_descriptors

    def open(self, path: str, *, create: bool = False) -> File:
        self.maybe_fail("open", path)
        return FaultyFile(self, path, self._files.open(path, create=create))

    def list_dir(self, path: str) -> list[DirEntry]:
        self.maybe_fail("list", path)
        return self._files.list_dir(path)

    def exists(self, path: str) -> bool:
        return self._files.exists(path)

    def changed_ns(self, path: str) -> int:
        return self._files.changed_ns(path)

    def make_dir(self, path: str) -> None:
        self.maybe_fail("make", path)
        self._files.make_dir(path)

    def make_dirs(self, path: str) -> None:
        self.maybe_fail("make", path)
        self._files.make_dirs(path)

    def is_open_to_others(self, path: str) -> bool:
        return self._files.is_open_to_others(path)

    def is_writable(self, path: str) -> bool:
        return self._files.is_writable(path)

    def boot_id(self) -> str:
        return self._files.boot_id()

    def rename(self, old: str, new: str) -> None:
        self.maybe_fail("rename", old)
        self._files.rename(old, new)

    def link(self, path: str, new: str) -> None:
        self.maybe_fail("link", path)
        self._files.link(path, new)

    def remove(self, path: str) -> None:
        self.maybe_fail("remove", path)
        self._files.remove(path)

    def remove_dir(self, path: str) -> None:
        self.maybe_fail("remove", path)
        self._files.remove_dir(path)

    def sync_dir(self, path: str) -> None:
        self.maybe_fail("sync_dir", path)
        self._files.sync_dir(path)

    def free_bytes(self, path: str) -> int:
        return self._files.free_bytes(path)

    def total_bytes(self, path: str) -> int:
        return self._files.total_bytes(path)

    def lock(self, path: str) -> Lock:
        return self._files.lock(path)
