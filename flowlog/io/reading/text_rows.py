"""File sources: reads a plain text file as one record for each line, as `fl.io.tail` does for a log."""

from __future__ import annotations

import codecs
from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import Any, BinaryIO, NamedTuple

from flowlog.base.text_files import (
    BINARY,
    EncodingError,
    escaped_text,
    head_and_encoding,
    line_lists,
)
from flowlog.streams.records import Rec

from .file_rows import PACKED_SUFFIXES, RowBlock, content_blocks


class Line(NamedTuple):
    """A line of text and its file's path. In a `RowBlock`, it takes the place of a row's JSON."""

    path: str
    value: str | bytes


def line_text(line: bytes, encoding: str) -> str:
    """Decode a line. Invalid bytes become escapes, so no line is bad."""
    return escaped_text(line.removeprefix(codecs.BOM_UTF8), encoding)


def text_rows(
    file: BinaryIO, path: str, encoding: str | None, max_bytes: int, *, keeps_bytes: bool
) -> Iterator[RowBlock]:
    """All lines, also the blank ones. Raises TEXT_ENCODING or LINE_TOO_LONG."""
    if path.endswith(PACKED_SUFFIXES) and not path.endswith(".gz"):
        raise EncodingError(f"{path} is not compressed with gzip", hint="unpack it first")
    chunks = content_blocks(file)
    head, detected = head_and_encoding(chunks, encoding, path)
    is_wide = "\n".encode(detected) != b"\n"
    read_as, lines_in = (detected, "utf-8") if is_wide else (BINARY, detected)
    for first, lines in line_lists(
        chain([head], chunks), path, encoding=read_as, max_bytes=max_bytes
    ):
        # After copytruncate, a program that does not append leaves zeros before its next line.
        kept = {number: line.lstrip(b"\0") for number, line in enumerate(lines, first)}
        kept = {number: line for number, line in kept.items() if line or not lines[number - first]}
        yield _block(list(kept), list(kept.values()), path, None if keeps_bytes else lines_in)


def _block(numbers: Sequence[int], lines: list[bytes], path: str, encoding: str | None) -> RowBlock:
    def values() -> list[Any]:
        return [Line(path, line_text(line, encoding) if encoding else line) for line in lines]

    return RowBlock(numbers, lambda: lines, lambda: (values(), {}))


def with_lines(
    record_of: Callable[[bytes], Any], key_of: Callable[[Any], Any] | None
) -> Callable[[bytes | Line], Any]:
    """Extend `record_of`, which reads JSON, to lines of text.

    Without `key_of`, a line's key is its file, which keeps their order.
    """

    def record(row: bytes | Line) -> Any:
        if not isinstance(row, Line):
            return record_of(row)
        return Rec(row.value, row.path if key_of is None else key_of(row.value), None, None)

    return record
