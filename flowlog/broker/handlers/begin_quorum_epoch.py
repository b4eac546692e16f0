"""BeginQuorumEpoch (API key 53): the new leader of the metadata quorum announces itself.

Versions 0-1. Between nodes only. Source: BeginQuorumEpochRequest.json in apache/kafka; KIP-595.
"""

from __future__ import annotations

from typing import Any, Final

from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.handlers.common.quorum import answer_quorum
from flowlog.broker.raft.machine import BeginEpoch
from flowlog.wire import messages

API_KEY: Final = 53
VERSIONS: Final = (0, 1)
IS_FOR_NODES: Final = True


def handle(request: Any, context: RequestContext) -> Any:
    m = messages.begin_quorum_epoch.response
    endpoints = request.leader_endpoints or ()  # Version 0 has none.

    def begin(row: Any) -> Any:
        quorum = context.cluster.quorum
        begin = BeginEpoch(row.leader_id, row.leader_epoch)
        answer = quorum.on_begin_epoch(begin, quorum.pick(endpoints))
        return m.PartitionData(
            partition_index=row.partition_index,
            error_code=answer.error,
            leader_id=answer.leader_id,
            leader_epoch=answer.epoch,
        )

    return answer_quorum(request, context, m.BeginQuorumEpochResponse, m.TopicData, begin)
