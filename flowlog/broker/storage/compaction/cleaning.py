"""Log compaction. One cleaning of one log: read the dirty range for the last offset of each key, then copy.

Runs outside the broker's event loop, with only a `FileSystem`. Between two groups of segments the
broker swaps the finished one in, so no more than one group lies on the disk twice.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from flowlog.broker.storage.files.file_system import File, FileSystem
from flowlog.broker.storage.files.names import (
    CLEANED,
    LOG,
    OFFSET_INDEX,
    TIME_INDEX,
    TRANSACTION_INDEX,
    file_name,
)
from flowlog.broker.storage.segment.aborted_transactions import AbortedTransaction, TransactionIndex
from flowlog.broker.storage.segment.index import (
    OFFSET_ENTRY_BYTES,
    RELATIVE_OFFSET_MAX,
    OffsetIndex,
    TimeIndex,
)
from flowlog.records.batch import (
    HEADER_BYTES,
    NO_TIMESTAMP,
    Buffer,
    CorruptBatchError,
    RecordBatchView,
)

from .batch_cleaning import AbortedData, BatchCleaner
from .job import CleanedGroup, CleaningJob, SegmentInput
from .offset_map import OffsetMap

WRITE_BYTES: Final = 1024 * 1024


class CleanedSegment:
    """A cleaned segment that is being written.

    Append batches in offset order; `finish` makes them durable.
    """

    def __init__(
        self, files: FileSystem, directory: str, base_offset: int, *, index_interval_bytes: int
    ) -> None:
        self.size_bytes = 0
        self._files = files
        self._directory = directory
        self._base_offset = base_offset
        self._index_interval_bytes = index_interval_bytes
        self._offsets = OffsetIndex(base_offset)
        self._times = TimeIndex(base_offset)
        self._aborted = TransactionIndex()
        self._largest = NO_TIMESTAMP, base_offset
        self._bytes_since_index = 0
        self._pending = bytearray()
        self._created: list[str] = []
        self._log: File | None = self._make(LOG)

    def append(self, encoded: Buffer) -> None:
        """Add one whole batch."""
        batch = RecordBatchView(encoded)
        if batch.max_timestamp_ms > self._largest[0]:
            self._largest = batch.max_timestamp_ms, batch.last_offset
        if self._bytes_since_index > self._index_interval_bytes:
            self._offsets.append(batch.last_offset, self.size_bytes)
            self._times.maybe_append(*self._largest)
            self._bytes_since_index = 0
        self._bytes_since_index += batch.size_bytes
        self._pending += encoded
        self.size_bytes += batch.size_bytes
        if len(self._pending) >= WRITE_BYTES:
            self._write()

    def finish(self, aborted: Iterable[AbortedTransaction]) -> int:
        """Sync the segment and its indexes; return the number of aborted transactions."""
        assert self._log is not None, "finished already"
        self._write()
        self._log.sync()
        self._close_log()
        if self._largest[0] != NO_TIMESTAMP:
            self._times.maybe_append(*self._largest)
        self._put(OFFSET_INDEX, self._offsets.encode())
        self._put(TIME_INDEX, self._times.encode())
        for entry in aborted:
            self._aborted.append(entry)
        if len(self._aborted):
            self._put(TRANSACTION_INDEX, self._aborted.encode())
        return len(self._aborted)

    def abandon(self) -> None:
        """Remove the files written so far, since the cause may be a full disk."""
        with suppress(OSError):
            self._close_log()
        for path in self._created:
            with suppress(OSError):
                self._files.remove(path)

    def _close_log(self) -> None:
        log = self._log
        self._log = None
        if log is not None:
            log.close()

    def _write(self) -> None:
        if self._pending:
            assert self._log is not None, "finished already"
            self._log.pwrite(self._pending, self.size_bytes - len(self._pending))
            self._pending = bytearray()

    def _put(self, suffix: str, data: bytes) -> None:
        file = self._make(suffix)
        try:
            file.pwrite(data, 0)
            file.sync()
        finally:
            file.close()

    def _make(self, suffix: str) -> File:
        path = f"{self._directory}/{file_name(self._base_offset, suffix)}{CLEANED}"
        file = self._files.open(path, create=True)
        self._created.append(path)
        file.truncate(0)
        return file


READ_BYTES: Final = 2 * 1024 * 1024
GROUP_READ_BYTES: Final = 1024 * 1024 * 1024
"""The most that is read for one group, unless `segment.bytes` is larger."""

Pace = Callable[[int], None]


def clean(files: FileSystem, job: CleaningJob, pace: Pace) -> Iterator[CleanedGroup]:
    """Clean the log group by group; each is to be swapped in before the next is asked for.

    Args:
        pace: called with the bytes read or written; may sleep.

    Raises:
        OSError: a file cannot be read or written.
        CorruptBatchError, DecompressedTooLargeError: a batch is damaged; nothing more is cleaned.
    """
    aborted = AbortedData(job.aborted)
    offsets = _build_map(files, job, aborted, pace)
    cleaner = BatchCleaner(job, offsets, aborted)
    inputs = deque(segment for segment in job.segments if segment.base_offset < offsets.end_offset)
    while inputs:
        yield _clean_group(files, job, inputs, cleaner, offsets.end_offset, pace)


def _fits(
    segment: SegmentInput, group: list[SegmentInput], cleaned_bytes: int, job: CleaningJob
) -> bool:
    """Whether one more segment goes into the new one, by the limits on bytes, indexes and offsets.

    Segments already cleaned count at their cleaned size, so those that shrink a lot are merged in
    the same pass.
    """
    together = cleaned_bytes + segment.size_bytes
    read_bytes = sum(before.size_bytes for before in group) + segment.size_bytes
    return (
        together <= job.segment_bytes
        and read_bytes <= max(job.segment_bytes, GROUP_READ_BYTES)
        and together // max(1, job.index_interval_bytes) * OFFSET_ENTRY_BYTES
        <= job.segment_index_bytes
        and segment.next_offset - group[0].base_offset <= RELATIVE_OFFSET_MAX
    )


def _build_map(files: FileSystem, job: CleaningJob, aborted: AbortedData, pace: Pace) -> OffsetMap:
    offsets = OffsetMap(
        job.first_dirty_offset,
        keys_max=job.keys_max,
        max_decompressed_bytes=job.max_decompressed_bytes,
    )
    for segment in job.segments:
        if segment.next_offset <= job.first_dirty_offset:
            continue
        for batch in _batches(files, job.directory, segment, pace):
            if batch.last_offset < job.first_dirty_offset:
                continue
            if offsets.is_full or batch.last_offset >= job.first_uncleanable_offset:
                offsets.finish()
                return offsets
            if batch.is_control or aborted.has(batch):
                offsets.skip(batch)
            else:
                with _naming(batch):
                    offsets.note(batch)
    offsets.finish()
    return offsets


def _clean_group(
    files: FileSystem,
    job: CleaningJob,
    inputs: deque[SegmentInput],
    cleaner: BatchCleaner,
    end_offset: int,
    pace: Pace,
) -> CleanedGroup:
    """Pop as many `inputs` as fit and clean them into one new segment."""
    group: list[SegmentInput] = []
    cleaned = CleanedSegment(
        files,
        job.directory,
        inputs[0].base_offset,
        index_interval_bytes=job.index_interval_bytes,
    )
    markers: set[int] = set()

    def keep(batch: RecordBatchView, encoded: Buffer) -> None:
        cleaned.append(encoded)
        pace(len(encoded))
        if batch.is_control:
            markers.add(batch.last_offset)

    left_out: RecordBatchView | None = None
    try:
        while inputs and (not group or _fits(inputs[0], group, cleaned.size_bytes, job)):
            group.append(inputs.popleft())
            for batch in _batches(files, job.directory, group[-1], pace):
                with _naming(batch):
                    encoded = cleaner.clean(batch)
                left_out = batch if encoded is None else None
                if encoded is not None:
                    keep(batch, encoded)
        if left_out is not None:
            keep(left_out, cleaner.last_of_segment(left_out))
        entries = [
            entry
            for entry in map(AbortedTransaction._make, job.aborted)
            if entry.last_offset in markers
        ]
        aborted_count = cleaned.finish(entries)
    except BaseException:
        cleaned.abandon()
        raise
    return CleanedGroup(
        replaced=tuple(segment.base_offset for segment in group),
        size_bytes=cleaned.size_bytes,
        size_before_bytes=sum(segment.size_bytes for segment in group),
        aborted_count=aborted_count,
        cleaned_end_offset=min(end_offset, group[-1].next_offset),
    )


@contextmanager
def _naming(batch: RecordBatchView) -> Iterator[None]:
    """Add the batch's offsets to a CorruptBatchError."""
    try:
        yield
    except CorruptBatchError as error:
        raise CorruptBatchError(
            f"the records at offsets {batch.base_offset} to {batch.last_offset} are unreadable "
            f"({error}); deleting those below {batch.next_offset} lets the log be compacted again"
        ) from None


