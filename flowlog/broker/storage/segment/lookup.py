"""Finds and verifies the batches of a segment that a read asks for, by offset and byte limit.

Nothing on disk is trusted: headers must agree with their neighbours and the indexes, and checksums
are verified before serving, once for each range of a file.

A segment that fails is *surveyed*: scanned whole, to rebuild its indexes and locate the damage.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from struct import Struct
from typing import Final, NamedTuple, Self

from crc32c import crc32c

from flowlog.broker.storage.files.file_system import Readable
from flowlog.records.batch import (
    ATTRIBUTES_POSITION,
    HEADER_BYTES,
    LENGTH_PREFIX_BYTES,
    MAGIC,
    CorruptBatchError,
)

from .batch_scan import Located, crc_of_file, scan_batches, walk_headers
from .damage import DamagedOffsetsError
from .segment import LogSegment
from .survey import SegmentSurvey

CHUNK_BYTES: Final = 1024 * 1024
BASE_OFFSET: Final = Struct(">q")
_START: Final = Struct(">qi4xbI2xi")
"""base offset, batch length, (leader epoch), magic, checksum, (attributes), last offset delta"""


@dataclass(frozen=True, slots=True)
class Checked:
    """A check's progress: the position and offset just after the last verified batch."""

    end: int
    next_offset: int


def check_range(file: Readable, start: int, end: int, *, next_offset: int) -> Checked:
    """Check that `[start, end)` is whole batches, each as it was appended.

    Args:
        next_offset: where the batch before ends; none of these may start below it.

    Raises:
        CorruptBatchError: a checksum mismatch, or offsets do not ascend.
        OSError: the file cannot be read.
    """
    position = start
    while position < end:
        data = file.pread(min(CHUNK_BYTES, end - position), position)
        size, next_offset = _check_batches(data, position, end, next_offset)
        if not size:
            size, next_offset = _check_large(file, data, position)
        position += size
    return Checked(position, next_offset)


def check_ahead(file: Readable, checked: Checked, end: int) -> Checked:
    """Verify ahead from `checked`, up to `end` or the first error: it will be read next."""
    while checked.end < end:
        data = file.pread(min(CHUNK_BYTES, end - checked.end), checked.end)
        try:
            size, next_offset = _check_batches(data, checked.end, 1 << 62, checked.next_offset)
        except CorruptBatchError:
            break  # Reported when these bytes are read.
        if not size:
            break
        checked = Checked(checked.end + size, next_offset)
    return checked


def _check_batches(data: bytes, at: int, end: int, next_offset: int) -> tuple[int, int]:
    """Check the complete batches in `data`; return their total size and the next offset.

    `data` starts at position `at` of its file; no batch may reach beyond `end`.
    """
    view = memoryview(data)
    size_bytes = len(data)
    position = 0
    while size_bytes - position >= HEADER_BYTES:
        base_offset, length, magic, crc, last_offset_delta = _START.unpack_from(data, position)
        size = LENGTH_PREFIX_BYTES + length
        if magic != MAGIC or size < HEADER_BYTES or at + position + size > end:
            raise CorruptBatchError(f"no record batch at position {at + position}")
        if base_offset < next_offset or last_offset_delta < 0:
            raise CorruptBatchError(
                f"offset {base_offset} follows {next_offset - 1} at position {at + position}"
            )
        if position + size > size_bytes:
            return position, next_offset
        if crc32c(view[position + ATTRIBUTES_POSITION : position + size]) != crc:
            raise CorruptBatchError(f"checksum mismatch at position {at + position}")
        position += size
        next_offset = base_offset + last_offset_delta + 1
    if at + size_bytes >= end and position < size_bytes:
        raise CorruptBatchError(f"no record batch at position {at + position}")
    return position, next_offset


def _check_large(file: Readable, data: bytes, position: int) -> tuple[int, int]:
    """Check the batch at `position`, only partly in `data`; return its size and next offset."""
    if len(data) < HEADER_BYTES:
        raise CorruptBatchError(f"the file ends at position {position + len(data)}")
    base_offset, length, _, crc, last_offset_delta = _START.unpack_from(data)
    size = LENGTH_PREFIX_BYTES + length
    if crc_of_file(file, position + ATTRIBUTES_POSITION, position + size) != crc:
        raise CorruptBatchError(f"checksum mismatch at position {position}")
    return size, base_offset + last_offset_delta + 1


AHEAD_BYTES: Final = 8 * 1024 * 1024
"""How far a thread verifies ahead: reads are sequential, and each thread handoff adds latency."""


