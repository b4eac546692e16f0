"""Damage in a partition log: unreadable ranges, and the error for an offline log."""

from __future__ import annotations

import errno
from typing import NamedTuple

from flowlog.errors import StorageError
from flowlog.records.batch import CorruptBatchError


class DamagedRange(NamedTuple):
    """Bytes `[position, end)` of a log file and the offsets that were in them; ends are exclusive.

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
    """A read hit a damaged range; offsets before and after it are readable."""

    def __init__(self, damage: DamagedRange) -> None:
        super().__init__(
            f"{damage}; consumers can resume at {damage.end_offset} (flowlog groups reset), or"
            " flowlog log salvage removes the damage"
        )


class DamagedLogError(StorageError):
    """Stored records are missing or damaged; only this log goes offline."""

    def __init__(self, directory: str, reason: object) -> None:
        super().__init__(errno.EIO, f"{directory}: {reason}")
