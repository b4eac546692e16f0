"""AssignReplicasToDirs (API key 73): a broker reports the log directory of each replica.

Version 0. Handled by the active controller. Brokers of Apache Kafka send it; flowlog's do not:
which disk a partition is on matters to its own broker alone.
Source: AssignReplicasToDirsRequest.json in apache/kafka; KIP-858.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.leadership import decide_directory
from flowlog.broker.controller.records import MetadataRecord
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 73
VERSIONS: Final = (0, 0)
IS_FOR_NODES: Final = True


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.assign_replicas_to_dirs.response
    errors: dict[tuple[UUID, int], ErrorCode] = {}

    def decide(image: MetadataImage) -> Sequence[MetadataRecord]:
        broker = image.brokers.get(request.broker_id)
        if broker is None or broker.epoch != request.broker_epoch:
            raise KafkaError(ErrorCode.stale_broker_epoch)
        records: list[MetadataRecord] = []
        for directory in request.directories:
            for topic in directory.topics:
                for row in topic.partitions:
                    decided = decide_directory(
                        image, topic.topic_id, row.partition_index, broker, directory.id_
                    )
                    if isinstance(decided, ErrorCode):
                        errors[topic.topic_id, row.partition_index] = decided
                    elif decided is not None:
                        records.append(decided)
        return records

    try:
        await context.cluster.controller.change_for_client(decide)
    except KafkaError as error:
        return m.AssignReplicasToDirsResponse(error_code=error.error_code, directories=())
    return m.AssignReplicasToDirsResponse(
        directories=tuple(
            m.DirectoryData(
                id_=directory.id_,
                topics=tuple(
                    m.TopicData(
                        topic_id=topic.topic_id,
                        partitions=tuple(
                            m.PartitionData(
                                partition_index=row.partition_index,
                                error_code=errors.get(
                                    (topic.topic_id, row.partition_index), ErrorCode.none
                                ),
                            )
                            for row in topic.partitions
                        ),
                    )
                    for topic in directory.topics
                ),
            )
            for directory in request.directories
        )
    )
