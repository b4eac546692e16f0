"""Reading a partition log: by offset within limits, by timestamp, and aborted transactions."""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

from anyio import to_thread
from kio.schema.errors import ErrorCode

from flowlog.broker.storage.files.environment import DISK_ERRORS
from flowlog.broker.storage.files.file_pool import PooledFile
from flowlog.broker.storage.segment.aborted_transactions import AbortedTransaction, TransactionIndex
from flowlog.broker.storage.segment.batch_scan import Located, read_batch
from flowlog.broker.storage.segment.damage import DamagedOffsetsError
from flowlog.broker.storage.segment.extents import SHARED_BYTES_MIN
from flowlog.broker.storage.segment.index import CorruptIndexError
from flowlog.broker.storage.segment.lookup import (
    FileSlice,
    RangeCheck,
    find_batch,
    slice_batches,
    verified_batches,
)
from flowlog.broker.storage.segment.segment import LogSegment
from flowlog.broker.storage.segment.survey import SegmentSurvey
from flowlog.broker.storage.stored_records import StoredRecords
from flowlog.errors import KafkaError
from flowlog.records.batch import (
    NO_TIMESTAMP,
    CorruptBatchError,
    RecordBatchView,
    end_offset_of,
    has_records,
    iter_batches,
)
from flowlog.records.markers import ControlType, read_end_marker
from flowlog.records.record import Record, iter_records

from .producer_snapshots import rebuild_transactions
from .record_reading import (
    NeedsThreadError,
    TimestampOffset,
    check_in_thread,
    find_in_thread,
    find_inline,
    in_thread,
)

if TYPE_CHECKING:
    from .partition_log import PartitionLog

CHUNK_BYTES: Final = 1 << 20
NO_LIMIT: Final = 2**63 - 1
EMPTY_READS_MAX: Final = 100
"""The most runs of empty batches that one read skips; each may mean opening a file."""

logger = logging.getLogger(__name__)


