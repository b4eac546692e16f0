"""Decides when to roll a log's active segment, and which segments retention deletes.

Pure, except that a segment may load its indexes or first timestamp when `must_roll` asks for them.
"""

from __future__ import annotations

import enum
import zlib
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from flowlog.broker.storage.segment.index import OFFSET_ENTRY_BYTES, TIME_ENTRY
from flowlog.broker.storage.segment.segment import LogSegment

from .log_config import UNLIMITED, LogConfig

NOT_HELD: Final = UNLIMITED
"""The first held offset of a log that no group holds."""


def must_roll(
    segment: LogSegment,
    config: LogConfig,
    *,
    incoming_bytes: int,
    last_offset: int,
    max_timestamp_ms: int,
    now_ms: int,
) -> bool:
    """Whether the batch has to go into a new segment. An empty segment takes any batch.

    Age counts from the first batch's timestamp to that of the incoming one, so that replayed old
    data rolls by its own timestamps. It also counts by the broker's clock: a segment that keeps
    getting records with the same old timestamp would otherwise never expire.

    Source: LogSegment.shouldRoll in apache/kafka, storage.
    """
    if not segment.size_bytes:
        return False
    if segment.size_bytes + incoming_bytes > config.segment_bytes:
        return True
    first_ms = segment.first_timestamp_ms
    if first_ms is None:
        first_ms = segment.first_batch_timestamp()
    if first_ms is not None and first_ms >= 0:
        reference_ms = max_timestamp_ms if max_timestamp_ms >= 0 else now_ms
        age_ms = max(reference_ms - first_ms, now_ms - max(first_ms, segment.first_written_ms))
        left_ms = config.segment_ms - age_ms
        if left_ms < config.max_jitter_ms and left_ms < _jitter_ms(segment, config):
            return True
    offset_index, time_index = segment.indexes()
    return (
        (len(offset_index.offsets) + 1) * OFFSET_ENTRY_BYTES > config.segment_index_bytes
        or (len(time_index.offsets) + 2) * TIME_ENTRY.size > config.segment_index_bytes
        or not segment.has_room_for(last_offset)
    )


def _jitter_ms(segment: LogSegment, config: LogConfig) -> int:
    """A hash stands in for a random number, so a segment keeps its jitter over a restart."""
    name = f"{segment.directory}/{segment.base_offset}".encode(errors="replace")
    return config.max_jitter_ms * zlib.crc32(name) >> 32


@dataclass(frozen=True, slots=True)
class SegmentFacts:
    """The inputs of a retention decision."""

    end_offset: int
    size_bytes: int
    retained_from_ms: int
    """The later of its records' largest timestamp and the time of its last write."""


class Reason(enum.Enum):
    """Why a segment is deletable, for log messages."""

    LOG_START = "deleted by DeleteRecords"
    SIZE = "beyond retention.bytes"
    AGE = "older than retention.ms"


def deletable(
    segments: Iterable[SegmentFacts],
    config: LogConfig,
    *,
    now_ms: int,
    high_watermark: int,
    log_start_offset: int,
    held_from: int = NOT_HELD,
) -> list[Reason]:
    """Why each segment is deletable, from the oldest on; it stops at the first that is not.

    Nothing that ends above the high watermark is deleted. The last segment may be counted too if it
    has anything: the log rolls first then. No record from `held_from` on is deleted for its age.

    Source: UnifiedLog.deleteOldSegments in apache/kafka.
    """
    facts = list(segments)
    surplus_bytes = _surplus_bytes(facts, config)
    reasons: list[Reason] = []
    for segment in facts:
        if segment.end_offset > high_watermark or not segment.size_bytes:
            break
        if segment.end_offset <= log_start_offset:
            reasons.append(Reason.LOG_START)
        elif surplus_bytes >= segment.size_bytes:
            reasons.append(Reason.SIZE)
        elif segment.end_offset <= held_from and _is_expired(segment, config, now_ms):
            reasons.append(Reason.AGE)
        else:
            break
        surplus_bytes -= segment.size_bytes
    return reasons


def _surplus_bytes(facts: list[SegmentFacts], config: LogConfig) -> int:
    if not config.is_deleted_by_retention or config.retention_bytes < 0:
        return -1
    return sum(segment.size_bytes for segment in facts) - config.retention_bytes


def _is_expired(segment: SegmentFacts, config: LogConfig, now_ms: int) -> bool:
    return (
        config.is_deleted_by_retention
        and config.retention_ms >= 0
        and now_ms - segment.retained_from_ms > config.retention_ms
    )
