"""`Store`: where the files of backups are kept."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager
from typing import Final, Protocol

from flowlog.errors import ConfigError
from flowlog.extras import require
from flowlog.records.batch import Buffer

LOCK: Final = "lock"
TEMPORARY: Final = ".tmp"
CHUNK_BYTES: Final = 4 * 2**20
_S3_URL: Final = re.compile(r"s3://(?P<bucket>[A-Za-z0-9._-]+)(/(?P<prefix>.*))?")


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


def open_store(place: str, s3: Mapping[str, str] | None = None) -> Store:
    """The store for a folder or `s3://bucket/prefix`. `s3` has arguments for boto3's client."""
    if place and not re.match(r"\w+:/", place):
        from .folder import Folder

        return Folder(place)
    if (url := _S3_URL.fullmatch(place)) is None:
        raise ConfigError(  # It may hold a password.
            "the target is neither a folder nor s3://bucket/prefix",
            hint="AWS_ENDPOINT_URL names a server other than Amazon's",
        )
    require("boto3", extra="s3", needed_by="a backup on S3")
    from .bucket import Bucket

    return Bucket(url["bucket"], (url["prefix"] or "").strip("/"), s3 or {})
