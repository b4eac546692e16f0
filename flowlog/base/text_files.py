"""The reader for all text that flowlog takes from a file or standard input.

Text is UTF-8, UTF-16 or UTF-32, with or without a byte order mark. Any other encoding must be
named, because a wrong guess would change the text without an error. The path `-` is standard input.
"""

from __future__ import annotations

import codecs
import os
import re
import sys
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing, nullcontext
from itertools import chain
from pathlib import Path
from typing import Final

from flowlog.errors import ConfigError, FlowlogError

LINE_MAX_BYTES: Final = 32 * 2**20
FILE_MAX_BYTES: Final = 64 * 2**20
"""For a file that is read whole. One that is read line by line may have any size."""
BINARY: Final = "binary"
"""In place of an encoding: lines end at LF or CRLF, and their bytes are kept as they are."""

_CHUNK_BYTES: Final = 2**16
_SAMPLE_BYTES: Final = 4096
_MARK: Final = codecs.BOM_UTF8
_WIDE_ENCODINGS: Final = ("utf-32-le", "utf-32-be", "utf-16-le", "utf-16-be")
_ARCHIVES: Final = {
    b"\x1f\x8b": "a gzip file",
    b"\x28\xb5\x2f\xfd": "a zstd file",
    b"PK\x03\x04": "a zip file or a workbook",
    b"PAR1\x15": "a Parquet file",
}
_LINE_END: Final = re.compile(rb"\r\n|\n|\r")


class EncodingError(FlowlogError):
    """The error raised when the input is not text in the encoding that was named or detected."""

    def __init__(self, message: str, *, hint: str = "save the file as UTF-8") -> None:
        super().__init__(message, code="TEXT_ENCODING", hint=hint)


def escaped_text(data: bytes, encoding: str = "utf-8") -> str:
    """The bytes as text, with an escape such as `\\xe9` for each byte that is invalid."""
    return data.decode(encoding, "backslashreplace")


def user_path(text: str | os.PathLike[str]) -> Path:
    """A path as the user wrote it; a leading `~` is the home directory.

    Raises:
        ConfigError: it is empty, as after an unset shell variable.
    """
    if not os.fspath(text):
        raise ConfigError("the path is empty", hint="write . for the current directory")
    return Path(os.path.expanduser(text))  # Path.expanduser fails on `~name.txt`


def read_bytes(path: str | os.PathLike[str], *, max_bytes: int = FILE_MAX_BYTES) -> bytes:
    """A whole file, unchanged.

    Raises:
        FlowlogError: FILE_TOO_LARGE.
        OSError: it cannot be read.
    """
    data = bytearray()
    with closing(read_chunks(path)) as chunks:
        for chunk in chunks:
            data += chunk
            if len(data) > max_bytes:
                raise FlowlogError(
                    f"{shown_path(path)} is larger than the limit of {max_bytes:,} bytes",
                    code="FILE_TOO_LARGE",
                    hint="check that it is the right file",
                )
    return bytes(data)


def read_text(
    path: str | os.PathLike[str], *, encoding: str | None = None, max_bytes: int = FILE_MAX_BYTES
) -> str:
    """A whole file, without byte order marks, and with LF for every line end.

    Raises:
        FlowlogError: TEXT_ENCODING, FILE_TOO_LARGE.
        OSError: it cannot be read.
    """
    whole = read_bytes(path, max_bytes=max_bytes)
    _, found = head_and_encoding(iter([whole]), encoding, shown_path(path))
    data = bytearray()
    try:
        for chunk in _as_utf8([whole], found):
            data += chunk
    except UnicodeError as error:
        number = sum(1 for _ in _LINE_END.finditer(data)) + 1
        raise _undecodable(error, f"{shown_path(path)}, line {number}") from error
    data = data.replace(b"\r\n", b"\n").replace(b"\r", b"\n").replace(b"\n" + _MARK, b"\n")
    return data.decode().lstrip("\ufeff")


