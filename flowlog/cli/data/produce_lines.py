"""Reads the input of `flowlog produce` as lines, and detects a file's format if none is given."""

from __future__ import annotations

import zlib
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing, suppress
from itertools import chain
from typing import Final, NamedTuple

from flowlog.base.text_files import BINARY, line_lists, read_chunks, shown_path, user_path
from flowlog.cli.common import options
from flowlog.errors import FlowlogError

_UNPACKED_BYTES: Final = 2**16
_GZIP_BITS: Final = 16 + zlib.MAX_WBITS


class RecordList(NamedTuple):
    """The keys and values of some records to produce, with their line numbers in the input.

    They have no time or headers of their own.
    """

    numbers: Sequence[int]
    keys: Sequence[bytes | None]
    values: Sequence[bytes]

    def part(self, places: Sequence[int]) -> RecordList:
        """The records at these indexes."""
        return RecordList._make([column[at] for at in places] for column in self)

    def larger_than(self, limit_bytes: int) -> dict[int, int]:
        """The sizes of the records that exceed a limit, by their index."""
        key_bytes = max(map(len, filter(None, self.keys)), default=0)
        if max(map(len, self.values), default=0) + key_bytes <= limit_bytes:
            return {}
        sizes = (
            len(key or b"") + len(value) for key, value in zip(self.keys, self.values, strict=True)
        )
        return {at: size for at, size in enumerate(sizes) if size > limit_bytes}


def detected_format(path: str, encoding: str | None) -> str:
    """The format of a file for which none is given."""
    if not _is_file(path):
        return "lines"
    with closing(read_chunks(path)) as chunks:
        if next(_unpacked(chunks, path), b"").startswith(b"PAR1\x15"):
            return "parquet"
    name = path.lower().removesuffix(".gz")
    if name.endswith((".csv", ".tsv")):
        options.current().note(
            "warning: each line is written as text; --format csv makes a JSON object of each row"
        )
    if name.endswith(".json"):
        from flowlog.io.reading.json_rows import holds_array

        with user_path(path).open("rb") as file, suppress(EOFError, OSError, zlib.error):
            return "json" if holds_array(file, encoding, of_objects=True) else "lines"
    return "lines"


class InputLines:
    """A reader of the numbered lines that become records."""

    def __init__(
        self,
        file: str,
        *,
        encoding: str | None,
        keep_invalid: bool,
        blank_lines: str | None,
        max_bytes: int,
    ) -> None:
        self._file = file
        self._encoding = encoding
        self._keep_invalid = keep_invalid
        self._may_warn = keep_invalid
        self._blank_lines = blank_lines or ("keep" if encoding == BINARY else None)
        self._max_bytes = max_bytes
        self._held: list[tuple[int, bytes]] = []
        """Blank lines that are records only if plain text follows."""
        self.is_file = _is_file(file)
        self.skipped_count = 0

    def records(self, key: bytes | None, *, repeat: bool) -> Generator[RecordList]:
        """Each line as a value. With `repeat`, a regular file is read again and again."""
        while True:
            has_text = False
            self._held = []
            with closing(read_chunks(self._file)) as chunks:
                for first, lines in self._lists(chunks):
                    numbers, kept = self._without_blanks(first, lines)
                    has_text |= bool(kept)
                    yield RecordList(numbers, [key] * len(kept), kept)
            if not has_text:  # As from `echo`: the empty record is meant.
                self.skipped_count -= len(self._held)
                yield from (RecordList([number], [key], [line]) for number, line in self._held)
            if not (repeat and (has_text or self._held) and self.is_file):
                return

    def _lists(self, chunks: Iterator[bytes]) -> Iterator[tuple[int, list[bytes]]]:
        name = shown_path(self._file)
        for first, lines in line_lists(
            chunks if self._encoding == BINARY else _unpacked(chunks, name),
            name,
            encoding=self._encoding,
            keep_invalid=self._keep_invalid,
            max_bytes=self._max_bytes,
        ):
            if self._may_warn and not all(map(bytes.isascii, lines)):
                self._warn_unless_utf8(first, b"\n".join(lines))
            yield first, lines

    def _without_blanks(self, first: int, lines: list[bytes]) -> tuple[Sequence[int], list[bytes]]:
        """The line numbers and the lines that become records.

        By default, blank lines are dropped at the end of the text and before a JSON object.
        """
        if self._blank_lines == "keep" or (not self._held and all(map(bytes.strip, lines))):
            return range(first, first + len(lines)), lines
        kept = []
        for number, line in enumerate(lines, first):
            if line.strip():
                if not line.lstrip().startswith(b"{"):
                    self.skipped_count -= len(self._held)
                    kept += self._held
                self._held = []
                kept.append((number, line))
            else:
                self.skipped_count += 1
                if self._blank_lines is None:
                    self._held.append((number, line))
        return [number for number, _ in kept], [line for _, line in kept]

    def _warn_unless_utf8(self, first: int, text: bytes) -> None:
        try:
            text.decode()
        except UnicodeDecodeError as error:
            number = first + text.count(b"\n", 0, error.start)
            self._may_warn = False
            options.current().note(
                f"warning: line {number} is not UTF-8; such lines keep their bytes. To convert text,"
                " name its encoding, as in --encoding cp1252; --encoding binary silences this"
            )


def _is_file(path: str) -> bool:
    return path != "-" and user_path(path).is_file()


def _unpacked(chunks: Iterator[bytes], name: str) -> Iterator[bytes]:
    """The bytes as they arrive, unpacked if they are gzip. `gzip.GzipFile` would wait for a pipe."""
    head = next(chunks, b"")
    if not head.startswith(b"\x1f\x8b"):
        yield from chain([head], chunks)
        return
    member = zlib.decompressobj(_GZIP_BITS)
    try:
        for chunk in chain([head], chunks):
            while chunk := chunk.lstrip(b"\0") if member.eof else chunk:
                member = zlib.decompressobj(_GZIP_BITS) if member.eof else member
                yield member.decompress(chunk, _UNPACKED_BYTES)
                chunk = member.unused_data if member.eof else member.unconsumed_tail
        if not member.eof:
            raise zlib.error("it lacks its end")
    except zlib.error as error:
        raise FlowlogError(f"{name} is damaged: {error}", code="INVALID_RECORD") from None
