"""Vote (API key 52): a metadata quorum voter requests a vote or a pre-vote.

Version 2, which has pre-votes. Between nodes only. Source: VoteRequest.json in apache/kafka; KIP-996.
A tagged field of our own asks for the cluster's id instead; see `raft.founding`.
"""

from __future__ import annotations

from typing import Any, Final

from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.handlers.common.quorum import answer_quorum
from flowlog.broker.raft.machine import Key, Position, Vote
from flowlog.wire import messages

API_KEY: Final = 52
VERSIONS: Final = (2, 2)
IS_FOR_NODES: Final = True


def handle(request: Any, context: RequestContext) -> Any:
    m = messages.vote.response
    if request.include_flowlog_cluster_id:
        quorum = context.cluster.quorum
        return m.VoteResponse(
            topics=(), flowlog_cluster_id=quorum.cluster_id, flowlog_epoch=quorum.leader_epoch
        )

    def vote(row: Any) -> Any:
        assert context.services.cluster is not None
        answer = context.services.cluster.quorum.on_vote(
            Vote(
                Key(row.replica_id, row.replica_directory_id),
                row.replica_epoch,
                Position(row.last_offset_epoch, row.last_offset),
                row.pre_vote,
                voter=Key(request.voter_id, row.voter_directory_id),
            )
        )
        return m.PartitionData(
            partition_index=row.partition_index,
            error_code=answer.error,
            leader_id=answer.leader_id,
            leader_epoch=answer.epoch,
            vote_granted=answer.is_granted,
        )

    return answer_quorum(request, context, m.VoteResponse, m.TopicData, vote)