def read_lines(
    path: str | os.PathLike[str],
    *,
    encoding: str | None = None,
    keep_blank: bool = False,
    keep_invalid: bool = False,
    max_bytes: int = LINE_MAX_BYTES,
) -> Generator[tuple[int, bytes]]:
    """Each line's number, and the line in UTF-8 without its end, as soon as it is complete.

    Lines end at LF or CRLF. If the first line ends at a lone CR, CR ends the others too; in other
    text a CR within a line is data. All lines before a bad one are yielded.

    With `keep_invalid`, bytes that are not UTF-8 are no error, and are yielded as they are.

    Raises:
        FlowlogError: TEXT_ENCODING, LINE_TOO_LONG.
        OSError: the file cannot be read.
    """
    with closing(read_chunks(path)) as chunks:
        for first, lines in line_lists(
            chunks,
            shown_path(path),
            encoding=encoding,
            keep_invalid=keep_invalid,
            max_bytes=max_bytes,
        ):
            for number, line in enumerate(lines, first):
                if keep_blank or (line and not line.isspace()):
                    yield number, line


def line_lists(
    chunks: Iterator[bytes],
    name: str,
    *,
    encoding: str | None = None,
    keep_invalid: bool = False,
    max_bytes: int = LINE_MAX_BYTES,
) -> Iterator[tuple[int, list[bytes]]]:
    """As `read_lines`, with the blank lines, but a chunk at a time: the first line's number, and the lines."""
    number = 0
    is_text = encoding != BINARY
    if is_text:
        head, found = head_and_encoding(chunks, encoding, name)
        chunks = chain([head], chunks)
        if not (keep_invalid and found == "utf-8"):
            chunks = _with_lf(_as_utf8(chunks, found))
        elif _may_be_utf8(head.partition(b"\n")[0]):  # Among other bytes, a CR is data.
            chunks = _with_lf(chunks)
    try:
        for text in _whole_lines(chunks, max_bytes):
            lines = text.split(b"\n")
            count = _count_within(lines, max_bytes) if len(text) > max_bytes else len(lines)
            if not is_text:
                lines = [line.removesuffix(b"\r") for line in lines]
            elif b"\r" in text or has_mark(text):
                lines = [line.removeprefix(_MARK).rstrip(b"\r") for line in lines]
            yield number + 1, lines[:count]
            number += count
            if count < len(lines):
                raise _LineTooLongError
    except UnicodeError as error:
        raise _undecodable(error, f"{name}, line {number + 1}") from error
    except _LineTooLongError:
        raise _too_long(f"{name}, line {number + 1}", max_bytes) from None


def line_blocks(
    chunks: Iterator[bytes],
    name: str,
    block_bytes: int,
    *,
    encoding: str | None = None,
    max_bytes: int = LINE_MAX_BYTES,
) -> Iterator[tuple[bytes, int]]:
    """Blocks of whole lines in UTF-8, with their LF, CRLF or CR, and the number of lines in each.

    The first block is short, for a reader that wants only the start. Raises as `read_lines`.
    """
    head, found = head_and_encoding(chunks, encoding, name)
    count = 0
    text = bytearray()
    end = 0
    try:
        for chunk in chain(_as_utf8(chain([head], chunks), found), [None]):
            start = max(len(text) - 1, 0)
            text += chunk or b""
            # An LF may still follow a CR at the very end.
            end = max(end, text.rfind(b"\n", start) + 1, text.rfind(b"\r", start, -1) + 1)
            is_last = chunk is None or len(text) - end > max_bytes
            if text and (is_last or end >= (block_bytes if count else 1)):
                block = bytes(text if is_last else text[:end])
                text = text[len(block) :]
                end = 0
                lines = block.splitlines(keepends=True) if len(block) > max_bytes else []
                if (short_count := _count_within(lines, max_bytes)) < len(lines):
                    raise _too_long(f"{name}, line {count + short_count + 1}", max_bytes)
                own_count = _line_ends(block) + (not block.endswith((b"\n", b"\r")))
                count += own_count
                yield block, own_count
    except UnicodeError as error:
        raise _undecodable(error, f"{name}, line {count + _line_ends(text) + 1}") from error


