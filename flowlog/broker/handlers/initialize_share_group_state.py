"""InitializeShareGroupState (API key 83): initialize or reset the states of share partitions.

Version 0. Sent by a group's coordinator on another broker, or by a tool.
Source: InitializeShareGroupStateRequest.json in apache/kafka; KIP-932.
"""

from __future__ import annotations

from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.handlers.common.share import run_per_partition
from flowlog.broker.share_partitions.persister import SharePartitionKey
from flowlog.wire import messages

API_KEY: Final = 83
VERSIONS: Final = (0, 0)


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.initialize_share_group_state
    states = context.services.share_states

    async def operation(key: SharePartitionKey, row: Any) -> None:
        await states.initialize(key, state_epoch=row.state_epoch, start_offset=row.start_offset)

    topics = await run_per_partition(request, operation, _row, _error)
    return m.InitializeShareGroupStateResponse(
        results=tuple(
            m.InitializeStateResult(topic_id=topic_id, partitions=rows) for topic_id, rows in topics
        )
    )


def _row(partition: int, _: None) -> Any:
    return messages.initialize_share_group_state.PartitionResult(partition=partition)


def _error(partition: int, error: ErrorCode, message: str | None) -> Any:
    return messages.initialize_share_group_state.PartitionResult(
        partition=partition,
        error_code=error,
        error_message=message,
    )
