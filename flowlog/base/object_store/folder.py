"""Stores files in a local folder: the file system implementation of `ObjectStore`."""

from __future__ import annotations

import errno
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from typing import BinaryIO, Final
from uuid import uuid4

from flowlog.base.durable_files import sync_file, sync_folder
from flowlog.base.file_locks import lock, try_lock, unlocking

from . import (
    CHUNK_BYTES,
    LOCK,
    TEMPORARY,
    ObjectStoreError,
    ReadAt,
    StoreBusyError,
    check_by_reading,
)
from .errors import FILE_HINTS

_ABANDONED_S: Final = 3600.0
"""The age at which a scratch file is deleted. If its writer lives, it fails and tries again."""


class FolderStore:
    """An `ObjectStore` whose files are those of a local folder.

    The lock is the operating system's, so it ends with its process. `create` needs hard links.
    """

    def __init__(self, path: str, *, is_private: bool, scratch: str) -> None:
        self._root = Path(path).expanduser().absolute()
        self.name = str(self._root)
        self._is_private = is_private
        self._scratch = scratch
        self._is_swept = False

    def upload(self, path: str) -> _FileUpload:
        whole = self._root / path
        with _named(whole):
            self._make_folder(whole.parent)
            return _FileUpload(whole, open_private(whole) if self._is_private else whole.open("wb"))

    def create(self, path: str, content: bytes) -> bool:
        target = self._root / path
        with self._staged(f"{self._scratch}/{uuid4().hex}{TEMPORARY}", content, target) as staged:
            self._sweep_once()
            try:
                os.link(staged, target)
            except FileExistsError:
                return False
            except OSError as error:
                if error.errno not in (errno.EPERM, errno.ENOTSUP, errno.ENOSYS):
                    raise
                raise ObjectStoreError(
                    f"the file system of {self._root} has no hard links",
                    hint="use another file system; for a mounted bucket, give its s3:// URL",
                    is_lasting=True,
                ) from None
        return True

    def put_verified(self, path: str, pread: ReadAt, *, size_bytes: int, crc: int) -> None:
        upload = self.upload(path)
        try:
            for position in range(0, size_bytes, CHUNK_BYTES):
                upload.write(pread(min(CHUNK_BYTES, size_bytes - position), position))
            upload.finish()
            check_by_reading(self, path, size_bytes=size_bytes, crc=crc)
        except BaseException:
            upload.abandon()
            raise

    def replace(self, path: str, content: bytes, version: str | None) -> str | None:
        if version is None:
            return _version(content) if self.create(path, content) else None
        target = self._root / path
        with (
            self._staged(f"{self._scratch}/{uuid4().hex}{TEMPORARY}", content, target) as staged,
            suppress(FileNotFoundError),
            unlocking(target.open("r+b")) as present,
        ):
            self._sweep_once()
            lock(present, wait=True)
            # Read by name: the lock's last holder may have put another file there.
            if _version(present.read()) == version == _version(target.read_bytes()):
                staged.rename(target)
                return _version(content)
        return None

    def check_conditions(self, path: str) -> None:
        """Without hard links or locks, the writes themselves fail."""

    def read_versioned(self, path: str) -> tuple[bytes, str] | None:
        content = self.read_durable(path)
        return None if content is None else (content, _version(content))

    def read_range(self, path: str, position: int, size_bytes: int) -> bytes:
        whole = self._root / path
        with _named(whole, passes=FileNotFoundError), whole.open("rb") as file:
            file.seek(position)
            return file.read(size_bytes)

    def publish(self, path: str, content: bytes) -> None:
        target = self._root / path
        with self._staged(path + TEMPORARY, content, target) as staged:
            if target.exists():
                raise StoreBusyError(f"{self.name} got its {path} from another writer")
            staged.rename(target)

    def read(self, path: str) -> Iterator[bytes]:
        whole = self._root / path
        with _named(whole, passes=FileNotFoundError), whole.open("rb", buffering=0) as file:
            while chunk := file.read(CHUNK_BYTES):
                yield chunk

    def read_durable(self, path: str) -> bytes | None:
        whole = self._root / path
        with _named(whole), suppress(FileNotFoundError):
            content = whole.read_bytes()
            sync_folder(whole.parent)  # Its writer may have been killed before it did so.
            return content
        return None

    def sizes(self, folder: str, prefix: str = "") -> dict[str, int]:
        found = {}
        with _named(self._root / folder), suppress(FileNotFoundError):
            for path in (self._root / folder).iterdir():
                if path.name.startswith(prefix):
                    with suppress(FileNotFoundError):  # A writer has removed it.
                        found[path.name] = path.stat().st_size
        return found

    def move(self, source: str, target: str) -> None:
        whole = self._root / target
        with _named(whole):
            self._make_folder(whole.parent)
            with suppress(FileNotFoundError):
                (self._root / source).rename(whole)
            sync_folder(whole.parent)

    def delete(self, path: str, *, durably: bool = False) -> None:
        with _named(self._root / path):
            (self._root / path).unlink(missing_ok=True)
            if durably:
                sync_folder((self._root / path).parent)

    def delete_empty_folder(self, path: str) -> None:
        with suppress(OSError):
            (self._root / path).rmdir()

    @contextmanager
    def locked(self) -> Iterator[None]:
        with _named(self._root):
            self._make_folder(self._root)
            file = open_private(self._root / LOCK)
        with unlocking(file):
            with _named(self._root / LOCK):
                if not try_lock(file):
                    raise StoreBusyError(f"{self.name} is in use by another writer")
            yield

    def check_lock(self) -> None:
        """Nobody can take this lock away."""

    def close(self) -> None:
        """Nothing stays open."""

    @contextmanager
    def _staged(self, path: str, content: bytes, target: Path) -> Iterator[Path]:
        """A whole file under a temporary name. The block gives it the name `target`."""
        upload = self.upload(path)
        try:
            upload.write(content)
            upload.sync_content()
            with _named(target):
                self._make_folder(target.parent)
                yield upload.path
                sync_folder(target.parent)
        finally:
            upload.abandon()

    def _sweep_once(self) -> None:
        for file in () if self._is_swept else (self._root / self._scratch).iterdir():
            with suppress(FileNotFoundError):
                if time.time() - file.stat().st_mtime > _ABANDONED_S:
                    file.unlink()
        self._is_swept = True

    def _make_folder(self, path: Path) -> None:
        if not path.is_dir():
            self._make_folder(path.parent)
            is_private = self._is_private and path.is_relative_to(self._root)
            path.mkdir(0o700 if is_private else 0o777, exist_ok=True)
            sync_folder(path.parent)