class LogReader:
    """The part of a log that finds records between its start and end.

    It verifies them before returning them.

    It changes only derived state: indexes, known damage and verified ranges.
    """

    __slots__ = ("_environment", "_errors", "_log", "_segments")

    def __init__(self, log: PartitionLog) -> None:
        self._log = log
        self._segments = log.segments
        self._environment = log.environment
        self._errors = log.errors

    # By offset

    def read(
        self,
        start_offset: int,
        *,
        end_offset: int | None = None,
        max_bytes: int,
        min_one_batch: bool = True,
    ) -> bytes:
        """Read whole batches, as stored, from the one that holds `start_offset`.

        Args:
            start_offset: first offset wanted; inside a batch is fine, the client skips ahead.
            end_offset: exclusive; the high watermark, the last stable offset, or the log's end.
            max_bytes: limit on what comes back.
            min_one_batch: the first batch comes whole even when it is larger (KIP-74).

        Raises:
            KafkaError: OFFSET_OUT_OF_RANGE, OFFSET_MOVED_TO_TIERED_STORAGE below the local start,
                or CORRUPT_MESSAGE for a damaged log file.
            StorageError: disk I/O failed.
        """
        found = self.maybe_read(
            start_offset, end_offset=end_offset, max_bytes=max_bytes, min_one_batch=min_one_batch
        )
        assert isinstance(found, bytes), "nothing is too large to be checked or read here"
        return found

    def read_tail(self, start_offset: int, max_bytes: int) -> bytes | list[memoryview]:
        """As `read` up to the log's end; quicker for batches that were just appended.

        It may return fewer batches, as a list, if they are still in memory.
        """
        log = self._log
        segment = self._segments.active
        is_readable = not log.is_closed and self._environment.health.failure is None
        if is_readable and start_offset >= log.log_start_offset:
            position, size_bytes = segment.recent.extent_from(start_offset)
            if size_bytes >= SHARED_BYTES_MIN and (
                shared := segment.recent.shared(position, max_bytes)
            ):
                return shared
            if 0 < size_bytes <= max_bytes:
                try:
                    records = segment.log.pread(size_bytes, position)
                except DISK_ERRORS as error:
                    raise self._read_error(segment.log, error) from error
                if len(records) == size_bytes:
                    return records
        return self.read(start_offset, max_bytes=max_bytes)

    def maybe_read(
        self,
        start_offset: int,
        *,
        end_offset: int | None = None,
        max_bytes: int,
        min_one_batch: bool = True,
        check_max_bytes: int = NO_LIMIT,
        read_max_bytes: int = NO_LIMIT,
        passes_empty: bool = True,
    ) -> bytes | StoredRecords | RangeCheck:
        """As `read`, unless more than `check_max_bytes` have to be checked before they are served.

        In that case the caller runs `run_check` and retries. More than `read_max_bytes` are
        returned as `StoredRecords`, for the caller to read in pieces. `passes_empty`: skip ahead if
        the result would contain no records.
        """
        found = self._slice(
            start_offset, end_offset=end_offset, max_bytes=max_bytes, min_one_batch=min_one_batch
        )
        if found is None or not found.size_bytes:
            return b""
        check = found.check
        if check is not None and check.size_bytes > check_max_bytes:
            return check
        try:
            if check is not None:
                check.run_inline()
            if found.size_bytes <= read_max_bytes:
                records = found.read()
                if not passes_empty or has_records(records):
                    return records
                return self._read_past_empty(
                    records,
                    end_offset=end_offset,
                    max_bytes=max_bytes,
                    min_one_batch=min_one_batch,
                    check_max_bytes=check_max_bytes,
                    read_max_bytes=read_max_bytes,
                )
            log = found.segment.log
            if self._environment.pool.has_room_for_pins:
                on_error = partial(self._read_error, log)
                return StoredRecords(found.segment, found.position, found.size_bytes, on_error)
        except DISK_ERRORS as error:
            is_corrupt = isinstance(error, CorruptBatchError)
            if not is_corrupt or check is None or check.segment.is_rebuilt:
                raise self._read_error(found.segment.log, error) from error
            in_doubt = RangeCheck.in_doubt(check.segment)
        else:
            # Too many files are kept open for slow clients already: this one gets less at a time.
            return self.read(
                start_offset,
                end_offset=end_offset,
                max_bytes=min(max_bytes, read_max_bytes),
                min_one_batch=min_one_batch,
            )
        if in_doubt.size_bytes > check_max_bytes:
            return in_doubt
        self._survey(in_doubt.segment)
        return self.maybe_read(
            start_offset,
            end_offset=end_offset,
            max_bytes=max_bytes,
            min_one_batch=min_one_batch,
            read_max_bytes=read_max_bytes,
        )

    def _read_past_empty(
        self,
        empty: bytes,
        *,
        end_offset: int | None,
        max_bytes: int,
        min_one_batch: bool,
        check_max_bytes: int,
        read_max_bytes: int,
    ) -> bytes | StoredRecords | RangeCheck:
        """Read the next records after batches that compaction emptied. If there are none, return
        the last empty batches, so that the consumer's position reaches the end.

        librdkafka treats a response without records as truncated: it fetches more bytes each time
        and finally reports that a record is too large.
        """
        for _ in range(EMPTY_READS_MAX):
            try:
                found = self.maybe_read(
                    end_offset_of(empty),
                    end_offset=end_offset,
                    max_bytes=max_bytes,
                    min_one_batch=min_one_batch,
                    check_max_bytes=check_max_bytes,
                    read_max_bytes=read_max_bytes,
                    passes_empty=False,
                )
            except KafkaError, OSError:
                break  # The reader is told when it gets there.
            if not isinstance(found, bytes) or has_records(found):
                return found
            if not found:
                break
            empty = found
        return empty

    def _survey(self, segment: LogSegment) -> None:
        """Scan a segment for damage, synchronously."""
        try:
            segment.rebuild_wrong_indexes()
        except DISK_ERRORS as error:
            raise self._read_error(segment.log, error) from error

    async def run_check(self, check: RangeCheck) -> None:
        """Check in a thread; the event loop keeps running. Raises as `read`.

        If the check fails, the whole segment is scanned to locate the damage.
        """
        if not any(segment is check.segment for segment in self._segments):
            return  # Retention or compaction removed it while an earlier check ran.
        log = check.segment.log
        survey = SegmentSurvey(check.segment)
        try:
            file = log.pin()
            try:
                checked = await to_thread.run_sync(check.run_or_survey, file, survey)
            finally:
                log.unpin()
            if checked is None:
                survey.finish()
            else:
                check.finish(checked)
        except DISK_ERRORS as error:
            raise self._read_error(log, error) from error

    async def check_all(self) -> None:
        """Check what has not been checked since the log was opened. Raises as `read`."""
        for segment in list(self._segments):
            if not segment.checked.covers(0, segment.size_bytes):
                await self.run_check(
                    RangeCheck.of(segment, 0, segment.size_bytes, segment.base_offset)
                )

    def _read_error(self, file: PooledFile, error: Exception) -> Exception:
        if isinstance(error, CorruptBatchError):
            error = CorruptBatchError(f"{file.path}: {error}")
        return self._errors.translate("read", error)

    def _slice(
        self, start_offset: int, *, end_offset: int | None, max_bytes: int, min_one_batch: bool
    ) -> FileSlice | None:
        """Locate the bytes that `read` would return; None if there are none.

        Where the indexes of a segment are wrong, or it is damaged, its `check` will not pass.
        """
        log = self._log
        log_end_offset = log.log_end_offset
        if not log.log_start_offset <= start_offset <= log_end_offset:
            raise KafkaError(
                ErrorCode.offset_out_of_range,
                f"offset {start_offset} is outside "
                f"[{log.log_start_offset}, {log_end_offset}] of {log.name}",
            )
        health = self._environment.health
        if log.is_closed or health.failure is not None:
            log.check_open()
            health.check()
        if end_offset is None:
            end_offset = log_end_offset
        if start_offset >= min(end_offset, log_end_offset):
            return None
        active = self._segments.active
        is_tail = start_offset >= active.base_offset
        if not is_tail and start_offset < log.local_start_offset:
            raise KafkaError(ErrorCode.offset_moved_to_tiered_storage)
        for segment in (active,) if is_tail else self._segments.from_offset(start_offset):
            try:
                found = slice_batches(
                    segment,
                    start_offset,
                    end_offset=end_offset,
                    max_bytes=max_bytes,
                    min_one_batch=min_one_batch,
                )
            except DISK_ERRORS as error:
                if isinstance(error, DamagedOffsetsError | OSError) or segment.is_rebuilt:
                    raise self._read_error(segment.log, error) from error
                return FileSlice.in_doubt(segment)
            if found is not None:
                return found
        return None

    async def check_records(self, batches: bytes) -> None:
        """Read the records of the first of these batches, in a thread.

        Raises:
            KafkaError: CORRUPT_MESSAGE: they cannot be read.
        """
        work = partial(
            check_in_thread, batches, max_decompressed_bytes=self._log.config.max_decompressed_bytes
        )
        try:
            await in_thread(work, self._environment)
        except DISK_ERRORS as error:
            raise self._errors.translate("read", error) from error

    def batches(self, start_offset: int = 0) -> Iterator[RecordBatchView]:
        """Every batch from an offset, or the log's start, to its end as it is now.

        Raises:
            CorruptBatchError: a batch does not hold what its header says.
            OSError: the log cannot be read.
        """
        offset = max(start_offset, self._log.log_start_offset)
        end_offset = self._log.log_end_offset
        while offset < end_offset:
            chunk = self.read(offset, end_offset=end_offset, max_bytes=CHUNK_BYTES)
            if not chunk:  # compaction left nothing up to the end
                return
            for batch in iter_batches(chunk):
                yield batch
                offset = batch.next_offset

    def records(self) -> Iterator[Record]:
        """Every data record, raising as `batches`."""
        max_bytes = self._log.config.max_decompressed_bytes
        for batch in self.batches():
            if not batch.is_control:
                yield from iter_records(batch, max_decompressed_bytes=max_bytes)

    # By time

    async def look_up_timestamp(self, timestamp_ms: int | None) -> TimestampOffset | None:
        """As `find_offset_for_timestamp`, or for None `max_timestamp`; long batches in a thread."""
        start_offset = self._log.log_start_offset
        latest: TimestampOffset | None = None
        while True:
            try:
                if timestamp_ms is None:
                    return _later(latest, self.max_timestamp(start_offset))
                return self.find_offset_for_timestamp(timestamp_ms, start_offset)
            except NeedsThreadError as error:
                batch = error.batch
            wanted_ms = batch.max_timestamp_ms if timestamp_ms is None else timestamp_ms
            found = await self.find_in_batch(batch, timestamp_ms, start_offset)
            if timestamp_ms is None:
                latest = found = _later(latest, found)
            if found is not None and found.timestamp_ms >= wanted_ms:
                return found
            start_offset = batch.next_offset

    async def find_in_batch(
        self, batch: RecordBatchView, timestamp_ms: int | None, start_offset: int
    ) -> TimestampOffset | None:
        """`find_inline` in a thread. Raises KafkaError if the batch cannot be decoded."""
        work = partial(
            find_in_thread,
            batch,
            timestamp_ms,
            start_offset,
            max_decompressed_bytes=self._log.config.max_decompressed_bytes,
        )
        try:
            return await in_thread(work, self._environment)
        except DISK_ERRORS as error:
            raise self._errors.translate("look up a timestamp in", error) from error

    def find_offset_for_timestamp(
        self, timestamp_ms: int, start_offset: int = 0
    ) -> TimestampOffset | None:
        """The first record with that timestamp or a later one; None if there is none.

        Raises:
            KafkaError: CORRUPT_MESSAGE if the batch in question cannot be decoded.
            NeedsThreadError: it is too large to be decoded on the event loop.
        """
        self._log.check_open()
        try:
            return _find_first_at(
                self._segments,
                timestamp_ms,
                log_start_offset=max(start_offset, self._log.log_start_offset),
                max_decompressed_bytes=self._log.config.max_decompressed_bytes,
            )
        except DISK_ERRORS as error:
            raise self._errors.translate("look up a timestamp in", error) from error

    def max_timestamp(self, start_offset: int = 0) -> TimestampOffset | None:
        """The first record with the largest timestamp of all; None if no record has one.

        Raises as `find_offset_for_timestamp`.
        """
        self._log.check_open()
        try:
            return _find_latest(
                self._segments,
                log_start_offset=max(start_offset, self._log.log_start_offset),
                max_decompressed_bytes=self._log.config.max_decompressed_bytes,
            )
        except DISK_ERRORS as error:
            raise self._errors.translate("look up a timestamp in", error) from error

    # Aborted transactions

    def aborted_transactions(self, start_offset: int, end_offset: int) -> list[AbortedTransaction]:
        """Every aborted transaction that overlaps [start, end), in the order of the markers.

        Open transactions are undecided, so the result is complete only if the range ends at or
        before the last stable offset.

        Raises:
            KafkaError: CORRUPT_MESSAGE for a damaged log file.
            StorageError: disk I/O failed.
        """
        aborted: list[AbortedTransaction] = []
        active = self._segments.active
        if start_offset >= active.base_offset and not active.transactions.has_any:
            return aborted
        try:
            for segment in self._segments.from_offset(start_offset):
                if segment.transactions.has_any:
                    index = self.transaction_index(segment)
                    found, is_all = index.overlapping(start_offset, end_offset)
                    aborted += found
                    if is_all:
                        break
        except DISK_ERRORS as error:
            raise self._errors.translate("find aborted transactions in", error) from error
        return aborted

    def load_transactions(self, missing: Collection[int] = ()) -> None:
        """Load the active segment's transaction index for appending; once, at startup.

        `missing`: base offsets of segments whose index is gone; it is rebuilt.
        Raises OSError, or CorruptBatchError for a damaged log file.
        """
        for segment in self._segments:
            is_needed = segment is self._segments.active or segment.base_offset in missing
            if is_needed and segment.transactions.has_any:
                self.transaction_index(segment)

    def transaction_index(self, segment: LogSegment) -> TransactionIndex:
        """Load the transaction index of a segment that has one; rebuild it if it is corrupt."""
        transactions = segment.transactions
        if segment.is_sealed:
            self._environment.indexes.touch(segment)
        if transactions.index is None:
            try:
                transactions.index = _read_transaction_index(segment)
            except CorruptIndexError as error:
                logger.warning("storage.txnindex: %s is rebuilt: %s", transactions.path, error)
                index = rebuild_transactions(self._log.snapshots, self._segments, segment)
                transactions.replace(index)
                return index
        assert transactions.index is not None
        return transactions.index


