"""`ObjectStore`: files that are written once, in a folder or on S3."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Final, Protocol

from flowlog.errors import FlowlogError

LOCK: Final = "lock"
TEMPORARY: Final = ".tmp"
CHUNK_BYTES: Final = 4 * 2**20


class ObjectStoreError(FlowlogError):
    """An operation has failed. If `is_lasting`, no retry helps."""

    def __init__(self, problem: str, *, hint: str = "", is_lasting: bool = False) -> None:
        super().__init__(problem, code="STORAGE", hint=hint)
        self.is_lasting = is_lasting


class StoreBusyError(ObjectStoreError):
    """Another writer has the lock."""


class Upload(Protocol):
    """A new file, which may be visible before it is whole. `finish` or `abandon` ends it."""

    def write(self, chunk: bytes | bytearray | memoryview) -> None: ...

    def finish(self) -> None: ...

    def abandon(self) -> None: ...


class ObjectStore(Protocol):
    """Files by relative path, for several threads. A failure raises ObjectStoreError.

    A file is durable when the call that completes it returns. Writers either compete with
    `create`, or take turns with `locked` and `publish`.
    """

    name: str

    def upload(self, path: str) -> Upload: ...

    def create(self, path: str, content: bytes) -> bool:
        """Create a file atomically, unless it exists. Returns whether it did."""

    def read(self, path: str) -> Iterator[bytes]:
        """The file in chunks. Raises FileNotFoundError."""

    def read_durable(self, path: str) -> bytes | None:
        """A small file that no power cut takes back afterwards. None if it does not exist."""

    def sizes(self, folder: str, prefix: str = "") -> dict[str, int]:
        """The files and folders directly in a folder, by name; "" is the top."""

    def move(self, source: str, target: str) -> None:
        """Does nothing if `source` does not exist."""

    def delete(self, path: str, *, durably: bool = False) -> None:
        """Delete the file if it exists. Unless `durably`, a power cut may bring it back."""

    def locked(self) -> AbstractContextManager[None]:
        """Keep out other writers that take the lock. Raises StoreBusyError."""

    def check_lock(self) -> None:
        """Raise StoreBusyError if another writer has taken the lock."""

    def publish(self, path: str, content: bytes) -> None:
        """Under the lock, create a file atomically. Raises StoreBusyError if it exists."""

    def close(self) -> None: ...
