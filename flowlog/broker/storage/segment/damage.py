"""Damage in a partition log: unreadable ranges, and the error for an offline log."""

from __future__ import annotations

import errno
from typing import NamedTuple

from flowlog.errors import StorageError
from flowlog.records.batch import CorruptBatchError


class DamagedRange(NamedTuple):
    """A damaged part of a log file: bytes `[position, end)`, and the offsets that were in them.

    Ends are exclusive.

    The byte range is empty if the file ends before those offsets.
    """

    position: int
    end: int
    start_offset: int
    end_offset: int

    def __str__(self) -> str:
        return (
            f"offsets {self.start_offset} to {self.end_offset - 1} are damaged "
            f"(bytes {self.position} to {self.end} of the file)"
        )


class DamagedOffsetsError(CorruptBatchError):
    """The error raised when a read hits a damaged range.

    Offsets before and after it are readable.
    """

    def __init__(self, damage: DamagedRange) -> None:
        super().__init__(
            f"{damage}; consumers can resume at {damage.end_offset} (flowlog groups reset), or"
            " flowlog log salvage removes the damage"
        )


class DamagedLogError(StorageError):
    """The error raised when a log's stored records are missing or damaged.

    Only this log goes offline.
    """

    def __init__(self, directory: str, reason: object) -> None:
        super().__init__(errno.EIO, f"{directory}: {reason}")