def _later(first: TimestampOffset | None, other: TimestampOffset | None) -> TimestampOffset | None:
    """The record with the larger timestamp; `first` if they are the same."""
    if first is None or (other is not None and other.timestamp_ms > first.timestamp_ms):
        return other
    return first


def _find_first_at(
    segments: Iterable[LogSegment],
    timestamp_ms: int,
    *,
    log_start_offset: int,
    max_decompressed_bytes: int,
) -> TimestampOffset | None:
    """The first record, by offset, with a timestamp of `timestamp_ms` or more.

    Raises:
        NeedsThreadError: the batch in question has to be read in a thread.
        CorruptBatchError, DecompressedTooLargeError: the batch in question cannot be decoded.
    """
    for segment in segments:
        largest = segment.largest_timestamp()
        if largest is None or largest[0] < timestamp_ms or segment.next_offset <= log_start_offset:
            continue
        start_offset = max(_start_offset(segment, timestamp_ms), log_start_offset)
        found = _find_in_segment(
            segment, timestamp_ms, start_offset, log_start_offset, max_decompressed_bytes
        )
        if found is not None:
            return found
    return None


def _start_offset(segment: LogSegment, timestamp_ms: int) -> int:
    """An offset before which every timestamp is less than `timestamp_ms`."""
    entry = segment.indexes().times.entry_before(timestamp_ms)
    if entry is not None and not segment.has_time(*entry):
        segment.rebuild_wrong_indexes()
        entry = segment.indexes().times.entry_before(timestamp_ms)
    return segment.base_offset if entry is None else entry[1]


