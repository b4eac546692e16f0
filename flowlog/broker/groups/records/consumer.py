"""Encodes and decodes a KIP-848 group in `__consumer_offsets`, in Kafka's format.

Every value is version 0 with flexible fields.

    key 3   group              value  epoch i32 | tag 0: metadata hash i64
    key 5   group, member      value  instance?, rack?, client id, client host, topics [],
                                      regex?, rebalance timeout i32, assignor?
                                      | tag 0: i8 0, or i8 1, session timeout i32, protocols []
    key 6   group              value  target epoch i32 | tag 0: time i64
    key 7   group, member      value  topics []: topic id, partitions [] of i32
    key 8   group, member      value  epoch i32, previous epoch i32, state i8, assigned [], revoking []
                                      each topic id, partitions [] of i32 | tag 0: epochs [] of i32
    key 16  group, regex       value  topics [], metadata version i64, time i64

Key 4, the topics' metadata, is what brokers before 4.1 wrote; it is read past.
Source: ConsumerGroup*Key.json and ConsumerGroup*Value.json in apache/kafka, group-coordinator.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from typing import Final, NamedTuple
from uuid import UUID

from flowlog.wire.record_fields import (
    NO_TAGS,
    VERSION_0,
    FieldReader,
    array,
    compact_bytes,
    compact_nullable_string,
    compact_string,
    int32s,
    integer,
    read_array,
    read_int32s,
    tagged,
    to_integer,
    value_of_version_0,
)

from .modern import (
    JOIN_EPOCH,
    AssignmentRecord,
    EpochRecord,
    Format,
    GroupEpoch,
    MemberRecord,
    Target,
    TargetEpochRecord,
    TargetRecord,
    decode_target,
    decode_target_epoch,
    encode_target,
    encode_target_epoch,
)
from .types import GroupKind, MemberProtocol

type Owned = Mapping[UUID, Mapping[int, int]]
"""Partitions by topic, none of them empty, each with the epoch in which it was assigned."""

NOTHING_OWNED: Final[Owned] = {}

LEAVE_FOR_NOW_EPOCH: Final = -2  # of a static member that says it will be back (KIP-345)


class MemberState(enum.Enum):
    """A member's reconciliation state. Values are the numbers in the log."""

    STABLE = 0  # it holds the target assignment of its epoch
    UNREVOKED = 1  # it has been asked to give up partitions and has not said that it did
    UNRELEASED = 2  # it waits for partitions that others have not given up yet
    UNKNOWN = 127  # a state of a newer broker


class ClassicMetadata(NamedTuple):
    """The JoinGroup metadata of a member that uses the classic protocol."""

    session_timeout_ms: int
    protocols: tuple[MemberProtocol, ...]


class MemberMetadata(NamedTuple):
    """The identity, subscription and settings that a consumer group's member reported."""

    instance_id: str | None = None
    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    topics: frozenset[str] = frozenset()
    regex: str = ""  # none when empty
    rebalance_timeout_ms: int = -1
    assignor: str | None = None
    classic: ClassicMetadata | None = None

    def is_subscribed_as(self, other: MemberMetadata) -> bool:
        return self.topics == other.topics and self.regex == other.regex


class CurrentAssignment(NamedTuple):
    """A member's current assignment and epoch."""

    member_epoch: int = JOIN_EPOCH
    previous_epoch: int = JOIN_EPOCH  # before its last step
    state: MemberState = MemberState.STABLE
    assigned: Owned = NOTHING_OWNED
    revoking: Owned = NOTHING_OWNED  # pending revocation

    def in_epoch(self, member_epoch: int) -> CurrentAssignment:
        """Move to `member_epoch`, keeping the previous epoch in case the response is lost."""
        return self._replace(member_epoch=member_epoch, previous_epoch=self.member_epoch)


JOINING: Final = CurrentAssignment()


def partitions_of(owned: Owned) -> Target:
    """The owned partitions, without the epochs."""
    return {topic_id: frozenset(partitions) for topic_id, partitions in owned.items()}


class ResolvedRegex(NamedTuple):
    """The topics that a regular expression matched."""

    topics: frozenset[str]
    version: int  # of the cluster's metadata then
    timestamp_ms: int  # since 1970


class RegexRecord(NamedTuple):
    """The record of the topics that a group's regular expression matches; None deletes it."""

    kind: GroupKind
    group_id: str
    regex: str
    resolved: ResolvedRegex | None


_STATES: Final = {state.value: state for state in MemberState}


def encode_epoch(epoch: GroupEpoch) -> bytes:
    tags = NO_TAGS if not epoch.metadata_hash else tagged(0, integer(epoch.metadata_hash, 8))
    return VERSION_0 + integer(epoch.epoch, 4) + tags


def decode_epoch(data: bytes) -> GroupEpoch:
    fields = value_of_version_0(data)
    epoch = fields.int32()
    tag = fields.tags().get(0)
    return GroupEpoch(epoch, 0 if tag is None else to_integer(tag))


