"""Shared code of the readers of all file formats: blocks of rows, and a file's bytes."""

from __future__ import annotations

import gzip
import io
import os
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, BinaryIO, Final, NamedTuple

import msgspec

from flowlog.schema.model import DataField, DataType

GZIP_MAGIC: Final = b"\x1f\x8b"
PARQUET_MAGIC: Final = b"PAR1"
PACKED_SUFFIXES: Final = (".gz", ".bz2", ".xz", ".zip", ".zst", ".lz4")
READ_BYTES: Final = 2**16

RowErrors = dict[int, Exception]
"""Why rows are bad, by their index in a block."""
FindColumns = Callable[[Sequence[str]], list[tuple[int, DataField]]]
"""From the names of a file's columns to the place of each field that is read."""


class RowBlock(NamedTuple):
    """Consecutive rows of a file. Its functions do their work only when they are called.

    numbers: the line of each row; in Parquet and in a JSON array, its number.
    raws: each row as the file has it. A source's stored position has a digest of these bytes.
    to_json: each row as JSON, and the errors. The JSON of a bad row means nothing. For text, see `Line`.
    cells: for CSV, the texts of the column at a place.
    respelled: for JSON, see `QuotedValues.respelled`.
    """

    numbers: Sequence[int]
    raws: Callable[[], list[bytes]]
    to_json: Callable[[], tuple[list[bytes], RowErrors]]
    cells: Callable[[int], Sequence[str]] | None = None
    respelled: Callable[[bytes], tuple[bytes | None, str]] | None = None


def in_stored_form(record: DataType, members: dict[str, Any]) -> Any:
    """A record's members, by their stored names, in the form that its class reads."""
    if record.form == "object":
        return members
    items = [
        members.get(field.stored_name, msgspec.Raw(field.default or "null"))
        for field in record.fields
    ]
    return items[0] if record.form == "root" else [*(record.tag or ())[1:], *items]


class _OwnPosition(io.RawIOBase):
    """A reader with its own position in an open file.

    It reads from the start, whatever other readers of the file do.
    """

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._position = 0

    def read(self, size: int = -1, /) -> bytes:
        data = os.pread(self._file.fileno(), size if size >= 0 else READ_BYTES, self._position)
        self._position += len(data)
        return data


def _content(file: BinaryIO) -> gzip.GzipFile | _OwnPosition:
    is_packed = os.pread(file.fileno(), 2, 0) == GZIP_MAGIC
    return gzip.GzipFile(fileobj=_OwnPosition(file), mode="rb") if is_packed else _OwnPosition(file)


def content_blocks(file: BinaryIO) -> Iterator[bytes]:
    """The bytes from the start, unpacked if they are gzip."""
    return iter(partial(_content(file).read, READ_BYTES), b"")
