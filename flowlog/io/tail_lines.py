"""The lines of one log file after a position."""

from __future__ import annotations

import os
import zlib
from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from .tail_files import SAMPLE_BYTES, LogFile, Position, is_at

BLOCK_BYTES: Final = 2**18


class Piece(bytes):
    """The start of a line that is too long for one record."""


def blocks_after(
    file: LogFile, position: Position, max_bytes: int, is_complete: bool
) -> Iterator[tuple[int, bytes, Position]]:
    """Whole lines after the position, with their offset and the position after them."""
    sample, rest = file.before(position.offset), b""
    with file.open() as opened:
        opened.seek(position.offset)
        # A busy log must not hold up the others, so it is read as far as the look saw it.
        while file.is_packed or position.offset + len(rest) < file.status.st_size:
            if not (block := opened.read(BLOCK_BYTES)):
                break
            if not is_at(position, sample if file.is_packed else file.before(position.offset)):
                return  # It was truncated, so the block may be of its next content.
            rest += block
            while data := _next_lines(rest, max_bytes):
                start, rest = position.offset, rest[len(data) :]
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


def position_at_end(file: LogFile) -> Position:
    """After the last whole line."""
    with file.open() as opened:
        size = opened.seek(0, os.SEEK_END)
        start = opened.seek(max(size - BLOCK_BYTES, 0))
        offset = start + (opened.read(size - start).rfind(b"\n") + 1)
    check = zlib.crc32(file.before(offset))
    return Position(
        file.log, file.status.st_ino, offset, file.head[:offset], check, file.is_rotated
    )
