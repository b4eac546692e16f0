"""The group coordinator's state of one share group (KIP-932), both stored and only in memory.

A partition is assigned only once it has *share state*: the group's delivery progress there, which
another coordinator stores.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.broker.groups.context import GroupContext, Topics
from flowlog.broker.groups.modern import UNSEEN, ModernGroup, ModernState, Waiting, topic_ids
from flowlog.broker.groups.records.modern import MemberRecord, ModernRecord
from flowlog.broker.groups.records.share import (
    JOINING,
    NO_STATES,
    NamedPartitions,
    ShareAssignment,
    ShareMember,
    StatePartitionsRecord,
    TopicStates,
)
from flowlog.broker.groups.records.types import CommittedOffset, GroupKind
from flowlog.broker.groups.requests import CommitRequest
from flowlog.broker.shard_runtime.machine import Now

type ShareRecord = ModernRecord[ShareMember, ShareAssignment] | StatePartitionsRecord


class ShareGroupState(ModernState[ShareMember, ShareAssignment, StatePartitionsRecord]):
    """A share group's durable state: members, targets, and the partitions with share state."""

    kind = GroupKind.SHARE
    joining = JOINING

    def __init__(self) -> None:
        super().__init__()
        self.states = NO_STATES

    def copy(self) -> ShareGroupState:
        copied = super().copy()
        copied.states = self.states
        return copied

    def replay(self, record: ShareRecord) -> None:
        if isinstance(record, StatePartitionsRecord):
            self.states = record.states or NO_STATES
        else:
            super().replay(record)

    def own_tombstones(self, group_id: str) -> Iterable[StatePartitionsRecord]:
        return (StatePartitionsRecord(self.kind, group_id, None),)


NO_PARTITIONS: Final[frozenset[int]] = frozenset()


def assignable(state: ShareGroupState, topics: Topics) -> dict[UUID, frozenset[int]]:
    """The partitions of subscribed topics in which the group has a state."""
    found: dict[UUID, frozenset[int]] = {}
    for topic_id in topic_ids(state.subscribed_topics(), topics):
        topic = topics.with_id(topic_id)
        ready = partitions_in(state.states.initialized, topic_id)
        if topic is not None and ready:
            found[topic_id] = frozenset(index for index in ready if index < topic.partition_count)
    return found


def missing(state: ShareGroupState, topics: Topics) -> TopicStates:
    """The partitions of subscribed topics in which the group has no state yet."""
    found: dict[UUID, NamedPartitions] = {}
    for name in state.subscribed_topics():
        topic = topics.named(name)
        if topic is not None:
            ready = partitions_in(state.states.initialized, topic.topic_id)
            lacking = frozenset(range(topic.partition_count)) - ready
            if lacking:
                found[topic.topic_id] = NamedPartitions(name, lacking)
    return found


def partitions_in(states: TopicStates, topic_id: UUID) -> frozenset[int]:
    named = states.get(topic_id)
    return NO_PARTITIONS if named is None else named.partitions


class ShareGroup(ModernGroup[ShareMember, ShareAssignment, StatePartitionsRecord]):
    """A group whose members share partitions. Delivery progress is stored in share states."""

    state: ShareGroupState
    state_type = ShareGroupState

    def __init__(self, group_id: str, context: GroupContext) -> None:
        super().__init__(group_id, context)
        self._states_version = UNSEEN  # last topics version with no share state missing

    @property
    def is_disposable(self) -> bool:
        """Never: its progress is kept elsewhere, until somebody deletes the group."""
        return False

    def on_loaded(self, now: Now) -> None:
        """Every member's session starts now."""
        timeout_ms = self.context.settings(self.group_id).share_session_timeout_ms
        for member_id in self.state.members:
            self.timers.start(member_id, Waiting.SESSION, now.monotonic_ms + timeout_ms)

    # States.

    @property
    def needs_share_states(self) -> bool:
        """Whether members subscribe to partitions in which the group has no state yet."""
        topics = self.context.topics
        if self._states_version == topics.version:
            return False
        if missing(self.state, topics):
            return True
        self._states_version = topics.version
        return False

    def replay(self, record: ShareRecord) -> None:
        super().replay(record)
        match record:
            case StatePartitionsRecord():
                self.topics_version = self._states_version = UNSEEN
            case MemberRecord():
                self._states_version = UNSEEN
                if record.member is None:
                    self.timers.forget(record.member_id)

    # It has no committed offsets.

    def commit_error(self, commit: CommitRequest) -> ErrorCode:
        return ErrorCode.group_id_not_found

    def on_commit(self, commit: CommitRequest, now_ms: int) -> None:
        raise AssertionError("a share group does not commit offsets")

    def fetch_error(self, member_id: str | None, member_epoch: int) -> ErrorCode:
        """Never an error: like an unknown group, a share group reports no offsets."""
        return ErrorCode.none

    def offset_delete_error(self) -> ErrorCode:
        return ErrorCode.group_id_not_found

    def unused_since_ms(self, committed: CommittedOffset) -> int | None:
        return None
