"""ShareGroupHeartbeat (API key 76): maintain share group membership and get the assignment.

Version 1. Members generate their own ids. The first response carries the assignment; Kafka sends it
one heartbeat later, once the group's share states are initialized.
Source: ShareGroupHeartbeatRequest.json in apache/kafka; KIP-932.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.groups.modern_draft import HeartbeatResult
from flowlog.broker.groups.share.heartbeat import ShareHeartbeat
from flowlog.broker.handlers.common.answers import answer_when_ready
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.handlers.common.share import share_enabled
from flowlog.wire import messages

API_KEY: Final = 76
VERSIONS: Final = (1, 1)


def handle(request: Any, context: RequestContext) -> Any | Awaitable[Any]:
    if not share_enabled(context):
        return messages.share_group_heartbeat.ShareGroupHeartbeatResponse(
            error_code=ErrorCode.unsupported_version
        )
    return answer_when_ready(
        context.services.groups.share.heartbeat(_heartbeat(request, context)), _response
    )


def _heartbeat(request: Any, context: RequestContext) -> ShareHeartbeat:
    names = request.subscribed_topic_names
    return ShareHeartbeat(
        group_id=request.group_id,
        member_id=request.member_id,
        member_epoch=request.member_epoch,
        client_id=context.client_id or "",
        client_host=context.client_host,
        rack_id=request.rack_id,
        topics=None if names is None else frozenset(names),
    )


def _response(result: HeartbeatResult) -> Any:
    m = messages.share_group_heartbeat
    assignment = None
    if result.assignment is not None:
        assignment = m.Assignment(
            topic_partitions=tuple(
                m.TopicPartitions(topic_id=topic_id, partitions=tuple(sorted(partitions)))
                for topic_id, partitions in result.assignment.items()
            )
        )
    return m.ShareGroupHeartbeatResponse(
        error_code=result.error,
        error_message=result.message,
        member_id=result.member_id,
        member_epoch=result.member_epoch,
        heartbeat_interval_ms=result.interval_ms,
        assignment=assignment,
    )
