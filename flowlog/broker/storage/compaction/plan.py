"""Log compaction: decides which part of a log to clean, if it is worth it, and builds the job.

A segment is *sealed* once a newer one takes the appends.

Source: LogCleanerManager.cleanableOffsets and LogToClean in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from flowlog.broker.storage.compaction.job import CleaningJob, SegmentInput
from flowlog.broker.storage.files.environment import DISK_ERRORS
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.storage.segment.damage import DamagedOffsetsError
from flowlog.broker.storage.segment.segment import LogSegment
from flowlog.broker.storage.segment_policy import NOT_HELD


@dataclass(frozen=True, slots=True)
class DirtyRange:
    """The offsets [first_dirty, first_uncleanable), which have not been cleaned yet and may be."""

    first_dirty_offset: int
    first_uncleanable_offset: int
    clean_bytes: int
    dirty_bytes: int
    is_overdue: bool
    """Part of the range has been dirty for longer than `max.compaction.lag.ms`."""

    @property
    def ratio(self) -> float:
        """The dirty part of the bytes that a cleaning would read, 0 to 1."""
        return self.dirty_bytes / max(1, self.clean_bytes + self.dirty_bytes)


def find_dirty(
    log: PartitionLog, end_offset: int, now_ms: int, *, held_from: int = NOT_HELD
) -> DirtyRange | None:
    """The cleanable range below `end_offset`, the last stable offset; None if empty.

    It ends before the segment that has `held_from`, unless `max.compaction.lag.ms` has passed there.

    Raises:
        KafkaError: CORRUPT_MESSAGE; a log with damage is not cleaned.
        StorageError: disk I/O failed.
    """
    if log.is_closed or log.environment.health.failure is not None:
        return None
    sealed = log.segments.sealed()
    for segment in sealed:
        if segment.damaged:  # The next value of a key, or its tombstone, may have been there.
            error = DamagedOffsetsError(segment.damaged[0])
            raise log.errors.translate("compact", error) from error
    try:
        facts = [_facts(segment) for segment in sealed]
    except DISK_ERRORS as error:
        raise log.errors.translate("look at", error) from error
    for sealed_facts in facts:
        is_held = sealed_facts.next_offset > held_from
        if is_held and not _is_overdue(sealed_facts.first_written_ms, log.config, now_ms):
            if sealed_facts.base_offset <= log.cleaned_to:
                return None
            end_offset = min(end_offset, sealed_facts.base_offset)
            break
    return _dirty_range(
        facts, cleaned_to=log.cleaned_to, end_offset=end_offset, config=log.config, now_ms=now_ms
    )


def roll_if_overdue(log: PartitionLog, now_ms: int) -> None:
    """Seal the active segment once it has waited for `max.compaction.lag.ms`, even in a quiet log.

    Raises:
        StorageError, KafkaError: disk I/O failed.
    """
    active = log.segments.active
    if log.is_closed or log.failure is not None or not active.size_bytes:
        return
    if _is_overdue(active.first_written_ms, log.config, now_ms):
        try:
            log.roll()
        except DISK_ERRORS as error:
            raise log.errors.translate("roll", error) from error


def _is_overdue(first_written_ms: int, config: LogConfig, now_ms: int) -> bool:
    """Records' timestamps do not count: one that is far ahead would put an erasure off."""
    return now_ms - first_written_ms > config.max_compaction_lag_ms


def is_due(dirty: DirtyRange, config: LogConfig) -> bool:
    """Whether a cleaning is due by the ratio or by the lag."""
    return dirty.is_overdue or dirty.ratio >= config.min_cleanable_dirty_ratio


