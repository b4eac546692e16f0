"""One `.log` file of record batches with its two sparse indexes.

Single writer, no lock, no clock, no policy: `PartitionLog` decides when to roll, flush and delete.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from flowlog.broker.storage.files.environment import StorageEnvironment
from flowlog.broker.storage.files.file_pool import PooledFile
from flowlog.broker.storage.files.file_system import FileSystem, read_file, replace_file, write_file
from flowlog.broker.storage.files.names import (
    LOG,
    LOST,
    OFFSET_INDEX,
    SEGMENT_SUFFIXES,
    TIME_INDEX,
    TRANSACTION_INDEX,
    file_name,
)
from flowlog.records.batch import NO_TIMESTAMP, Buffer, CorruptBatchError, RecordBatchView

from .aborted_transactions import SegmentTransactions
from .batch_scan import Located, walk_headers
from .damage import DamagedRange
from .extents import CheckedExtents, RecentBatches
from .index import RELATIVE_OFFSET_MAX, CorruptIndexError, OffsetIndex, TimeIndex
from .survey import ScanStart, SegmentSurvey


class Indexes(NamedTuple):
    """The sparse indexes of a segment."""

    offsets: OffsetIndex
    times: TimeIndex


class LogSegment:
    """A segment: the batches from `base_offset` to `next_offset` (exclusive), perhaps with gaps.

    Invariant: every batch below `next_offset` is readable; unflushed ones may vanish in a crash.
    """

    __slots__ = (
        "_bytes_since_index",
        "_environment",
        "_indexes",
        "_largest",
        "base_offset",
        "checked",
        "damaged",
        "directory",
        "first_timestamp_ms",
        "first_written_ms",
        "is_sealed",
        "log",
        "lost_bytes",
        "modified_ms",
        "next_offset",
        "recent",
        "size_bytes",
        "surveyed_bytes",
        "transactions",
    )

    def __init__(
        self,
        directory: str,
        base_offset: int,
        environment: StorageEnvironment,
        log: PooledFile,
        *,
        next_offset: int,
        size_bytes: int,
        is_sealed: bool,
        modified_ms: int = 0,
    ) -> None:
        self.directory = directory
        self.base_offset = base_offset
        self.next_offset = next_offset
        self.size_bytes = size_bytes
        self.is_sealed = is_sealed
        self.modified_ms = modified_ms
        """When this broker last appended to it."""
        self.first_written_ms = modified_ms
        """When this broker appended its first batch; `modified_ms` if that is not known."""
        self.surveyed_bytes = -1
        """The file's size at the last full scan, which rebuilt its indexes."""
        self.checked = CheckedExtents()
        """Byte ranges that were verified or are known to be damaged."""
        self.damaged: list[DamagedRange] = []
        """Damaged ranges in order; only a full scan finds them, so empty may mean unknown."""
        self.lost_bytes = 0
        """How much of the end of the file is missing; its offsets are damaged."""
        self.log = log
        self.first_timestamp_ms: int | None = None
        self.recent = RecentBatches(next_offset, size_bytes)
        self.transactions = SegmentTransactions(environment.files, self.path(TRANSACTION_INDEX))
        self._environment = environment
        self._indexes: Indexes | None = None
        self._largest: tuple[int, int] | None = None
        self._bytes_since_index = 0

    @classmethod
    def create(
        cls, directory: str, base_offset: int, environment: StorageEnvironment
    ) -> LogSegment:
        """Create an empty active segment and its `.log` file."""
        log = environment.pool.create(f"{directory}/{file_name(base_offset, LOG)}")
        return cls._empty(directory, base_offset, environment, log)

    @classmethod
    def create_later(
        cls, directory: str, environment: StorageEnvironment, prepare: Callable[[], None]
    ) -> LogSegment:
        """The first segment of a log whose directory `prepare` makes before the first write."""
        path = f"{directory}/{file_name(0, LOG)}"
        log = environment.pool.create_later(path, prepare)
        return cls._empty(directory, 0, environment, log)

    @classmethod
    def _empty(
        cls, directory: str, base_offset: int, environment: StorageEnvironment, log: PooledFile
    ) -> LogSegment:
        segment = cls(
            directory,
            base_offset,
            environment,
            log,
            next_offset=base_offset,
            size_bytes=0,
            is_sealed=False,
        )
        segment.adopt_indexes(OffsetIndex(base_offset), TimeIndex(base_offset))
        return segment

    def __repr__(self) -> str:
        return f"<LogSegment {self.base_offset}..{self.next_offset} {self.size_bytes} bytes>"

    @property
    def is_rebuilt(self) -> bool:
        """Whether the whole file was scanned, so that another index rebuild would not help."""
        return self.surveyed_bytes == self.size_bytes

    def path(self, suffix: str) -> str:
        return f"{self.directory}/{file_name(self.base_offset, suffix)}"

    # Appending

    def has_room_for(self, last_offset: int) -> bool:
        return last_offset - self.base_offset <= RELATIVE_OFFSET_MAX

    def append(
        self,
        buffers: Sequence[Buffer],
        batches: Sequence[RecordBatchView],
        *,
        index_interval_bytes: int,
    ) -> None:
        """Write `buffers`, which hold exactly these batches with their offsets and epochs set.

        Raises:
            OSError: nothing was appended; any bytes past the end are overwritten next time.
        """
        assert batches[0].base_offset >= self.next_offset, (batches[0].base_offset, self)
        assert not self.is_sealed, self
        position = self.size_bytes
        if len(buffers) == 1:
            self.log.pwrite(buffers[0], position)
        else:
            self.log.pwritev(buffers, position)
        for batch in batches:
            last_offset = batch.base_offset + batch.last_offset_delta
            if self._bytes_since_index > index_interval_bytes:
                self._add_index_entry(last_offset, batch.max_timestamp_ms, position)
            elif self._largest is None or batch.max_timestamp_ms > self._largest[0]:
                self._largest = batch.max_timestamp_ms, last_offset
            self._bytes_since_index += batch.size_bytes
            position += batch.size_bytes
            self.recent.append(last_offset + 1, position)
        self.size_bytes = position
        self.next_offset = last_offset + 1
        if self.first_timestamp_ms is None:
            self.first_timestamp_ms = batches[0].max_timestamp_ms

    def _add_index_entry(self, last_offset: int, max_timestamp_ms: int, position: int) -> None:
        if self._largest is None or max_timestamp_ms > self._largest[0]:
            self._largest = max_timestamp_ms, last_offset
        offset_index, time_index = self.indexes()
        offset_index.append(last_offset, position)
        time_index.maybe_append(*self._largest)
        self._bytes_since_index = 0

    # Reading

    def damage_at(self, offset: int) -> DamagedRange | None:
        """The damaged range that the offset lies in, if it is known."""
        for damage in self.damaged:
            if damage.start_offset <= offset < damage.end_offset:
                return damage
        return None

    def good_until(self, position: int) -> int:
        """Where the next damage after `position` starts; the end of the file if none is known."""
        return next(
            (damage.position for damage in self.damaged if damage.position > position),
            self.size_bytes,
        )

    def headers(self, position: int, end: int | None = None) -> Iterator[Located]:
        """Every batch in `[position, end)`, headers only, stepping over damage that is known.

        Raises CorruptBatchError at damage that was not known.
        """
        end = self.size_bytes if end is None else end
        for damage in self.damaged:
            if damage.end > position and damage.position < end:
                if position < damage.position:
                    yield from walk_headers(self.log, position, damage.position)
                position = damage.end
        yield from walk_headers(self.log, position, end)

    def offset_bound(self, position: int) -> int:
        """An exclusive upper bound, rarely tight, on the offsets of batches before `position`."""
        index = self.indexes().offsets
        behind = bisect_left(index.positions, position)
        if behind == len(index):
            return self.next_offset
        return index.base_offset + index.offsets[behind] + 1

    # Indexes

    def indexes(self) -> Indexes:
        """The indexes, loaded if need be. A file that is missing or damaged is rebuilt."""
        if self.is_sealed:
            self._environment.indexes.touch(self)
        if self._indexes is None:
            try:
                self._indexes = Indexes(*self.load_indexes())
            except CorruptIndexError, FileNotFoundError:
                self.rebuild_indexes()
            assert self._indexes is not None
        return self._indexes

    def load_indexes(self) -> tuple[OffsetIndex, TimeIndex]:
        """Raises CorruptIndexError or FileNotFoundError; changes nothing."""
        files = self._environment.files
        offset_data = read_file(files, self.path(OFFSET_INDEX))
        time_data = read_file(files, self.path(TIME_INDEX))
        base_offset = self.base_offset
        size_bytes = self.size_bytes
        offset_index = OffsetIndex.decode(base_offset, offset_data, log_size_bytes=size_bytes)
        time_index = TimeIndex.decode(base_offset, time_data)
        for index in (offset_index, time_index):
            if len(index) and base_offset + index.offsets[-1] >= self.next_offset:
                raise CorruptIndexError("an index entry is past the end of its segment")
        if not len(time_index) and self._has_timestamp():
            raise CorruptIndexError("the time index is empty, the segment is not")
        return offset_index, time_index

    def _has_timestamp(self) -> bool:
        """Whether a batch has one. The empty batches of a salvage do not."""
        with suppress(CorruptBatchError):
            return any(batch.header.max_timestamp_ms != NO_TIMESTAMP for batch in self.headers(0))
        return False

    def rebuild_wrong_indexes(self) -> None:
        """Scan an inconsistent segment to rebuild its indexes and locate damage.

        Raises CorruptBatchError if it was done before.
        """
        if self.is_rebuilt:
            raise CorruptBatchError("the log contradicts indexes that were built from it")
        self.rebuild_indexes()

    def rebuild_indexes(self, *, index_interval_bytes: int = 4096) -> None:
        """Rebuild the indexes from valid batches and record damage; write them if sealed."""
        survey = SegmentSurvey(self, index_interval_bytes=index_interval_bytes)
        survey.run(self.log)
        survey.finish()

    def complete_indexes(self) -> tuple[OffsetIndex, TimeIndex]:
        """The indexes as they are stored: the time index ends with the largest timestamp."""
        offset_index, time_index = self.indexes()
        if self._largest is not None and self._largest[0] != NO_TIMESTAMP:
            time_index.maybe_append(*self._largest)
        return offset_index, time_index

    def write_indexes(self) -> None:
        """Write the index files; not synced."""
        self._write_sparse_indexes(write_file)
        self.transactions.write()

    def _write_sparse_indexes(self, write: Callable[[FileSystem, str, bytes], None]) -> None:
        offset_index, time_index = self.complete_indexes()
        write(self._environment.files, self.path(OFFSET_INDEX), offset_index.encode())
        write(self._environment.files, self.path(TIME_INDEX), time_index.encode())

    def unload(self) -> None:
        """Give the indexes' memory back."""
        if self.is_sealed:
            self._indexes = None
            self.transactions.unload()

    def largest_timestamp(self) -> tuple[int, int] | None:
        """(largest timestamp, last offset of the first batch that has it); None if there is none.

        Raises CorruptBatchError if the log file is damaged there.
        """
        if self._largest is None and self.size_bytes:
            last = self.indexes().times.last()
            if last is not None and not self.has_time(*last):
                self.rebuild_wrong_indexes()
                last = self.indexes().times.last()
            self._largest = last or (NO_TIMESTAMP, self.base_offset)
        if self._largest is None or self._largest[0] == NO_TIMESTAMP:
            return None
        return self._largest

    def has_time(self, timestamp_ms: int, last_offset: int) -> bool:
        """Whether a batch ends with that offset and has that largest timestamp, as an index says.

        Raises CorruptBatchError if the log file is damaged there.
        """
        position = self.indexes().offsets.position_for(last_offset)
        for located in self.headers(position):
            header = located.header
            if header.last_offset >= last_offset:
                return (header.max_timestamp_ms, header.last_offset) == (timestamp_ms, last_offset)
        return False

    def first_batch_timestamp(self) -> int | None:
        """The largest timestamp of the first batch."""
        if self.first_timestamp_ms is None and self.size_bytes:
            self.first_timestamp_ms = NO_TIMESTAMP
            with suppress(CorruptBatchError):  # Fall back on the broker's clock.
                for first in self.headers(0):
                    self.first_timestamp_ms = first.header.max_timestamp_ms
                    break
        return self.first_timestamp_ms

    def begun_ms(self) -> int:
        """The later of the first batch's timestamp and the time at which it was written."""
        return max(self.first_batch_timestamp() or 0, self.first_written_ms)

    def adopt_indexes(self, offset_index: OffsetIndex, time_index: TimeIndex) -> None:
        """Adopt indexes that are known to be valid, and continue appending to them."""
        self._indexes = Indexes(offset_index, time_index)
        self._largest = time_index.last()
        if len(offset_index):
            self._bytes_since_index = self.size_bytes - offset_index.positions[-1]
        else:
            self._bytes_since_index = self.size_bytes

    # Scanning: what a file turns out to hold

    def note_scanned(self, located: Located, *, index_interval_bytes: int) -> None:
        """Account for a batch that is already in the file, as `append` would."""
        header = located.header
        if self._bytes_since_index > index_interval_bytes:
            self._add_index_entry(header.last_offset, header.max_timestamp_ms, located.position)
        elif self._largest is None or header.max_timestamp_ms > self._largest[0]:
            self._largest = header.max_timestamp_ms, header.last_offset
        self._bytes_since_index += located.end - located.position
        self.size_bytes = located.end
        self.next_offset = header.next_offset
        if self.first_timestamp_ms is None:
            self.first_timestamp_ms = header.max_timestamp_ms

    def start_scan(self, start: ScanStart) -> None:
        """Reset the segment's state to `start`; `note_scanned` rebuilds the rest batch by batch."""
        self.next_offset = start.next_offset
        self.size_bytes = start.position
        self.checked.clear()
        self.damaged = []
        self.first_timestamp_ms = None
        self.first_batch_timestamp()
        self.adopt_indexes(start.offset_index, start.time_index)

    def finish_scan(self) -> None:
        """The end is known: batches before it are found by index, appends continue from it."""
        self.recent = RecentBatches(self.next_offset, self.size_bytes)

    def unread_copy(self) -> LogSegment:
        """The same extent, with nothing known of the content: for a scan in another thread."""
        copy = LogSegment(
            self.directory,
            self.base_offset,
            self._environment,
            self.log,
            next_offset=self.next_offset,
            size_bytes=self.size_bytes,
            is_sealed=False,
        )
        copy.lost_bytes = self.lost_bytes
        return copy

    def adopt_survey(self, found: LogSegment, *, index_interval_bytes: int) -> None:
        """Adopt the results of a scan; the file may have grown meanwhile."""
        for located in walk_headers(self.log, found.size_bytes, self.size_bytes):
            found.note_scanned(located, index_interval_bytes=index_interval_bytes)
        self._indexes = found._indexes
        self._largest = found._largest
        self._bytes_since_index = found._bytes_since_index
        self.first_timestamp_ms = found.first_timestamp_ms
        self.damaged = found.damaged
        self.surveyed_bytes = self.size_bytes
        self.checked.add(0, self.size_bytes, self.next_offset)
        if self.is_sealed:  # No flush follows, and a time index that is cut short looks valid.
            self._write_sparse_indexes(replace_file)

    # Lifecycle

    def seal(self) -> None:
        """No more appends: write the indexes. The `.log` still has to be synced."""
        self.write_indexes()
        self.is_sealed = True
        self.recent = RecentBatches(self.next_offset, self.size_bytes)
        self._environment.indexes.touch(self)

    def truncate(self, position: int, next_offset: int) -> None:
        """Truncate at `position`, a batch boundary; the segment becomes active again."""
        offset_index, time_index = self.indexes()
        self._environment.indexes.forget(self)
        self.is_sealed = False
        if self.lost_bytes:  # What was missing is cut away.
            self.lost_bytes = 0
            self._environment.files.remove(self.path(LOST))
        self.log.truncate(position)
        self.checked.clear()
        offset_index.truncate(position)
        time_index.truncate(next_offset)
        self.transactions.truncate(next_offset)
        self.size_bytes = position
        self.next_offset = next_offset
        self.recent = RecentBatches(next_offset, position)
        last_indexed = offset_index.positions[-1] if len(offset_index) else 0
        self._bytes_since_index = position - last_indexed
        self._largest = time_index.last()
        self.damaged = [
            damage._replace(
                end=min(damage.end, position), end_offset=min(damage.end_offset, next_offset)
            )
            for damage in self.damaged
            if damage.start_offset < next_offset
        ]
        for located in self.headers(last_indexed, position):
            header = located.header
            if self._largest is None or header.max_timestamp_ms > self._largest[0]:
                self._largest = header.max_timestamp_ms, header.last_offset
        if not position:
            self.first_timestamp_ms = None

    def close(self) -> None:
        self.log.close()

    def release_files(self) -> None:
        """Release the descriptor and indexes; a reader that holds the descriptor may finish."""
        self._environment.indexes.forget(self)
        self.log.close()

    def remove(self) -> None:
        """Delete the files; a reader that holds the descriptor may finish."""
        self.release_files()
        for suffix in SEGMENT_SUFFIXES:
            try:
                self._environment.files.remove(self.path(suffix))
            except FileNotFoundError:
                continue
