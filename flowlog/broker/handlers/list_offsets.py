"""ListOffsets (API key 2): find the offset for a timestamp, or for a special timestamp.

Versions 1-11. v2 adds the isolation level, v4 the leader epoch used for fencing (KIP-320), v5 the
error OFFSET_NOT_AVAILABLE, v7 the max timestamp (KIP-734). v8, v9 and v11 add tiered storage
queries (KIP-405). v10 adds a timeout for them (KIP-1075); they run side by side.
From v6 on, a tagged field of flowlog's own asks for a consumer's lag: see `wire/unread.py`.
Source: ListOffsetsRequest.json in apache/kafka.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

import anyio
from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.context import RequestContext, Services
from flowlog.broker.replication.partition import Partition
from flowlog.broker.storage.unread import first_waiting, unread_in
from flowlog.broker.tiering.reader import (
    RemoteReader,
    RemoteReadError,
    RemoteRecords,
    look_up_timestamp,
)
from flowlog.errors import KafkaError
from flowlog.wire import messages
from flowlog.wire.unread import Unread

API_KEY: Final = 2
VERSIONS: Final = (1, 11)

LATEST: Final = -1
EARLIEST: Final = -2
MAX_TIMESTAMP: Final = -3
EARLIEST_LOCAL: Final = -4
LATEST_TIERED: Final = -5
EARLIEST_PENDING_UPLOAD: Final = -6
UNKNOWN: Final = -1
NEVER: Final = 2**15

SPECIAL_SINCE: Final = {
    EARLIEST: 1,
    LATEST: 1,
    MAX_TIMESTAMP: 7,
    EARLIEST_LOCAL: 8,
    LATEST_TIERED: 9,
    EARLIEST_PENDING_UPLOAD: 11,
}
"""The first version of each special timestamp."""
WITHOUT_STORE: Final = (LATEST, EARLIEST, EARLIEST_LOCAL)
NEAR_OFFSETS: Final = 1_000
NEAR_BYTES: Final = 256 * 1024
"""So close below the local start, a lag leaves out remote markers and aborted records."""

Found = tuple[int, int, int]  # offset, timestamp in milliseconds, leader epoch; -1 for unknown


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.list_offsets
    topics = []
    remote = []
    for topic in request.topics:
        rows = [_unanswered(query) for query in topic.partitions]
        for query, row in zip(topic.partitions, rows, strict=True):
            if _may_need_store(topic.name, query, context.services):
                remote.append((row, topic.name, query))
            else:
                await _answer(row, topic.name, query, request, context)
        topics.append(m.ListOffsetsTopicResponse(name=topic.name, partitions=tuple(rows)))
    if remote:
        await _answer_together(remote, request, context)
    return m.ListOffsetsResponse(topics=tuple(topics))


def _unanswered(query: Any) -> Any:
    return messages.list_offsets.ListOffsetsPartitionResponse(
        partition_index=query.partition_index,
        error_code=ErrorCode.request_timed_out,
        offset=UNKNOWN,
        timestamp=UNKNOWN,
        leader_epoch=UNKNOWN,
    )


def _may_need_store(topic: str, query: Any, services: Services) -> bool:
    if services.tiering is not None and query.timestamp not in WITHOUT_STORE:
        with suppress(KafkaError):
            log = services.partitions.find(topic, query.partition_index).log
            return log.config.remote_storage_enable or log.has_remote_part
    return False


async def _answer_together(
    queries: list[tuple[Any, str, Any]], request: Any, context: RequestContext
) -> None:
    async def answer_some() -> None:
        while queries:
            await _answer(*queries.pop(), request, context)

    config = context.services.config
    timeout_ms = max(request.timeout_ms, 0) or config.integer(
        "remote.list.offsets.request.timeout.ms"
    )
    with anyio.move_on_after(timeout_ms / 1000):
        async with anyio.create_task_group() as tasks:
            for _ in range(min(len(queries), config.integer("remote.log.reader.threads"))):
                tasks.start_soon(answer_some)


async def _answer(row: Any, topic: str, query: Any, request: Any, context: RequestContext) -> None:
    tiering = context.services.tiering
    try:
        if query.timestamp < 0 and context.version < SPECIAL_SINCE.get(query.timestamp, NEVER):
            raise KafkaError(ErrorCode.unsupported_version)
        if context.services.cluster is not None and request.replica_id < 0:
            context.services.cluster.check_knows_ends()
        partition = context.services.partitions.find(topic, query.partition_index)
        partition.check_leader_epoch(query.current_leader_epoch)
        if (
            query.timestamp == LATEST and request.replica_id >= 0
        ):  # A follower copies the whole log.
            found = partition.log.log_end_offset, UNKNOWN, partition.leader_epoch
        else:
            remote = None if tiering is None else tiering.reader
            found = await find_offset(partition, query.timestamp, request.isolation_level, remote)
        if query.unread_from >= 0:
            unread = await unread_from(partition, query.unread_from, context.services)
            row.unread_count, row.waited_ms, row.is_lower_bound = unread
            row.unread_from = query.unread_from
            row.log_start_offset = partition.log.log_start_offset
    except KafkaError as error:  # partitions fail independently
        row.error_code = error.error_code
        if error.error_code is ErrorCode.offset_not_available and context.version < 5:
            row.error_code = ErrorCode.leader_not_available
        if isinstance(error, RemoteReadError):
            row.error_message = error.message or ""
    else:
        row.error_code = ErrorCode.none
        row.offset, row.timestamp, row.leader_epoch = found


async def unread_from(partition: Partition, offset: int, services: Services) -> Unread:
    """The committed records from `offset` on. Raises KafkaError."""
    partition.check_knows_committed()
    end_offset = partition.high_watermark
    now_ms = services.clock.now_ms()
    log = partition.log
    offset = max(offset, partition.log.log_start_offset)
    if services.tiering is not None and 0 < log.local_start_offset - offset <= NEAR_OFFSETS:
        with suppress(KafkaError):  # A lag never waits for the store: a later question finds them.
            found = services.tiering.reader.read(
                log, offset, end_offset=end_offset, max_bytes=NEAR_BYTES, min_one_batch=True
            )
            if isinstance(found, RemoteRecords):
                first = first_waiting(found.records, found.aborted)
                offset = found.next_offset if first is None else max(offset, first)
    return await unread_in(log, offset, end_offset=end_offset, now_ms=now_ms)


async def find_offset(
    partition: Partition,
    timestamp_ms: int,
    isolation_level: int,
    remote: RemoteReader | None = None,
) -> Found:
    """Find the first readable record at or after `timestamp_ms`, or resolve a special timestamp."""
    log = partition.log
    end_offset = partition.readable_end(isolation_level)
    if timestamp_ms == LATEST:
        partition.check_knows_committed()
        return end_offset, UNKNOWN, partition.leader_epoch
    if timestamp_ms in (EARLIEST, EARLIEST_LOCAL):
        start = log.log_start_offset if timestamp_ms == EARLIEST else log.local_start_offset
        return start, UNKNOWN, log.epochs.epoch_for_offset(start)
    if timestamp_ms in (LATEST_TIERED, EARLIEST_PENDING_UPLOAD):
        if remote is None or not log.config.remote_storage_enable or not log.log_end_offset:
            return UNKNOWN, UNKNOWN, UNKNOWN
        end = await remote.uploaded_end(log)
        offset = (
            max(end - 1, UNKNOWN)
            if timestamp_ms == LATEST_TIERED
            else max(end, log.log_start_offset)
        )
        return offset, UNKNOWN, log.epochs.epoch_for_offset(offset)
    found = await look_up_timestamp(
        log, None if timestamp_ms == MAX_TIMESTAMP else timestamp_ms, remote
    )
    if found is None or found.offset >= end_offset:
        partition.check_knows_committed()
        return UNKNOWN, UNKNOWN, UNKNOWN
    return found.offset, found.timestamp_ms, found.leader_epoch
