"""Commits a member's offsets outside a transaction, and what that shares with one inside."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from flowlog.client.errors import ClientError
from flowlog.client.permissions import Permission
from flowlog.wire import messages

from .brokers import GROUP, Brokers
from .call import Call, refusal

OFFSET_COMMIT: Final = 8

Membership = tuple[str, str, int, str | None]
"""The group, the member's id, its epoch or generation, and its instance id."""
Offsets = Sequence[tuple[str, int, int, str | None]]
"""Topic, partition, offset and metadata."""


def commit_offsets(brokers: Brokers, offsets: Offsets, member: Membership) -> Call:
    """The call that commits them."""
    group, member_id, generation, instance_id = member
    kinds = messages.offset_commit
    request = kinds.OffsetCommitRequest(
        group_id=group,
        member_id=member_id,
        generation_id_or_member_epoch=generation,
        group_instance_id=instance_id,
        topics=rows_by_topic(
            offsets, kinds.OffsetCommitRequestTopic, kinds.OffsetCommitRequestPartition
        ),
    )
    versions = (2 if instance_id is None else 7, 9)
    errors_of = commit_errors(group)
    return Call(brokers, (GROUP, group), OFFSET_COMMIT, versions, request, errors_of=errors_of)


def rows_by_topic(offsets: Offsets, topic_kind: Any, partition_kind: Any) -> list[Any]:
    """The `topics` of a request."""
    topics: dict[str, list[Any]] = {}
    for topic, partition, offset, metadata in offsets:
        # confluent-kafka commits a C string with its NUL, and reads beyond one that has none.
        text = "" if metadata is None else metadata + "\0"
        row = partition_kind(
            partition_index=partition, committed_offset=offset, committed_metadata=text
        )
        topics.setdefault(topic, []).append(row)
    return [topic_kind(name=name, partitions=rows) for name, rows in topics.items()]


def commit_errors(group: str, *needs: Permission) -> Callable[[Any], Iterator[ClientError]]:
    """`errors_of` for the response."""

    def errors_of(response: Any) -> Iterator[ClientError]:
        for topic in response.topics:
            for code in {row.error_code for row in topic.partitions} - {0}:
                own = Permission("Read", "group", group), Permission("Read", "topic", topic.name)
                yield refusal(code, "commit", needs=(*own, *needs))

    return errors_of
