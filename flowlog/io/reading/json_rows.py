"""Source connectors: the rows of JSON Lines, or of one JSON array of any size.

A row keeps the digits of its numbers.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import BinaryIO, Final

import msgspec

from flowlog.base.text_files import line_lists, text_chunks
from flowlog.errors import FlowlogError

from .file_rows import READ_BYTES, RowBlock, content_blocks

_SPACE: Final = re.compile(r"[ \t\r\n\ufeff]*")
_AFTER_ITEM: Final = re.compile(r"[ \t\r\n]*([,\]])")
_STRING_OR_SPACE: Final = re.compile(r'("(?:[^"\\]|\\.)*")|\s+')
_ARRAY_OF_OBJECTS: Final = re.compile(r"[\s\ufeff]*\[\s*[{\]]")
_ARRAY_ON_EACH_LINE: Final = re.compile(r"\]\s*\n\s*\[")
_NAME: Final = re.compile(r'\s*[{,]\s*("(?:[^"\\]|\\.)*")\s*:\s*')
_members: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_SCAN: Final = json.JSONDecoder(parse_int=str, parse_float=str)

check_json: Final = msgspec.json.Decoder(msgspec.Raw).decode
"""A quick check of JSON, but it also refuses NaN, which flowlog reads."""


def is_json(data: bytes) -> bool:
    """Whether it is one JSON value."""
    with suppress(msgspec.DecodeError, RecursionError):
        check_json(data)
        return True
    with suppress(ValueError, RecursionError):
        _SCAN.decode(data.decode())
        return True
    return False


def members_of(row: bytes) -> dict[str, msgspec.Raw]:
    """The JSON of each member of an object. Raises ValueError for anything else."""
    with suppress(msgspec.DecodeError):
        return _members(row)
    text = row.decode()
    if not isinstance(_SCAN.decode(text), dict):
        raise ValueError("it is not a JSON object")
    members = {}  # It has a NaN.
    end = 0
    while name := _NAME.match(text, end):
        end = _SCAN.raw_decode(text, name.end())[1]
        members[json.loads(name[1])] = msgspec.Raw(text[name.end() : end])
    return members


def holds_array(file: BinaryIO, encoding: str | None, *, of_objects: bool) -> bool:
    """Whether the file begins as one JSON array, and not as JSON Lines."""
    try:
        head = next(text_chunks(content_blocks(file), "", encoding=encoding), "")
    except FlowlogError:  # The reader reports it, with the file's name.
        return False
    if not (
        _ARRAY_OF_OBJECTS.match(head) if of_objects else head.lstrip("\ufeff \t\r\n")[:1] == "["
    ):
        return False
    return not _ARRAY_ON_EACH_LINE.search(head)


def line_rows(
    file: BinaryIO, name: str, encoding: str | None, max_bytes: int, *, keep_invalid: bool
) -> Iterator[RowBlock]:
    """The lines that are not blank. See `read_lines` for `keep_invalid` and for the errors."""
    for first, lines in line_lists(
        content_blocks(file),
        name,
        encoding=encoding,
        keep_invalid=keep_invalid,
        max_bytes=max_bytes,
    ):
        if all(map(bytes.strip, lines)):
            yield _block(range(first, first + len(lines)), lines)
        elif numbers := [number for number, line in enumerate(lines, first) if line.strip()]:
            yield _block(numbers, [lines[number - first] for number in numbers])


def array_rows(
    file: BinaryIO, name: str, encoding: str | None, max_bytes: int
) -> Iterator[RowBlock]:
    """The items of the array, each on one line.

    Raises:
        EOFError: the array lacks its end.
        FlowlogError: the text is no JSON array, or an item is larger than `max_bytes`.
    """
    chunks = text_chunks(content_blocks(file), name, encoding=encoding)
    first = 1
    items = []
    size = 0
    for item in _ArrayScanner(chunks, name, max_bytes).items():
        items.append(_on_one_line(item))
        if (size := size + len(item)) >= READ_BYTES:
            yield _block(range(first, first + len(items)), items)
            first += len(items)
            items = []
            size = 0
    if items:
        yield _block(range(first, first + len(items)), items)


def _block(numbers: Sequence[int], rows: list[bytes]) -> RowBlock:
    return RowBlock(numbers, lambda: rows, lambda: (rows, {}))


def _on_one_line(item: str) -> bytes:
    if "\n" not in item and "\r" not in item:
        return item.encode()
    try:
        return msgspec.json.format(item.encode(), indent=-1)
    except msgspec.DecodeError:  # NaN
        return _STRING_OR_SPACE.sub(r"\1", item).encode()


class _ArrayScanner:
    """A scanner that finds a JSON array's items in chunks of text, without holding it whole."""

    def __init__(self, chunks: Iterator[str], name: str, max_bytes: int) -> None:
        self._chunks = chunks
        self._name = name
        self._max_bytes = max_bytes
        self._text = ""
        self._at = 0
        self._count = 0

    def items(self) -> Iterator[str]:
        self._next_character()
        self._at += len("[")
        if has_ended := self._next_character() == "]":
            self._at += 1
        while not has_ended:
            self._next_character()
            item, has_ended = self._item()
            self._count += 1
            yield item
        if self._next_character():
            raise self._invalid("more text follows the array")

    def _item(self) -> tuple[str, bool]:
        """The next item, and whether it is the last."""
        while True:
            try:
                start = self._at
                end = _SCAN.raw_decode(self._text, self._at)[1]
                if after := _AFTER_ITEM.match(self._text, end):
                    self._at = after.end()
                    return self._text[start:end], after[1] == "]"
                problem = "no comma follows it"
                place = end
            except json.JSONDecodeError as error:
                problem = f"it is not JSON ({error.msg})"
                place = error.pos
            except RecursionError:
                raise self._invalid("it is nested too deeply") from None
            is_open = "Unterminated" in problem or not re.search(r"[,\]}]", self._text[place:])
            if not is_open:
                raise self._invalid(problem)
            if len(self._text) - self._at > self._max_bytes:
                raise self._invalid(f"it is longer than the limit of {self._max_bytes:,} bytes")
            if not self._read_more():
                raise EOFError("the JSON array lacks its end")

    def _next_character(self) -> str:
        """Skip white space. Returns "" at the end of the file."""
        while True:
            self._at = space.end() if (space := _SPACE.match(self._text, self._at)) else self._at
            if self._at < len(self._text) or not self._read_more():
                return self._text[self._at : self._at + 1]

    def _read_more(self) -> bool:
        """Double the unread text, so that a long item is not scanned again for each chunk."""
        parts = [self._text[self._at :]]
        size = 0
        while size <= len(parts[0]) and (chunk := next(self._chunks, None)) is not None:
            parts.append(chunk)
            size += len(chunk)
        self._text = "".join(parts)
        self._at = 0
        return size > 0

    def _invalid(self, problem: str) -> FlowlogError:
        return FlowlogError(
            f"{self._name}, row {self._count + 1}: {problem}", code="INVALID_RECORD"
        )
