"""FindCoordinator (API key 10): which broker coordinates a group or a transactional id.

Versions 0-6. v1 adds the kind of key, v3 is flexible, v4 takes many keys, each with its own
outcome (KIP-699), v5 and v6 bring new errors and share groups (KIP-890, KIP-932).
The first request for a coordinator type creates its internal topic and waits for it. A share
partition's key is `group:topic id:partition`.
Source: FindCoordinatorRequest.json and `KafkaApis.getCoordinator` in apache/kafka.
"""

from __future__ import annotations

import enum
from collections.abc import Awaitable, Mapping, Sequence
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.admin.topics import NewTopic
from flowlog.broker.coordinator_topics import OFFSETS, SHARE_STATES, TRANSACTIONS, CoordinatorTopic
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.shard_runtime.machine import partition_for
from flowlog.broker.share_partitions.state.coordinator import is_coordinator_key
from flowlog.errors import KafkaError
from flowlog.wire import messages

API_KEY: Final = 10
VERSIONS: Final = (0, 6)
MANY_KEYS_SINCE: Final = 4
SHARE_SINCE: Final = 6
NO_NODE: Final = (-1, "", -1)
MESSAGES: Final = {
    ErrorCode.none: "NONE",  # as Kafka has it, up to version 3
    ErrorCode.coordinator_not_available: "The coordinator is not available.",
    ErrorCode.invalid_request: "This broker has no coordinator for keys of that type.",
}

Keys = Sequence[str]
Errors = Sequence[ErrorCode]


class KeyType(enum.IntEnum):
    """The type of coordinator requested."""

    GROUP = 0
    TRANSACTION = 1
    SHARE = 2


TOPICS: Final[Mapping[int, CoordinatorTopic]] = {
    KeyType.GROUP: OFFSETS,
    KeyType.TRANSACTION: TRANSACTIONS,
    KeyType.SHARE: SHARE_STATES,
}
"""The topic behind each kind of coordinator."""


def handle(request: Any, context: RequestContext) -> Any | Awaitable[Any]:
    keys = request.coordinator_keys if context.version >= MANY_KEYS_SINCE else (request.key,)
    errors = [_key_error(request.key_type, key, context) for key in keys]
    if request.key_type not in TOPICS or ErrorCode.none not in errors:
        return _response(keys, errors, request.key_type, context)
    topic = TOPICS[request.key_type]
    if context.services.metadata.topic(topic.name) is None:
        new = topic.as_new(context.services.topics.config)
        return _create_then_answer(keys, errors, request.key_type, context, new)
    return _response(keys, errors, request.key_type, context)


def _key_error(key_type: int, key: str, context: RequestContext) -> ErrorCode:
    """Whether there is a coordinator for such a key."""
    if key_type not in TOPICS:
        return ErrorCode.invalid_request
    if key_type == KeyType.SHARE and (context.version < SHARE_SINCE or not is_coordinator_key(key)):
        return ErrorCode.invalid_request
    return ErrorCode.none


async def _create_then_answer(
    keys: Keys, errors: Errors, key_type: int, context: RequestContext, topic: NewTopic
) -> Any:
    (outcome,) = await context.services.topics.create([topic])
    if isinstance(outcome, KafkaError) and context.services.metadata.topic(topic.name) is None:
        errors = [ErrorCode.coordinator_not_available] * len(keys)
    return _response(keys, errors, key_type, context)


def _response(keys: Keys, errors: Errors, key_type: int, context: RequestContext) -> Any:
    m = messages.find_coordinator
    rows = [
        _find(key_type, key, context) if error is ErrorCode.none else (error, NO_NODE)
        for key, error in zip(keys, errors, strict=True)
    ]
    if context.version < MANY_KEYS_SINCE:
        ((error, (node_id, host, port)),) = rows
        return m.FindCoordinatorResponse(
            error_code=error,
            error_message=MESSAGES[error],
            node_id=node_id,
            host=host,
            port=port,
        )
    return m.FindCoordinatorResponse(
        coordinators=tuple(
            m.Coordinator(
                key=key,
                node_id=node_id,
                host=host,
                port=port,
                error_code=error,
                error_message="" if error is ErrorCode.none else MESSAGES[error],
            )
            for key, (error, (node_id, host, port)) in zip(keys, rows, strict=True)
        )
    )


def _find(
    key_type: int, key: str, context: RequestContext
) -> tuple[ErrorCode, tuple[int, str, int]]:
    """The leader of the partition that holds the key's state."""
    services = context.services
    if services.cluster is None:
        return ErrorCode.none, (services.node_id, *context.broker_address())
    topic = services.metadata.topic(TOPICS[key_type].name)
    if topic is not None:
        leader = topic.partitions[partition_for(key, len(topic.partitions))].leader
        address = context.address_of(leader)
        is_refused_here = leader == services.node_id and services.cluster.lease.is_cut_off
        if address is not None and not is_refused_here:
            return ErrorCode.none, (leader, *address)
    return ErrorCode.coordinator_not_available, NO_NODE