def text_chunks(
    chunks: Iterator[bytes], name: str, *, encoding: str | None = None
) -> Iterator[str]:
    """The text in pieces, however long its lines are. Raises TEXT_ENCODING."""
    head, found = head_and_encoding(chunks, encoding, name)
    count = 0
    try:
        for chunk in _as_utf8(chain([head], chunks), found):
            count += chunk.count(b"\n")
            yield chunk.decode()
    except UnicodeError as error:
        raise _undecodable(error, f"{name}, line {count + 1}") from error


def has_mark(text: bytes) -> bool:
    """Whether UTF-8 has a byte order mark. Files that were joined with `cat` have one in any line."""
    return _MARK[:1] in text and _MARK in text  # The search for one byte is much faster.


def check_encoding(name: str) -> str:
    """Python's name for a text encoding.

    Raises:
        ConfigError: there is no such encoding.
    """
    try:
        "a".encode(name)  # Also refuses codecs that are not for text, such as base64.
    except LookupError, ValueError:
        raise ConfigError(
            f"{name!r} is not an encoding", hint="as in utf-8, utf-16, cp1252, latin-1, shift_jis"
        ) from None
    return codecs.lookup(name).name


class _LineTooLongError(Exception):
    """The error raised when a line exceeds the length limit.

    It is reported by the caller, which knows the line's number.
    """


def _too_long(place: str, max_bytes: int) -> FlowlogError:
    return FlowlogError(
        f"{place}: longer than the limit of {max_bytes:,} bytes",
        code="LINE_TOO_LONG",
        hint="write one record on each line",
    )


def shown_path(path: str | os.PathLike[str]) -> str:
    """A path for messages."""
    return "standard input" if os.fspath(path) == "-" else os.fspath(path)


def _undecodable(error: UnicodeError, place: str) -> EncodingError:
    if not isinstance(error, UnicodeDecodeError):
        return EncodingError(f"{place}: {error}")
    name = error.encoding.upper() if error.encoding.startswith("utf") else "in that encoding"
    return EncodingError(f"{place}: not {name} (byte 0x{error.object[error.start]:02x})")


def read_chunks(path: str | os.PathLike[str]) -> Generator[bytes]:
    """The bytes as they arrive: `read1` does not wait for a full buffer."""
    is_stdin = os.fspath(path) == "-"
    with nullcontext(sys.stdin.buffer) if is_stdin else user_path(path).open("rb") as stream:
        while chunk := stream.read1(_CHUNK_BYTES):  # type: ignore[union-attr]  # stdin has it
            yield chunk


def head_and_encoding(chunks: Iterator[bytes], named: str | None, name: str) -> tuple[bytes, str]:
    """Take the first bytes, as few as tell the encoding. Raises TEXT_ENCODING for an archive."""
    head = b""
    for chunk in chunks:
        head += chunk
        if len(head) >= 4 or b"\n" in head or b"\r" in head:
            break
    for start, kind in _ARCHIVES.items():
        if head.startswith(start):
            raise EncodingError(f"{name} is {kind}, not text", hint="unpack or export it first")
    return head, _encoding_of(head[:_SAMPLE_BYTES], named)


def _as_utf8(chunks: Iterable[bytes], encoding: str) -> Iterator[bytes]:
    """The text in UTF-8. Raises UnicodeError after it has yielded all that is valid."""
    decoder = codecs.getincrementaldecoder(encoding)()
    try:
        for chunk in chunks:
            yield decoder.decode(chunk).encode()
        yield decoder.decode(b"", final=True).encode()
    except UnicodeDecodeError as error:
        yield error.object[: error.start].decode(encoding, "ignore").encode()
        raise