def _batches(
    files: FileSystem, directory: str, segment: SegmentInput, pace: Pace
) -> Iterator[RecordBatchView]:
    """Every batch of a segment, whole and with its checksum verified."""
    file = files.open(f"{directory}/{file_name(segment.base_offset, LOG)}")
    try:
        position = 0
        while position < segment.size_bytes:
            chunk = _read(file, position, min(READ_BYTES, segment.size_bytes - position))
            at = 0
            while len(chunk) - at >= HEADER_BYTES:
                batch = RecordBatchView(chunk, at)
                if batch.batch_length > 0 and batch.size_bytes > len(chunk) - at:
                    if at:
                        break  # The next chunk starts with it.
                    if position + batch.size_bytes > segment.size_bytes:
                        raise CorruptBatchError(f"the batch at position {position} is truncated")
                    chunk = _read(file, position, batch.size_bytes)
                    batch = RecordBatchView(chunk)
                batch.check_whole()
                batch.check_crc()
                yield batch
                at += batch.size_bytes
            if not at:
                raise CorruptBatchError(f"no batch at position {position} of {segment.base_offset}")
            position += at
            pace(at)
    finally:
        file.close()


def _read(file: File, position: int, size: int) -> bytes:
    data = file.pread(size, position)
    if len(data) < size:
        raise CorruptBatchError(f"the log file ends before position {position + size}")
    return data
