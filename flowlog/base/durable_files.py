"""Syncs files and folders, and replaces a file so that a power cut leaves its old or its new content."""

from __future__ import annotations

import errno
import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Final

DRAFTS: Final = ".flowlog-*.tmp"
"""The names of files that are being written. A killed process leaves its draft behind."""

_sync_data = getattr(os, "fdatasync", os.fsync)
_FULL_SYNC: int | None = getattr(fcntl, "F_FULLFSYNC", None)
_UNSUPPORTED: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY)


def sync(descriptor: int, *, only_data: bool = False) -> None:
    """Sync to the disk itself. On macOS, fsync leaves the data in the drive's cache.

    With `only_data`, the file's times and mode may stay behind.
    """
    if _FULL_SYNC is not None:
        try:
            fcntl.fcntl(descriptor, _FULL_SYNC)
            return
        except OSError as error:
            if error.errno not in _UNSUPPORTED:  # Network file systems may have only fsync.
                raise
    (_sync_data if only_data else os.fsync)(descriptor)


def sync_file(file: IO[bytes]) -> None:
    file.flush()
    sync(file.fileno())


def sync_folder(path: Path) -> None:
    """Sync the names in a folder. One that this user may only write to cannot be synced."""
    with suppress(PermissionError):
        descriptor = os.open(path, os.O_RDONLY)
        try:
            sync(descriptor)
        finally:
            os.close(descriptor)


def make_folder(path: Path, mode: int = 0o777) -> None:
    """Create a folder and its missing parents durably. The parents get the default mode."""
    if not path.is_dir():
        make_folder(path.parent)
        path.mkdir(mode, exist_ok=True)
        sync_folder(path.parent)


@contextmanager
def replacing(path: Path, mode: int = 0o666) -> Iterator[IO[bytes]]:
    """A new file that takes the place of `path` once the block has ended without an error.

    It has the mode of the file that it replaces, or else `mode`.
    """
    draft = path.with_name(DRAFTS.replace("*", os.urandom(4).hex()))
    try:
        file = open(draft, "xb", opener=lambda name, flags: os.open(name, flags, mode))  # noqa: SIM115 - closed below
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from None
    try:
        with file:
            with suppress(FileNotFoundError):
                draft.chmod(path.stat().st_mode)
            yield file
            sync_file(file)
        draft.replace(path)
    finally:
        draft.unlink(missing_ok=True)
    sync_folder(path.parent)


def write_durably(path: Path, content: bytes = b"", mode: int = 0o666) -> None:
    """Replace or create a small file, and its folder if that is missing."""
    make_folder(path.parent)
    with replacing(path, mode) as file:
        file.write(content)
