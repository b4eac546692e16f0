"""`ClassicGroup`: the state of one group of the classic protocol, and the rules about membership.

`joining` and `leaving` handle member requests, `leaving` also timeouts, and `rebalancing` the
phases of a rebalance. All are pure functions over this state. Members and timers are soft: they
live here and not in the log, as in Kafka. Only `StoredGroup` is durable; it is written when a
generation becomes stable or empty.
Source: `ClassicGroup` and `GroupMetadataManager` in apache/kafka, group-coordinator.
"""

from __future__ import annotations

import enum
import logging
from collections import Counter
from collections.abc import Iterator, Mapping, Set
from dataclasses import dataclass
from typing import Final

from kio.schema.errors import ErrorCode

from flowlog.broker.groups.consumer_protocol import subscribed_topics
from flowlog.broker.groups.context import GroupConfig
from flowlog.broker.groups.group import GroupListing, RebalanceHistory, new_history
from flowlog.broker.groups.records.types import (
    UNKNOWN_MS,
    CommittedOffset,
    GroupKind,
    GroupRecord,
    MemberProtocol,
    StoredGroup,
    StoredMember,
)
from flowlog.broker.groups.requests import CommitRequest, JoinedMember, JoinResult, SyncResult
from flowlog.broker.shard_runtime.machine import Now, Reply


@dataclass(slots=True, eq=False)
class ClassicMember:
    """A member of a classic group. Times are in milliseconds, deadlines on the monotonic clock.

    A member that awaits a join or a sync keeps its session without heartbeats. Only a new one can
    expire even then: it has no member id yet that it could send heartbeats with, so a parked join
    of a client that has gone would otherwise stay for ever.
    """

    member_id: str
    group_instance_id: str | None
    client_id: str
    client_host: str
    rebalance_timeout_ms: int
    session_timeout_ms: int
    protocols: tuple[MemberProtocol, ...]
    assignment: bytes = b""
    is_new: bool = False
    join_reply: Reply[JoinResult] | None = None
    sync_reply: Reply[SyncResult] | None = None
    session_deadline_ms: int | None = None

    @property
    def is_static(self) -> bool:
        return self.group_instance_id is not None

    @property
    def keeps_its_session(self) -> bool:
        """Whether the session cannot expire because the member awaits a response."""
        return not self.is_new and (self.join_reply is not None or self.sync_reply is not None)

    def metadata(self, protocol_name: str) -> bytes:
        """The member's metadata for the protocol, which it must support."""
        for protocol in self.protocols:
            if protocol.name == protocol_name:
                return protocol.metadata
        raise AssertionError(f"{self.member_id} does not support {protocol_name}")

    def vote(self, candidates: Set[str]) -> str:
        """The first of its protocols that is among the candidates; there must be one."""
        return next(protocol.name for protocol in self.protocols if protocol.name in candidates)