def plan_cleaning(
    log: PartitionLog,
    dirty: DirtyRange,
    *,
    now_ms: int,
    map_bytes: int,
    bytes_per_second: int,
    keeps_expired: bool = False,
    markers_kept_ms: int | None = None,
) -> CleaningJob:
    """Build the cleaner's job. The log must be flushed to the end of the dirty range and the
    recovery point checkpointed: recovery treats a gap above that point as data loss.
    """
    end_offset = dirty.first_uncleanable_offset
    assert log.recovery_point >= end_offset, (log, end_offset)
    config = log.config
    segments = tuple(
        SegmentInput(segment.base_offset, segment.next_offset, segment.size_bytes)
        for segment in log.segments.sealed()
        if segment.next_offset <= log.recovery_point
    )
    # Cover whole segments: batches past the dirty range are copied with their index entries.
    copied_to = segments[-1].next_offset if segments else 0
    aborted = log.reader.aborted_transactions(log.segments[0].base_offset, copied_to)
    return CleaningJob(
        directory=log.directory,
        segments=segments,
        first_dirty_offset=dirty.first_dirty_offset,
        first_uncleanable_offset=end_offset,
        now_ms=now_ms,
        delete_retention_ms=config.delete_retention_ms,
        segment_bytes=config.segment_bytes,
        segment_index_bytes=config.segment_index_bytes,
        index_interval_bytes=config.index_interval_bytes,
        max_decompressed_bytes=config.max_decompressed_bytes,
        map_bytes=map_bytes,
        aborted=tuple(aborted),
        last_offsets=frozenset(
            entry.last_offset for entry in log.producers if entry.last_offset >= 0
        ),
        markers_only=frozenset(
            (entry.producer_id, entry.epoch) for entry in log.producers if entry.last_offset < 0
        ),
        bytes_per_second=bytes_per_second,
        keeps_expired=keeps_expired,
        markers_kept_ms=markers_kept_ms,
    )


@dataclass(frozen=True, slots=True)
class SegmentFacts:
    """The offsets, size and times of a sealed segment, for planning its compaction."""

    base_offset: int
    next_offset: int
    size_bytes: int
    first_written_ms: int
    retained_from_ms: int
    """The later of its records' largest timestamp and the time of its last write."""


def _facts(segment: LogSegment) -> SegmentFacts:
    largest = segment.largest_timestamp() if segment.size_bytes else None
    return SegmentFacts(
        segment.base_offset,
        segment.next_offset,
        segment.size_bytes,
        first_written_ms=segment.first_written_ms,
        retained_from_ms=max(largest[0] if largest else 0, segment.modified_ms),
    )


def _dirty_range(
    segments: Sequence[SegmentFacts],
    *,
    cleaned_to: int,
    end_offset: int,
    config: LogConfig,
    now_ms: int,
) -> DirtyRange | None:
    """The cleanable range of the sealed segments; None if empty.

    Args:
        cleaned_to: where the previous cleaning ended; ignored if outside the log.
        end_offset: exclusive; nothing that is not decided or not replicated is cleaned.
    """
    if not segments:
        return None
    first_offset = segments[0].base_offset
    cleanable = _cleanable(segments, end_offset, config, now_ms)
    if not cleanable:
        return None
    uncleanable = min(cleanable[-1].next_offset, end_offset)
    first_dirty = cleaned_to if first_offset <= cleaned_to <= uncleanable else first_offset
    dirty = [facts for facts in cleanable if facts.next_offset > first_dirty]
    dirty_bytes = sum(segment.size_bytes for segment in dirty)
    if first_dirty >= uncleanable or not dirty_bytes:
        return None
    earliest_ms = min(segment.first_written_ms for segment in dirty)
    return DirtyRange(
        first_dirty_offset=first_dirty,
        first_uncleanable_offset=uncleanable,
        clean_bytes=sum(
            facts.size_bytes for facts in cleanable if facts.next_offset <= first_dirty
        ),
        dirty_bytes=dirty_bytes,
        is_overdue=_is_overdue(earliest_ms, config, now_ms),
    )


def _cleanable(
    segments: Sequence[SegmentFacts], end_offset: int, config: LogConfig, now_ms: int
) -> list[SegmentFacts]:
    """The leading segments that start below `end_offset` and are past the compaction lag."""
    cleanable = []
    for segment in segments:
        is_young = segment.retained_from_ms > now_ms - config.min_compaction_lag_ms
        if segment.base_offset >= end_offset or (config.min_compaction_lag_ms and is_young):
            break
        cleanable.append(segment)
    return cleanable
