"""Direct Kafka client: the requests that commit and read a group's offsets."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from typing import Any, Final, NamedTuple

from flowlog.client.permissions import Permission
from flowlog.client.polling import TopicPart
from flowlog.wire import messages

from .brokers import GROUP, Brokers, CoordinatorOf
from .call import Call
from .rows import Check, checking, topic_rows

Membership = tuple[str, str, int, str | None]
"""The group, the member's id, its epoch or generation, and its instance id."""

MEMBERSHIP_GROUP: Final = 0
MEMBERSHIP_MEMBER_ID: Final = 1
MEMBERSHIP_EPOCH: Final = 2
MEMBERSHIP_INSTANCE_ID: Final = 3


class OffsetEntry(NamedTuple):
    """A committed offset; -1 if there is none."""

    topic: str
    partition: int
    offset: int
    metadata: str | None
    leader_epoch: int = -1
    """Of the record before the offset. With it, the next reader notices a truncated log (KIP-320)."""


Offsets = Sequence[OffsetEntry]

COMMIT_BYTES_MAX: Final = 500_000
"""Half of Kafka's default for `message.max.bytes`."""
_ENTRY_OVERHEAD_BYTES: Final = 300
"""Room for the group's name and the numbers that a coordinator stores with each offset."""


def split_commit(offsets: Iterable[OffsetEntry]) -> list[list[OffsetEntry]]:
    """Split the offsets of a commit into those of each request.

    Apache Kafka stores a request as one batch, and refuses it if that exceeds `message.max.bytes`.
    The requests of a transaction still take effect together. For commits outside a transaction,
    neighbours with the same partition number stay in one request if they fit: they are a task's.
    """
    requests: list[list[OffsetEntry]] = []
    room_bytes = 0
    for _, neighbours in groupby(offsets, key=lambda entry: entry.partition):
        entries = list(neighbours)
        if sum(map(_stored_bytes, entries)) > room_bytes:
            room_bytes = 0
        for entry in entries:
            size_bytes = _stored_bytes(entry)
            if size_bytes > room_bytes:
                requests.append([])
                room_bytes = COMMIT_BYTES_MAX
            requests[-1].append(entry)
            room_bytes -= size_bytes
    return requests


def _stored_bytes(entry: OffsetEntry) -> int:
    return _ENTRY_OVERHEAD_BYTES + len(entry.topic) + len(entry.metadata or "")


def commit_offsets(brokers: Brokers, offsets: Offsets, member: Membership) -> Call:
    """The call that commits them outside a transaction."""
    target = CoordinatorOf(GROUP, member[MEMBERSHIP_GROUP])
    versions = (2 if member[MEMBERSHIP_INSTANCE_ID] is None else 7, 9)
    return Call(
        brokers,
        target,
        commit_request(offsets, member),
        versions,
        commit_check(member[MEMBERSHIP_GROUP]),
    )


def commit_request(offsets: Offsets, member: Membership) -> Any:
    group, member_id, generation, instance_id = member
    kinds = messages.offset_commit
    return kinds.OffsetCommitRequest(
        group_id=group,
        member_id=member_id,
        generation_id_or_member_epoch=generation,
        group_instance_id=instance_id,
        topics=rows_by_topic(
            offsets, kinds.OffsetCommitRequestTopic, kinds.OffsetCommitRequestPartition
        ),
    )


def rows_by_topic(offsets: Offsets, topic_kind: Any, partition_kind: Any) -> list[Any]:
    """The `topics` of a commit."""

    def row(entry: OffsetEntry) -> Any:
        return partition_kind(
            partition_index=entry.partition,
            committed_offset=entry.offset,
            committed_leader_epoch=entry.leader_epoch,
            # confluent-kafka commits a C string with its NUL, and reads beyond one that has none.
            committed_metadata="" if entry.metadata is None else entry.metadata + "\0",
        )

    return topic_rows(topic_kind, ((entry.topic, row(entry)) for entry in offsets))


def commit_check(group: str, *needs: Permission) -> Check:
    return checking(
        "commit", Permission("Read", "group", group), Permission("Read", "topic"), *needs
    )


def offsets_request(group: str, parts: Iterable[TopicPart], *, is_stable: bool = False) -> Any:
    """`is_stable`: offsets that an open transaction holds are refused; it needs version 7."""
    kinds = messages.offset_fetch
    topics = topic_rows(kinds.OffsetFetchRequestTopic, parts, "partition_indexes")
    return kinds.OffsetFetchRequest(group_id=group, topics=topics, require_stable=is_stable)


def entries_in(response: Any) -> Iterator[OffsetEntry]:
    """Yield the offset entries of an OffsetFetch response, or of one of its groups."""
    for topic in response.topics:
        for row in topic.partitions:
            metadata = row.metadata.removesuffix("\0") if row.metadata else None
            offset = row.committed_offset
            epoch = row.committed_leader_epoch
            yield OffsetEntry(topic.name, row.partition_index, offset, metadata, epoch)
