"""A `Store` in a folder. Only its owner can read what is created here."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from flowlog.records.batch import Buffer

from .errors import busy, storage_failed
from .store import CHUNK_BYTES, LOCK, TEMPORARY


class Folder:
    """The lock is the operating system's, so it ends with its process."""

    def __init__(self, path: str) -> None:
        self._root = Path(path).expanduser().absolute()
        self.name = str(self._root)

    def upload(self, path: str) -> _Upload:
        return _Upload(self._root / path)

    def publish(self, path: str, content: bytes) -> None:
        final, upload = self._root / path, self.upload(path + TEMPORARY)
        try:
            upload.write(content)
            upload.finish()
        except BaseException:
            upload.abandon()
            raise
        with _named(final):
            for folder in (self._root, *self._root.iterdir()):
                if folder.is_dir() and folder.name != "lost+found":
                    sync_folder(folder)
            if final.exists():
                raise busy(self.name, f"got its {path} from another backup")
            upload.path.rename(final)
            sync_folder(final.parent)

    def read(self, path: str) -> Iterator[bytes]:
        whole = self._root / path
        with _named(whole, passes=FileNotFoundError), whole.open("rb", buffering=0) as file:
            while chunk := file.read(CHUNK_BYTES):
                yield chunk

    def sizes(self, folder: str) -> dict[str, int]:
        found = {}
        with _named(self._root / folder), suppress(FileNotFoundError):
            for path in (self._root / folder).iterdir():
                with suppress(FileNotFoundError):  # A running backup has removed it.
                    found[path.name] = path.stat().st_size
        return found

    def delete(self, path: str) -> None:
        with _named(self._root / path):
            (self._root / path).unlink(missing_ok=True)
            if path.endswith(".json"):  # A manifest must not outlive its files in a power cut.
                sync_folder((self._root / path).parent)

    @contextmanager
    def locked(self) -> Iterator[None]:
        with _named(self._root):
            if not self._root.exists():
                self._root.mkdir(0o700, parents=True, exist_ok=True)
                sync_folder(self._root.parent)
            file = open_private(self._root / LOCK)
        with file:
            with _named(self._root / LOCK):
                if not try_lock(file):
                    raise busy(self.name)
            yield

    def check_lock(self) -> None:
        """Nobody can take this lock away."""

    def close(self) -> None:
        """Nothing stays open."""


class _Upload:
    def __init__(self, path: Path) -> None:
        self.path = path
        with _named(path):
            path.parent.mkdir(0o700, exist_ok=True)
            self._file = open_private(path)

    def write(self, chunk: Buffer) -> None:
        with _named(self.path):
            self._file.write(chunk)

    def finish(self) -> None:
        with _named(self.path), self._file:
            self._file.flush()
            os.fsync(self._file.fileno())

    def abandon(self) -> None:
        with suppress(OSError):
            self._file.close()
        with suppress(OSError):
            self.path.unlink()


def open_private(path: Path) -> BinaryIO:
    """Create or empty a file that only its owner can read."""
    return open(path, "wb", opener=lambda name, flags: os.open(name, flags, 0o600))


def try_lock(file: BinaryIO) -> bool:
    """Lock the file until it is closed; False if another process has."""
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def sync_folder(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


@contextmanager
def _named(path: Path, passes: type[OSError] | tuple[()] = ()) -> Iterator[None]:
    try:
        yield
    except passes:
        raise
    except OSError as error:
        raise storage_failed(f"{path}: {error.strerror or error}") from error