@dataclass(slots=True)
class RangeCheck:
    """A job that verifies the batches in a byte range of a segment.

    It is created and finished on the loop; `run` touches only the file.

    The file's size and end offset are captured at creation. If the file is truncated or replaced
    meanwhile, nothing is marked as checked.
    """

    segment: LogSegment
    start: int
    end: int
    next_offset: int
    """Where the batch before `start` ends."""
    _size_bytes: int
    _bound_offset: int
    """The segment's end offset, exclusive."""
    _generation: int
    _is_in_doubt: bool = False
    """The indexes contradict the bytes: the whole segment has to be surveyed."""

    @classmethod
    def of(cls, segment: LogSegment, start: int, end: int, next_offset: int) -> Self:
        """A check of the unchecked part of `[start, end)`: whole batches, and not empty."""
        while (known := segment.checked.known_from(start)) is not None:
            start, next_offset = known
        assert start < end, (start, end, segment)
        return cls(
            segment,
            start,
            end,
            next_offset,
            segment.size_bytes,
            segment.next_offset,
            segment.checked.generation,
        )

    @classmethod
    def in_doubt(cls, segment: LogSegment) -> Self:
        """A check of a whole segment that is known to be inconsistent."""
        size_bytes = segment.size_bytes
        next_offset = segment.next_offset
        return cls(
            segment,
            0,
            size_bytes,
            segment.base_offset,
            size_bytes,
            next_offset,
            segment.checked.generation,
            _is_in_doubt=True,
        )

    @property
    def size_bytes(self) -> int:
        return self.end - self.start

    def run_inline(self) -> None:
        """Check without reading ahead, and mark it. Raises as `run`."""
        self.finish(self.run(self.segment.log, ahead_bytes=0))

    def run(self, file: Readable, *, ahead_bytes: int = AHEAD_BYTES) -> Checked:
        """Check the range, then ahead until the first error; on any thread.

        Raises:
            CorruptBatchError: a batch is not as it was appended.
            OSError: the file cannot be read.
        """
        if self._is_in_doubt:
            raise CorruptBatchError("the log contradicts its indexes")
        checked = check_range(file, self.start, self.end, next_offset=self.next_offset)
        self._check_what_follows(file, checked)
        if ahead_bytes:
            end = min(self.end + ahead_bytes, self._size_bytes)
            ahead = check_ahead(file, checked, end)
            try:
                self._check_what_follows(file, ahead)
            except CorruptBatchError:
                return checked
            return ahead
        return checked

    def run_or_survey(self, file: Readable, survey: SegmentSurvey) -> Checked | None:
        """As `run`, but on a corrupt batch run `survey` and return None."""
        try:
            return self.run(file)
        except CorruptBatchError:
            if self.segment.is_rebuilt:
                raise
        survey.run(file)
        return None

    def finish(self, checked: Checked) -> None:
        """Mark what was checked, unless the file changed meanwhile; on the loop."""
        if self.segment.checked.generation == self._generation:
            self.segment.checked.add(self.start, checked.end, checked.next_offset)

    def _check_what_follows(self, file: Readable, checked: Checked) -> None:
        bound = self._bound_offset
        if checked.end < self._size_bytes:
            data = file.pread(BASE_OFFSET.size, checked.end)
            bound = min(bound, int.from_bytes(data, signed=True))
        if checked.next_offset > bound:
            raise CorruptBatchError(
                f"offset {checked.next_offset - 1} precedes {bound} at position {checked.end}"
            )


class FileSlice(NamedTuple):
    """A run of whole batches in a segment's log file; no byte was read yet."""

    segment: LogSegment
    position: int
    size_bytes: int
    check: RangeCheck | None = None
    """The check that has to pass before the bytes may be served."""

    @classmethod
    def in_doubt(cls, segment: LogSegment) -> FileSlice:
        """A slice of a whole segment that must be surveyed before it can be read."""
        return cls(segment, 0, segment.size_bytes, RangeCheck.in_doubt(segment))

    def read(self) -> bytes:
        return self.segment.log.pread(self.size_bytes, self.position)


@dataclass(slots=True)
class _Found:
    """A batch, and where the one before it ends, as far as that is known."""

    batch: Located
    next_offset: int


