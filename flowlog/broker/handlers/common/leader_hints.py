"""Tell a client that reached the wrong broker the leader, saving a Metadata request (KIP-951)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.context import RequestContext
from flowlog.wire.endpoints import NodeEndpoint
from flowlog.wire.fetch import FetchTopicResult
from flowlog.wire.produce import ProduceTopicResult

HINTED: Final = (ErrorCode.not_leader_or_follower, ErrorCode.fenced_leader_epoch)
LIBRDKAFKA: Final = ("librdkafka", "confluent-kafka")
"""Clients that get no hints, and ask for metadata instead. When a hint and newer metadata arrive
together, librdkafka 2.16 may stay with the wrong broker for good."""


def add_leader_hints(
    topics: Iterable[FetchTopicResult | ProduceTopicResult], context: RequestContext
) -> list[NodeEndpoint]:
    """Set `current_leader` in rows with a leadership error; return those leaders' endpoints."""
    if context.client.software.startswith(LIBRDKAFKA):
        return []
    endpoints = {}
    for topic in topics:
        for row in topic.partitions:
            if row.error_code not in HINTED:
                continue
            image = context.services.metadata
            name = image.topic_name(topic.topic_id) if topic.topic_id else topic.name
            found = image.topic(name or "")
            if found is None or row.index >= len(found.partitions):
                continue
            partition = found.partitions[row.index]
            leads_here = partition.leader == context.services.node_id
            if leads_here and row.error_code == ErrorCode.not_leader_or_follower:
                continue  # It would contradict the error, and perhaps the hint just before.
            leader = image.brokers.get(partition.leader)
            if leader is not None and (address := context.address_of(leader.node_id)):
                row.current_leader = leader.node_id, partition.leader_epoch
                endpoints[leader.node_id] = NodeEndpoint(leader.node_id, *address, leader.rack)
    return list(endpoints.values())
