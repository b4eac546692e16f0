"""AlterPartitionReassignments (API key 45): start or cancel partition reassignments.

Versions 0-1. v1 can forbid changing the replication factor (KIP-860). The response is sent once the
reassignments have started; ListPartitionReassignments shows when they are done.
Source: AlterPartitionReassignmentsRequest.json in apache/kafka; KIP-455.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.reassignment import decide_reassignment
from flowlog.broker.controller.records import MetadataRecord
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 45
VERSIONS: Final = (0, 1)


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.alter_partition_reassignments
    may_change_factor = request.allow_replication_factor_change
    errors: dict[tuple[str, int], KafkaError] = {}

    def decide(image: MetadataImage) -> Sequence[MetadataRecord]:
        records: dict[
            tuple[str, int], MetadataRecord
        ] = {}  # one entry for a partition that appears twice
        for topic in request.topics:
            for row in topic.partitions:
                key = topic.name, row.partition_index
                try:
                    record = decide_reassignment(
                        image, *key, row.replicas, may_change_factor=may_change_factor
                    )
                except KafkaError as error:
                    errors[key] = error
                else:
                    if record is not None:
                        records[key] = record
        return list(records.values())

    answer = m.AlterPartitionReassignmentsResponse(
        allow_replication_factor_change=may_change_factor
    )
    try:
        await context.services.controller.change_for_client(decide)
    except KafkaError as error:
        answer.error_code = error.error_code
        answer.error_message = error.message
        return answer
    answer.responses = tuple(
        m.ReassignableTopicResponse(
            name=topic.name,
            partitions=tuple(
                _outcome(row.partition_index, errors.get((topic.name, row.partition_index)))
                for row in topic.partitions
            ),
        )
        for topic in request.topics
    )
    return answer


def _outcome(index: int, error: KafkaError | None) -> Any:
    row = messages.alter_partition_reassignments.ReassignablePartitionResponse(
        partition_index=index
    )
    if error is not None:
        row.error_code = error.error_code
        row.error_message = error.message
    return row