class Members:
    """The members of a classic group by id, in join order."""

    def __init__(self) -> None:
        self._by_id: dict[str, ClassicMember] = {}
        self._ids_by_instance: dict[str, str] = {}
        self._supporters: Counter[str] = Counter()  # members by protocol name
        self.awaiting_join_count = 0
        self.pending: dict[str, int] = {}  # join deadlines by pending member id

    def __len__(self) -> int:
        return len(self._by_id)

    def __iter__(self) -> Iterator[ClassicMember]:
        """Iterate over a copy, so that members can be removed meanwhile."""
        return iter(tuple(self._by_id.values()))

    def __contains__(self, member_id: str) -> bool:
        return member_id in self._by_id

    def get(self, member_id: str) -> ClassicMember | None:
        return self._by_id.get(member_id)

    def __getitem__(self, member_id: str) -> ClassicMember:
        return self._by_id[member_id]

    @property
    def static_count(self) -> int:
        return len(self._ids_by_instance)

    def id_of_instance(self, group_instance_id: str) -> str | None:
        """The member id that a static member has now."""
        return self._ids_by_instance.get(group_instance_id)

    def add(self, member: ClassicMember) -> None:
        assert member.member_id not in self._by_id, f"{member.member_id} is a member already"
        if member.group_instance_id is not None:
            assert member.group_instance_id not in self._ids_by_instance, (
                "duplicate group instance id"
            )
            self._ids_by_instance[member.group_instance_id] = member.member_id
        self.pending.pop(member.member_id, None)
        self._by_id[member.member_id] = member
        self._count_support(member, 1)
        self.awaiting_join_count += member.join_reply is not None

    def remove(self, member_id: str) -> ClassicMember:
        """Forget a member; its parked requests must have been answered."""
        member = self._by_id.pop(member_id)
        assert member.join_reply is None, f"{member_id} leaves with a join unanswered"
        assert member.sync_reply is None, f"{member_id} leaves with a sync unanswered"
        self._count_support(member, -1)
        if member.group_instance_id is not None:
            del self._ids_by_instance[member.group_instance_id]
        return member

    def rename(self, member: ClassicMember, new_member_id: str) -> None:
        """Give a static member a new member id, which fences the old one."""
        assert member.group_instance_id is not None, "only static members are replaced"
        del self._by_id[member.member_id]
        member.member_id = new_member_id
        self._by_id[new_member_id] = member
        self._ids_by_instance[member.group_instance_id] = new_member_id

    # Joining.

    def park_join(self, member: ClassicMember, reply: Reply[JoinResult]) -> None:
        assert member.join_reply is None, f"{member.member_id} has a join parked already"
        member.join_reply = reply
        self.awaiting_join_count += 1

    def answer_join(self, member: ClassicMember, result: JoinResult) -> None:
        """Answer a parked join; nothing when none is parked."""
        if member.join_reply is not None:
            reply = member.join_reply
            member.join_reply = None
            self.awaiting_join_count -= 1
            reply.answer(result)

    @property
    def all_joined(self) -> bool:
        """Whether every member has a parked join and no member id is pending."""
        return self.awaiting_join_count == len(self._by_id) and not self.pending

    @property
    def rebalance_timeout_ms(self) -> int:
        """The largest rebalance timeout of any member; 0 without members."""
        return max((member.rebalance_timeout_ms for member in self._by_id.values()), default=0)

    # Protocols.

    def set_protocols(self, member: ClassicMember, protocols: tuple[MemberProtocol, ...]) -> None:
        self._count_support(member, -1)
        member.protocols = protocols
        self._count_support(member, 1)

    def support_one_of(self, protocols: tuple[MemberProtocol, ...]) -> bool:
        """Whether some protocol among these is supported by every member."""
        return any(self._supporters[protocol.name] == len(self._by_id) for protocol in protocols)

    def elect_protocol(self) -> str:
        """Each member votes for its first protocol that all support; the most votes win.

        Ties go to the protocol that was voted for first, that is by the oldest member.
        """
        assert self._by_id, "an empty group has no protocol"
        candidates = {name for name, count in self._supporters.items() if count == len(self._by_id)}
        votes = Counter(member.vote(candidates) for member in self._by_id.values())
        return votes.most_common(1)[0][0]

    def _count_support(self, member: ClassicMember, step: int) -> None:
        for name in {protocol.name for protocol in member.protocols}:
            self._supporters[name] += step
            if not self._supporters[name]:
                del self._supporters[name]


class GroupState(enum.Enum):
    """The phase that a classic group is in. Values are the names that clients see."""

    EMPTY = "Empty"  # no members; offsets may remain
    PREPARING_REBALANCE = "PreparingRebalance"  # members are expected to (re)join
    COMPLETING_REBALANCE = "CompletingRebalance"  # waiting for the leader's assignment
    STABLE = "Stable"  # every member may have its assignment
    DEAD = "Dead"  # removed, or served elsewhere


TRANSITIONS: Final[Mapping[GroupState, Set[GroupState]]] = {
    GroupState.EMPTY: {GroupState.PREPARING_REBALANCE, GroupState.DEAD},
    GroupState.PREPARING_REBALANCE: {
        GroupState.COMPLETING_REBALANCE,
        GroupState.EMPTY,
        GroupState.DEAD,
    },
    GroupState.COMPLETING_REBALANCE: {
        GroupState.STABLE,
        GroupState.PREPARING_REBALANCE,
        GroupState.DEAD,
    },
    GroupState.STABLE: {GroupState.PREPARING_REBALANCE, GroupState.DEAD},
    GroupState.DEAD: set(),
}


logger = logging.getLogger("flowlog.broker.groups")

CONSUMER_PROTOCOL_TYPE: Final = "consumer"
COMMITS_EXTEND_SESSIONS: Final = (GroupState.STABLE, GroupState.PREPARING_REBALANCE)


