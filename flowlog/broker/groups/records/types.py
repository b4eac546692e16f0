"""The record types of `__consumer_offsets`, independent of their encoding.

A *shard* is a coordinator's state for one partition of its internal topic.
"""

from __future__ import annotations

import enum
from typing import Any, NamedTuple
from uuid import UUID

from flowlog.broker.shard_runtime.machine import CoordinatorMarker, RecordProducer

UNKNOWN_MS = -1


class GroupKind(enum.Enum):
    """The type of a group. Values are the names that ListGroups shows and filters by."""

    CLASSIC = "classic"
    CONSUMER = "consumer"
    SHARE = "share"


class MemberProtocol(NamedTuple):
    """An assignment protocol that a member supports, with its metadata for the leader."""

    name: str
    metadata: bytes


class CommittedOffset(NamedTuple):
    """A group's offset in a partition. Times in milliseconds since 1970; -1 for unknown."""

    offset: int
    leader_epoch: int = -1
    metadata: str = ""
    commit_timestamp_ms: int = UNKNOWN_MS
    expire_timestamp_ms: int = UNKNOWN_MS  # set by clients of OffsetCommit 2 to 4 only
    topic_id: UUID | None = None  # of the topic that was meant; None: not known

    def is_of_another_topic(self, topic_id: UUID | None) -> bool:
        """Whether it was committed to an earlier topic of the same name."""
        return None not in (self.topic_id, topic_id) and self.topic_id != topic_id


class OffsetRecord(NamedTuple):
    """The record of a group's committed offset in a partition; None deletes it."""

    group_id: str
    topic: str
    partition: int
    committed: CommittedOffset | None


class TransactionalOffset(NamedTuple):
    """An offset that takes effect only if its producer's transaction commits."""

    producer: RecordProducer
    offset: OffsetRecord


class TransactionEnd(NamedTuple):
    """The record that commits or aborts a producer's pending offsets in this shard."""

    marker: CoordinatorMarker


class StoredMember(NamedTuple):
    """A member as the log keeps it: with the metadata of the protocol that was selected."""

    member_id: str
    group_instance_id: str | None
    client_id: str
    client_host: str
    rebalance_timeout_ms: int
    session_timeout_ms: int
    subscription: bytes
    assignment: bytes


class StoredGroup(NamedTuple):
    """A classic group as of its last stable (or empty) generation."""

    protocol_type: str  # "" for a group that never had members
    generation_id: int
    protocol_name: str | None
    leader_id: str | None
    state_timestamp_ms: int
    members: tuple[StoredMember, ...]


class GroupRecord(NamedTuple):
    """The record of a classic group's state; None deletes it."""

    group_id: str
    stored: StoredGroup | None


type GroupsRecord = Any
"""A record of any kind: one of `records.CODECS`."""