def _encoding_of(sample: bytes, named: str | None) -> str:
    """A byte order mark decides first, then the name that was given, then the zero bytes."""
    for encoding in ("utf-8", *_WIDE_ENCODINGS):
        if sample.startswith("\ufeff".encode(encoding)):
            return encoding
    if named is None:
        candidates = [
            candidate
            for candidate in _WIDE_ENCODINGS
            if b"\0" in sample and _fits(sample, candidate)
        ]
    elif (named := check_encoding(named)) in ("utf-16", "utf-32"):
        candidates = [f"{named}-le", f"{named}-be"]
    else:
        return named.removesuffix("-sig")
    return max(
        candidates, key=lambda candidate: _ascii_count(_decoded(sample, candidate)), default="utf-8"
    )


def _fits(sample: bytes, encoding: str) -> bool:
    """Whether the sample is in this wide encoding, and not UTF-8 with a few zero bytes."""
    text = _decoded(sample, encoding)
    if not text or "\0" in text:
        return False
    ascii_count = _ascii_count(text)
    if ascii_count * 4 >= len(text) * 3:
        return True
    # In UTF-8, the byte 0x0A is always a line end. Few wide characters contain it.
    is_utf8 = bool(_decoded(sample, "utf-8")) and sample.count(b"\n") > 2 * text.count("\n")
    return not is_utf8 and ("\n" in text or "\r" in text or ascii_count * 2 > len(text))


def _may_be_utf8(start: bytes) -> bool:
    """Whether more bytes could make it valid."""
    try:
        codecs.getincrementaldecoder("utf-8")().decode(start)
    except UnicodeDecodeError:
        return False
    return True


def _decoded(sample: bytes, encoding: str) -> str:
    """The sample without a character that is cut off at its end; "" if it is invalid."""
    try:
        return codecs.getincrementaldecoder(encoding)().decode(sample)
    except UnicodeDecodeError:
        return ""


def _ascii_count(text: str) -> int:
    return len(text.encode("ascii", "ignore"))


def _with_lf(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Replace the first line end with LF, and the later ones too if the first is a lone CR."""
    cr_ends_lines: bool | None = None
    after_cr = False
    for chunk in filter(None, chunks):
        rest = chunk
        if after_cr:
            rest = chunk.removeprefix(b"\n")
            if cr_ends_lines is None:
                cr_ends_lines = rest == chunk
        elif cr_ends_lines is None and (end := re.search(rb"\r\n|\n|\r(?!\Z)", chunk)):
            cr_ends_lines = end[0] == b"\r"
        # A CR at the end of a chunk ends its line at once; an LF may still follow.
        after_cr = cr_ends_lines is not False and rest.endswith(b"\r")
        yield rest if cr_ends_lines is False else rest.replace(b"\r\n", b"\n").replace(b"\r", b"\n")


def _whole_lines(chunks: Iterable[bytes], max_bytes: int) -> Iterator[bytes]:
    """The lines that each chunk completes, without the last LF. It keeps at most `max_bytes` more."""
    begun = bytearray()
    for chunk in chunks:
        lines, has_end, rest = chunk.rpartition(b"\n")
        if has_end:
            lines = b"".join((begun, lines))
            begun.clear()
            yield lines
        begun += rest
        if len(begun) > max_bytes:
            raise _LineTooLongError
    if begun and begun != _MARK:
        yield bytes(begun)


def _count_within(lines: list[bytes], max_bytes: int) -> int:
    """How many lines come before the first that is too long."""
    return next((at for at, line in enumerate(lines) if len(line) > max_bytes), len(lines))


def _line_ends(text: bytes | bytearray) -> int:
    lone_count = text.count(b"\r") - text.count(b"\r\n") if b"\r" in text else 0
    return text.count(b"\n") + lone_count
