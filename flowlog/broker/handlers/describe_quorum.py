"""DescribeQuorum (API key 55): the metadata quorum's voters and their replication progress.

Versions 0-2. v1 adds fetch times, v2 directories, addresses and messages. A standalone broker is a
quorum of one: leader, only voter, always caught up.
Source: DescribeQuorumRequest.json in apache/kafka; KIP-595, KIP-836, KIP-853.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.broker.controller.metadata_log import TOPIC
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.storage.files.text_formats import decode_topic_id
from flowlog.wire import messages

if TYPE_CHECKING:
    from flowlog.broker.raft.quorum import ReplicaProgress

API_KEY: Final = 55
VERSIONS: Final = (0, 2)


def handle(request: Any, context: RequestContext) -> Any:
    m = messages.describe_quorum.response
    return m.DescribeQuorumResponse(
        topics=tuple(
            m.TopicData(
                topic_name=topic.topic_name,
                partitions=tuple(
                    _partition(topic.topic_name, row.partition_index, context)
                    for row in topic.partitions
                ),
            )
            for topic in request.topics
        ),
        nodes=_voters(context)
        if any(topic.topic_name == TOPIC for topic in request.topics)
        else (),
    )


def _voters(context: RequestContext) -> tuple[Any, ...]:
    m = messages.describe_quorum.response
    cluster = context.services.cluster
    name = context.listener.name
    addresses = {context.services.node_id: context.broker_address()}
    if cluster is not None:
        name = context.services.config.quorum_security.name
        addresses = {**cluster.quorum.addresses}
    return tuple(
        m.Node(node_id=node_id, listeners=(m.Listener(name=name, host=host, port=port),))
        for node_id, (host, port) in sorted(addresses.items())
    )


def _partition(topic: str, index: int, context: RequestContext) -> Any:
    m = messages.describe_quorum.response
    if (topic, index) != (TOPIC, 0):
        return m.PartitionData(
            partition_index=index,
            error_code=ErrorCode.unknown_topic_or_partition,
            error_message=f"only partition 0 of {TOPIC} has a quorum",
        )
    services = context.services
    if services.cluster is not None:
        quorum = services.cluster.quorum
        rows = quorum.progress()
        return m.PartitionData(
            partition_index=index,
            error_code=ErrorCode.none if quorum.is_active else ErrorCode.not_leader_or_follower,
            leader_id=quorum.leader_id,
            leader_epoch=quorum.leader_epoch,
            high_watermark=quorum.machine.high_watermark,
            current_voters=tuple(_replica(row) for row in rows if row.is_voter),
            observers=tuple(_replica(row) for row in rows if not row.is_voter),
        )
    end_offset = services.metadata.offset
    now_ms = services.clock.now_ms()
    alone = m.ReplicaState(
        replica_id=services.node_id,
        replica_directory_id=_directory(services.directory_id),
        log_end_offset=end_offset,
        last_fetch_timestamp=now_ms,
        last_caught_up_timestamp=now_ms,
    )
    return m.PartitionData(
        partition_index=index,
        leader_id=services.node_id,
        leader_epoch=services.controller.leader_epoch,
        high_watermark=end_offset,
        current_voters=(alone,),
    )


def _replica(row: ReplicaProgress) -> Any:
    return messages.describe_quorum.response.ReplicaState(
        replica_id=row.node_id,
        replica_directory_id=row.directory_id,
        log_end_offset=row.end_offset,
        last_fetch_timestamp=row.fetched_ms,
        last_caught_up_timestamp=row.caught_up_ms,
    )


def _directory(text: str) -> UUID | None:
    """The data folder's id; None for one that was made before folders had ids."""
    return decode_topic_id(text) if text else None