class ClassicGroup:
    """One group of the classic protocol. `become` is the only way to change its state.

    Deadlines are on the monotonic clock; None means that nothing is due.
    """

    def __init__(self, group_id: str, config: GroupConfig) -> None:
        self.group_id = group_id
        self.config = config
        self.state = GroupState.EMPTY
        self.previous_state = GroupState.DEAD
        self.state_timestamp_ms = UNKNOWN_MS  # since 1970; decides when offsets expire
        self.generation_id = 0
        self.protocol_type: str | None = None  # None: only ever used for its offsets
        self.protocol_name: str | None = None
        self.leader_id: str | None = None
        self.members = Members()
        self.pending_sync: set[str] = set()  # members of this generation that have not synced
        self.topics: frozenset[str] | None = None  # subscribed by members; None: not known
        self.join_deadline_ms: int | None = None
        self.initial_delay_left_ms: int | None = None  # set while the first members are awaited
        self.newcomers = False  # a new member joined since the initial delay was last extended
        self.sync_deadline_ms: int | None = None
        self.rebalances: RebalanceHistory = new_history()

    def become(self, state: GroupState, now: Now) -> None:
        """Change the state; only along `TRANSITIONS`."""
        assert state in TRANSITIONS[self.state], f"{self.group_id}: {self.state} to {state}"
        self.previous_state = self.state
        self.state = state
        self.state_timestamp_ms = now.wall_ms

    # The interface common to all group types.

    @property
    def kind(self) -> GroupKind:
        return GroupKind.CLASSIC

    def listing(self) -> GroupListing:
        return GroupListing(
            self.group_id, self.protocol_type or "", self.state.value, self.kind.value
        )

    @property
    def is_disposable(self) -> bool:
        return self.state is GroupState.EMPTY and not self.members.pending

    def delete_error(self) -> ErrorCode:
        is_empty = self.state is GroupState.EMPTY
        return ErrorCode.none if is_empty else ErrorCode.non_empty_group

    def offset_delete_error(self) -> ErrorCode:
        """Offsets of consumers may be deleted also while they run."""
        return ErrorCode.none if self.is_consumer_group else self.delete_error()

    def tombstones(self) -> tuple[GroupRecord, ...]:
        return (GroupRecord(self.group_id, None),)

    # Membership.

    def membership_error(self, member_id: str, group_instance_id: str | None) -> ErrorCode:
        """Validate the sender's ids: `none`, UNKNOWN_MEMBER_ID or FENCED_INSTANCE_ID."""
        if group_instance_id is not None:
            current = self.members.id_of_instance(group_instance_id)
            if current is None:
                return ErrorCode.unknown_member_id
            if current != member_id:
                return ErrorCode.fenced_instance_id
        return ErrorCode.none if member_id in self.members else ErrorCode.unknown_member_id

    def heartbeat(
        self, member_id: str, group_instance_id: str | None, generation_id: int, now_ms: int
    ) -> ErrorCode:
        """Extend the member's session; REBALANCE_IN_PROGRESS asks it to join again."""
        error = self.membership_error(member_id, group_instance_id)
        if error is not ErrorCode.none:
            return error
        if generation_id != self.generation_id:
            return ErrorCode.illegal_generation
        self.extend_session(self.members[member_id], now_ms)
        if self.state is GroupState.PREPARING_REBALANCE:
            return ErrorCode.rebalance_in_progress
        return ErrorCode.none

    def extend_session(self, member: ClassicMember, now_ms: int) -> None:
        member.session_deadline_ms = now_ms + member.session_timeout_ms

    def supports(self, protocol_type: str, protocols: tuple[MemberProtocol, ...]) -> bool:
        """Whether these protocols are compatible with those of the current members."""
        if self.state is GroupState.EMPTY:
            return bool(protocol_type and protocols)
        return protocol_type == self.protocol_type and self.members.support_one_of(protocols)

    def is_leader(self, member_id: str) -> bool:
        return member_id == self.leader_id

    def joined_members(self) -> tuple[JoinedMember, ...]:
        """What the leader needs to assign work in this generation."""
        assert self.protocol_name is not None, f"{self.group_id} has no protocol in {self.state}"
        name = self.protocol_name
        return tuple(
            JoinedMember(member.member_id, member.group_instance_id, member.metadata(name))
            for member in self.members
        )

    # Offsets.

    def commit_error(self, commit: CommitRequest) -> ErrorCode:
        """Whether an OffsetCommit may be made.

        Generation -1 without a member is a client that assigns partitions itself, or a tool: it
        may commit while the group has no members. Within a transaction it always may: producers
        of old clients do not say for which member they commit.
        """
        if commit.generation_id < 0 and self.state is GroupState.EMPTY:
            return ErrorCode.none
        if commit.is_from_non_member:
            return ErrorCode.none if commit.is_transactional else ErrorCode.unknown_member_id
        error = self.membership_error(commit.member_id, commit.group_instance_id)
        if error is not ErrorCode.none:
            return error
        if commit.generation_id != self.generation_id:
            return ErrorCode.illegal_generation
        if self.state is GroupState.COMPLETING_REBALANCE and not commit.is_transactional:
            return ErrorCode.rebalance_in_progress
        return ErrorCode.none

    def on_commit(self, commit: CommitRequest, now_ms: int) -> None:
        """A commit counts as a heartbeat while the group is stable or preparing a rebalance."""
        if self.state in COMMITS_EXTEND_SESSIONS:
            self.extend_session(self.members[commit.member_id], now_ms)

    def fetch_error(self, member_id: str | None, member_epoch: int) -> ErrorCode:
        """Any client may fetch offsets; the member epoch is ignored, as in Kafka."""
        return ErrorCode.none

    def unused_since_ms(self, committed: CommittedOffset) -> int | None:
        """When the retention period starts for an offset of an unsubscribed topic.

        A group without members keeps its offsets for a time after it became empty. A group with
        members expires offsets only while their subscriptions are known. A group that never had
        members goes by the time of each commit.
        Source: `ClassicGroup.offsetExpirationCondition` in apache/kafka.
        """
        if self.protocol_type is not None:
            if self.state is GroupState.EMPTY:
                if self.state_timestamp_ms != UNKNOWN_MS:
                    return self.state_timestamp_ms
            elif not (self.state is GroupState.STABLE and self.topics is not None):
                return None
        return committed.commit_timestamp_ms

    @property
    def is_consumer_group(self) -> bool:
        return self.protocol_type == CONSUMER_PROTOCOL_TYPE

    def is_subscribed_to(self, topic: str) -> bool:
        """Whether a member consumes the topic; assumed if subscriptions cannot be decoded."""
        return self.is_consumer_group if self.topics is None else topic in self.topics

    def refresh_topics(self) -> None:
        """Recompute the subscribed topics after the members or the protocol changed."""
        self.topics = self._read_topics()

    def _read_topics(self) -> frozenset[str] | None:
        if not self.is_consumer_group:
            return None
        if not len(self.members):
            return frozenset()
        if self.protocol_name is None:
            return None
        try:
            return frozenset().union(
                *(subscribed_topics(member.metadata) for member in self.joined_members())
            )
        except ValueError as error:
            logger.warning("group %s: unreadable subscription: %s", self.group_id, error)
            return None

    # Time.

    def next_deadline_ms(self) -> int | None:
        """When `leaving.on_timer` next has work.

        Heartbeats and commits only move it later, so they need not wake the timer.
        """
        deadlines = [member.session_deadline_ms for member in self.members]
        deadlines += (self.join_deadline_ms, self.sync_deadline_ms, *self.members.pending.values())
        return min(
            (deadline_ms for deadline_ms in deadlines if deadline_ms is not None), default=None
        )


