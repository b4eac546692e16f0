"""`Store`: where the files of backups are kept."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Final, Protocol

from flowlog.records.batch import Buffer

LOCK: Final = "lock"
TEMPORARY: Final = ".tmp"
CHUNK_BYTES: Final = 4 * 2**20


class Upload(Protocol):
    """A new file. One of `finish` and `abandon` ends it."""

    def write(self, chunk: Buffer) -> None: ...

    def finish(self) -> None: ...

    def abandon(self) -> None: ...


class Store(Protocol):
    """Files by relative path, for several threads. A failure raises FlowlogError."""

    name: str

    def upload(self, path: str) -> Upload: ...

    def publish(self, path: str, content: bytes) -> None:
        """Create a file atomically, once all finished uploads are durable. It must not exist."""

    def read(self, path: str) -> Iterator[bytes]:
        """The file in chunks. Raises FileNotFoundError."""

    def sizes(self, folder: str) -> dict[str, int]:
        """What is in the folder, by name; "" is the top."""

    def delete(self, path: str) -> None:
        """Delete the file if it exists."""

    def locked(self) -> AbstractContextManager[None]:
        """Keep other writers out. Raises FlowlogError BACKUP_BUSY."""

    def check_lock(self) -> None:
        """Raise FlowlogError BACKUP_BUSY if another writer has taken the lock."""

    def close(self) -> None: ...