def slice_batches(
    segment: LogSegment, start_offset: int, *, end_offset: int, max_bytes: int, min_one_batch: bool
) -> FileSlice | None:
    """The whole batches from the one that holds `start_offset` up to the limits.

    None when the segment has nothing at or after `start_offset`; an empty slice when a limit leaves
    nothing of what it has. The slice stops at known damage.

    Raises:
        DamagedOffsetsError: `start_offset` is known to be damaged.
        CorruptBatchError: the bytes there contradict the indexes; `SegmentSurvey` tells which is
            wrong.
    """
    recent = segment.recent
    if start_offset >= recent.start_offset:
        extent = recent.extent(
            start_offset, end_offset=end_offset, max_bytes=max_bytes, min_one_batch=min_one_batch
        )
        if extent is None:
            return None
        return FileSlice(segment, extent[0], extent[1] - extent[0])
    segment.indexes()  # If they must be rebuilt, that may find damage.
    damage = segment.damage_at(start_offset)
    if damage is not None:
        raise DamagedOffsetsError(damage)
    return _slice_by_index(segment, start_offset, end_offset, max_bytes, min_one_batch)


def find_batch(segment: LogSegment, offset: int) -> Located | None:
    """The first good batch whose last offset is `offset` or more.

    Raises CorruptBatchError if the segment is still inconsistent after a rescan.
    """
    try:
        found = _seek(segment, offset)
    except CorruptBatchError:
        segment.rebuild_wrong_indexes()
        found = _seek(segment, offset)
    return None if found is None else found.batch


def verified_batches(segment: LogSegment, position: int) -> Iterator[Located]:
    """Every good batch from `position` on; what was not checked before has its checksum verified.

    Raises CorruptBatchError if the segment is still inconsistent after a rescan.
    """
    if not segment.checked.covers(position, segment.size_bytes):
        try:
            for located in scan_batches(segment.log, segment.size_bytes, position):
                yield located
                position = located.end
            return
        except CorruptBatchError:
            segment.rebuild_wrong_indexes()
    yield from segment.headers(position)


def _seek(segment: LogSegment, offset: int) -> _Found | None:
    position, last_offset = segment.indexes().offsets.entry_for(offset)
    next_offset = segment.base_offset
    for located in segment.headers(position):
        header = located.header
        if not next_offset <= header.base_offset <= header.last_offset < segment.next_offset:
            raise CorruptBatchError(
                f"offset {header.base_offset} does not belong at position {located.position}"
            )
        if located.position == position and last_offset is not None:
            _check_entry(located, last_offset)
        if header.last_offset >= offset:
            return _Found(located, next_offset)
        next_offset = header.next_offset
    return None


def _check_entry(located: Located, last_offset: int) -> None:
    if located.header.last_offset != last_offset:
        raise CorruptBatchError(
            f"offset {located.header.last_offset} at position {located.position} is "
            f"{last_offset} in the index"
        )


def _slice_by_index(
    segment: LogSegment, start_offset: int, end_offset: int, max_bytes: int, min_one_batch: bool
) -> FileSlice | None:
    found = _seek(segment, start_offset)
    if found is None or found.batch.header.base_offset > start_offset:
        _check_gap(segment, start_offset, found.batch.position if found else segment.size_bytes)
    if found is None:
        return None
    start = found.batch.position
    end = _end_by_index(segment, found.batch, end_offset, max_bytes, min_one_batch)
    check = None
    if not segment.checked.covers(start, end):
        check = RangeCheck.of(segment, start, end, found.next_offset)
    return FileSlice(segment, start, end - start, check)


def _check_gap(segment: LogSegment, start_offset: int, end: int) -> None:
    """Verify the batches around a gap in the offsets.

    No batch holds `start_offset`: compaction leaves such gaps, but so does a damaged header.
    """
    position = segment.indexes().offsets.position_for(start_offset)
    if not segment.checked.covers(position, end):
        RangeCheck.of(segment, position, end, segment.base_offset).run_inline()


def _end_by_index(
    segment: LogSegment, first: Located, end_offset: int, max_bytes: int, min_one_batch: bool
) -> int:
    """The end position of the batches from `first` on that fit within the limits."""
    if first.header.last_offset >= end_offset:
        return first.position
    end = segment.good_until(first.position)
    if end_offset < segment.next_offset:
        over = _seek(segment, end_offset)
        if over is not None:
            end = min(end, over.batch.position)
        elif end == segment.size_bytes and segment.damage_at(end_offset) is None:
            raise CorruptBatchError(f"offset {end_offset} is not where it should be")
    if end - first.position <= max_bytes:
        return end
    if first.end - first.position > max_bytes:
        return first.end if min_one_batch else first.position
    limit = first.position + max_bytes
    boundary, last_offset = segment.indexes().offsets.last_boundary(limit)
    if boundary < first.end:
        boundary = first.end
        last_offset = None
    for located in walk_headers(segment.log, boundary, end):
        if last_offset is not None and located.position == boundary:
            _check_entry(located, last_offset)
            last_offset = None
        if located.end > limit:
            break
        boundary = located.end
    return boundary
