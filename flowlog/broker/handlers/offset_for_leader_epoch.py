"""OffsetForLeaderEpoch (API key 23): where a leader epoch's records end (KIP-101, KIP-320).

Versions 2-4. v3 adds the replica id, v4 flexible encoding. An epoch that this log never had is
answered with epoch -1 and offset -1. For replica id -3, a follower returns its log end offset.
A former replica that still keeps its copy is told only how far the leader's log is undamaged.
Source: OffsetForLeaderEpochRequest.json in apache/kafka.
"""

from __future__ import annotations

from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.peers import ANY_REPLICA
from flowlog.broker.replication.partition import Partition
from flowlog.errors import KafkaError, StorageError
from flowlog.wire import messages

API_KEY: Final = 23
VERSIONS: Final = (2, 4)


def handle(request: Any, context: RequestContext) -> Any:
    m = messages.offset_for_leader_epoch
    held: list[tuple[Partition, int, Any]] = []
    response = m.OffsetForLeaderEpochResponse(
        topics=tuple(
            m.OffsetForLeaderTopicResult(
                topic=topic.topic,
                partitions=tuple(
                    _replica_end_offset(topic.topic, query, context)
                    if request.replica_id == ANY_REPLICA
                    else _end_offset(topic.topic, query, request.replica_id, context, held)
                    for query in topic.partitions
                ),
            )
            for topic in request.topics
        )
    )
    return _with_intact_ends(response, held) if held else response


def _end_offset(
    topic: str,
    query: Any,
    replica_id: int,
    context: RequestContext,
    held: list[tuple[Partition, int, Any]],
) -> Any:
    """The row of a broker that holds an old replica is filled later: it is added to `held`."""
    row = messages.offset_for_leader_epoch.EpochEndOffset(
        partition=query.partition, leader_epoch=-1, end_offset=-1
    )
    try:
        partition = context.services.partitions.find(topic, query.partition)
        partition.check_leader_epoch(query.current_leader_epoch)
    except KafkaError as error:
        row.error_code = error.error_code
        return row
    is_follower = partition.replicas is not None and partition.replicas.has(replica_id)
    if is_follower or replica_id < 0:  # They would take an earlier end for a truncation.
        row.leader_epoch, row.end_offset = partition.end_offset_for(query.leader_epoch)
    else:
        held.append((partition, query.leader_epoch, row))
    return row


async def _with_intact_ends(response: Any, held: list[tuple[Partition, int, Any]]) -> Any:
    for partition, epoch, row in held:
        try:
            row.leader_epoch, row.end_offset = await partition.intact_end_for(epoch)
        except KafkaError as error:
            row.error_code = error.error_code
        except StorageError:
            row.error_code = ErrorCode.kafka_storage_error
    return response


def _replica_end_offset(topic: str, query: Any, context: RequestContext) -> Any:
    """The local replica's latest epoch and log end offset, whether or not it is the leader."""
    row = messages.offset_for_leader_epoch.EpochEndOffset(
        partition=query.partition, leader_epoch=-1, end_offset=-1
    )
    log = context.services.partitions.replica_log(topic, query.partition)
    if log is None:
        row.error_code = ErrorCode.unknown_topic_or_partition
    else:
        row.leader_epoch = log.epochs.latest_epoch
        row.end_offset = log.log_end_offset
    return row
