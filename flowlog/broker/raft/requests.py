"""The requests that the nodes of the metadata quorum send each other, in Kafka's protocol."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from flowlog.broker.controller.control_records import VoterEndpoint
from flowlog.broker.controller.metadata_log import TOPIC, TOPIC_ID
from flowlog.broker.controller.snapshot import SnapshotId
from flowlog.wire import messages

from .machine import BeginEpoch, EndEpoch, Key, Message, Position, Vote

FETCH = 1
VOTE = 52
BEGIN = 53
END = 54
FETCH_SNAPSHOT = 59
FETCH_VERSION: Final = 18
FETCH_BYTES: Final = 1024 * 1024
FETCH_WAIT_MS: Final = 500


def fetch_request(cluster_id: str, me: Key, epoch: int, end: Position, high_watermark: int) -> Any:
    """Ask for the records after `end`."""
    m = messages.fetch.request
    partition = m.FetchPartition(
        partition=0,
        current_leader_epoch=epoch,
        fetch_offset=end.offset,
        last_fetched_epoch=end.epoch,
        partition_max_bytes=FETCH_BYTES,
        high_watermark=high_watermark,
        replica_directory_id=me.directory_id,
    )
    return m.FetchRequest(
        cluster_id=cluster_id or None,
        replica_state=m.ReplicaState(replica_id=me.node_id, replica_epoch=-1),
        max_wait_ms=FETCH_WAIT_MS,
        min_bytes=0,
        max_bytes=FETCH_BYTES,
        session_epoch=-1,
        topics=(m.FetchTopic(topic_id=TOPIC_ID, partitions=(partition,)),),
        forgotten_topics_data=(),
        rack_id="",
    )


def snapshot_request(
    cluster_id: str, me: Key, snapshot_id: SnapshotId, epoch: int, position: int
) -> Any:
    """Ask for the chunk of a snapshot that begins at `position`."""
    m = messages.fetch_snapshot.request
    partition = m.PartitionSnapshot(
        partition=0,
        current_leader_epoch=epoch,
        snapshot_id=m.SnapshotId(end_offset=snapshot_id.end_offset, epoch=snapshot_id.epoch),
        position=position,
        replica_directory_id=me.directory_id,
    )
    return m.FetchSnapshotRequest(
        cluster_id=cluster_id or None,
        replica_id=me.node_id,
        max_bytes=FETCH_BYTES,
        topics=(m.TopicSnapshot(name=TOPIC, partitions=(partition,)),),
    )


def request_for(
    cluster_id: str, node_id: int, message: Message, here: Sequence[VoterEndpoint]
) -> tuple[int, int, Any]:
    """API key, version and request that carry `message` to the node `node_id`."""
    match message:
        case Vote():
            return VOTE, 2, _vote_request(cluster_id, node_id, message)
        case BeginEpoch():
            return BEGIN, 1, _begin_request(cluster_id, node_id, message, here)
        case EndEpoch():
            return END, 1, _end_request(cluster_id, message)


def _vote_request(cluster_id: str, node_id: int, vote: Vote) -> Any:
    m = messages.vote.request
    row = m.PartitionData(
        partition_index=0,
        replica_epoch=vote.epoch,
        replica_id=vote.candidate.node_id,
        replica_directory_id=vote.candidate.directory_id,
        voter_directory_id=vote.voter and vote.voter.directory_id,
        last_offset_epoch=vote.log_end.epoch,
        last_offset=vote.log_end.offset,
        pre_vote=vote.is_pre_vote,
    )
    topic = m.TopicData(topic_name=TOPIC, partitions=(row,))
    return m.VoteRequest(cluster_id=cluster_id, voter_id=node_id, topics=(topic,))


def _begin_request(
    cluster_id: str, node_id: int, begin: BeginEpoch, here: Sequence[VoterEndpoint]
) -> Any:
    m = messages.begin_quorum_epoch.request
    row = m.PartitionData(partition_index=0, leader_id=begin.leader_id, leader_epoch=begin.epoch)
    topic = m.TopicData(topic_name=TOPIC, partitions=(row,))
    return m.BeginQuorumEpochRequest(
        cluster_id=cluster_id,
        voter_id=node_id,
        topics=(topic,),
        leader_endpoints=tuple(
            m.LeaderEndpoint(name=name, host=host, port=port) for name, host, port in here
        ),
    )


def _end_request(cluster_id: str, end: EndEpoch) -> Any:
    m = messages.end_quorum_epoch.request
    row = m.PartitionData(
        partition_index=0,
        leader_id=end.leader_id,
        leader_epoch=end.epoch,
        preferred_candidates=tuple(
            m.ReplicaInfo(candidate_id=key.node_id, candidate_directory_id=key.directory_id)
            for key in end.successors
        ),
    )
    topic = m.TopicData(topic_name=TOPIC, partitions=(row,))
    return m.EndQuorumEpochRequest(cluster_id=cluster_id, topics=(topic,), leader_endpoints=())
