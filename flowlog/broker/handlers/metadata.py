"""Metadata (API key 3): brokers, topics, partitions and their leaders.

Versions 0-13. Null topics (an empty list in v0) asks for all, an empty list for none. v4 lets the
client forbid automatic creation, v7 adds leader epochs, v10 topic ids, v12 asks by id alone,
v13 a top-level error. After auto-creation, the response waits until the topic has leaders.
v8 and later list the authorized operations when asked: all of them here, which authorization narrows.
A broker that is cut off leaves itself out, as a fenced one does, and calls no topic unknown.
Source: MetadataRequest.json in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Awaitable
from functools import partial
from typing import Any, Final

import anyio
from kio.schema.errors import ErrorCode

from flowlog.broker.admin.topics import INTERNAL_TOPICS, METADATA_TOPIC, NewTopic, check_name
from flowlog.broker.controller.image import NO_LEADER, TopicImage
from flowlog.broker.handlers.common import throttling
from flowlog.broker.handlers.common.answers import (
    CLUSTER_OPERATIONS,
    NOT_REQUESTED,
    TOPIC_OPERATIONS,
)
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 3
VERSIONS: Final = (0, 13)
LISTENER_NOT_FOUND_SINCE: Final = 6
BY_ID_SINCE: Final = 12
CUT_OFF_DELAY_S: Final = 1.0
"""Longer than flowlog's client waits before it also asks another broker, and then stays there."""


def handle(request: Any, context: RequestContext) -> Any | Awaitable[Any]:
    if context.version < BY_ID_SINCE and any(topic.name is None for topic in request.topics or ()):
        return _all_refused(request)
    if context.sends_clients_away and (request.topics is None or request.topics):
        return _answer_late(request, context)
    missing = topics_to_create(request, context)
    if missing:
        return _create_then_answer(missing, request, context)
    return _answer(request, context, {})


async def _answer_late(request: Any, context: RequestContext) -> Any:
    await anyio.sleep(CUT_OFF_DELAY_S)
    return _answer(request, context, {})


async def _create_then_answer(names: list[str], request: Any, context: RequestContext) -> Any:
    outcomes = await context.services.topics.create([NewTopic(name) for name in names])
    created_count = sum(
        created.partition_count for created in outcomes if not isinstance(created, KafkaError)
    )
    throttling.admit_mutation(context, created_count, may_refuse=False)
    # A topic that another client has just created may not be in this broker's metadata yet.
    later = {ErrorCode.topic_already_exists: ErrorCode.leader_not_available}
    refused = {
        name: later.get(outcome.error_code, outcome.error_code)
        for name, outcome in zip(names, outcomes, strict=True)
        if isinstance(outcome, KafkaError)
    }
    return _answer(request, context, refused)


def _all_refused(request: Any) -> Any:
    """A response that refuses every topic with INVALID_REQUEST.

    Versions 10 and 11 have a topic id field, but do not support lookup by id alone.
    """
    m = messages.metadata
    return m.MetadataResponse(
        topics=tuple(
            m.MetadataResponseTopic(
                error_code=ErrorCode.invalid_request, name=topic.name, topic_id=topic.topic_id
            )
            for topic in request.topics
        )
    )


def topics_to_create(request: Any, context: RequestContext) -> list[str]:
    """The requested topics that do not exist and may be auto-created."""
    if not (request.topics and request.allow_auto_topic_creation):  # Always true before v4.
        return []
    if context.sends_clients_away or not context.services.config.boolean(
        "auto.create.topics.enable"
    ):
        return []
    known = context.services.metadata.topics
    names = dict.fromkeys(topic.name for topic in request.topics if topic.topic_id is None)
    return [name for name in names if name and name not in known and _is_name(name)]


def _is_name(name: str) -> bool:
    try:
        check_name(name)
    except KafkaError:
        return False
    return name not in INTERNAL_TOPICS and name != METADATA_TOPIC


def _answer(request: Any, context: RequestContext, refused: dict[str, ErrorCode]) -> Any:
    m = messages.metadata
    services = context.services
    return m.MetadataResponse(
        brokers=tuple(
            m.MetadataResponseBroker(node_id=node_id, host=host, port=port, rack=rack)
            for node_id, host, port, rack in context.broker_addresses()
        ),
        cluster_id=services.cluster_id,
        controller_id=context.controller_id,
        cluster_authorized_operations=CLUSTER_OPERATIONS
        if request.include_cluster_authorized_operations
        else NOT_REQUESTED,
        topics=tuple(_topics(request, context, refused)),
    )


def _topics(request: Any, context: RequestContext, refused: dict[str, ErrorCode]) -> list[Any]:
    image = context.services.metadata
    requested = request.topics
    operations = TOPIC_OPERATIONS if request.include_topic_authorized_operations else NOT_REQUESTED
    is_cut_off = context.sends_clients_away
    unreachable = {
        broker.node_id for broker in image.live_brokers() if not context.address_of(broker.node_id)
    }
    names_listener = context.version >= LISTENER_NOT_FOUND_SINCE and not is_cut_off
    why = ErrorCode.listener_not_found if names_listener else ErrorCode.leader_not_available
    row_of = partial(_topic_row, operations=operations, unreachable=unreachable, why=why)
    if requested is None or (context.version == 0 and not requested):
        return [row_of(topic) for topic in image.topics.values()]
    rows = []
    # Deduplicate: some topics have thousands of partitions.
    for wanted in {(topic.topic_id, topic.name): topic for topic in requested}.values():
        if wanted.topic_id is not None:
            topic = image.topics_by_id.get(wanted.topic_id)
            error = ErrorCode.unknown_topic_id
        else:
            topic = image.topic(wanted.name or "")
            error = refused.get(wanted.name, _unknown(wanted.name or ""))
        rows.append(
            row_of(topic)
            if topic is not None
            else messages.metadata.MetadataResponseTopic(
                error_code=ErrorCode.leader_not_available if is_cut_off else error,
                name=wanted.name,
                topic_id=wanted.topic_id,
                topic_authorized_operations=NOT_REQUESTED if wanted.topic_id else operations,
            )
        )
    return rows


def _unknown(name: str) -> ErrorCode:
    try:
        check_name(name)
    except KafkaError as error:
        return error.error_code
    return ErrorCode.unknown_topic_or_partition


def _topic_row(topic: TopicImage, *, operations: int, unreachable: set[int], why: ErrorCode) -> Any:
    """`unreachable`: the brokers that the client is not told of. Their partitions get `why`."""
    m = messages.metadata
    rows = tuple(
        m.MetadataResponsePartition(
            error_code=ErrorCode.none
            if partition.leader != NO_LEADER
            else ErrorCode.leader_not_available,
            partition_index=partition.index,
            leader_id=partition.leader,
            leader_epoch=partition.leader_epoch,
            replica_nodes=partition.replicas,
            isr_nodes=partition.isr,
        )
        for partition in topic.partitions
    )
    for row in rows if unreachable else ():
        if row.leader_id in unreachable:
            row.leader_id = NO_LEADER
            row.error_code = why
    return m.MetadataResponseTopic(
        name=topic.name,
        topic_id=topic.topic_id,
        is_internal=topic.name in INTERNAL_TOPICS,
        topic_authorized_operations=operations,
        partitions=rows,
    )
