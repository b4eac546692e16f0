"""`ObjectStore`: files that are written once, in a folder or on S3."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import Final, Protocol

from crc32c import crc32c

from flowlog.errors import FlowlogError

LOCK: Final = "lock"
TEMPORARY: Final = ".tmp"
CHUNK_BYTES: Final = 4 * 2**20

ReadAt = Callable[[int, int], bytes]
"""Returns so many bytes from a position, as `os.pread` does."""


class ObjectStoreError(FlowlogError):
    """The error raised when an operation on an object store fails.

    If `is_lasting`, no retry helps.
    """

    def __init__(self, problem: str, *, hint: str = "", is_lasting: bool = False) -> None:
        super().__init__(problem, code="STORAGE", hint=hint)
        self.is_lasting = is_lasting


class StoreBusyError(ObjectStoreError):
    """The error raised when another writer has the store's lock."""


class Upload(Protocol):
    """The interface for writing a new file in chunks.

    The file may be visible before it is whole. `finish` or `abandon` ends it.
    """

    def write(self, chunk: bytes | bytearray | memoryview) -> None: ...

    def finish(self) -> None: ...

    def abandon(self) -> None: ...


class ObjectStore(Protocol):
    """The interface of a store of files by relative path, which several threads may use.

    A failure raises ObjectStoreError.

    A file is durable when the call that completes it returns. Writers either compete with
    `create` and `replace`, or take turns with `locked` and `publish`.
    """

    name: str

    def upload(self, path: str) -> Upload: ...

    def create(self, path: str, content: bytes) -> bool:
        """Create a file atomically, unless it exists. Returns whether it did."""

    def put_verified(self, path: str, pread: ReadAt, *, size_bytes: int, crc: int) -> None:
        """Write a large file in little memory, and make sure that it arrived with this CRC-32C.

        A failure may leave a wrong file. What `pread` raises is passed on.
        """

    def replace(self, path: str, content: bytes, version: str | None) -> str | None:
        """Write a small file atomically if it has this version, or for None if it does not exist.

        Returns the new version, or None if the condition does not hold. Equal contents may have
        equal versions. After an error, the write may have happened, or may still happen.
        """

    def check_conditions(self, path: str) -> None:
        """Raise ObjectStoreError if `create` or `replace` would overwrite this file, which exists.

        Its content stays the same.
        """

    def read_versioned(self, path: str) -> tuple[bytes, str] | None:
        """As `read_durable`, with the version for `replace`."""

    def read_range(self, path: str, position: int, size_bytes: int) -> bytes:
        """A part of a file; less if the file ends early. Raises FileNotFoundError."""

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

    def delete_empty_folder(self, path: str) -> None:
        """Does nothing if it has files, or does not exist."""

    def locked(self) -> AbstractContextManager[None]:
        """Keep out other writers that take the lock. Raises StoreBusyError."""

    def check_lock(self) -> None:
        """Raise StoreBusyError if another writer has taken the lock."""

    def publish(self, path: str, content: bytes) -> None:
        """Under the lock, create a file atomically. Raises StoreBusyError if it exists."""

    def close(self) -> None: ...


def check_by_reading(store: ObjectStore, path: str, *, size_bytes: int, crc: int) -> None:
    """Raise ObjectStoreError unless the file has this size and CRC-32C."""
    found_bytes = found_crc = 0
    try:
        for chunk in store.read(path):
            found_bytes += len(chunk)
            found_crc = crc32c(chunk, found_crc)
    except FileNotFoundError:
        raise ObjectStoreError(f"{store.name}/{path} is missing after it was written") from None
    if (found_bytes, found_crc) != (size_bytes, crc):
        raise ObjectStoreError(f"{store.name}/{path} differs from what was written")
