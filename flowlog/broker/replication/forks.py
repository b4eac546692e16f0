"""Replication: finds the first offset at which a follower's records differ from its leader's.

That offset is the *fork*, where the follower must truncate. Replication normally assumes that
records with the same offset and leader epoch are equal. They may not be if a leader epoch was used
twice because the metadata went back in time, as after a disk snapshot was restored. So this module
compares the batches' checksums.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

from kio.schema.errors import ErrorCode

from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.errors import KafkaError
from flowlog.records.batch import HEADER_BYTES, CorruptBatchError, RecordBatchView
from flowlog.wire.fetch import FetchPartitionResult

FetchAt = Callable[[RecordBatchView], Awaitable[FetchPartitionResult]]
"""Asks the leader for its batch at the offset and in the epoch of this one."""

_NOT_COMPARABLE = (
    ErrorCode.offset_out_of_range,
    ErrorCode.offset_moved_to_tiered_storage,
    ErrorCode.corrupt_message,
)


async def find_fork(log: PartitionLog, fetch_at: FetchAt) -> int | None:
    """The first offset at which `log` differs, if its last batch does.

    A tail that the epochs show to diverge is left to the next fetch. Raises KafkaError or OSError.
    """
    last = _batch_at(log, log.log_end_offset - 1)
    if last is None:
        return None
    other = _comparable(last, await fetch_at(last))
    if other is None or other.leader_epoch != last.leader_epoch or not _differ(last, other):
        return None
    low = log.local_start_offset
    high = last.base_offset
    while low < high:
        middle = (low + high) // 2
        own = _batch_at(log, middle)
        if own is None or own.base_offset >= high:  # In doubt, more is set aside.
            high = middle
            continue
        row = await fetch_at(own)
        other = _comparable(own, row)
        if row.diverging_epoch is not None or (other is not None and _differ(own, other)):
            high = own.base_offset
        else:
            low = own.next_offset
    return high


def _batch_at(log: PartitionLog, offset: int) -> RecordBatchView | None:
    """The first batch that reaches to `offset`; None if there is none, or it is damaged."""
    with suppress(KafkaError, CorruptBatchError):
        if data := log.reader.read(offset, max_bytes=0):
            return RecordBatchView(data)
    return None


def _comparable(own: RecordBatchView, row: FetchPartitionResult) -> RecordBatchView | None:
    """The leader's batch, unless one of the two was deleted, compacted or damaged."""
    if row.error_code in _NOT_COMPARABLE:
        return None
    if row.error_code:
        raise KafkaError(ErrorCode(row.error_code))
    if not isinstance(row.records, bytes | memoryview) or len(row.records) < HEADER_BYTES:
        return None
    other = RecordBatchView(row.records)
    is_there = other.base_offset <= own.last_offset
    return other if is_there and is_as_written(own) and is_as_written(other) else None


def _differ(own: RecordBatchView, other: RecordBatchView) -> bool:
    return (own.base_offset, own.crc) != (other.base_offset, other.crc)


def is_as_written(batch: RecordBatchView) -> bool:
    """Whether compaction and salvage have left it alone."""
    return batch.record_count == batch.last_offset_delta + 1 and not batch.has_delete_horizon
