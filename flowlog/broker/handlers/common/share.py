"""Common code of the handlers for share groups (KIP-932).

For ShareFetch and ShareAcknowledge it validates and applies acknowledgements, and builds parts of
the response, such as leader hints. For the share state APIs it runs an operation on each partition.

Source: `validateAcknowledgementBatches`, `handleAcknowledgements`, `KafkaApis` in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple
from uuid import UUID

import anyio
from kio.schema.errors import ErrorCode

from flowlog.broker.controller.image import SHARE_VERSION, level
from flowlog.broker.share_partitions.delivery.requests import Acknowledgement, AcknowledgeType
from flowlog.broker.share_partitions.persister import SharePartitionKey, fetch_error
from flowlog.broker.share_partitions.sessions import TopicPartition
from flowlog.errors import KafkaError

from .answers import message_for
from .context import RequestContext

MEMBER_ID_LENGTH_MAX: Final = 36
RENEW_SINCE: Final = 2

type Outcomes = dict[TopicPartition, KafkaError | None]


def check_member(request: Any) -> None:
    """Raise KafkaError INVALID_REQUEST for an invalid group id or member id."""
    if request.group_id is None:
        raise KafkaError(ErrorCode.invalid_request, "Invalid group id in the request.")
    if not request.member_id or len(request.member_id) > MEMBER_ID_LENGTH_MAX:
        raise KafkaError(ErrorCode.invalid_request, "Invalid member id in the request.")


def partitions_of(topics: Iterable[Any]) -> list[TopicPartition]:
    """The partitions that a request names, or forgets."""
    return [
        TopicPartition(_topic_id(topic), getattr(row, "partition_index", row))
        for topic in topics
        for row in topic.partitions
    ]


def batches_of(topics: Iterable[Any]) -> dict[TopicPartition, Sequence[Any]]:
    """The request's raw acknowledgement batches, for each partition that has any."""
    return {
        TopicPartition(_topic_id(topic), row.partition_index): row.acknowledgement_batches
        for topic in topics
        for row in topic.partitions
        if row.acknowledgement_batches
    }


async def acknowledge(
    batches: Mapping[TopicPartition, Sequence[Any]], request: Any, context: RequestContext
) -> Outcomes:
    """Apply a member's acknowledgements. An outcome of None means they are durable."""
    outcomes: Outcomes = {}

    async def acknowledge_partition(partition: TopicPartition, rows: Sequence[Any]) -> None:
        try:
            if context.services.authorizer is not None:
                context.rights.require_read(None, partition.topic_id)
            acknowledgements = _checked(rows, request, context.version)
            await _acknowledge(partition, acknowledgements, request, context)
        except KafkaError as error:
            outcomes[partition] = fetch_error(error)
        else:
            outcomes[partition] = None

    if len(batches) == 1:
        for partition, rows in batches.items():
            await acknowledge_partition(partition, rows)
        return outcomes
    async with anyio.create_task_group() as tasks:
        for partition, rows in batches.items():
            tasks.start_soon(acknowledge_partition, partition, rows)
    return outcomes


async def _acknowledge(
    partition: TopicPartition,
    acknowledgements: Sequence[Acknowledgement],
    request: Any,
    context: RequestContext,
) -> None:
    shares = context.services.shares
    live = shares.find(SharePartitionKey(request.group_id, *partition))
    if live is None:
        raise KafkaError(ErrorCode.unknown_topic_or_partition)
    await live.acknowledge(
        request.member_id,
        acknowledgements,
        shares.settings(request.group_id).limits,
        shares.clock.monotonic_ms(),
    )


def _checked(rows: Sequence[Any], request: Any, version: int) -> list[Acknowledgement]:
    """Convert rows to acknowledgements; raises KafkaError INVALID_REQUEST for invalid ones."""
    type_max = AcknowledgeType.RENEW if version >= RENEW_SINCE else AcknowledgeType.REJECT
    found: list[Acknowledgement] = []
    before = -1
    for row in rows:
        first = row.first_offset
        last = row.last_offset
        types = row.acknowledge_types
        if first > last or first < before or not types:
            raise _invalid("the offsets of acknowledgements must ascend, and each needs a type")
        if len(types) > 1 and len(types) != last - first + 1:
            raise _invalid("one acknowledge type for all records, or one for each")
        if not all(0 <= number <= type_max for number in types):
            raise _invalid(f"acknowledge types are 0 to {type_max}")
        if AcknowledgeType.RENEW in types and not request.is_renew_ack:
            raise _invalid("a RENEW acknowledgement requires isRenewAck")
        found.append(Acknowledgement(first, last, tuple(map(AcknowledgeType, types))))
        before = last
    return found


