"""The stored format of backups in their *target*, which is a folder or an S3 prefix.

    flowlog-backup.json     `Identity`: whose backups these are
    backups/00000001.json   a `Manifest`, written after its files; the backup exists from then on
    00000001.newest         written after that, so that a lost manifest is noticed
    data/NAME.log           whole record batches of one partition, as the broker stores them
    data/NAME.checkpoint    the cluster's metadata, as a snapshot of Kafka's
    lock                    keeps other writers out

Files never change. A manifest names every file that it needs, those of earlier backups too.
Each JSON file is an `_Envelope`, and a newer format is refused. If a copy of the target lacks both the
newest manifest and its `.newest` file, the previous backup appears to be the newest.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, Final
from uuid import UUID

import msgspec
from crc32c import crc32c

from flowlog.errors import ConfigError

from .errors import DamagedError

FORMAT: Final = 1
IDENTITY: Final = "flowlog-backup.json"
MANIFESTS: Final = "backups"
DATA: Final = "data"
DATA_NAME: Final = r"^[0-9a-f-]+\.(log|checkpoint)\Z"

PartitionKey = tuple[UUID, int]


class Identity(msgspec.Struct, frozen=True):
    """The file that says whose backups these are. A target holds the backups of one cluster."""

    cluster_id: str


class File(msgspec.Struct, frozen=True):
    """A manifest's entry for one file in `data`: its name, size and checksum."""

    name: Annotated[str, msgspec.Meta(pattern=DATA_NAME)]
    size_bytes: int
    crc32c: int

    @property
    def path(self) -> str:
        return f"{DATA}/{self.name}"


class Piece(File, frozen=True):
    """A manifest's entry for one file of record batches.

    Its offsets reach from the first batch's base offset to the last one's end, exclusive.
    """

    start_offset: int
    end_offset: int
    last_batch: tuple[int, int, int]
    """Its base offset, leader epoch and checksum: the next backup checks that the log has it."""


class PartitionCopy(msgspec.Struct, frozen=True):
    """A manifest's entry for one partition's log: its offsets, and the files that hold it.

    The first piece may begin before `start_offset`.
    """

    topic: str
    topic_id: UUID
    index: int
    start_offset: int
    end_offset: int
    pieces: tuple[Piece, ...]

    @property
    def key(self) -> PartitionKey:
        return self.topic_id, self.index

    @property
    def name(self) -> str:
        return f"{self.topic}-{self.index}"


class Manifest(msgspec.Struct, frozen=True):
    """One backup: a cluster at `time_ms`."""

    number: int
    cluster_id: str
    time_ms: int
    copied_bytes: int
    """The size of the files that no earlier backup has."""
    broker_settings: dict[str, str]
    """The settings for logs that the brokers were started with."""
    metadata: File
    partitions: tuple[PartitionCopy, ...]

    def files(self) -> Iterator[File]:
        yield self.metadata
        for partition in self.partitions:
            yield from partition.pieces

    @property
    def size_bytes(self) -> int:
        return sum(file.size_bytes for file in self.files())


class _Envelope(msgspec.Struct):
    """The wrapper of each JSON file: its format's version, a checksum, and the content."""

    format: int
    crc32c: int = 0
    """Of the bytes of `content`."""
    content: msgspec.Raw = msgspec.Raw(b"null")


def manifest_path(number: int) -> str:
    return f"{MANIFESTS}/{number:08d}.json"


def newest_path(number: int) -> str:
    """The path of the file that marks a backup as the newest.

    At the top, and first by name: tools that copy a target take it before the other files.
    """
    return f"{number:08d}.newest"


def encode(document: Identity | Manifest) -> bytes:
    content = msgspec.json.encode(document)
    return msgspec.json.encode(_Envelope(FORMAT, crc32c(content), msgspec.Raw(content)))


def decode[T](encoded: bytes, kind: type[T], path: str) -> T:
    """Check and decode a JSON file. Raises DamagedError, or ConfigError for a newer format."""
    try:
        envelope = msgspec.json.decode(encoded, type=_Envelope)
        if envelope.format > FORMAT:
            raise ConfigError(
                f"{path} has format {envelope.format}, and this flowlog knows only {FORMAT}",
                hint="use the release that wrote it",
            )
        if envelope.format != FORMAT or crc32c(bytes(envelope.content)) != envelope.crc32c:
            raise DamagedError(path, "has a wrong checksum")
        return msgspec.json.decode(envelope.content, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise DamagedError(path, f"cannot be read: {error}") from None
