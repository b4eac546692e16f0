"""The `__consumer_offsets` records that KIP-848 consumer groups and share groups both write.

They hold epochs, members and assignments.

Each kind writes them under keys of its own, and one more record that only this kind has.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple
from uuid import UUID

from flowlog.broker.shard_runtime.machine import CoordinatorRecord
from flowlog.wire.record_fields import (
    NO_TAGS,
    VERSION_0,
    FieldReader,
    array,
    integer,
    read_array,
    read_topic_partitions,
    string,
    tagged,
    to_integer,
    topic_partitions,
    value_of_version_0,
)

from .types import GroupKind

type Target = Mapping[UUID, frozenset[int]]
"""A member's target assignment: non-empty partition sets by topic id."""

NOTHING: Final[Target] = {}


def each_partition(topics: Mapping[UUID, Iterable[int]]) -> Iterator[tuple[UUID, int]]:
    """Iterate over all (topic id, partition) pairs."""
    return ((topic_id, partition) for topic_id, found in topics.items() for partition in found)


JOIN_EPOCH: Final = 0  # also the epoch of a member that has just been let in
LEAVE_EPOCH: Final = -1


class GroupEpoch(NamedTuple):
    """The group's epoch, and a hash of the topics that it consumed then."""

    epoch: int
    metadata_hash: int = 0


class TargetEpoch(NamedTuple):
    """The epoch whose target the members move towards, and when it was made (since 1970)."""

    epoch: int
    timestamp_ms: int = 0


class EpochRecord(NamedTuple):
    """The record of a group's epoch; None deletes it."""

    kind: GroupKind
    group_id: str
    epoch: GroupEpoch | None


class TargetEpochRecord(NamedTuple):
    """The record of the epoch of a group's target assignment; None deletes it."""

    kind: GroupKind
    group_id: str
    epoch: TargetEpoch | None


class MemberRecord[M](NamedTuple):
    """The record of a member's metadata, whose type `M` depends on the kind of group."""

    kind: GroupKind
    group_id: str
    member_id: str
    member: M | None


class TargetRecord(NamedTuple):
    """The record of a member's target assignment; None deletes it."""

    kind: GroupKind
    group_id: str
    member_id: str
    target: Target | None


class AssignmentRecord[A](NamedTuple):
    """The record of a member's current assignment, whose type `A` depends on the kind of group."""

    kind: GroupKind
    group_id: str
    member_id: str
    current: A | None


type ModernRecord[M, A] = (
    EpochRecord | TargetEpochRecord | MemberRecord[M] | TargetRecord | AssignmentRecord[A]
)


class Format(NamedTuple):
    """The codec for a record, which is a tuple of group type, key names and value."""

    key_kind: int
    record_type: type[Any]
    group_kind: GroupKind
    name_count: int
    encode_value: Callable[[Any], bytes]
    decode_value: Callable[[bytes], Any]

    def encode(self, record: Any) -> CoordinatorRecord:
        _, *names, value = record
        key = self.key_kind.to_bytes(2, "big") + b"".join(map(string, names))
        return CoordinatorRecord(key, None if value is None else self.encode_value(value))

    def decode(self, key: FieldReader, value: bytes | None) -> Any:
        names = [key.string() for _ in range(self.name_count)]
        decoded = None if value is None else self.decode_value(value)
        return self.record_type(self.group_kind, *names, decoded)


def encode_target_epoch(epoch: TargetEpoch) -> bytes:
    tags = NO_TAGS if not epoch.timestamp_ms else tagged(0, integer(epoch.timestamp_ms, 8))
    return VERSION_0 + integer(epoch.epoch, 4) + tags


def decode_target_epoch(data: bytes) -> TargetEpoch:
    fields = value_of_version_0(data)
    epoch = fields.int32()
    tag = fields.tags().get(0)
    return TargetEpoch(epoch, 0 if tag is None else to_integer(tag))


def encode_target(target: Target) -> bytes:
    return VERSION_0 + encode_partitions(target) + NO_TAGS


def encode_partitions(target: Target) -> bytes:
    return array(sorted(target.items()), lambda item: topic_partitions(*item))


def decode_target(data: bytes) -> Target:
    return decode_partitions(value_of_version_0(data))


def decode_partitions(fields: FieldReader) -> Target:
    topics = read_array(fields, read_topic_partitions)
    return {topic_id: frozenset(partitions) for topic_id, partitions in topics if partitions}
