"""DeleteRecords (API key 21): advance log start offsets, deleting the records before them.

Versions 0-2; the versions differ in encoding only. Offset -1 means the high watermark.
Source: DeleteRecordsRequest.json in apache/kafka; KIP-107.
"""

from __future__ import annotations

from typing import Any, Final

import anyio
from kio.schema.errors import ErrorCode

from flowlog.broker.admin.topics import INTERNAL_TOPICS
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.replication.partition import Partition
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 21
VERSIONS: Final = (0, 2)
HIGH_WATERMARK: Final = -1
POLL_S: Final = 0.01


async def handle(request: Any, context: RequestContext) -> Any:
    """Respond once all in-sync replicas have the new log start on disk, so it cannot go back."""
    m = messages.delete_records
    results = []
    async with anyio.create_task_group() as tasks:  # The start offsets are written together.
        for topic in request.topics:
            rows = []
            for wanted in topic.partitions:
                row = m.DeleteRecordsPartitionResult(
                    partition_index=wanted.partition_index, low_watermark=-1
                )
                tasks.start_soon(_delete, topic.name, wanted, row, request.timeout_ms, context)
                rows.append(row)
            results.append(m.DeleteRecordsTopicResult(name=topic.name, partitions=tuple(rows)))
    return m.DeleteRecordsResponse(topics=tuple(results))


async def _delete(
    topic: str, wanted: Any, row: Any, timeout_ms: int, context: RequestContext
) -> None:
    try:
        if topic in INTERNAL_TOPICS:
            raise KafkaError(ErrorCode.invalid_topic_exception, "an internal topic")
        partition = context.services.partitions.find(topic, wanted.partition_index)
        if "delete" not in partition.log.config.cleanup_policy:
            raise KafkaError(ErrorCode.policy_violation, "cleanup.policy has no delete")
        offset = wanted.offset
        if offset == HIGH_WATERMARK:
            offset = partition.high_watermark
        if not 0 <= offset <= partition.high_watermark:
            raise KafkaError(ErrorCode.offset_out_of_range)
        before = partition.log.log_start_offset
        low_watermark = partition.log.delete_records_before(offset)
        if low_watermark > before:
            partition.wake_all()
        await context.services.partitions.directories.keep_log_start(partition.log)
        await _wait_for_followers(partition, low_watermark, timeout_ms)
        row.low_watermark = low_watermark
    except KafkaError as error:
        row.error_code = error.error_code
    except OSError:
        row.error_code = ErrorCode.kafka_storage_error


async def _wait_for_followers(partition: Partition, offset: int, timeout_ms: int) -> None:
    """Wait until every replica that could be elected starts at `offset` or later.

    This polls, so that followers' fetches need not check for such a rare request.

    Raises:
        KafkaError: NOT_LEADER_OR_FOLLOWER or REQUEST_TIMED_OUT.
    """
    deadline_s = anyio.current_time() + timeout_ms / 1000
    while partition.replicas is not None:
        if not partition.is_led_here:
            raise KafkaError(ErrorCode.not_leader_or_follower)
        if partition.replicas.have_deleted(offset) and not partition.lacks_replicas:
            return
        if anyio.current_time() >= deadline_s:
            raise KafkaError(ErrorCode.request_timed_out)
        await anyio.sleep(POLL_S)