def to_stored(group: ClassicGroup, assignments: Mapping[str, bytes]) -> StoredGroup:
    """The group as it is to be written, with these assignments by member id."""
    name = group.protocol_name
    return StoredGroup(
        protocol_type=group.protocol_type or "",
        generation_id=group.generation_id,
        protocol_name=name,
        leader_id=group.leader_id,
        state_timestamp_ms=group.state_timestamp_ms,
        members=tuple(
            _to_stored_member(member, name or "", assignments.get(member.member_id, b""))
            for member in group.members
        ),
    )


def _to_stored_member(member: ClassicMember, protocol: str, assignment: bytes) -> StoredMember:
    return StoredMember(
        member_id=member.member_id,
        group_instance_id=member.group_instance_id,
        client_id=member.client_id,
        client_host=member.client_host,
        rebalance_timeout_ms=member.rebalance_timeout_ms,
        session_timeout_ms=member.session_timeout_ms,
        subscription=member.metadata(protocol),
        assignment=assignment,
    )


def from_stored(group_id: str, stored: StoredGroup, config: GroupConfig, now: Now) -> ClassicGroup:
    """Restore a group on a new coordinator; every member's session starts now.

    Only the selected protocol is stored. A member that rejoins with more protocols counts as
    changed and triggers a rebalance.
    """
    group = ClassicGroup(group_id, config)
    group.state = GroupState.STABLE if stored.members else GroupState.EMPTY
    group.state_timestamp_ms = stored.state_timestamp_ms
    group.generation_id = stored.generation_id
    group.protocol_type = stored.protocol_type or None
    group.protocol_name = stored.protocol_name
    group.leader_id = stored.leader_id
    for member in stored.members:
        group.members.add(_from_stored_member(member, stored.protocol_name or "", now))
    if stored.members and (group.leader_id or "") not in group.members:
        group.leader_id = stored.members[0].member_id
    group.refresh_topics()
    return group


def _from_stored_member(stored: StoredMember, protocol: str, now: Now) -> ClassicMember:
    return ClassicMember(
        member_id=stored.member_id,
        group_instance_id=stored.group_instance_id,
        client_id=stored.client_id,
        client_host=stored.client_host,
        rebalance_timeout_ms=stored.rebalance_timeout_ms,
        session_timeout_ms=stored.session_timeout_ms,
        protocols=(MemberProtocol(protocol, stored.subscription),),
        assignment=stored.assignment,
        session_deadline_ms=now.monotonic_ms + stored.session_timeout_ms,
    )
