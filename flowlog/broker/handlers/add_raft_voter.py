"""AddRaftVoter (API key 80): promote an observer of the metadata quorum to voter.

Versions 0-1. v1 allows a response before the change is committed; flowlog always waits. A voter is
identified by node id and directory id. Source: AddRaftVoterRequest.json in apache/kafka; KIP-853.
"""

from __future__ import annotations

from typing import Any, Final
from uuid import UUID

from flowlog.broker.controller.control_records import Voter, VoterEndpoint
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 80
VERSIONS: Final = (0, 1)


async def handle(request: Any, context: RequestContext) -> Any:
    answer = messages.add_raft_voter.response.AddRaftVoterResponse()
    voter = Voter(
        request.voter_id,
        request.voter_directory_id or UUID(int=0),
        _endpoints(request, context),
    )
    try:
        context.cluster.check_id(request.cluster_id)
        await context.cluster.voter_changes.add(voter)
    except KafkaError as error:
        answer.error_code = error.error_code
        answer.error_message = error.message
    return answer


def _endpoints(request: Any, context: RequestContext) -> tuple[VoterEndpoint, ...]:
    """The new voter's endpoints.

    Without controller listeners, the address that a client knows stands for the inter-broker one.
    """
    given = tuple(
        VoterEndpoint(listener.name, listener.host, listener.port) for listener in request.listeners
    )
    config = context.services.config
    broker = context.services.metadata.brokers.get(request.voter_id)
    own = config.client_listeners[0]
    if broker and len(given) == 1 and not config.controller_names and own.name in broker.endpoints:
        addresses = {
            name: (endpoint.host, endpoint.port) for name, endpoint in broker.endpoints.items()
        }
        if given[0][1:] in addresses.values():
            return (VoterEndpoint(own.quorum_name, *addresses[own.name]),)
    return given
