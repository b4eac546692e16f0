"""`fl.io.tail`: a log file's identity and content, and the position that is stored for it.

Content is recognized by *samples*: the last `SAMPLE_BYTES` before an offset. A *packed* file is a
compressed one.
"""

from __future__ import annotations

import gzip
import io
import os
import time
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import cached_property
from importlib import import_module
from typing import Final, Literal, NamedTuple, cast

import msgspec

from flowlog.io.reading.file_rows import PACKED_SUFFIXES

from .birth import birth_ns

SAMPLE_BYTES: Final = 1024
BLOCK_BYTES: Final = 2**18
QUIET_S: Final = 5.0
"""After so long without a change, rotation is taken to have finished with a file."""
MISSING_KEEP_S: Final = 7 * 86_400.0
"""For so long, a position outlives a log that has vanished."""

Naming = Literal["same", "appended", "inserted", "declared"]
"""How a name resembles app.log: app.log.gz, app.log.1, app.1.log, or because `rotated=` matches it."""


class Position(msgspec.Struct, frozen=True, omit_defaults=True):
    """The read position in one log file.

    A stored format.

    Attributes:
        log: the path that is written to, which is the key of the records.
        offset: of the first byte that is not read, after decompression.
        head: the first bytes before the offset.
        check: CRC-32 of the last bytes before the offset.
        is_rotated: the file is no longer the one at `log`.
        path: where the file was last seen; "" if that is not known.
        target: where `log` led, if it is a link.
        born_ns: when the inode was made; 0 if that is not known.
        began_ns: when the first file with this content was made.
        modified_ns: the file's time when it was found, or last read.
        copied_ns: the time of the newest copy that was seen before the file was rotated.
        rotated_ns: the time of the log's newest file when a rotation was last noticed.
        is_assumed: only its name and age say that the file was rotated. It is a log if it grows.
        is_skipped: the file is known, but is not to be read. With the inode 0, that goes for
            every file at `log`.
        skip_bytes: what `start="latest"` leaves out, once the file can be opened.
    """

    log: str
    inode: int
    offset: int = 0
    head: bytes = b""
    check: int = 0
    is_rotated: bool = False
    path: str = ""
    target: str = ""
    born_ns: int = 0
    began_ns: int = 0
    modified_ns: int = 0
    copied_ns: int = 0
    rotated_ns: int = 0
    is_assumed: bool = False
    is_skipped: bool = False
    skip_bytes: int = 0


class FileMovedError(Exception):
    """The error raised when a file was renamed, removed or truncated since a scan found it."""


class UnreadableLogError(Exception):
    """The error raised when a log file cannot be read. Its `problem` says why."""


class ContentEnd(NamedTuple):
    """Where a file's content ends.

    It has the length after decompression, the last bytes, and whether compression has not finished.
    """

    length: int
    sample: bytes
    is_cut_off: bool


