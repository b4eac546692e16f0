"""`FolderStamp`: tells a data folder from a copy of it, which may be an old backup.

    folder-stamp        the name of one of the two files below, and its change time
    folder-stamp.0      empty
    folder-stamp.1      empty; they take turns, so that a crash leaves a valid stamp

No program can set a file's change time (ctime), so cp, tar and rsync cannot restore it. The stamp is
renewed while the broker runs, because rsync skips a file that has not changed since the backup.
`chown` and `chmod` make a folder look like a copy. A disk snapshot does not look like one.
"""

from __future__ import annotations

import logging
from contextlib import closing, suppress
from typing import Final

from flowlog.base.logs import RARELY
from flowlog.broker.storage.files.file_system import FileSystem, read_file, replace_file
from flowlog.broker.storage.files.names import FOLDER_STAMP

FIRST = f"{FOLDER_STAMP}.0"
SECOND = f"{FOLDER_STAMP}.1"
RENEW_S: Final = 10.0

logger = logging.getLogger(__name__)


class FolderStamp:
    """A detector of copied data folders.

    It goes by a file's change time (the *stamp*) in the metadata log's folder.

    A folder without a stamp is trusted.
    """

    def __init__(self, files: FileSystem, directory: str) -> None:
        """Raises OSError."""
        self._files = files
        self._directory = directory
        self.path = f"{directory}/{FOLDER_STAMP}"
        self.is_copy = False
        """Whether the folder was copied or restored before this start."""
        if (stored := self._read()) is not None:
            try:
                self.is_copy = stored != self._describe(_name_in(stored))
            except FileNotFoundError:
                self.is_copy = True

    def _read(self) -> bytes | None:
        return read_file(self._files, self.path) if self._files.exists(self.path) else None

    def _describe(self, name: str) -> bytes:
        return f"{name} {self._files.changed_ns(f'{self._directory}/{name}')}\n".encode()

    def mark_as_copy(self) -> None:
        """Write a stamp that does not match, in a folder that replaces a copy. Raises OSError."""
        replace_file(self._files, self.path, b"copy\n")
        self.is_copy = True

    def renew(self) -> None:
        """Mark this folder as the original, on any thread. After an error the stamp stays valid."""
        try:
            old = _name_in(self._read() or b"")  # A failed renewal may have replaced the stamp.
            new = SECOND if old == FIRST else FIRST
            self._create(f"{self._directory}/{new}")
            replace_file(self._files, self.path, self._describe(new))
            with suppress(FileNotFoundError):
                self._files.remove(f"{self._directory}/{old}")
        except OSError as error:
            logger.info("storage.copy: %s is not renewed: %s", self.path, error, extra=RARELY)

    def _create(self, path: str) -> None:
        """Create an empty file durably. A rename would change its change time after the sync."""
        files = self._files
        if files.exists(path):  # A renewal failed, and the stamp on disk may still name this file.
            files.sync_dir(self._directory)
            files.remove(path)
        with closing(files.open(path, create=True)) as file:
            file.sync()
        files.sync_dir(self._directory)


def _name_in(stamp: bytes) -> str:
    return FIRST if stamp.startswith(FIRST.encode()) else SECOND
