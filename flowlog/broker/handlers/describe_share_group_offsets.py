"""DescribeShareGroupOffsets (API key 90): the start offsets and lag of share groups.

Versions 0-1. v1 adds the lag: the records from the start offset on whose delivery is not complete,
or -1 if unknown. Null topics means all topics with state for the group; an unknown group has none.
Source: DescribeShareGroupOffsetsRequest.json in apache/kafka; KIP-932, KIP-1226.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import closing, suppress
from typing import Any, Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.answers import message_for
from flowlog.broker.handlers.common.context import RequestContext, Services
from flowlog.broker.handlers.common.share import share_enabled
from flowlog.broker.peers import Peer, PeerError
from flowlog.broker.share_partitions.persister import (
    UNINITIALIZED_START_OFFSET,
    UNKNOWN_COMPLETE_COUNT,
    SharePartitionKey,
    ShareStateSummary,
)
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 90
VERSIONS: Final = (0, 1)
NO_LAG: Final = -1
LIST_OFFSETS = 2
LIST_VERSION = 7
LATEST = -1
AS_CONSUMER = -1
TIMEOUT_S: Final = 3.0

Ends = dict[tuple[str, int], int]
Summaries = Mapping[SharePartitionKey, ShareStateSummary | KafkaError]


async def handle(request: Any, context: RequestContext) -> Any:
    return messages.describe_share_group_offsets.DescribeShareGroupOffsetsResponse(
        groups=tuple([await _group(group, context) for group in request.groups])
    )


async def _group(group: Any, context: RequestContext) -> Any:
    m = messages.describe_share_group_offsets
    services = context.services
    try:
        if not share_enabled(context):
            raise KafkaError(ErrorCode.unsupported_version)
        requested, unknown = _requested(group, context)
    except KafkaError as error:
        return m.DescribeShareGroupOffsetsResponseGroup(
            group_id=group.group_id,
            error_code=error.error_code,
            error_message=error.message or message_for(error.error_code),
        )
    keys = [
        SharePartitionKey(group.group_id, topic_id, partition)
        for topic_id, partitions in requested.items()
        for partition in partitions
    ]
    summaries = await services.groups.share.summaries(keys)
    ends = await _end_offsets(requested, services)
    rows = [
        _topic(group.group_id, requested_id, requested[requested_id], summaries, ends, context)
        for requested_id in requested
    ]
    return m.DescribeShareGroupOffsetsResponseGroup(
        group_id=group.group_id, topics=(*rows, *unknown)
    )


def _requested(group: Any, context: RequestContext) -> tuple[dict[UUID, list[int]], list[Any]]:
    """The partitions to describe by topic, and the response rows for topics that do not exist."""
    if group.topics is None:
        ready = context.services.groups.share.initialized_partitions(group.group_id)
        known = context.services.metadata.topics_by_id
        return {
            ready_id: sorted(indexes) for ready_id, indexes in ready.items() if ready_id in known
        }, []
    requested: dict[UUID, list[int]] = {}
    unknown: list[Any] = []
    for wanted in group.topics:
        topic = context.services.metadata.topic(wanted.topic_name)
        if topic is None:
            unknown.append(_unknown(wanted))
        else:
            requested[topic.topic_id] = list(wanted.partitions)
    return requested, unknown


def _unknown(wanted: Any) -> Any:
    """Describe an unknown topic as Kafka does: no error, and partitions without state."""
    m = messages.describe_share_group_offsets
    return m.DescribeShareGroupOffsetsResponseTopic(
        topic_name=wanted.topic_name,
        partitions=tuple(_failed(partition, ErrorCode.none) for partition in wanted.partitions),
    )


def _failed(partition: int, error: ErrorCode) -> Any:
    return messages.describe_share_group_offsets.DescribeShareGroupOffsetsResponsePartition(
        partition_index=partition,
        start_offset=UNINITIALIZED_START_OFFSET,
        leader_epoch=0,
        lag=NO_LAG,
        error_code=error,
        error_message=message_for(error),
    )


def _topic(
    group_id: str,
    topic_id: UUID,
    partitions: Iterable[int],
    summaries: Summaries,
    ends: Ends,
    context: RequestContext,
) -> Any:
    name = context.services.metadata.topic_name(topic_id) or ""
    rows = (
        _partition(
            index,
            summaries[SharePartitionKey(group_id, topic_id, index)],
            ends.get((name, index)),
        )
        for index in partitions
    )
    return messages.describe_share_group_offsets.DescribeShareGroupOffsetsResponseTopic(
        topic_name=name, topic_id=topic_id, partitions=tuple(rows)
    )


def _partition(index: int, summary: ShareStateSummary | KafkaError, end_offset: int | None) -> Any:
    if isinstance(summary, KafkaError):
        return _failed(index, summary.error_code)
    lag = NO_LAG
    if (
        end_offset is not None
        and summary.start_offset != UNINITIALIZED_START_OFFSET
        and summary.delivery_complete_count != UNKNOWN_COMPLETE_COUNT
    ):
        lag = end_offset - summary.start_offset - summary.delivery_complete_count
    return messages.describe_share_group_offsets.DescribeShareGroupOffsetsResponsePartition(
        partition_index=index,
        start_offset=summary.start_offset,
        leader_epoch=summary.leader_epoch,
        lag=lag,
    )


async def _end_offsets(requested: Mapping[UUID, Iterable[int]], services: Services) -> Ends:
    """The high watermarks, from the leaders that respond."""
    ends: Ends = {}
    elsewhere: dict[int, dict[str, list[int]]] = {}
    for topic_id, indexes in requested.items():
        topic = services.metadata.topics_by_id.get(topic_id)
        for index in indexes:
            if topic is None or not 0 <= index < len(topic.partitions):
                continue
            if (leader := topic.partitions[index].leader) != services.node_id:
                elsewhere.setdefault(leader, {}).setdefault(topic.name, []).append(index)
                continue
            with suppress(KafkaError):
                ends[topic.name, index] = services.partitions.find(topic.name, index).high_watermark
    for found in await asyncio.gather(*(_ask(*query, services) for query in elsewhere.items())):
        ends |= found
    return ends


async def _ask(leader: int, topics: Mapping[str, Iterable[int]], services: Services) -> Ends:
    cluster = services.cluster
    if cluster is None or (address := cluster.address_of(leader)) is None:
        return {}
    m = messages.list_offsets.request
    rows = (
        m.ListOffsetsTopic(
            name=name,
            partitions=tuple(
                m.ListOffsetsPartition(partition_index=index, timestamp=LATEST) for index in indexes
            ),
        )
        for name, indexes in topics.items()
    )
    request = m.ListOffsetsRequest(replica_id=AS_CONSUMER, topics=tuple(rows))
    with closing(Peer(address, f"broker-{services.node_id}-share-lag", cluster.dialer)) as peer:
        try:
            response = await peer.call(LIST_OFFSETS, LIST_VERSION, request, timeout_s=TIMEOUT_S)
        except PeerError:
            return {}
    return {
        (topic.name, row.partition_index): row.offset
        for topic in response.topics
        for row in topic.partitions
        if not row.error_code
    }
