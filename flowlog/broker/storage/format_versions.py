"""Refuses a data directory that a newer release wrote, before anything in it is changed.

Recovery takes what it cannot read for damage, and rebuilds or truncates it. So this check comes
first, and only reads.

The `version` in `meta.properties` is that of the whole directory. A release that changes any format
raises it before it writes that format. It alone covers the offset and time indexes, which have no
room for a version, and record batches, where an unknown magic byte looks like damage. Other files
also have their own version, since they can be copied from another directory.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from typing import Final

from crc32c import crc32c

from flowlog.broker.storage.files import names, text_formats
from flowlog.broker.storage.files.file_system import FileSystem, read_file
from flowlog.broker.storage.segment import aborted_transactions
from flowlog.errors import ConfigError

from . import directory_files as df
from . import producer_snapshots
from .written_logs import WRITTEN_LOGS

HEAD_BYTES: Final = 4096
KAFKA_FILES: Final = ("__cluster_metadata-0", "bootstrap.checkpoint")

_CHECKPOINT: Final = re.compile(rb"\A(\d{1,4})\n"), text_formats.VERSION
_UNMARKED: Final = re.compile(rb"\Aversion (\d{1,4})\n"), 1
"""Version 1 of these files has no mark. Later ones begin with the line `version N`."""

_TEXT_FORMATS: Final[Mapping[str, tuple[re.Pattern[bytes], int]]] = {
    df.META_PROPERTIES: (re.compile(rb"(?m)^version=(\d{1,4})$"), int(df.TIERED_META_VERSION)),
    names.PARTITION_METADATA: (
        re.compile(rb"\Aversion: (\d{1,4})\n"),
        text_formats.METADATA_VERSION,
    ),
    names.QUORUM_STATE: (re.compile(rb'"data_version": ?(\d{1,4})'), 1),
    **dict.fromkeys(df.CHECKPOINTS, _CHECKPOINT),
    **dict.fromkeys((df.CLEAN_MARKER, df.DIRECTORY_IDS, df.PLACES), _CHECKPOINT),
    **dict.fromkeys(
        (df.CLOCK_AHEAD, df.SHUTDOWN_EPOCH, names.EPOCH_CHECKPOINT, names.LOST), _CHECKPOINT
    ),
    **dict.fromkeys((WRITTEN_LOGS, df.PLACES + df.NEW_SUFFIX, names.FOLDER_STAMP), _UNMARKED),
    **dict.fromkeys((names.COMMITTED_OFFSET, names.CLUSTER_ID), _UNMARKED),
}
"""By file name or suffix: where the version is, and the newest one that this release reads."""


class NewerFormatError(ConfigError):
    """The error raised when stored data has a format that only a newer release reads."""

    def __init__(self, path: str, found: str) -> None:
        super().__init__(
            f"{path} was written by a newer flowlog: it has {found}",
            hint="nothing was changed. Start the newer release, or restore a backup from before the"
            " upgrade. If no newer release ran here, this file is damaged: restore it or move it away",
        )


def check_formats(files: FileSystem, directory: str) -> None:
    """Raise ConfigError for data of a newer release or of Apache Kafka.

    What cannot be read is skipped: opening the directory reports it.
    """
    if any(files.exists(f"{directory}/{name}") for name in KAFKA_FILES):
        raise ConfigError(
            f"{directory} has the data of Apache Kafka, which flowlog cannot open",
            hint="nothing was changed. Give flowlog a folder of its own with --data-dir",
        )
    for path, kind in _versioned_files(files, directory):
        with suppress(OSError):
            if (version := _newer_version(files, path, kind)) is not None:
                raise NewerFormatError(path, f"format version {version}")


def _versioned_files(files: FileSystem, directory: str) -> Iterator[tuple[str, str]]:
    """Each file's path, and its name or suffix. Of a log's files of one kind, only the newest."""
    newest: dict[str, str] = {}
    folders = []
    with suppress(OSError):
        for entry in sorted(files.list_dir(directory), key=lambda entry: entry.name):
            if not entry.is_directory:
                parsed = names.parse(entry.name)
                newest[parsed.suffix if parsed else entry.name] = entry.name
            elif names.parse_directory_name(entry.name):
                folders.append(entry.name)
    yield from ((f"{directory}/{name}", kind) for kind, name in newest.items())
    for name in folders:
        yield from _versioned_files(files, f"{directory}/{name}")


def _newer_version(files: FileSystem, path: str, kind: str) -> int | None:
    """The file's version if it is newer. Garbage, as a power cut leaves it, has no version."""
    if kind in _TEXT_FORMATS:
        pattern, newest = _TEXT_FORMATS[kind]
        found = pattern.search(_head(files, path, HEAD_BYTES))
        return int(found[1]) if found and int(found[1]) > newest else None
    if kind == names.TRANSACTION_INDEX:
        version = int.from_bytes(_head(files, path, 2), "big")
        return version if aborted_transactions.VERSION < version < 16 else None
    if kind == names.PRODUCER_SNAPSHOT:
        version = int.from_bytes(_head(files, path, 2), "big")
        if producer_snapshots.VERSION < version < 16:
            data = read_file(files, path)
            end = producer_snapshots.CRC_END
            return version if data[2:end] == crc32c(data[end:]).to_bytes(4, "big") else None
    return None


def _head(files: FileSystem, path: str, size_bytes: int) -> bytes:
    with closing(files.open(path)) as file:
        return file.pread(min(size_bytes, file.size_bytes()), 0)
