"""Asks the controller whether this broker still leads some partitions.

A leader that was paused or cut off may not know that it is deposed. It cannot acknowledge a write,
but it could reject one because of records that only its successor has. The question is an
AlterPartition request that changes nothing, which Apache Kafka's controller answers too.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from typing import Any, Final
from uuid import UUID

from flowlog.broker.replication.partition import Partition
from flowlog.errors import KafkaError
from flowlog.wire import messages

from .active_controller import ActiveController
from .isr_keeper import ALTER_PARTITION, VERSION

TIMEOUT_S: Final = 2.0


async def confirm_leadership(
    controller: ActiveController,
    partitions: Collection[Partition],
    *,
    node_id: int,
    broker_epoch: int,
) -> set[Partition]:
    """Return the given partitions that this broker certainly led when this was called."""
    m = messages.alter_partition.request
    rows: dict[UUID, list[Any]] = defaultdict(list)
    for partition in partitions:
        if (replicas := partition.replicas) is not None:
            isr = (m.BrokerState(broker_id=node, broker_epoch=-1) for node in sorted(replicas.isr))
            rows[partition.topic_id].append(
                m.PartitionData(
                    partition_index=partition.index,
                    leader_epoch=partition.leader_epoch,
                    new_isr_with_epochs=tuple(isr),
                    leader_recovery_state=0,
                    partition_epoch=replicas.partition_epoch,
                )
            )
    topics = tuple(
        m.TopicData(topic_id=topic_id, partitions=tuple(rows[topic_id])) for topic_id in rows
    )
    request = m.AlterPartitionRequest(broker_id=node_id, broker_epoch=broker_epoch, topics=topics)
    try:
        response = await controller.call(ALTER_PARTITION, VERSION, request, timeout_s=TIMEOUT_S)
    except KafkaError:
        return set()
    confirmed = {
        (topic.topic_id, row.partition_index)
        for topic in response.topics
        for row in topic.partitions
        if not row.error_code
    }
    return {asked for asked in partitions if (asked.topic_id, asked.index) in confirmed}
