"""ListPartitionReassignments (API key 46): the reassignments in progress.

Version 0. Source: ListPartitionReassignmentsRequest.json in apache/kafka; KIP-455.
"""

from __future__ import annotations

from typing import Any, Final

from flowlog.broker.controller.image import TopicImage
from flowlog.broker.controller.reassignment import is_moving
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.wire import messages

API_KEY: Final = 46
VERSIONS: Final = (0, 0)


def handle(request: Any, context: RequestContext) -> Any:
    m = messages.list_partition_reassignments
    topics = context.services.metadata.topics
    if request.topics is None:
        wanted = {name: range(len(topic.partitions)) for name, topic in topics.items()}
    else:
        wanted = {row.name: row.partition_indexes for row in request.topics if row.name in topics}
    found = ((name, _moves(topics[name], indexes)) for name, indexes in wanted.items())
    return m.ListPartitionReassignmentsResponse(
        topics=tuple(
            m.OngoingTopicReassignment(name=name, partitions=moves)
            for name, moves in found
            if moves
        )
    )


def _moves(topic: TopicImage, indexes: Any) -> tuple[Any, ...]:
    return tuple(
        messages.list_partition_reassignments.OngoingPartitionReassignment(
            partition_index=partition.index,
            replicas=partition.replicas,
            adding_replicas=partition.adding_replicas,
            removing_replicas=partition.removing_replicas,
        )
        for partition in topic.partitions
        if partition.index in indexes and is_moving(partition)
    )
