"""EndQuorumEpoch (API key 54): the leader of the metadata quorum resigns and names successors.

Version 1. Between nodes only. Source: EndQuorumEpochRequest.json in apache/kafka; KIP-595.
"""

from __future__ import annotations

from typing import Any, Final

from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.handlers.common.quorum import answer_quorum
from flowlog.broker.raft.machine import EndEpoch, Key
from flowlog.wire import messages

API_KEY: Final = 54
VERSIONS: Final = (1, 1)
IS_FOR_NODES: Final = True


def handle(request: Any, context: RequestContext) -> Any:
    m = messages.end_quorum_epoch.response

    def end(row: Any) -> Any:
        assert context.services.cluster is not None
        successors = tuple(
            Key(candidate.candidate_id, candidate.candidate_directory_id)
            for candidate in row.preferred_candidates
        )
        answer = context.services.cluster.quorum.on_end_epoch(
            EndEpoch(row.leader_id, row.leader_epoch, successors)
        )
        return m.PartitionData(
            partition_index=row.partition_index,
            error_code=answer.error,
            leader_id=answer.leader_id,
            leader_epoch=answer.epoch,
        )

    return answer_quorum(request, context, m.EndQuorumEpochResponse, m.TopicData, end)
