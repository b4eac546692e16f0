"""The broker epoch of a clean shutdown, which the next registration reports (KIP-966).

The controller then trusts that this broker has lost no record. Files can also be lost while a broker
is down, so the epoch is stored with a digest of the logs, and counts only if that still matches.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence

from flowlog.broker.storage.files.file_system import FileSystem, read_file, replace_file
from flowlog.broker.storage.files.text_formats import (
    CorruptCheckpointError,
    decode_checkpoint,
    encode_checkpoint,
)

from .directory_files import SHUTDOWN_EPOCH
from .partition_log import PartitionLog


def write_epoch(
    files: FileSystem, directory: str, logs: Sequence[PartitionLog], broker_epoch: int
) -> None:
    """Store the epoch, if all of the broker's logs are flushed. Raises OSError."""
    if all(log.failure is None and log.recovery_point >= log.log_end_offset for log in logs):
        data = encode_checkpoint([(broker_epoch, _digest(logs))])
        replace_file(files, f"{directory}/{SHUTDOWN_EPOCH}", data)


def take_epoch(files: FileSystem, directory: str, logs: Sequence[PartitionLog]) -> int:
    """Read the epoch and durably remove it; -1 if records may be lost. Raises OSError."""
    path = f"{directory}/{SHUTDOWN_EPOCH}"
    if not files.exists(path):
        return -1
    data = read_file(files, path)
    files.remove(path)
    files.sync_dir(directory)
    try:
        [(epoch, digest)] = decode_checkpoint(data, fields=2)
        is_intact = digest == _digest(logs) and not any(log.has_damage for log in logs)
        return int(epoch) if is_intact else -1
    except CorruptCheckpointError, ValueError:
        return -1


def _digest(logs: Sequence[PartitionLog]) -> str:
    """A checksum of the logs' ends and sizes. Logs that never had a record have no files."""
    rows = sorted(
        f"{log.topic_id} {log.partition} {log.log_end_offset} {log.size_bytes}"
        for log in logs
        if log.log_end_offset
    )
    return str(zlib.crc32(",".join(rows).encode()))