def encode_metadata(metadata: MemberMetadata) -> bytes:
    return b"".join(
        (
            VERSION_0,
            compact_nullable_string(metadata.instance_id),
            compact_nullable_string(metadata.rack_id),
            compact_string(metadata.client_id),
            compact_string(metadata.client_host),
            array(sorted(metadata.topics), compact_string),
            compact_nullable_string(metadata.regex or None),
            integer(metadata.rebalance_timeout_ms, 4),
            compact_nullable_string(metadata.assignor),
            tagged(0, _encode_classic(metadata.classic)),
        )
    )


def _encode_classic(classic: ClassicMetadata | None) -> bytes:
    if classic is None:
        return (
            b"\x00"  # To Kafka a missing tag is not null: it is a classic member without protocols.
        )
    protocols = array(
        classic.protocols,
        lambda protocol: compact_string(protocol.name) + compact_bytes(protocol.metadata) + NO_TAGS,
    )
    return b"\x01" + integer(classic.session_timeout_ms, 4) + protocols + NO_TAGS


def decode_metadata(data: bytes) -> MemberMetadata:
    fields = value_of_version_0(data)
    metadata = MemberMetadata(
        instance_id=fields.nullable_string(compact=True),
        rack_id=fields.nullable_string(compact=True),
        client_id=fields.string(compact=True),
        client_host=fields.string(compact=True),
        topics=frozenset(read_array(fields, lambda reader: reader.string(compact=True))),
        regex=fields.nullable_string(compact=True) or "",
        rebalance_timeout_ms=fields.int32(),
        assignor=fields.nullable_string(compact=True),
    )
    tag = fields.tags().get(0)
    return metadata if tag is None else metadata._replace(classic=_decode_classic(tag))


def _decode_classic(data: bytes) -> ClassicMetadata | None:
    fields = FieldReader(data)
    if fields.int8() <= 0:
        return None
    return ClassicMetadata(fields.int32(), tuple(read_array(fields, _decode_protocol)))


def _decode_protocol(fields: FieldReader) -> MemberProtocol:
    protocol = MemberProtocol(fields.string(compact=True), fields.sized_bytes(compact=True))
    fields.tags()
    return protocol


def encode_current(current: CurrentAssignment) -> bytes:
    return b"".join(
        (
            VERSION_0,
            integer(current.member_epoch, 4),
            integer(current.previous_epoch, 4),
            integer(current.state.value, 1),
            _encode_owned(current.assigned),
            _encode_owned(current.revoking),
            NO_TAGS,
        )
    )


def _encode_owned(owned: Owned) -> bytes:
    def encode(item: tuple[UUID, dict[int, int]]) -> bytes:
        topic_id, epochs = item
        partitions = sorted(epochs)
        return (
            topic_id.bytes
            + int32s(partitions)
            + tagged(0, int32s([epochs[index] for index in partitions]))
        )

    return array(sorted((topic_id, dict(epochs)) for topic_id, epochs in owned.items()), encode)


def decode_current(data: bytes) -> CurrentAssignment:
    fields = value_of_version_0(data)
    epoch = fields.int32()
    previous = fields.int32()
    state = _STATES.get(fields.int8(), MemberState.UNKNOWN)
    assigned, revoking = (_decode_owned(fields, epoch) for _ in range(2))
    return CurrentAssignment(epoch, previous, state, assigned, revoking)


def _decode_owned(fields: FieldReader, member_epoch: int) -> Owned:
    """Brokers before 4.3 wrote no assignment epochs; fall back to the member epoch."""
    owned: dict[UUID, dict[int, int]] = {}
    for _ in range(fields.array_count(compact=True)):
        topic_id = UUID(bytes=fields.raw(16))
        partitions = read_int32s(fields)
        tag = fields.tags().get(0)
        epochs = [] if tag is None else read_int32s(FieldReader(tag))
        if len(epochs) != len(partitions):
            epochs = [member_epoch] * len(partitions)
        if partitions:
            owned[topic_id] = dict(zip(partitions, epochs, strict=True))
    return owned


def encode_regex(resolved: ResolvedRegex) -> bytes:
    topics = array(sorted(resolved.topics), compact_string)
    return (
        VERSION_0
        + topics
        + integer(resolved.version, 8)
        + integer(resolved.timestamp_ms, 8)
        + NO_TAGS
    )


def decode_regex(data: bytes) -> ResolvedRegex:
    fields = value_of_version_0(data)
    topics = frozenset(read_array(fields, lambda reader: reader.string(compact=True)))
    return ResolvedRegex(topics, fields.int64(), fields.int64())


CONSUMER: Final = GroupKind.CONSUMER
FORMATS: Final = (
    Format(3, EpochRecord, CONSUMER, 1, encode_epoch, decode_epoch),
    Format(5, MemberRecord, CONSUMER, 2, encode_metadata, decode_metadata),
    Format(6, TargetEpochRecord, CONSUMER, 1, encode_target_epoch, decode_target_epoch),
    Format(7, TargetRecord, CONSUMER, 2, encode_target, decode_target),
    Format(8, AssignmentRecord, CONSUMER, 2, encode_current, decode_current),
    Format(16, RegexRecord, CONSUMER, 2, encode_regex, decode_regex),
)
