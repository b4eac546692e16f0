"""WriteShareGroupState (API key 85): apply updates to the states of share partitions.

Versions 0-1. v1 adds the delivery complete count, used for the group's lag.
Source: WriteShareGroupStateRequest.json in apache/kafka; KIP-932.
"""

from __future__ import annotations

from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.handlers.common.share import run_per_partition
from flowlog.broker.share_partitions.persister import (
    SharePartitionKey,
    ShareStateUpdate,
    StateBatch,
)
from flowlog.wire import messages

API_KEY: Final = 85
VERSIONS: Final = (0, 1)


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.write_share_group_state
    states = context.services.share_states

    async def operation(key: SharePartitionKey, row: Any) -> None:
        await states.write(
            key,
            ShareStateUpdate(
                row.state_epoch,
                row.leader_epoch,
                row.start_offset,
                tuple(
                    StateBatch(
                        batch.first_offset,
                        batch.last_offset,
                        batch.delivery_state,
                        batch.delivery_count,
                    )
                    for batch in row.state_batches
                ),
                row.delivery_complete_count,
            ),
        )

    topics = await run_per_partition(request, operation, _row, _error)
    return m.WriteShareGroupStateResponse(
        results=tuple(
            m.WriteStateResult(topic_id=topic_id, partitions=rows) for topic_id, rows in topics
        )
    )


def _row(partition: int, _: None) -> Any:
    return messages.write_share_group_state.PartitionResult(partition=partition)


def _error(partition: int, error: ErrorCode, message: str | None) -> Any:
    return messages.write_share_group_state.PartitionResult(
        partition=partition,
        error_code=error,
        error_message=message,
    )
