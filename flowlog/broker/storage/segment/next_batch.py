"""Finding the next valid batch after a corrupt one.

Usually the corrupt batch's length is intact. If not, its checksum shows where it ends, so a batch
that a client embedded in a record is not mistaken for one of the log. With worse damage, the scan
takes the first complete batch with a valid checksum and plausible offsets, after the end that the
header claims if there is a header.
"""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct
from typing import Final, NamedTuple

from flowlog.broker.storage.files.file_system import Readable
from flowlog.broker.storage.segment.batch_scan import SCAN_CHUNK_BYTES, crc_of_file
from flowlog.records.batch import (
    ATTRIBUTES_POSITION,
    BATCH_LENGTH_MIN,
    HEADER_BYTES,
    LENGTH_PREFIX_BYTES,
    MAGIC,
)

PROOF_BYTES: Final = 16 * 1024 * 1024
"""How far past such a candidate the search for the corrupt batch's end continues."""
_MAGIC_POSITION: Final = 16
_MAGIC_BYTE: Final = bytes([MAGIC])
_START: Final = Struct(">qi4xbI2xi")
"""base offset, batch length, (leader epoch), magic, checksum, (attributes), last offset delta"""


class Next(NamedTuple):
    """The result of searching past a corrupt batch."""

    position: int | None
    """Where the next good batch starts; None if there is none."""
    may_be_more: bool = False
    """Something looks like a batch, though nothing proves that it is one of this log."""


class NextBatch:
    """A search for the next valid batch after a corrupt one.

    It looks in `[0, end)` of a file for batches with offsets in `[next_offset, bound_offset)`.
    """

    def __init__(self, file: Readable, end: int, *, next_offset: int, bound_offset: int) -> None:
        self._file = file
        self._end = end
        self._next_offset = next_offset
        self._bound_offset = bound_offset

    def find(self, damaged: int) -> Next:
        """Find the next valid batch after the corrupt one at position `damaged`."""
        position = damaged
        size = self._size_at(damaged)
        while size is not None:
            position += size
            if position == self._end:
                return Next(None)
            if self._is_good(position):
                return Next(position)
            head = self._file.pread(HEADER_BYTES, position)
            is_header = len(head) == HEADER_BYTES and self._fits(head, 0, position)
            size = self._size_at(position) if is_header else None
        return self._search(damaged)

    def _search(self, damaged: int) -> Next:
        """Try every possible header position after `damaged`."""
        head = self._file.pread(HEADER_BYTES, damaged)
        if len(head) < HEADER_BYTES:
            return Next(None)
        base_offset, _, magic, wanted_crc, _ = _START.unpack_from(head)
        has_header = magic == MAGIC and self._next_offset <= base_offset < self._bound_offset
        claimed_end = damaged + (self._size_at(damaged) or self._end)
        crc = 0
        crc_end = damaged + ATTRIBUTES_POSITION
        inside = False
        behind = None
        for position in self._candidates(damaged + HEADER_BYTES):
            if not has_header:
                if self._is_good(position):
                    return Next(position)
                continue
            if behind is not None and position - behind > PROOF_BYTES:
                return Next(behind)
            crc = crc_of_file(self._file, crc_end, position, crc)
            crc_end = position
            if crc == wanted_crc:
                return Next(position) if self._is_good(position) else self.find(position)
            if behind is None and (position >= claimed_end or not inside):
                is_good = self._is_good(position)
                inside = inside or is_good
                behind = position if is_good and position >= claimed_end else None
        if inside and crc_of_file(self._file, crc_end, self._end, crc) == wanted_crc:
            return Next(None)  # All of it was inside of the damaged batch.
        return Next(behind, may_be_more=inside)

    def _candidates(self, position: int) -> Iterator[int]:
        """Possible header positions from `position` on, ascending."""
        while position + HEADER_BYTES <= self._end:
            chunk = self._file.pread(min(SCAN_CHUNK_BYTES, self._end - position), position)
            last = len(chunk) - HEADER_BYTES
            if last < 0:
                return
            at = chunk.find(_MAGIC_BYTE, _MAGIC_POSITION) - _MAGIC_POSITION
            while 0 <= at <= last:
                if self._fits(chunk, at, position + at):
                    yield position + at
                at = chunk.find(_MAGIC_BYTE, at + _MAGIC_POSITION + 1) - _MAGIC_POSITION
            position += last + 1

    def _fits(self, data: bytes, at: int, position: int) -> bool:
        """Whether the header at `at` of `data`, `position` of the file, can be one of this log."""
        base_offset: int
        length: int
        base_offset, length, magic, _, last_offset_delta = _START.unpack_from(data, at)
        return bool(
            magic == MAGIC
            and self._next_offset <= base_offset
            and 0 <= last_offset_delta < self._bound_offset - base_offset
            and length >= BATCH_LENGTH_MIN
            and position + LENGTH_PREFIX_BYTES + length <= self._end
        )

    def _size_at(self, position: int) -> int | None:
        """The size of the batch there, by its own header; None if that cannot be right."""
        head = self._file.pread(HEADER_BYTES, position)
        if len(head) < HEADER_BYTES:
            return None
        length: int = _START.unpack_from(head)[1]
        size = LENGTH_PREFIX_BYTES + length
        return size if length >= BATCH_LENGTH_MIN and position + size <= self._end else None

    def _is_good(self, position: int) -> bool:
        """Whether a complete batch with a valid checksum and plausible offsets starts there."""
        head = self._file.pread(HEADER_BYTES, position)
        if len(head) < HEADER_BYTES or not self._fits(head, 0, position):
            return False
        _, length, _, crc, _ = _START.unpack_from(head)
        end = position + LENGTH_PREFIX_BYTES + length
        return bool(crc_of_file(self._file, position + ATTRIBUTES_POSITION, end) == crc)
