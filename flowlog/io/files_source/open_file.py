"""One open file of `fl.io.files`: its rows as records, and signs that it is still being written."""

from __future__ import annotations

import gzip
import hashlib
import os
import signal
import sys
import zlib
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from typing import Any, BinaryIO, Final

import msgspec

from flowlog.base.text_files import EncodingError
from flowlog.errors import FlowlogError
from flowlog.io.reading.file_pattern import FilePattern
from flowlog.io.reading.file_problems import DamagedFileError
from flowlog.io.reading.file_rows import GZIP_MAGIC, RowBlock
from flowlog.streams.connectors.protocols import BadRow, Chunk, ConnectorError
from flowlog.streams.field_warnings import FieldNameCheck

from .formats import Format, format_of
from .positions import Position, Stamp

CHUNK_ROWS: Final = 2_000
CHUNK_BYTES: Final = 2**20
MISFIT_ROWS: Final = 10
"""If so many first rows of a file are bad, the file does not fit the type."""
STILL_OPEN: Final = "it has fewer rows than before, and a program still has it open for writing"
_DAMAGE_CODES: Final = "INVALID_RECORD", "LINE_TOO_LONG"


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """The options of `fl.io.files`."""

    pattern: FilePattern
    format: Format | None
    rows: Callable[[BinaryIO, str, Format], Iterator[RowBlock]]
    record_of: Callable[[bytes], Any]
    settle_s: float
    on_change: str | None
    code_folder: str
    value_type: Any

    undigested_fields = ("code_folder",)  # Moving a project is no edit.

    def format_of(self, name: str) -> Format:
        form = self.format or format_of(name)
        if form is None:
            raise ConnectorError(
                f"the name of {name} does not give its format",
                hint='give format="csv", "jsonl" or "parquet", or a narrower pattern',
            )
        return form


class FileChangedError(Exception):
    """The error raised when a file is written to while it is read."""


