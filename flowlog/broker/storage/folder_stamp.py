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
from contextlib import suppress
from typing import Final

from flowlog.broker.storage.files.file_system import FileSystem, read_file, replace_file
from flowlog.broker.storage.files.names import FOLDER_STAMP
from flowlog.logs import RARELY

FIRST, SECOND = f"{FOLDER_STAMP}.0", f"{FOLDER_STAMP}.1"
RENEW_S: Final = 10.0

logger = logging.getLogger(__name__)


class FolderStamp:
    """The stamp in the metadata log's folder. A folder without one is trusted."""

    def __init__(self, files: FileSystem, directory: str) -> None:
        """Raises OSError."""
        self._files = files
        self._directory = directory
        self.path = f"{directory}/{FOLDER_STAMP}"
        self._name = SECOND
        self.is_copy = False
        """Whether the folder was copied or restored before this start."""
        if files.exists(self.path):
            stored = read_file(files, self.path)
            self._name = FIRST if stored.startswith(FIRST.encode()) else SECOND
            try:
                self.is_copy = stored != self._describe(self._name)
            except FileNotFoundError:
                self.is_copy = True

    def _describe(self, name: str) -> bytes:
        return f"{name} {self._files.changed_ns(f'{self._directory}/{name}')}\n".encode()

    def renew(self) -> None:
        """Mark this folder as the original, on any thread. After an error the old stamp stays."""
        old, new = self._name, SECOND if self._name == FIRST else FIRST
        try:
            replace_file(self._files, f"{self._directory}/{new}", b"")
            replace_file(self._files, self.path, self._describe(new))
            self._name = new
            with suppress(FileNotFoundError):
                self._files.remove(f"{self._directory}/{old}")
        except OSError as error:
            logger.info("storage.copy: %s is not renewed: %s", self.path, error, extra=RARELY)
