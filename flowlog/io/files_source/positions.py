"""The file source's record of how far a file was read.

Its position is a count of rows, and their digest.

To go on in a file, the rows that were read are read again and compared with the digest. So the rest of a
file may grow or be corrected, and any change to what was read is noticed.

One rule then serves CSV in any encoding, gzip and Parquet. A byte offset would resume at once, but
would notice nothing. Names, inodes and times do not identify a file, because tools reuse them.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import msgspec

from flowlog.io.reading.file_pattern import FilePattern, path_text

EARLIER_FILES: Final = "earlier files"
"""The name of a position that stands for all rows whose own positions are forgotten or replaced."""


class Stamp(NamedTuple):
    """The size and times of a file, which change when it does."""

    size: int
    modified_ns: int
    changed_ns: int

    @classmethod
    def of(cls, status: os.stat_result) -> Stamp:
        return cls(status.st_size, status.st_mtime_ns, status.st_ctime_ns)


class FoundFile(NamedTuple):
    """A file as the last listing has found it."""

    path: str
    stamp: Stamp


class ForgottenFile(NamedTuple):
    """The record of a file that has been missing for long, to know it if it comes back."""

    modified_ns: int
    rows: int
    digest: str


class Position(msgspec.Struct, frozen=True):
    """The read position in one file. It is a stored format, named by the file's absolute path.

    digest: SHA-256 of the rows that were read, each with an LF. gone_ms: since when the file is missing.
    damaged: the file's stamp when its damage was reported as a bad row.
    is_open: whether its last line had no line break; None if that is not known.
    code_folder: where the code was that has read it; None if that is not known. See `moves`.
    forgotten: only for `EARLIER_FILES`; the last files whose positions were removed.
    """

    stamp: Stamp
    rows: int
    digest: str
    is_done: bool
    gone_ms: int | None = None
    damaged: Stamp | None = None
    is_open: bool | None = None
    code_folder: str | None = None
    forgotten: tuple[ForgottenFile, ...] = ()


def unread_files(pattern: FilePattern, positions: Mapping[str, Any]) -> list[str]:
    """The files that still have to be read; see `ListedSource`.

    Files that this process may not read are left out.
    """
    known = msgspec.convert(dict(positions), dict[str, Position])
    return [
        name
        for path, status in pattern.find({}).items()
        if is_unread(known.get(name := path_text(path)), Stamp.of(status))
        and os.access(path, os.R_OK)
    ]


def is_unread(known: Position | None, stamp: Stamp) -> bool:
    if known is None:
        return stamp.size > 0
    return stamp.size > 0 and stamp not in (known.damaged, known.is_done and known.stamp)
