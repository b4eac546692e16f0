"""AlterShareGroupOffsets (API key 91): set the start offsets of an empty share group.

Version 0. A missing group is created. Each partition's delivery state is discarded, and it restarts
at the given offset.
Source: AlterShareGroupOffsetsRequest.json in apache/kafka; KIP-932.
"""

from __future__ import annotations

from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.groups.share.heartbeat import Altered, TopicOffsets
from flowlog.broker.handlers.common.answers import message_for
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.handlers.common.share import share_enabled
from flowlog.wire import messages

API_KEY: Final = 91
VERSIONS: Final = (0, 0)


async def handle(request: Any, context: RequestContext) -> Any:
    if not share_enabled(context):
        return messages.alter_share_group_offsets.AlterShareGroupOffsetsResponse(
            error_code=ErrorCode.unsupported_version,
            error_message=message_for(ErrorCode.unsupported_version),
        )
    wanted = [
        TopicOffsets(
            topic.topic_name, {row.partition_index: row.start_offset for row in topic.partitions}
        )
        for topic in request.topics
    ]
    altered = await context.services.groups.share.alter_offsets(request.group_id, wanted)
    m = messages.alter_share_group_offsets
    if altered.error is not ErrorCode.none:
        return m.AlterShareGroupOffsetsResponse(
            error_code=altered.error, error_message=altered.message or message_for(altered.error)
        )
    return m.AlterShareGroupOffsetsResponse(
        responses=tuple(_topic(requested, altered, context) for requested in wanted)
    )


def _topic(requested: TopicOffsets, altered: Altered, context: RequestContext) -> Any:
    m = messages.alter_share_group_offsets
    topic = context.services.metadata.topic(requested.topic)
    rows = (
        (partition, altered.rows[requested.topic, partition]) for partition in requested.offsets
    )
    return m.AlterShareGroupOffsetsResponseTopic(
        topic_name=requested.topic,
        topic_id=None if topic is None else topic.topic_id,
        partitions=tuple(
            m.AlterShareGroupOffsetsResponsePartition(
                partition_index=partition, error_code=error, error_message=message_for(error)
            )
            for partition, error in rows
        ),
    )
