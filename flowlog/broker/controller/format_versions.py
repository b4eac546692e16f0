"""Stops a broker from starting on metadata that a newer release wrote, as after a downgrade.

The check only reads, and comes before the log's recovery.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from flowlog.broker.storage.files.file_system import FileSystem, read_file
from flowlog.broker.storage.files.names import LOG, directory_name
from flowlog.broker.storage.format_versions import NewerFormatError
from flowlog.errors import StorageError
from flowlog.records.batch import CorruptBatchError, iter_batches
from flowlog.records.markers import KEY
from flowlog.records.record import iter_records

from .control_records import MAX_BATCH_BYTES, NAMES, KRaftVersion, decode_control_record
from .image import FEATURES, KRAFT_VERSION
from .metadata_log import TOPIC_ID
from .migrating import needs_migration
from .records import FeatureLevelRecord, UnknownRecordError, decode_record
from .snapshot import find_snapshots


def check_metadata_formats(files: FileSystem, directory: str) -> None:
    """Raise NewerFormatError for an unknown record, or a feature level above the supported ones.

    What is damaged or cannot be read is skipped: loading the metadata reports it.
    """
    folder = f"{directory}/{directory_name(TOPIC_ID, 0)}"
    levels: dict[str, int] = {}
    for path in _paths(files, folder):
        with suppress(OSError, CorruptBatchError):
            try:
                levels.update(_feature_levels(read_file(files, path)))
            except UnknownRecordError as error:
                raise NewerFormatError(path, error.record) from None
    for name, level in levels.items():
        if level > (FEATURES[name].max_level if name in FEATURES else 0):
            raise NewerFormatError(folder, f"the feature level {name}={level}")


def _paths(files: FileSystem, folder: str) -> list[str]:
    """The newest snapshot, then the segments in order."""
    try:
        names = sorted(entry.name for entry in files.list_dir(folder))
    except OSError:
        return []
    snapshots = [snapshot.file_name for snapshot in find_snapshots(names)[-1:]]
    return [
        f"{folder}/{name}" for name in (*snapshots, *(file for file in names if file.endswith(LOG)))
    ]


def _feature_levels(encoded: bytes) -> Iterator[tuple[str, int]]:
    """Each change of a level. Raises UnknownRecordError, StorageError or CorruptBatchError."""
    for batch in iter_batches(encoded):
        batch.check_crc()
        for record in iter_records(batch, max_decompressed_bytes=MAX_BATCH_BYTES):
            if batch.is_control:
                yield from _kraft_level(record.key or b"", record.value or b"")
            elif not needs_migration(record.value):
                decoded = decode_record(record.value or b"")
                if isinstance(decoded, FeatureLevelRecord):
                    yield decoded.name, decoded.feature_level


def _kraft_level(key: bytes, value: bytes) -> Iterator[tuple[str, int]]:
    if len(key) < KEY.size:
        raise StorageError("a control record without a type")
    number = KEY.unpack_from(key)[1]
    version = int.from_bytes(value[:2], "big")
    if number not in NAMES or version > (1 if NAMES[number] == "leader_change_message" else 0):
        raise UnknownRecordError(f"a control record of type {number}, version {version}")
    if isinstance(record := decode_control_record(key, value), KRaftVersion):
        yield KRAFT_VERSION, record.kraft_version
