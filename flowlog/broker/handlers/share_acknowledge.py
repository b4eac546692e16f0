"""ShareAcknowledge (API key 79): acknowledge records, and optionally close the share session.

Versions 1-2. v2 can renew acquisition locks (KIP-1222). The response is sent once the change is
durable. The last request of a session (epoch -1) releases the member's acquired records.
Source: ShareAcknowledgeRequest.json in apache/kafka; KIP-932.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.handlers.common.share import (
    NO_LEADER_HINT,
    Leader,
    Outcomes,
    acknowledge,
    batches_of,
    by_topic,
    check_member,
    current_leaders,
    endpoints,
    error_fields,
    lock_timeout_ms,
    share_enabled,
)
from flowlog.broker.share_partitions.sessions import (
    FINAL_EPOCH,
    INITIAL_EPOCH,
    ShareSession,
    TopicPartition,
)
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 79
VERSIONS: Final = (1, 2)


def handle(request: Any, context: RequestContext) -> Any | Awaitable[Any]:
    try:
        if not share_enabled(context):
            raise KafkaError(ErrorCode.unsupported_version)
        check_member(request)
        session = _session(request, context)
    except KafkaError as error:
        return _response(request, context, {}, error)
    return _acknowledge(request, context, session)


def _session(request: Any, context: RequestContext) -> ShareSession:
    """The session that the request continues or closes."""
    sessions = context.services.shares.sessions
    epoch = request.share_session_epoch
    if epoch == INITIAL_EPOCH:
        raise KafkaError(ErrorCode.invalid_share_session_epoch)
    if epoch == FINAL_EPOCH:
        return sessions.find(request.group_id, request.member_id)
    return sessions.continue_session(request.group_id, request.member_id, epoch)


async def _acknowledge(request: Any, context: RequestContext, session: ShareSession) -> Any:
    outcomes = await acknowledge(batches_of(request.topics), request, context)
    if request.share_session_epoch == FINAL_EPOCH:
        context.services.shares.end_session(session)
    return _response(request, context, outcomes)


def _response(
    request: Any, context: RequestContext, outcomes: Outcomes, error: KafkaError | None = None
) -> Any:
    m = messages.share_acknowledge.response
    leaders = current_leaders(outcomes, context)
    return m.ShareAcknowledgeResponse(
        **error_fields(error),
        acquisition_lock_timeout_ms=lock_timeout_ms(request, context, error),
        responses=tuple(
            m.ShareAcknowledgeTopicResponse(
                topic_id=topic_id,
                partitions=tuple(
                    _row(key, outcomes[key], leaders.get(key, NO_LEADER_HINT)) for key in partitions
                ),
            )
            for topic_id, partitions in by_topic(outcomes).items()
        ),
        node_endpoints=endpoints(leaders.values(), m.NodeEndpoint, context),
    )


def _row(partition: TopicPartition, refused: KafkaError | None, leader: Leader) -> Any:
    m = messages.share_acknowledge.response
    return m.PartitionData(
        partition_index=partition.partition,
        **error_fields(refused),
        current_leader=m.LeaderIdAndEpoch(leader_id=leader.node_id, leader_epoch=leader.epoch),
    )