class _FileUpload:
    """A new file in the folder, to which each chunk is written directly (an `Upload`)."""

    def __init__(self, path: Path, file: BinaryIO) -> None:
        self.path = path
        self._file = file

    def write(self, chunk: bytes | bytearray | memoryview) -> None:
        with _named(self.path):
            self._file.write(chunk)

    def finish(self) -> None:
        self.sync_content()
        with _named(self.path):
            sync_folder(self.path.parent)

    def sync_content(self) -> None:
        with _named(self.path), self._file:
            sync_file(self._file)

    def abandon(self) -> None:
        with suppress(OSError):
            self._file.close()
        with suppress(OSError):
            self.path.unlink()


def _version(content: bytes) -> str:
    return sha256(content).hexdigest()


def check_writable(folder: str) -> None:
    """Raise ObjectStoreError unless this user can write to the folder, or create it. Writes nothing."""
    path = Path(folder).absolute()
    with _named(path):
        nearest = next(candidate for candidate in (path, *path.parents) if candidate.exists())
        if not nearest.is_dir():
            raise NotADirectoryError
        if not os.access(nearest, os.W_OK | os.X_OK, effective_ids=True):
            raise OSError(errno.EACCES, f"{nearest} is not writable")


def open_private(path: Path) -> BinaryIO:
    """Create or empty a file that only its owner can read."""
    return open(path, "wb", opener=lambda name, flags: os.open(name, flags, 0o600))


@contextmanager
def _named(path: Path, passes: type[OSError] | tuple[()] = ()) -> Iterator[None]:
    try:
        yield
    except passes:
        raise
    except (FileExistsError, NotADirectoryError) as error:
        raise ObjectStoreError(f"a part of {path} is not a folder", is_lasting=True) from error
    except OSError as error:
        problem = f"{path}: {error.strerror or error}"
        hint = FILE_HINTS.get(error.errno, "")
        raise ObjectStoreError(problem, hint=hint, is_lasting=bool(hint)) from error
