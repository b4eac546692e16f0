"""OffsetFetch (API key 9): a group's committed offsets.

Versions 1-10. Null topics means all topics (since v2, which also adds a top-level error),
v5 adds leader epochs, v6 is flexible, v7 asks for stable offsets, v8 takes many groups, v9 member
epochs (KIP-848; ignored for classic groups, as in Kafka), v10 names topics by id.
A partition without a committed offset gets -1 and no error. Only committed offsets are returned. A
request for stable offsets gets UNSTABLE_OFFSET_COMMIT if an open transaction may change one.
Source: OffsetFetchRequest.json and `KafkaApis.handleOffsetFetchRequest` in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Awaitable, Iterator, Mapping, Sequence
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.groups.records.types import CommittedOffset
from flowlog.broker.groups.requests import FetchedOffsets, WantedOffsets
from flowlog.broker.handlers.common.answers import answer_when_ready
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.shard_runtime.runtime import result_of
from flowlog.wire import messages

API_KEY: Final = 9
VERSIONS: Final = (1, 10)
WHOLE_ERROR_SINCE: Final = 2
GROUPS_SINCE: Final = 8
TOPIC_IDS_SINCE: Final = 10

NO_OFFSET: Final = CommittedOffset(-1)

Rows = Mapping[int, CommittedOffset | None]


def handle(request: Any, context: RequestContext) -> Any | Awaitable[Any]:
    if context.version < GROUPS_SINCE:
        return _handle_single(request, context)
    answers = [_group(group, request, context) for group in distinct_groups(request.groups)]
    if any(isinstance(answer, Awaitable) for answer in answers):
        return _wait_for_all(answers)
    return _of_groups(answers)


# One group in the request itself, before version 8.


def _handle_single(request: Any, context: RequestContext) -> Any | Awaitable[Any]:
    m = messages.offset_fetch
    wanted = _wanted_by_name(request.topics, context)

    def render(fetched: FetchedOffsets) -> Any:
        topics = fetched.topics
        row_error = ErrorCode.none
        if fetched.error is not ErrorCode.none and context.version < WHOLE_ERROR_SINCE:
            topics = {
                requested.topic: dict.fromkeys(requested.partitions) for requested in wanted or ()
            }
            row_error = fetched.error
        return m.OffsetFetchResponse(
            error_code=fetched.error,
            topics=tuple(
                m.OffsetFetchResponseTopic(
                    name=name,
                    partitions=_rows(
                        m.OffsetFetchResponsePartition,
                        rows,
                        row_error,
                        _unstable(name, fetched, request),
                    ),
                )
                for name, rows in topics.items()
            ),
        )

    return answer_when_ready(
        context.services.groups.fetch_offsets(request.group_id, wanted), render
    )


def _wanted_by_name(
    topics: Sequence[Any] | None, context: RequestContext
) -> list[WantedOffsets] | None:
    if topics is None:
        return None
    images = ((topic, context.services.metadata.topic(topic.name)) for topic in topics)
    return [
        WantedOffsets(
            topic.name, topic.partition_indexes, None if image is None else image.topic_id
        )
        for topic, image in images
    ]


def _unstable(topic: str, fetched: FetchedOffsets, request: Any) -> frozenset[int]:
    """The topic's partitions with pending offsets, if the client requires stable offsets."""
    if not request.require_stable:
        return frozenset()
    return frozenset(index for name, index in fetched.unstable if name == topic)


def _rows(
    row_class: Any,
    rows: Rows,
    error: ErrorCode = ErrorCode.none,
    unstable: frozenset[int] = frozenset(),
) -> tuple[Any, ...]:
    return tuple(
        row_class(
            partition_index=partition,
            committed_offset=committed.offset,
            committed_leader_epoch=committed.leader_epoch,
            metadata=committed.metadata,
            error_code=ErrorCode.unstable_offset_commit if partition in unstable else error,
        )
        for partition, committed in (
            (index, NO_OFFSET if found is None or index in unstable else found)
            for index, found in rows.items()
        )
    )


# Many groups, since version 8.


def distinct_groups(groups: Sequence[Any]) -> tuple[Any, ...]:
    """Drop repeated queries for all offsets of a group: a few bytes each, with a large response."""
    rows = {
        group.group_id if group.topics is None else place: group
        for place, group in enumerate(groups)
    }
    return tuple(rows.values())


async def _wait_for_all(answers: list[Any]) -> Any:
    return _of_groups([await result_of(answer) for answer in answers])


def _of_groups(groups: list[Any]) -> Any:
    return messages.offset_fetch.OffsetFetchResponse(groups=tuple(groups))


def _group(group: Any, request: Any, context: RequestContext) -> Any | Awaitable[Any]:
    by_id = context.version >= TOPIC_IDS_SINCE
    wanted = (_wanted_by_id if by_id else _wanted_by_name)(group.topics, context)

    def render(fetched: FetchedOffsets) -> Any:
        topics = (
            _topics_by_id(group, fetched, request, context)
            if by_id
            else _topics_by_name(fetched, request)
        )
        return messages.offset_fetch.OffsetFetchResponseGroup(
            group_id=group.group_id,
            error_code=fetched.error,
            topics=tuple(topics) if fetched.error is ErrorCode.none else (),
        )

    found = context.services.groups.fetch_offsets(
        group.group_id, wanted, group.member_id, group.member_epoch
    )
    return answer_when_ready(found, render)


def _stable_rows(name: str, rows: Rows, fetched: FetchedOffsets, request: Any) -> tuple[Any, ...]:
    row_class = messages.offset_fetch.OffsetFetchResponsePartitions
    return _rows(row_class, rows, unstable=_unstable(name, fetched, request))


def _topics_by_name(fetched: FetchedOffsets, request: Any) -> Iterator[Any]:
    m = messages.offset_fetch
    for name, rows in fetched.topics.items():
        yield m.OffsetFetchResponseTopics(
            name=name, partitions=_stable_rows(name, rows, fetched, request)
        )


def _wanted_by_id(
    topics: Sequence[Any] | None, context: RequestContext
) -> list[WantedOffsets] | None:
    """The topics whose ids are known."""
    if topics is None:
        return None
    named = ((_name(topic, context), topic) for topic in topics)
    return [
        WantedOffsets(name, topic.partition_indexes, topic.topic_id)
        for name, topic in named
        if name is not None
    ]


def _name(topic: Any, context: RequestContext) -> str | None:
    return None if topic.topic_id is None else context.services.metadata.topic_name(topic.topic_id)


def _topics_by_id(
    group: Any, fetched: FetchedOffsets, request: Any, context: RequestContext
) -> Iterator[Any]:
    """The fetched offsets by topic id, omitting offsets of deleted topics."""
    m = messages.offset_fetch
    metadata = context.services.metadata
    for name, rows in fetched.topics.items():
        topic = metadata.topic(name)
        if topic is not None:
            yield m.OffsetFetchResponseTopics(
                topic_id=topic.topic_id, partitions=_stable_rows(name, rows, fetched, request)
            )
    for topic in group.topics or ():
        if _name(topic, context) is None:
            nothing = dict.fromkeys(topic.partition_indexes)
            yield m.OffsetFetchResponseTopics(
                topic_id=topic.topic_id,
                partitions=_rows(
                    m.OffsetFetchResponsePartitions, nothing, ErrorCode.unknown_topic_id
                ),
            )
