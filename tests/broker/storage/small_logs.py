"""Short ways to fill a log in memory, to watch its file operations, and to make them fail."""

from __future__ import annotations

import errno
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.records.builder import build_batch
from flowlog.records.markers import ControlType, EndTransactionMarker
from flowlog.records.record import Record


def batch_at(*timestamps: int, **fields: Any) -> bytes:
    """One record for each timestamp; 100 bytes if it is one record."""
    return build_batch([Record(b"k", bytes(31), (), at) for at in timestamps], **fields)


def append(log: PartitionLog, *timestamps: int, epoch: int = 0, **fields: Any) -> None:
    log.append_as_leader(batch_at(*timestamps, **fields), leader_epoch=epoch, now_ms=1_000)


def abort(log: PartitionLog, producer_id: int = 7) -> None:
    """Append a transaction of one record, and its abort marker."""
    producer = {"producer_id": producer_id, "producer_epoch": 3}
    append(log, 1, **producer, base_sequence=0, is_transactional=True)
    marker = EndTransactionMarker(ControlType.ABORT, 0)
    log.append_marker(marker, **producer, transaction_version=1, leader_epoch=0, now_ms=1)


def move_recovery_point(directory: LogDirectory, log: PartitionLog) -> None:
    """Take the steps of `Housekeeping.move_recovery_points`, whether or not a point is due."""
    if (taken := log.point_file.take(log)) is not None:
        log.flush()
        log.point_file.write(taken[1])
        directory.write_checkpoints()
        log.point_file.publish(log, taken[0])


@contextmanager
def operations(files: Any, *wanted: str) -> Iterator[list[str]]:
    """Record these operations of a `MemoryFiles`, or all, in the form "sync 0.log"."""
    done: list[str] = []

    def note(operation: str, path: str) -> None:
        if not wanted or operation in wanted:
            name = re.sub(r"^0+(?=\d)", "", path.rpartition("/")[2])
            done.append(f"{operation} {name}")

    files.fail_when(note)
    yield done
    files.heal()


@contextmanager
def fail(files: Any, operation: str, code: int = errno.EIO, *, at: str = "") -> Iterator[None]:
    """Fail an operation of a `MemoryFiles`, for paths that contain `at`."""
    files.fail_when(
        lambda what, path: (
            OSError(code, "failed", path) if what == operation and at in path else None
        )
    )
    yield
    files.heal()
