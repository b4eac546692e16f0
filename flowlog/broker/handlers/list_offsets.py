"""ListOffsets (API key 2): find the offset for a timestamp, or for a special timestamp.

Versions 1-11. v2 adds the isolation level, v4 the leader epoch used for fencing (KIP-320), v5 the
error OFFSET_NOT_AVAILABLE, v7 the max timestamp (KIP-734). v8, v9 and v11 add tiered storage
queries (KIP-405). Nothing is tiered here, so the earliest local offset is the log start offset.
From v6 on, a tagged field of flowlog's own asks for a consumer's lag: see `wire/unread.py`.
Source: ListOffsetsRequest.json in apache/kafka.
"""

from __future__ import annotations

from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.context import RequestContext, Services
from flowlog.broker.replication.partition import Partition
from flowlog.broker.storage.unread import unread_in
from flowlog.errors import KafkaError
from flowlog.wire import messages
from flowlog.wire.unread import Unread

API_KEY: Final = 2
VERSIONS: Final = (1, 11)

LATEST: Final = -1
EARLIEST: Final = -2
MAX_TIMESTAMP: Final = -3
EARLIEST_LOCAL: Final = -4
UNKNOWN: Final = -1
NEVER: Final = 2**15

SPECIAL_SINCE: Final = {EARLIEST: 1, LATEST: 1, MAX_TIMESTAMP: 7, EARLIEST_LOCAL: 8, -5: 9, -6: 11}
"""The first version of each special timestamp; -5 and -6 are for tiered storage."""

Found = tuple[int, int, int]  # offset, timestamp in milliseconds, leader epoch; -1 for unknown


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.list_offsets
    topics = []
    for topic in request.topics:
        rows = [await _row(topic.name, query, request, context) for query in topic.partitions]
        topics.append(m.ListOffsetsTopicResponse(name=topic.name, partitions=tuple(rows)))
    return m.ListOffsetsResponse(topics=tuple(topics))


async def _row(topic: str, query: Any, request: Any, context: RequestContext) -> Any:
    row = messages.list_offsets.ListOffsetsPartitionResponse(
        partition_index=query.partition_index,
        offset=UNKNOWN,
        timestamp=UNKNOWN,
        leader_epoch=UNKNOWN,
    )
    try:
        if query.timestamp < 0 and context.version < SPECIAL_SINCE.get(query.timestamp, NEVER):
            raise KafkaError(ErrorCode.unsupported_version)
        partition = context.services.partitions.find(topic, query.partition_index)
        partition.check_leader_epoch(query.current_leader_epoch)
        if (
            query.timestamp == LATEST and request.replica_id >= 0
        ):  # A follower copies the whole log.
            found = partition.log.log_end_offset, UNKNOWN, partition.leader_epoch
        else:
            found = await find_offset(partition, query.timestamp, request.isolation_level)
        if query.unread_from >= 0:
            unread = await unread_from(partition, query.unread_from, context.services)
            row.unread_count, row.waited_ms, row.is_lower_bound = unread
            row.unread_from = query.unread_from
            row.log_start_offset = partition.log.log_start_offset
    except KafkaError as error:  # partitions fail independently
        row.error_code = error.error_code
        if error.error_code is ErrorCode.offset_not_available and context.version < 5:
            row.error_code = ErrorCode.leader_not_available
    else:
        row.offset, row.timestamp, row.leader_epoch = found
    return row


async def unread_from(partition: Partition, offset: int, services: Services) -> Unread:
    """The committed records from `offset` on. Raises KafkaError."""
    partition.check_knows_committed()
    end_offset, now_ms = partition.high_watermark, services.clock.now_ms()
    return await unread_in(partition.log, offset, end_offset=end_offset, now_ms=now_ms)


async def find_offset(partition: Partition, timestamp_ms: int, isolation_level: int) -> Found:
    """Find the first readable record at or after `timestamp_ms`, or resolve a special timestamp."""
    log = partition.log
    end_offset = partition.readable_end(isolation_level)
    if timestamp_ms == LATEST:
        partition.check_knows_committed()
        return end_offset, UNKNOWN, partition.leader_epoch
    if timestamp_ms in (EARLIEST, EARLIEST_LOCAL):
        start = log.log_start_offset
        return start, UNKNOWN, log.epochs.epoch_for_offset(start)
    if timestamp_ms == MAX_TIMESTAMP:
        found = await log.reader.look_up_timestamp(None)
    elif timestamp_ms < 0:
        found = None  # there is no tiered storage
    else:
        found = await log.reader.look_up_timestamp(timestamp_ms)
    if found is None or found.offset >= end_offset:
        partition.check_knows_committed()
        return UNKNOWN, UNKNOWN, UNKNOWN
    return found.offset, found.timestamp_ms, found.leader_epoch