@dataclass(eq=False)
class LogFile:
    """A file on disk, as a directory scan has found it.

    Scans share the object, and so its cached samples, until the file changes.

    Attributes:
        resembles: the logs whose rotated file it may be, going by its name alone.
        was_in_pattern: the pattern matches its name without the suffix of its compression.
        descriptor: an open one, if the file has left the folders that are searched.
        is_damaged: its `problem` lasts until the file changes.
    """

    path: str
    status: os.stat_result
    is_in_pattern: bool = False
    was_in_pattern: bool = False
    resembles: dict[str, Naming] = field(default_factory=dict)
    descriptor: int | None = None
    problem: str = ""
    is_damaged: bool = False
    _found_s: float = field(default_factory=time.monotonic)
    _samples: dict[int, bytes] = field(default_factory=dict)

    @property
    def is_packed(self) -> bool:
        return self.path.endswith(PACKED_SUFFIXES)

    @property
    def is_wanted(self) -> bool:
        """Whether the pattern or the name makes it a candidate.

        False if the search found it only by its inode.
        """
        return self.is_in_pattern or self.was_in_pattern or bool(self.resembles)

    @property
    def has_settled(self) -> bool:
        return time.monotonic() - self._found_s >= QUIET_S

    @property
    def modified_ns(self) -> int:
        return self.status.st_mtime_ns

    @property
    def stamp(self) -> tuple[int, int, int]:
        return self.status.st_ino, self.status.st_size, self.status.st_mtime_ns

    @contextmanager
    def open(self, *, unpacks: bool = True) -> Iterator[io.BufferedIOBase]:
        """Open the file.

        Raises FileMovedError or UnreadableLogError, also for what happens within the block.
        """
        place = self.path if self.descriptor is None else self.descriptor
        try:
            with open(place, "rb", closefd=self.descriptor is None) as file:
                if os.fstat(file.fileno()).st_ino != self.status.st_ino:
                    raise FileMovedError
                with _unpacked(file, self.path) if unpacks and self.is_packed else file as content:
                    yield content
        except FileNotFoundError:
            raise FileMovedError from None
        except FileMovedError, UnreadableLogError:
            raise
        except Exception as error:  # Each decompressor has errors of its own.
            reason = error.strerror if isinstance(error, OSError) else None
            if not (reason or self.is_packed):
                raise
            self.problem = reason or str(error) or "it is damaged"
            self.is_damaged = not reason
            raise UnreadableLogError from None

    @cached_property
    def born_ns(self) -> int:
        with self.open(unpacks=False) as file:
            return birth_ns(file.fileno())

    @cached_property
    def head(self) -> bytes:
        return self.before(SAMPLE_BYTES if self.is_packed else min(self.end.length, SAMPLE_BYTES))

    @cached_property
    def end(self) -> ContentEnd:
        if not self.is_packed:
            size = self.status.st_size
            if len(sample := self.before(size)) < min(size, SAMPLE_BYTES):
                raise FileMovedError
            return ContentEnd(size, sample, False)
        length = 0
        sample = b""
        is_cut_off = True
        with self.open() as file, suppress(EOFError):
            while block := file.read1(BLOCK_BYTES):
                length += len(block)
                sample = (sample + block[-SAMPLE_BYTES:])[-SAMPLE_BYTES:]
            is_cut_off = False
        self._samples[length] = sample
        return ContentEnd(length, sample, is_cut_off)

    def before(self, offset: int) -> bytes:
        """The sample that ends at the offset. It is shorter if the file is."""
        if offset not in self._samples:
            start = max(offset - SAMPLE_BYTES, 0)
            sample = b""
            with self.open() as file, suppress(EOFError):
                file.seek(start)
                sample = read_block(file, offset - start)
            self._samples[offset] = sample
        return self._samples[offset]

    def check_not_truncated(self, opened: io.BufferedIOBase) -> None:
        """Raise FileMovedError unless the file still has the content that the scan saw."""
        if not self.is_packed:
            length, sample, _ = self.end
            if os.pread(opened.fileno(), len(sample), length - len(sample)) != sample:
                raise FileMovedError

    def has(self, position: Position) -> bool:
        """Whether it holds what was read before the position."""
        if not self.head.startswith(position.head) or self.end.length < position.offset:
            return False
        return zlib.crc32(self.before(position.offset)) == position.check

    def is_start_of(self, other: LogFile) -> bool:
        """Whether the other file begins with all of this file's content."""
        if not other.head.startswith(self.head):
            return False
        return other.before(self.end.length) == self.end.sample


def read_block(file: io.BufferedIOBase, size: int) -> bytes:
    """Read `size` bytes, or as many as there are, also of a half-written compressed file."""
    parts = []
    with suppress(EOFError):
        while size and (part := file.read1(size)):
            parts.append(part)
            size -= len(part)
    return b"".join(parts)


def unpacked_name(path: str) -> str:
    """The name without the suffix of its compression."""
    return path.rpartition(".")[0] if path.endswith(PACKED_SUFFIXES) else path


def _unpacked(file: io.BufferedReader, path: str) -> io.BufferedIOBase:
    match suffix := path.rpartition(".")[2]:
        case "gz":
            return gzip.GzipFile(fileobj=file, mode="rb")
        case "bz2" | "xz":  # Python may have been built without these modules.
            module = import_module("lzma" if suffix == "xz" else "bz2")
            return cast(io.BufferedIOBase, module.open(file))
        case "zip":
            with zipfile.ZipFile(file) as archive:
                if len(names := archive.namelist()) != 1:
                    raise ValueError(f"the archive holds {len(names)} files, not one")
                return cast(io.BufferedIOBase, archive.open(names[0]))
    raise ValueError("it is not compressed with gzip, bzip2, xz or zip")
