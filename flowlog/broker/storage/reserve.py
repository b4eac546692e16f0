"""`Reserve`: disk space that the broker releases when the disk is full.

Clients' records stop at a floor (`FreeSpace`), but other programs fill disks, too. Deleting a topic
writes a few bytes before it frees many; without them nobody could make room, nor could the broker
start after a crash.
"""

from __future__ import annotations

import logging
from typing import Final

from flowlog.broker.storage.files.file_system import FileSystem, write_file

NAME: Final = "reserve"
SIZE_BYTES: Final = 4 * 1024 * 1024
FREE_BYTES_MIN: Final = 4 * SIZE_BYTES
"""With less free space the disk may be filling up, so the reserve is not created."""

logger = logging.getLogger(__name__)


class Reserve:
    """A file of zeros in the data directory that has the metadata log."""

    def __init__(self, files: FileSystem, directory: str) -> None:
        self._files = files
        self._directory = directory
        self._path = f"{directory}/{NAME}"

    def keep(self) -> None:
        """Make the file where it is missing and there is room; in any thread. Raises OSError."""
        if self._files.free_bytes(self._directory) < FREE_BYTES_MIN:
            return
        if not self._files.exists(self._path):
            try:
                write_file(self._files, self._path, bytes(SIZE_BYTES))
            except OSError:
                self._files.remove(self._path)
                raise

    def give_up(self) -> bool:
        """Release the reserve for the next writes; return whether there was one."""
        try:
            self._files.remove(self._path)
        except OSError:
            return False
        logger.error(
            "storage.reserve: the disk of %s is full. The broker released its reserve of %d MiB,"
            " so that topics can be deleted; free more space, or the next change will fail",
            self._directory,
            SIZE_BYTES >> 20,
        )
        return True

    def give_up_if_full(self) -> None:
        """Release the reserve if the disk is too full for startup's writes. Raises OSError."""
        if self._files.exists(self._path) and self._files.free_bytes(self._directory) < SIZE_BYTES:
            self.give_up()
