"""Encodes and decodes a share group in `__consumer_offsets`, in Kafka's format.

Every value is version 0 with flexible fields.

    key 10  group, member      value  rack?, client id, client host, topics []
    key 11  group              value  epoch i32, metadata hash i64
    key 12  group              value  target epoch i32 | tag 0: time i64
    key 13  group, member      value  topics []: topic id, partitions [] of i32
    key 14  group, member      value  epoch i32, previous epoch i32, state i8, assigned []
                                      each topic id, partitions [] of i32
    key 15  group              value  initializing [], initialized []: topic id, name,
                                      partitions [] of i32; deleting []: topic id, name

Source: ShareGroup*Key.json and ShareGroup*Value.json in apache/kafka, group-coordinator.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple
from uuid import UUID

from flowlog.wire.record_fields import (
    NO_TAGS,
    VERSION_0,
    FieldReader,
    array,
    compact_nullable_string,
    compact_string,
    int32s,
    integer,
    read_array,
    read_int32s,
    value_of_version_0,
)

from .modern import (
    JOIN_EPOCH,
    NOTHING,
    AssignmentRecord,
    EpochRecord,
    Format,
    GroupEpoch,
    MemberRecord,
    Target,
    TargetEpochRecord,
    TargetRecord,
    decode_partitions,
    decode_target,
    decode_target_epoch,
    encode_partitions,
    encode_target,
    encode_target_epoch,
)
from .types import GroupKind

STABLE: Final = 0  # the only state: share groups need no revocation


class ShareMember(NamedTuple):
    """The metadata that a member reported."""

    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    topics: frozenset[str] = frozenset()


class ShareAssignment(NamedTuple):
    """A member's current assignment and epoch."""

    member_epoch: int = JOIN_EPOCH
    previous_epoch: int = JOIN_EPOCH  # before its last step
    assigned: Target = NOTHING


JOINING: Final = ShareAssignment()


class NamedPartitions(NamedTuple):
    """Some partitions of a topic, and its name."""

    name: str
    partitions: frozenset[int]


type TopicStates = Mapping[UUID, NamedPartitions]
type TopicNames = Mapping[UUID, str]

_NO_TOPICS: Final[TopicStates] = {}
_NO_NAMES: Final[TopicNames] = {}


class StatePartitions(NamedTuple):
    """The partitions whose share state (`SharePersister`) exists or is being set up or deleted."""

    initializing: TopicStates = _NO_TOPICS
    initialized: TopicStates = _NO_TOPICS
    deleting: TopicNames = _NO_NAMES


NO_STATES: Final = StatePartitions()


class StatePartitionsRecord(NamedTuple):
    """The record of a share group's `StatePartitions`; None deletes it."""

    kind: GroupKind
    group_id: str
    states: StatePartitions | None


def encode_member(member: ShareMember) -> bytes:
    return b"".join(
        (
            VERSION_0,
            compact_nullable_string(member.rack_id),
            compact_string(member.client_id),
            compact_string(member.client_host),
            array(sorted(member.topics), compact_string),
            NO_TAGS,
        )
    )


def decode_member(data: bytes) -> ShareMember:
    fields = value_of_version_0(data)
    return ShareMember(
        rack_id=fields.nullable_string(compact=True),
        client_id=fields.string(compact=True),
        client_host=fields.string(compact=True),
        topics=frozenset(read_array(fields, lambda reader: reader.string(compact=True))),
    )


def encode_epoch(epoch: GroupEpoch) -> bytes:
    return VERSION_0 + integer(epoch.epoch, 4) + integer(epoch.metadata_hash, 8) + NO_TAGS


def decode_epoch(data: bytes) -> GroupEpoch:
    fields = value_of_version_0(data)
    return GroupEpoch(fields.int32(), fields.int64())


def encode_current(current: ShareAssignment) -> bytes:
    return b"".join(
        (
            VERSION_0,
            integer(current.member_epoch, 4),
            integer(current.previous_epoch, 4),
            integer(STABLE, 1),
            encode_partitions(current.assigned),
            NO_TAGS,
        )
    )


def decode_current(data: bytes) -> ShareAssignment:
    fields = value_of_version_0(data)
    epoch = fields.int32()
    previous = fields.int32()
    _ = fields.int8()
    return ShareAssignment(epoch, previous, decode_partitions(fields))


def encode_states(states: StatePartitions) -> bytes:
    deleting = array(sorted(states.deleting.items()), lambda item: _topic(*item) + NO_TAGS)
    initializing, initialized = map(_encode_topics, (states.initializing, states.initialized))
    return VERSION_0 + initializing + initialized + deleting + NO_TAGS


def _topic(topic_id: UUID, name: str) -> bytes:
    return topic_id.bytes + compact_string(name)


def _encode_topics(topics: TopicStates) -> bytes:
    def encode(item: tuple[UUID, NamedPartitions]) -> bytes:
        topic_id, (name, partitions) = item
        return _topic(topic_id, name) + int32s(sorted(partitions)) + NO_TAGS

    return array(sorted(topics.items()), encode)


def decode_states(data: bytes) -> StatePartitions:
    fields = value_of_version_0(data)
    initializing = dict(read_array(fields, _decode_topic))
    initialized = dict(read_array(fields, _decode_topic))
    return StatePartitions(initializing, initialized, dict(read_array(fields, _decode_deleting)))


def _decode_topic(fields: FieldReader) -> tuple[UUID, NamedPartitions]:
    topic_id, name = _decode_name(fields)
    partitions = frozenset(read_int32s(fields))
    fields.tags()
    return topic_id, NamedPartitions(name, partitions)


def _decode_deleting(fields: FieldReader) -> tuple[UUID, str]:
    topic = _decode_name(fields)
    fields.tags()
    return topic


def _decode_name(fields: FieldReader) -> tuple[UUID, str]:
    return UUID(bytes=fields.raw(16)), fields.string(compact=True)


SHARE: Final = GroupKind.SHARE
FORMATS: Final = (
    Format(10, MemberRecord, SHARE, 2, encode_member, decode_member),
    Format(11, EpochRecord, SHARE, 1, encode_epoch, decode_epoch),
    Format(12, TargetEpochRecord, SHARE, 1, encode_target_epoch, decode_target_epoch),
    Format(13, TargetRecord, SHARE, 2, encode_target, decode_target),
    Format(14, AssignmentRecord, SHARE, 2, encode_current, decode_current),
    Format(15, StatePartitionsRecord, SHARE, 1, encode_states, decode_states),
)
