"""AlterPartition (API key 56): a partition's leader updates its in-sync replicas.

Version 3, which has the epochs of the brokers. Handled by the active controller.
A leader proposes its current ISR to learn whether it still leads: see `cluster/leader_check.py`.
Source: AlterPartitionRequest.json in apache/kafka; KIP-497, KIP-903.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.leadership import IsrRequest, decide_isr
from flowlog.broker.controller.records import MetadataRecord, NoOpRecord
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 56
VERSIONS: Final = (3, 3)
IS_FOR_NODES: Final = True


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.alter_partition.response
    errors: dict[tuple[UUID, int], ErrorCode] = {}

    def decide(image: MetadataImage) -> Sequence[MetadataRecord]:
        broker = image.brokers.get(request.broker_id)
        if broker is None or broker.epoch != request.broker_epoch:
            raise KafkaError(ErrorCode.stale_broker_epoch)
        records: list[MetadataRecord] = []
        for topic in request.topics:
            for row in topic.partitions:
                isr_request = IsrRequest(
                    leader=request.broker_id,
                    leader_epoch=row.leader_epoch,
                    partition_epoch=row.partition_epoch,
                    isr=tuple(
                        (replica.broker_id, replica.broker_epoch)
                        for replica in row.new_isr_with_epochs
                    ),
                    recovery_state=row.leader_recovery_state,
                )
                decided = decide_isr(image, topic.topic_id, row.partition_index, isr_request)
                if isinstance(decided, ErrorCode):
                    errors[topic.topic_id, row.partition_index] = decided
                elif decided is not None:
                    records.append(decided)
        if not records and len(errors) < sum(len(topic.partitions) for topic in request.topics):
            return [NoOpRecord()]  # A deposed controller cannot commit it, so it confirms nothing.
        return records

    try:
        await context.cluster.controller.change_for_client(decide)
    except KafkaError as error:
        return m.AlterPartitionResponse(error_code=error.error_code, topics=())
    image = context.cluster.controller.image
    return m.AlterPartitionResponse(
        topics=tuple(
            m.TopicData(
                topic_id=topic.topic_id,
                partitions=tuple(
                    _row(image, topic.topic_id, row.partition_index, errors)
                    for row in topic.partitions
                ),
            )
            for topic in request.topics
        )
    )


def _row(
    image: MetadataImage, topic_id: UUID, index: int, errors: dict[tuple[UUID, int], ErrorCode]
) -> Any:
    row = messages.alter_partition.response.PartitionData(
        partition_index=index, error_code=errors.get((topic_id, index), ErrorCode.none)
    )
    topic = image.topics_by_id.get(topic_id)
    if topic is not None and 0 <= index < len(topic.partitions):
        partition = topic.partitions[index]
        row.leader_id = partition.leader
        row.leader_epoch = partition.leader_epoch
        row.isr = partition.isr
        row.partition_epoch = partition.partition_epoch
        row.leader_recovery_state = partition.recovery_state
    return row
