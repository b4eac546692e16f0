"""A `Store` in a file system."""

from __future__ import annotations

import errno
import os
import time
import uuid
from contextlib import suppress
from pathlib import Path
from typing import Final

from flowlog.streams.connectors.protocols import ConnectorError

from .commits import STATE_FOLDER

_ABANDONED_S: Final = 3600.0
"""The age at which a temporary file is deleted. If its writer lives, it fails and tries again."""


class Folder:
    """A file is written under a temporary name, and gets its own through a hard link."""

    def __init__(self, path: str) -> None:
        self._root = Path(path)
        self._temporary = self._root / STATE_FOLDER / "temporary"
        try:
            _make_folder(self._temporary)
        except (FileExistsError, NotADirectoryError):
            raise ConnectorError(f"{path} is not a folder") from None
        for file in self._temporary.iterdir():
            with suppress(FileNotFoundError):
                if time.time() - file.stat().st_mtime > _ABANDONED_S:
                    file.unlink()

    def create(self, path: str, content: bytes) -> bool:
        target, temporary = self._root / path, self._temporary / f"{uuid.uuid4().hex}.tmp"
        _make_folder(self._temporary)
        _make_folder(target.parent)
        try:
            with temporary.open("xb") as file:
                file.write(content)
                file.flush()
                os.fsync(file.fileno())
            is_created = self._link(temporary, target)
        finally:
            temporary.unlink(missing_ok=True)
        _sync(target.parent)
        return is_created

    def read(self, path: str) -> bytes | None:
        try:
            content = (self._root / path).read_bytes()
        except FileNotFoundError:
            return None
        _sync((self._root / path).parent)  # Its writer may have been killed before it did so.
        return content

    def names(self, folder: str, prefix: str = "") -> list[str]:
        try:
            return sorted(one for one in os.listdir(self._root / folder) if one.startswith(prefix))
        except FileNotFoundError:
            return []

    def move(self, source: str, target: str) -> None:
        with suppress(FileNotFoundError):
            (self._root / source).rename(self._root / target)
        _sync((self._root / target).parent)

    def delete(self, path: str) -> None:
        (self._root / path).unlink(missing_ok=True)

    def _link(self, source: Path, target: Path) -> bool:
        try:
            os.link(source, target)
        except FileExistsError:
            return False
        except OSError as error:
            if error.errno not in (errno.EPERM, errno.ENOTSUP, errno.ENOSYS):
                raise
            raise ConnectorError(
                f"the file system of {self._root} has no hard links",
                hint="use another file system; for a mounted bucket, give its s3:// URL",
            ) from None
        return True


def _make_folder(path: Path) -> None:
    if not path.is_dir():
        _make_folder(path.parent)
        path.mkdir(exist_ok=True)
        _sync(path.parent)


def _sync(folder: Path) -> None:
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