def _find_in_segment(
    segment: LogSegment,
    timestamp_ms: int,
    start_offset: int,
    log_start_offset: int,
    max_decompressed_bytes: int,
) -> TimestampOffset | None:
    first = find_batch(segment, start_offset)
    if first is None:
        return None
    for located in verified_batches(segment, first.position):
        if located.header.max_timestamp_ms < timestamp_ms:
            continue
        found = _find_in_batch(
            segment, located, timestamp_ms, log_start_offset, max_decompressed_bytes
        )
        if found is not None:
            return found
    return None


def _find_in_batch(
    segment: LogSegment,
    located: Located,
    timestamp_ms: int | None,
    log_start_offset: int,
    max_decompressed_bytes: int,
) -> TimestampOffset | None:
    return find_inline(
        read_batch(segment.log, located),
        timestamp_ms,
        log_start_offset,
        max_decompressed_bytes=max_decompressed_bytes,
    )


def _find_latest(
    segments: Iterable[LogSegment], *, log_start_offset: int, max_decompressed_bytes: int
) -> TimestampOffset | None:
    """The first record that carries the largest timestamp of all (ListOffsets' -3).

    Raises as `_find_first_at`.
    """
    readable = [segment for segment in segments if segment.next_offset > log_start_offset]
    cut = _cut_batch(readable[0], log_start_offset) if readable else None
    start_offset = log_start_offset if cut is None else cut.header.next_offset
    latest_ms = NO_TIMESTAMP
    latest = None
    for segment in readable:
        largest_ms = _largest_from(segment, start_offset)
        if largest_ms > latest_ms:
            latest_ms = largest_ms
            latest = segment
    found = None
    if cut is not None and cut.header.max_timestamp_ms >= latest_ms:
        found = _find_in_batch(readable[0], cut, None, log_start_offset, max_decompressed_bytes)
    if latest is None or (found is not None and found.timestamp_ms >= latest_ms):
        return found
    return _find_first_at(
        [latest],
        latest_ms,
        log_start_offset=start_offset,
        max_decompressed_bytes=max_decompressed_bytes,
    )