class OpenFile:
    """The rows of a file, with the count and the digest of those that were taken."""

    def __init__(self, reading: Reading, file: BinaryIO, name: str, stamp: Stamp) -> None:
        """Raises ConnectorError if its format is not known."""
        self.name = name
        self.stamp = stamp
        self._reading = reading
        self._file = file
        self._form = reading.format_of(name)
        self.is_open = self._form != "parquet" and _ends_within_a_line(file, stamp)
        """Whether its last line has no line break."""
        self._field_names = FieldNameCheck(name, reading.value_type)
        self._size_bytes = 0
        """The size of the rows in the current chunk."""
        self._rewind()

    def _rewind(self) -> None:
        self._blocks = self._reading.rows(self._file, self.name, self._form)
        self._raws: list[bytes] = []
        self._at = 0
        """The index of the next row in the current block, whose rows are `_raws`."""
        self._digest = hashlib.sha256()
        self._count = 0
        self._good_count = 0

    def _advance(self, most: int) -> range:
        """Take rows of one block, and return their indexes. There are none at the end of the file."""
        while self._at == len(self._raws):
            if (block := next(self._blocks, None)) is None:
                return range(0)
            self._numbers = block.numbers
            self._to_json = cache(block.to_json)
            self._raws = block.raws()
            self._at = 0
            self._respelled = block.respelled
        taken = range(self._at, min(self._at + most, len(self._raws)))
        text = b"\n".join([*self._raws[taken.start : taken.stop], b""])
        self._digest.update(text)
        self._at = taken.stop
        self._count += len(taken)
        self._size_bytes += len(text)
        return taken

    def skip(self, position: Position) -> Generator[Chunk[Any, Any], None, bool]:
        """Go to the position if the file begins with its rows; else stay at the start."""
        while self._count < position.rows and self._advance(position.rows - self._count):
            yield Chunk()
        _check_unchanged(self._file, self.stamp)
        if self._digest.hexdigest() != position.digest:
            self._rewind()
        self._good_count = self._count
        return self._digest.hexdigest() == position.digest

    def sign_of_half(self, before: Position) -> Generator[Chunk[Any, Any], None, str]:
        """Why a file that has other rows than before seems to be half written; "" if it does not."""
        while self._count <= before.rows and self._advance(before.rows + 1 - self._count):
            yield Chunk()
        count = self._count
        self._rewind()
        if count <= before.rows and self.is_open and before.is_open is False:
            return "its last line has no line break, so it may be half written"
        return STILL_OPEN if count < before.rows and is_open_for_writing(self._file) else ""

    def take(self) -> tuple[list[Any], list[BadRow], Position]:
        """The next records and bad rows, and the position after them."""
        records: list[Any] = []
        bad_rows: list[BadRow] = []
        end = self._count + CHUNK_ROWS
        self._size_bytes = 0
        is_done = False
        while self._count < end and (self._size_bytes <= CHUNK_BYTES or self._count < MISFIT_ROWS):
            if is_done := not (taken := self._advance(end - self._count)):
                break
            self._convert(taken, records, bad_rows)
        _check_unchanged(self._file, self.stamp)
        self._good_count += len(records)
        if not self._good_count and len(bad_rows) >= MISFIT_ROWS:
            raise ConnectorError(
                f"none of the first {len(bad_rows):,} rows fits; {bad_rows[0].place}: {bad_rows[0].error}",
                hint="if a column has changed, change the value's class; else correct or remove the file",
            )
        digest = self._digest.hexdigest()
        position = Position(
            self.stamp,
            self._count,
            digest,
            is_done,
            is_open=self.is_open,
            code_folder=self._reading.code_folder,
        )
        return records, bad_rows, position

    def _convert(self, taken: range, records: list[Any], bad_rows: list[BadRow]) -> None:
        record_of = self._reading.record_of
        values, errors = self._to_json()
        if self._form in ("json", "jsonl"):
            self._field_names.sample(values[index] for index in taken if index not in errors)
        for index in taken:
            try:
                if index in errors:
                    raise errors[index]
                try:
                    records.append(record_of(values[index]))
                except (ValueError, msgspec.DecodeError) as refusal:
                    records.append(self._read_respelled(values[index], refusal))
            except FlowlogError:
                raise
            except Exception as error:  # A class's own checks, and `key`, may raise anything.
                place = f"{self.name}:{self._numbers[index]}"
                bad_rows.append(BadRow(error.with_traceback(None), place, self._raws[index]))

    def _read_respelled(self, row: bytes, refusal: Exception) -> Any:
        """The record of a refused row of JSON, if that only spells some values as CSV may."""
        if self._respelled is None or isinstance(refusal, FlowlogError):
            raise refusal
        respelled, problem = self._respelled(row)
        try:
            if respelled is None:
                raise refusal
            return self._reading.record_of(respelled)
        except (ValueError, msgspec.DecodeError) as error:
            if problem and not isinstance(error, FlowlogError):
                raise msgspec.ValidationError(f"{error}; {problem}") from None
            raise


@contextmanager
def explained_errors(file: BinaryIO, name: str, stamp: Stamp) -> Iterator[None]:
    """Raise ConnectorError for what is wrong with a file's content, unless it is being written."""
    try:
        yield
    except (gzip.BadGzipFile, zlib.error, FlowlogError) as error:
        _check_unchanged(file, stamp)
        if not isinstance(error, FlowlogError):
            raise DamagedFileError(f"{name} is damaged: {error}", hint="replace it") from None
        if isinstance(error, DamagedFileError) or error.code in _DAMAGE_CODES:
            raise DamagedFileError(str(error), hint=error.hint) from None
        is_encoding = isinstance(error, EncodingError) and error.__cause__ is not None
        hint = 'name the encoding, as in encoding="cp1252"' if is_encoding else error.hint
        raise ConnectorError(str(error), hint=hint) from None


def _check_unchanged(file: BinaryIO, stamp: Stamp) -> None:
    """Raise FileChangedError if the file was written to.

    A file that is only renamed or deleted is read to its end.
    """
    if Stamp.of(os.fstat(file.fileno()))[:2] != stamp[:2]:
        raise FileChangedError


def _ends_within_a_line(file: BinaryIO, stamp: Stamp) -> bool:
    end = os.pread(file.fileno(), 4, max(stamp.size - 4, 0)).rstrip(b"\0")  # UTF-16 has zeros.
    return not end.endswith((b"\n", b"\r")) and os.pread(file.fileno(), 2, 0) != GZIP_MAGIC


def is_open_for_writing(file: BinaryIO) -> bool:
    """Whether a program has the file open for writing.

    Only Linux tells, and only for the user's own files, by refusing a read lease. See fcntl(2).
    """
    if sys.platform != "linux":
        return False
    import fcntl

    try:
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # SIGIO would end the process.
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
