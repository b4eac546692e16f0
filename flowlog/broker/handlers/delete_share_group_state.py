"""DeleteShareGroupState (API key 86): delete the states of share partitions.

Version 0. A missing state is not an error.
Source: DeleteShareGroupStateRequest.json in apache/kafka; KIP-932.
"""

from __future__ import annotations

from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.coordinators.share import partition_exists
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.handlers.common.share import run_per_partition
from flowlog.broker.share_partitions.persister import SharePartitionKey
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 86
VERSIONS: Final = (0, 0)


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.delete_share_group_state
    states = context.services.share_states

    async def operation(key: SharePartitionKey, _: Any) -> None:
        if not partition_exists(context.services.metadata)(key.topic_id, key.partition):
            raise KafkaError(ErrorCode.unknown_topic_or_partition)
        await states.delete(key)

    topics = await run_per_partition(request, operation, _row, _error)
    return m.DeleteShareGroupStateResponse(
        results=tuple(
            m.DeleteStateResult(topic_id=topic_id, partitions=rows) for topic_id, rows in topics
        )
    )


def _row(partition: int, _: None) -> Any:
    return messages.delete_share_group_state.PartitionResult(partition=partition)


def _error(partition: int, error: ErrorCode, message: str | None) -> Any:
    return messages.delete_share_group_state.PartitionResult(
        partition=partition,
        error_code=error,
        error_message=message,
    )