def _cut_batch(segment: LogSegment, log_start_offset: int) -> Located | None:
    """The batch that straddles the log start offset; None if there is none."""
    if segment.base_offset >= log_start_offset:
        return None
    first = find_batch(segment, log_start_offset)
    return first if first is not None and first.header.base_offset < log_start_offset else None


def _largest_from(segment: LogSegment, start_offset: int) -> int:
    """The largest timestamp of the batches from `start_offset` on; NO_TIMESTAMP if none has one."""
    largest = segment.largest_timestamp()
    if largest is None:
        return NO_TIMESTAMP
    if largest[1] >= start_offset:
        return largest[0]
    first = find_batch(segment, start_offset)
    if first is None:
        return NO_TIMESTAMP
    return max(located.header.max_timestamp_ms for located in segment.headers(first.position))


def _read_transaction_index(segment: LogSegment) -> TransactionIndex:
    """Read the transaction index and verify each entry against the log.

    Raises CorruptIndexError, or CorruptBatchError for a damaged log file.
    """
    index = segment.transactions.read(
        base_offset=segment.base_offset, next_offset=segment.next_offset
    )
    for entry in index:
        _check_marker(segment, entry)
        if entry.first_offset >= segment.base_offset:
            _check_first(segment, entry)
    return index


def _check_marker(segment: LogSegment, entry: AbortedTransaction) -> None:
    """Verify an entry's marker. If the marker is damaged, trust the entry as the only evidence."""
    try:
        if _has_marker(segment, entry):
            return
    except CorruptBatchError:
        if segment.is_rebuilt:
            raise
    if not segment.is_rebuilt:
        segment.rebuild_wrong_indexes()  # Locates the damage.
    if segment.damage_at(entry.last_offset) is None:
        raise CorruptIndexError(f"no matching abort marker: {entry}")


def _has_marker(segment: LogSegment, entry: AbortedTransaction) -> bool:
    located = find_batch(segment, entry.last_offset)
    if located is None or not located.header.is_control:
        return False
    batch = read_batch(segment.log, located)
    marker = read_end_marker(batch)
    is_it = (batch.last_offset, batch.producer_id) == (entry.last_offset, entry.producer_id)
    return is_it and marker is not None and marker.type is ControlType.ABORT


def _check_first(segment: LogSegment, entry: AbortedTransaction) -> None:
    """Verify that the transaction starts at `first_offset`, unless that was compacted away."""
    located = find_batch(segment, entry.first_offset)
    if located is None:
        return  # All that follows in the segment is damaged.
    header = located.header
    starts_there = header.base_offset == entry.first_offset
    if header.base_offset < entry.first_offset or (
        starts_there and not (header.is_transactional and header.producer_id == entry.producer_id)
    ):
        raise CorruptIndexError(f"no such records: {entry}")
