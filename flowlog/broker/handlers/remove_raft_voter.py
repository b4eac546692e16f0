"""RemoveRaftVoter (API key 81): remove a voter, running or not, from the metadata quorum.

Version 0. Rejected if too few of the remaining voters are available to commit anything.
Source: RemoveRaftVoterRequest.json in apache/kafka; KIP-853.
"""

from __future__ import annotations

from typing import Any, Final

from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.raft.machine import Key
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 81
VERSIONS: Final = (0, 0)


async def handle(request: Any, context: RequestContext) -> Any:
    answer = messages.remove_raft_voter.response.RemoveRaftVoterResponse()
    try:
        context.cluster.check_id(request.cluster_id)
        key = Key(request.voter_id, request.voter_directory_id)
        await context.cluster.voter_changes.remove(key)
    except KafkaError as error:
        answer.error_code = error.error_code
        answer.error_message = error.message
    return answer
