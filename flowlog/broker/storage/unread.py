"""Consumer lag: finds how many records wait in a log from an offset on, and since when.

Transaction markers and aborted records do not wait. Records of an open transaction do. Only batch
headers are read, and only a bounded number: every offset after those counts as a record. So does
every offset from one in remote storage on.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from anyio.lowlevel import checkpoint

from flowlog.broker.storage.files.environment import DISK_ERRORS
from flowlog.broker.storage.segment.aborted_transactions import AbortedTransaction
from flowlog.broker.storage.segment.lookup import find_batch
from flowlog.records.batch import RecordBatchView, iter_batches
from flowlog.wire.unread import Unread

from .append_times import AppendTime
from .partition_log import PartitionLog

HEADERS_AT_ONCE: Final = 100
"""Also how far records are counted exactly."""
SLICES_MAX: Final = 100
"""How far a run of markers and aborted batches is skipped."""


NOTHING: Final = Unread(0, 0, False)


async def unread_in(log: PartitionLog, offset: int, *, end_offset: int, now_ms: int) -> Unread:
    """The records from `offset` up to `end_offset`, the high watermark.

    Raises:
        KafkaError: the log is closed, or CORRUPT_MESSAGE.
        StorageError: disk I/O failed.
    """
    for _ in range(SLICES_MAX):
        offset = max(offset, log.log_start_offset)
        if offset >= end_offset:
            return NOTHING
        if offset < log.local_start_offset:
            break
        headers = _next_headers(log, offset, end_offset)
        if not headers:
            return NOTHING  # Compaction left nothing.
        read_to = min(headers[-1].next_offset, end_offset)
        if waiting := _waiting(log, headers):
            count = sum(
                min(batch.record_count, batch.next_offset - max(batch.base_offset, offset))
                for batch in waiting
            )
            first = waiting[0]
            appended = (
                AppendTime(first.max_timestamp_ms, False)
                if first.is_log_append_time
                else log.append_times.time_of(max(first.base_offset, offset))
            )
            return _unread(count + end_offset - read_to, appended, now_ms)
        offset = read_to
        await checkpoint()  # requests go first
    if offset >= end_offset:
        return NOTHING
    return _unread(end_offset - offset, log.append_times.time_of(offset), now_ms)


def _unread(count: int, appended: AppendTime | None, now_ms: int) -> Unread:
    if appended is None:
        return Unread(count, 0, True)
    return Unread(count, max(0, now_ms - appended.time_ms), appended.is_late)


def _next_headers(log: PartitionLog, offset: int, end_offset: int) -> list[RecordBatchView]:
    """The next slice of headers. Without transactions, the first batch with records is enough."""
    log.check_open()
    headers = []
    try:
        for header in islice(_headers_from(log, offset), HEADERS_AT_ONCE):
            if header.base_offset >= end_offset:
                break
            headers.append(header)
            is_plain = header.record_count and not header.is_transactional
            if is_plain and len(headers) == 1 and not _may_have_markers(log):
                break
    except DISK_ERRORS as error:
        raise log.errors.translate("read", error) from error
    return headers


def _may_have_markers(log: PartitionLog) -> bool:
    producers = log.producers
    return len(producers) > HEADERS_AT_ONCE or any(
        producer.coordinator_epoch >= 0 for producer in producers
    )


def _headers_from(log: PartitionLog, offset: int) -> Iterator[RecordBatchView]:
    for segment in log.segments.from_offset(offset):
        if segment.size_bytes and (first := find_batch(segment, offset)) is not None:
            for located in segment.headers(first.position):
                yield located.header


def _waiting(log: PartitionLog, headers: list[RecordBatchView]) -> list[RecordBatchView]:
    """The batches with records that are not aborted."""
    batches = [header for header in headers if header.record_count and not header.is_control]
    if not any(header.is_transactional for header in batches):
        return batches
    aborted = log.reader.aborted_transactions(batches[0].base_offset, batches[-1].next_offset)
    return [batch for batch in batches if not _is_aborted(batch, aborted)]


def first_waiting(records: bytes, aborted: Sequence[AbortedTransaction]) -> int | None:
    """The offset of the first of these batches with records that are not aborted."""
    for batch in iter_batches(records):
        if batch.record_count and not batch.is_control and not _is_aborted(batch, aborted):
            return batch.base_offset
    return None


def _is_aborted(batch: RecordBatchView, aborted: Sequence[AbortedTransaction]) -> bool:
    return batch.is_transactional and any(
        abort.producer_id == batch.producer_id
        and abort.first_offset <= batch.base_offset <= abort.last_offset
        for abort in aborted
    )
