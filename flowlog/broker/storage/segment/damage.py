"""Damage in a partition log: stretches that cannot be read, and the error of a log that is offline."""

from __future__ import annotations

import errno
from typing import NamedTuple

from flowlog.errors import StorageError
from flowlog.records.batch import CorruptBatchError


class DamagedRange(NamedTuple):
    """Bytes `[position, end)` of a log file and the offsets that were in them; ends are exclusive.

    There may be no bytes: then the file ends before the offsets that it had.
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
    """A reader asked for an offset in a damaged range; what lies before and behind can be read."""

    def __init__(self, damage: DamagedRange) -> None:
        super().__init__(
            f"{damage}; consumers can resume at {damage.end_offset} (flowlog groups reset), or"
            " flowlog log salvage removes the damage"
        )


class DamagedLogError(StorageError):
    """Records that were on the disk are not there any more: one log is offline, no other."""

    def __init__(self, directory: str, reason: object) -> None:
        super().__init__(errno.EIO, f"{directory}: {reason}")