def _topic_id(topic: Any) -> UUID:
    """A request's nil id is None in kio."""
    return topic.topic_id or UUID(int=0)


def _invalid(message: str) -> KafkaError:
    return KafkaError(ErrorCode.invalid_request, message)


def share_enabled(context: RequestContext) -> bool:
    """Whether the cluster has share groups turned on.

    If False, all member and admin requests for share groups get UNSUPPORTED_VERSION.
    """
    return level(context.services.metadata, SHARE_VERSION) >= 1


def error_fields(error: KafkaError | None) -> dict[str, Any]:
    """The error fields of a partition or of the whole response."""
    if error is None:
        return {"error_code": ErrorCode.none, "error_message": None}
    return {"error_code": error.error_code, "error_message": error.message}


class Leader(NamedTuple):
    """A partition's leader, for a client that reached the wrong broker (KIP-951)."""

    node_id: int
    epoch: int


NO_LEADER_HINT: Final = Leader(0, 0)


def current_leaders(outcomes: Outcomes, context: RequestContext) -> dict[TopicPartition, Leader]:
    """The leaders of the partitions that failed with NOT_LEADER_OR_FOLLOWER."""
    found: dict[TopicPartition, Leader] = {}
    for partition, error in outcomes.items():
        if error is not None and error.error_code is ErrorCode.not_leader_or_follower:
            topic = context.services.metadata.topics_by_id.get(partition.topic_id)
            if topic is not None and partition.partition < len(topic.partitions):
                image = topic.partitions[partition.partition]
                found[partition] = Leader(image.leader, image.leader_epoch)
    return found


def endpoints(
    leaders: Iterable[Leader], endpoint: Callable[..., Any], context: RequestContext
) -> tuple[Any, ...]:
    """The leaders' addresses, as instances of the response's `endpoint` class."""
    addresses = {leader.node_id: context.address_of(leader.node_id) for leader in leaders}
    return tuple(
        endpoint(node_id=node_id, host=address[0], port=address[1])
        for node_id, address in addresses.items()
        if address is not None
    )


def lock_timeout_ms(request: Any, context: RequestContext, error: KafkaError | None) -> int:
    """The group's acquisition lock timeout; 0 if the whole request failed."""
    if error is not None:
        return 0
    return context.services.shares.settings(request.group_id).limits.lock_duration_ms


def by_topic(partitions: Iterable[TopicPartition]) -> dict[UUID, list[TopicPartition]]:
    topics: dict[UUID, list[TopicPartition]] = {}
    for partition in partitions:
        topics.setdefault(partition.topic_id, []).append(partition)
    return topics


async def run_per_partition[R](
    request: Any,
    operation: Callable[[SharePartitionKey, Any], Awaitable[R]],
    render: Callable[[int, R], Any],
    render_error: Callable[[int, ErrorCode, str | None], Any],
) -> list[tuple[Any, tuple[Any, ...]]]:
    """Run an operation on each partition and return rows by topic. Partitions fail independently.

    The operations run concurrently, so their changes are committed together, in order within each
    partition. An empty group id yields no rows, as in Kafka.

    Args:
        operation: handles one share partition's part of the request; raises `KafkaError`.
        render: builds a partition's row from the result of `operation`.
    """

    async def answer(topic_id: Any, requested: Any, rows: list[Any], place: int) -> None:
        try:
            key = _key(request.group_id, topic_id, requested.partition)
            rows[place] = render(requested.partition, await operation(key, requested))
        except KafkaError as error:
            message = error.message or message_for(error.error_code)
            rows[place] = render_error(requested.partition, error.error_code, message)

    topics: list[tuple[Any, list[Any]]] = []
    async with anyio.create_task_group() as tasks:
        for topic in request.topics if request.group_id else ():
            rows: list[Any] = [None] * len(topic.partitions)
            topics.append((topic.topic_id, rows))
            for place, requested in enumerate(topic.partitions):
                tasks.start_soon(answer, topic.topic_id, requested, rows, place)
    return [(topic_id, tuple(rows)) for topic_id, rows in topics]


def _key(group_id: str, topic_id: Any, partition: int) -> SharePartitionKey:
    if topic_id is None or partition < 0:
        raise KafkaError(ErrorCode.invalid_request, "A topic and a partition are needed.")
    return SharePartitionKey(group_id, topic_id, partition)
