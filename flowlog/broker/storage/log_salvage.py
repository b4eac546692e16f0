"""Finding damage in a partition log, and removing it permanently at an operator's request."""

from __future__ import annotations

from flowlog.broker.storage.compaction.cleaning import CleanedSegment
from flowlog.broker.storage.compaction.job import CleanedGroup
from flowlog.broker.storage.compaction.swap import swap_in
from flowlog.broker.storage.files.environment import DISK_ERRORS
from flowlog.broker.storage.files.file_system import copy_bytes
from flowlog.broker.storage.files.names import CUT
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.storage.segment.aborted_transactions import AbortedTransaction
from flowlog.broker.storage.segment.batch_scan import read_batch
from flowlog.broker.storage.segment.damage import DamagedRange
from flowlog.broker.storage.segment.segment import LogSegment
from flowlog.records.batch import (
    BATCH_LENGTH_MIN,
    HEADER,
    MAGIC,
    NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID,
    NO_SEQUENCE,
    NO_TIMESTAMP,
    RecordBatchView,
)
from flowlog.records.builder import seal
from flowlog.records.markers import ControlType, EndTransactionMarker, build_end_marker
from flowlog.records.rewriting import assign_offset


def find_damage(log: PartitionLog) -> list[DamagedRange]:
    """Scan the whole log and return its damaged ranges in order. Raises StorageError."""
    found = []
    try:
        for segment in log.segments:
            if not segment.checked.covers(0, segment.size_bytes):
                segment.rebuild_indexes()
            found += segment.damaged
    except DISK_ERRORS as error:
        raise log.errors.translate("look for damage in", error) from error
    return found


def remove_damage(log: PartitionLog) -> list[DamagedRange]:
    """Rewrite damaged segments with only their valid batches; return the lost ranges in order.

    Readers pass over the lost offsets from now on, as over those that compaction took away. The
    damaged bytes are kept beside the log, in `.cut` files. A crash leaves the old segment or the
    new one, whole. Raises StorageError.
    """
    damaged = find_damage(log)
    if not damaged:
        return []
    if log.segments.active.damaged:
        log.roll()
    log.flush()
    log.before_truncation(log)  # Above the recovery point a gap counts as a loss.
    try:
        for segment in list(log.segments):
            if segment.damaged:
                swap_in(log, _without_damage(log, segment))
    except DISK_ERRORS as error:
        raise log.errors.translate("salvage", error) from error
    return damaged


def _without_damage(log: PartitionLog, segment: LogSegment) -> CleanedGroup:
    files = log.environment.files
    for damage in segment.damaged:
        if damage.position < damage.end:
            path = f"{segment.log.path}.{damage.position}{CUT}"
            copy_bytes(files, segment.log, path, damage.position, damage.end)
    aborted = [
        entry
        for entry in log.reader.aborted_transactions(segment.base_offset, segment.next_offset)
        if entry.last_offset < segment.next_offset
    ]
    new = CleanedSegment(
        files,
        log.directory,
        segment.base_offset,
        index_interval_bytes=log.config.index_interval_bytes,
    )
    try:
        _copy_good(log, segment, new, aborted)
        aborted_count = new.finish(aborted)
    except BaseException:
        new.abandon()
        raise
    return CleanedGroup(
        replaced=(segment.base_offset,),
        size_bytes=new.size_bytes,
        size_before_bytes=segment.size_bytes,
        aborted_count=aborted_count,
        cleaned_end_offset=log.cleaned_to,
    )


def _copy_good(
    log: PartitionLog,
    segment: LogSegment,
    new: CleanedSegment,
    aborted: list[AbortedTransaction],
) -> None:
    """Copy the good batches, and put empty ones in the place of what was lost.

    A lost abort marker is rewritten, or the transaction's records would count as committed.
    """
    producer_epochs: dict[int, int] = {}
    leader_epoch = log.epochs.epoch_for_offset(segment.base_offset)
    damaged = list(segment.damaged)

    def replace_lost(before: int) -> None:
        while damaged and damaged[0].start_offset < before:
            start, end = damaged.pop(0)[2:]
            for entry in aborted:
                if start <= entry.last_offset < end:
                    if start < entry.last_offset:
                        new.append(_empty_batch(start, entry.last_offset, leader_epoch))
                    epoch = producer_epochs.get(entry.producer_id, 0)
                    new.append(
                        _abort_marker(entry, epoch, leader_epoch, timestamp_ms=log.last_used_ms)
                    )
                    start = entry.last_offset + 1
            if start < end:
                new.append(_empty_batch(start, end, leader_epoch))

    for located in segment.headers(0):
        batch = read_batch(segment.log, located)
        replace_lost(batch.base_offset)
        new.append(batch.encoded)
        producer_epochs[batch.producer_id] = batch.producer_epoch
        leader_epoch = batch.leader_epoch
    replace_lost(segment.next_offset)


def _abort_marker(
    entry: AbortedTransaction, producer_epoch: int, leader_epoch: int, *, timestamp_ms: int
) -> bytes:
    batch = build_end_marker(
        EndTransactionMarker(ControlType.ABORT, 0),
        producer_id=entry.producer_id,
        producer_epoch=producer_epoch,
        timestamp_ms=timestamp_ms,
    )
    buffers = assign_offset(
        RecordBatchView(batch), base_offset=entry.last_offset, leader_epoch=leader_epoch
    )
    return b"".join(buffers)


def _empty_batch(start_offset: int, end_offset: int, leader_epoch: int) -> bytes:
    """A batch without records over `[start_offset, end_offset)`, as compaction leaves them."""
    encoded = bytearray(
        HEADER.pack(
            start_offset,
            BATCH_LENGTH_MIN,
            leader_epoch,
            MAGIC,
            0,
            0,
            end_offset - start_offset - 1,
            NO_TIMESTAMP,
            NO_TIMESTAMP,
            NO_PRODUCER_ID,
            NO_PRODUCER_EPOCH,
            NO_SEQUENCE,
            0,
        )
    )
    seal(encoded)
    return bytes(encoded)
