"""UpdateRaftVoter (API key 82): a voter reports its current endpoints.

Version 0. Between nodes only, to the leader. Source: UpdateRaftVoterRequest.json in apache/kafka; KIP-853.
"""

from __future__ import annotations

from typing import Any, Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.broker.controller.control_records import Voter, VoterEndpoint
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 82
VERSIONS: Final = (0, 0)
IS_FOR_NODES: Final = True


async def handle(request: Any, context: RequestContext) -> Any:
    m = messages.update_raft_voter.response
    quorum = context.cluster.quorum
    leader = m.CurrentLeader(leader_id=quorum.leader_id, leader_epoch=quorum.leader_epoch)
    if quorum.leader_address is not None:
        leader.host, leader.port = quorum.leader_address
    answer = m.UpdateRaftVoterResponse(current_leader=leader)
    levels = request.k_raft_version_feature
    voter = Voter(
        request.voter_id,
        request.voter_directory_id or UUID(int=0),
        tuple(
            VoterEndpoint(listener.name, listener.host, listener.port)
            for listener in request.listeners
        ),
        levels.min_supported_version,
        levels.max_supported_version,
    )
    try:
        context.cluster.check_id(request.cluster_id)
        if not quorum.is_active:
            raise KafkaError(ErrorCode.not_controller)
        await context.cluster.voter_changes.update(voter)
    except KafkaError as error:
        answer.error_code = error.error_code
    return answer
