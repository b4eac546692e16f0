"""`fl.io.tail`: reads whole lines from one log file, and advances its read position past them."""

from __future__ import annotations

import zlib
from collections.abc import Iterator

from msgspec.structs import replace

from .files import BLOCK_BYTES, SAMPLE_BYTES, LogFile, Position, read_block


class Piece(bytes):
    """The start of a line that is too long for one record."""


def blocks_after(
    file: LogFile, position: Position, max_bytes: int, is_complete: bool
) -> Iterator[tuple[int, bytes, Position]]:
    """Whole lines after the position, with their offset and the position after them."""
    # A busy log must not hold up the others, so it is read as far as the scan saw it.
    if (unread := file.end.length - position.offset) <= 0:
        return
    sample = file.before(position.offset)
    rest = b""
    if not file.is_packed:
        position = replace(position, modified_ns=file.modified_ns)
    with file.open() as opened:
        opened.seek(position.offset)
        while unread:
            block = read_block(opened, min(unread, BLOCK_BYTES))
            file.check_not_truncated(opened)  # Otherwise the block may be of its next content.
            if not block:
                return
            unread -= len(block)
            rest += block
            while data := _next_lines(rest, max_bytes):
                start = position.offset
                rest = rest[len(data) :]
                position, sample = _after(position, sample, data)
                yield start, data, position
    if rest and is_complete:
        yield position.offset, rest, _after(position, sample, rest)[0]


def _next_lines(data: bytes, max_bytes: int) -> bytes:
    """Whole lines of at most `max_bytes` together, or else a piece of a long one."""
    if end := data.rfind(b"\n", 0, max_bytes + 1) + 1:
        return data[:end]
    if len(data) <= max_bytes:
        return b""
    end = max_bytes
    while end > max_bytes - 3 and data[end] & 0xC0 == 0x80:  # not within a UTF-8 character
        end -= 1
    return Piece(data[:end])


def _after(position: Position, sample: bytes, data: bytes) -> tuple[Position, bytes]:
    sample = (sample + data[-SAMPLE_BYTES:])[-SAMPLE_BYTES:]
    head = (position.head + data[:SAMPLE_BYTES])[:SAMPLE_BYTES]
    offset = position.offset + len(data)
    return replace(position, offset=offset, head=head, check=zlib.crc32(sample)), sample


def position_at_end(file: LogFile, position: Position) -> Position:
    """The position at the end of the file, or of `skip_bytes`. A log's unfinished line comes after it."""
    offset = file.end.length
    if not (file.is_packed or position.is_skipped):
        size = min(position.skip_bytes or offset, offset)
        with file.open() as opened:
            start = opened.seek(max(size - BLOCK_BYTES, 0))
            offset = start + (opened.read(size - start).rfind(b"\n") + 1)
    check = zlib.crc32(file.before(offset))
    return replace(position, offset=offset, head=file.head[:offset], check=check, skip_bytes=0)
