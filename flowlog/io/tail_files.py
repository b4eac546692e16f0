"""Log files: their names after rotation, and how a position finds its file by content."""

from __future__ import annotations

import gzip
import os
import re
import zlib
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from typing import BinaryIO, Final

import msgspec

from .files_pattern import regular_files

SAMPLE_BYTES: Final = 1024
GZIP_ERRORS: Final = (EOFError, gzip.BadGzipFile, zlib.error)
UNREADABLE_SUFFIXES: Final = (".zst", ".xz", ".bz2", ".zip", ".lz4")

_ROTATED: Final = (
    re.compile(r"(.+?)[._-](?:\d[\d._:T-]*|old)()(?:\.(?:gz|zst|xz|bz2|zip|lz4))?"),
    re.compile(r"(.+?)(?:\.\d+|[._-]\d{4}-?\d\d-?\d\d[\d._:T-]*)(\.[A-Za-z]+)(?:\.gz)?"),
    re.compile(r"(.+)()\.gz"),
)
"""app.log.1, app.log-20261201.gz; app.1.log, app-2026-12-01.log; app.log.gz. The groups are app.log."""


class Position(msgspec.Struct, frozen=True):
    """A stored format. Names and inodes are reused, so the content identifies the file.

    log: the path that is written to. offset: of the first byte that is not read, after decompression.
    head: the first bytes before it. check: CRC-32 of the last ones.
    is_rotated: another file has taken this one's place.
    """

    log: str
    inode: int
    offset: int = 0
    head: bytes = b""
    check: int = 0
    is_rotated: bool = False


@dataclass
class LogFile:
    """A file as one look at its folder found it. `descriptor`: an open one, if it has left the folder."""

    path: str
    log: str
    status: os.stat_result
    is_rotated: bool
    is_in_pattern: bool = False
    descriptor: int | None = None

    @property
    def is_packed(self) -> bool:
        return self.path.endswith(".gz")

    @property
    def stamp(self) -> tuple[int, int, int]:
        return self.status.st_ino, self.status.st_size, self.status.st_mtime_ns

    @contextmanager
    def open(self) -> Iterator[BinaryIO | gzip.GzipFile]:
        """Raises FileNotFoundError also if another file has taken its name."""
        with open(
            self.path if self.descriptor is None else os.dup(self.descriptor), "rb", 0
        ) as file:
            if os.fstat(file.fileno()).st_ino != self.status.st_ino:
                raise FileNotFoundError(self.path)
            yield gzip.GzipFile(fileobj=file, mode="rb") if self.is_packed else file

    @cached_property
    def head(self) -> bytes:
        return self.before(SAMPLE_BYTES)

    @cached_property
    def is_cut_off(self) -> bool:
        """Whether it is compressed, and cannot be read to its end."""
        try:
            if self.is_packed:
                self.before(2**62)
        except GZIP_ERRORS:
            return True
        return False

    def before(self, offset: int) -> bytes:
        """The sample that ends at the offset. It is shorter if the file is."""
        start = max(offset - SAMPLE_BYTES, 0)
        with self.open() as file:
            file.seek(start)
            return file.read(offset - start)

    def has(self, position: Position) -> bool:
        """Whether it holds what was read before the position."""
        return self.head.startswith(position.head) and is_at(position, self.before(position.offset))

    def is_early_copy(self, position: Position) -> bool:
        """Whether it is a copy that was made before the last lines that were read."""
        if not (self.is_rotated and self.head and position.head.startswith(self.head)):
            return False
        return len(self.before(position.offset)) < min(position.offset, SAMPLE_BYTES)

    def repeats(self, other: LogFile) -> bool:
        """Whether rotation is making it from the other file, by copying or compressing."""
        if self.is_packed or other.is_packed:
            return self.path == f"{other.path}.gz"
        size = self.status.st_size
        is_start = not other.is_rotated and other.head.startswith(self.head)
        return is_start and self.before(size) == other.before(size)


def is_at(position: Position, sample: bytes) -> bool:
    """Whether these are the bytes before the position."""
    return (
        len(sample) == min(position.offset, SAMPLE_BYTES) and zlib.crc32(sample) == position.check
    )


def log_files(matched: Collection[str], known_logs: Collection[str]) -> list[LogFile]:
    """The files of a pattern, and the rotated files beside them and beside the known logs."""
    logs = {*matched, *known_logs}
    names: dict[str, list[str]] = defaultdict(list)
    for folder in set(map(os.path.dirname, logs)):
        with suppress(FileNotFoundError):
            names[folder] = os.listdir(folder)
    log_of = {path: path for path in matched}
    for folder, listed in names.items():
        for name in listed:
            for log in _possible_logs(folder, name):
                if log in logs:
                    log_of[os.path.join(folder, name)] = log
    for path, log in log_of.items():  # app.log.1.gz may be taken for a rotation of app.log.1.
        log_of[path] = log_of.get(log, log)
    return [
        LogFile(path, log_of[path], status, log_of[path] != path, path in matched)
        for path, status in regular_files(sorted(log_of)).items()
    ]


def _possible_logs(folder: str, name: str) -> Iterator[str]:
    for pattern in _ROTATED:
        if found := pattern.fullmatch(name):
            yield os.path.join(folder, found[1] + found[2])


def match_files(
    positions: Mapping[str, Position],
    last: Mapping[str, LogFile],
    by_log: Mapping[str, list[LogFile]],
    since_ns: int,
) -> dict[str, LogFile]:
    """The file of each position that has one. `last` is the last result; an unchanged file stays.

    Each rule is weaker than the one before, and takes only what that has left.
    """
    free = {file.path: file for files in by_log.values() for file in files}
    matches = {name: free.pop(one.path) for name, one in last.items() if free.get(one.path) is one}
    by_inode = {file.status.st_ino: [file] for file in free.values()}

    def same_inode(position: Position) -> list[LogFile]:
        found = by_inode.get(position.inode, [])
        if not position.offset:  # Any content fits it.
            return [one for one in found if one.path == position.log and not position.is_rotated]
        return [one for one in found if one.path != position.log or not position.is_rotated]

    def copies(position: Position) -> list[LogFile]:
        """One that is not rotated is the same log on another disk."""
        kin = by_log.get(position.log, []) if position.offset else []
        kin = [file for file in kin if file.is_rotated or not position.is_rotated]
        return sorted(kin, key=lambda one: (not one.is_rotated, one.is_packed, -one.stamp[2]))

    def recent_copies(position: Position) -> list[LogFile]:
        return [file for file in copies(position) if file.status.st_mtime_ns > since_ns]

    surest_first = sorted(positions.items(), key=lambda item: -item[1].offset)
    for candidates, fits in (
        (same_inode, LogFile.has),
        (copies, LogFile.has),
        (recent_copies, LogFile.is_early_copy),
    ):
        for name, position in surest_first:
            for file in () if name in matches else candidates(position):
                with suppress(*GZIP_ERRORS):  # It may be being compressed.
                    if file.path in free and fits(file, position):
                        matches[name] = free.pop(file.path)
                        break
    return matches
