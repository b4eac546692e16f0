"""The base classes of *modern* groups: consumer groups (KIP-848) and share groups (KIP-932).

Both have epochs and target assignments.

`ModernState` is a group's durable state. `ModernGroup` adds the in-memory state: timers and
rebalance reasons. A `ModernDraft` computes a group's next state.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from typing import Final, NamedTuple, Protocol, Self
from uuid import UUID

from kio.schema.errors import ErrorCode

from .context import GroupContext, Topics
from .group import EMPTY_STATE, GroupListing, RebalanceHistory, new_history
from .records.modern import (
    AssignmentRecord,
    EpochRecord,
    MemberRecord,
    ModernRecord,
    Target,
    TargetEpochRecord,
    TargetRecord,
)
from .records.types import GroupKind

FIRST_EPOCH: Final = 1
"""The initial group epoch in Kafka since 4.1; the first member bumps it."""


class Subscriber(Protocol):
    """Member metadata common to consumer and share groups."""

    @property
    def topics(self) -> frozenset[str]: ...


class ModernState[M: Subscriber, A, Own]:
    """A group's durable state: its members by id, with their current and target assignments.

    `M` is the member metadata, `A` the current assignment, `Own` the record specific to this group
    type.
    """

    kind: GroupKind
    joining: A  # the assignment of a member that has just joined

    def __init__(self) -> None:
        self.epoch = FIRST_EPOCH
        self.metadata_hash = 0
        self.target_epoch = FIRST_EPOCH
        self.members: dict[str, M] = {}
        self.current: dict[str, A] = {}
        self.targets: dict[str, Target] = {}

    def copy(self) -> Self:
        copied = self.__class__.__new__(self.__class__)
        copied.epoch = self.epoch
        copied.metadata_hash = self.metadata_hash
        copied.target_epoch = self.target_epoch
        copied.targets = self.targets.copy()
        copied.members = self.members.copy()
        copied.current = self.current.copy()
        return copied

    def __eq__(self, other: object) -> bool:
        return isinstance(other, self.__class__) and vars(self) == vars(other)

    __hash__ = None  # type: ignore[assignment]

    def held_by(self, member_id: str) -> A:
        return self.current.get(member_id, self.joining)

    def topics_of(self, member: M) -> frozenset[str]:
        """The names of the topics that a member subscribes to."""
        return member.topics

    def subscribed_topics(self) -> set[str]:
        """The names of all topics that any member subscribes to."""
        return set[str]().union(*map(self.topics_of, self.members.values()))

    def replay(self, record: ModernRecord[M, A] | Own) -> None:
        """Apply a record that is in the log, or that is about to be."""
        match record:
            case AssignmentRecord():
                put(self.current, record.member_id, record.current)
            case MemberRecord():
                put(self.members, record.member_id, record.member)
            case TargetRecord():
                put(self.targets, record.member_id, record.target)
            case TargetEpochRecord():
                self.target_epoch = FIRST_EPOCH if record.epoch is None else record.epoch.epoch
            case EpochRecord():
                epoch = record.epoch
                self.epoch, self.metadata_hash = (FIRST_EPOCH, 0) if epoch is None else epoch

    def tombstones(self, group_id: str) -> tuple[ModernRecord[M, A] | Own, ...]:
        """The records that delete the group.

        In Kafka's order: a member's assignments before the member, the group epoch last.
        """
        kind = self.kind
        return (
            *(AssignmentRecord(kind, group_id, member_id, None) for member_id in self.current),
            *(TargetRecord(kind, group_id, member_id, None) for member_id in self.targets),
            TargetEpochRecord(kind, group_id, None),
            *(MemberRecord(kind, group_id, member_id, None) for member_id in self.members),
            *self.own_tombstones(group_id),
            EpochRecord(kind, group_id, None),
        )

    def own_tombstones(self, group_id: str) -> Iterable[Own]:
        """Tombstones for the records specific to this group type."""
        raise NotImplementedError


def topic_ids(names: Iterable[str], topics: Topics) -> frozenset[UUID]:
    """The ids of the named topics that exist."""
    found = map(topics.named, names)
    return frozenset(topic.topic_id for topic in found if topic is not None)


def put[V](values: dict[str, V], key: str, value: V | None) -> None:
    """Set the key, or remove it if the value is None."""
    if value is None:
        values.pop(key, None)
    else:
        values[key] = value


class Waiting(enum.Enum):
    """The action expected of a member; values say why it is removed when it does not.

    Members of share groups use only SESSION; JOIN and SYNC belong to the classic protocol.
    """

    SESSION = "its session timed out"
    REVOCATION = "it did not revoke partitions within its rebalance timeout"
    JOIN = "it did not rejoin within its rebalance timeout"
    SYNC = "it did not sync within its rebalance timeout"


NOT_SESSION: Final = (Waiting.REVOCATION, Waiting.JOIN, Waiting.SYNC)
RETRY_MS: Final = 500
"""Delay before retrying a timed-out member's removal after a failed write."""


class Overdue(NamedTuple):
    """A member that missed a deadline."""

    member_id: str
    waiting: Waiting


class Timers:
    """The deadlines of a group's members, in milliseconds on the monotonic clock."""

    def __init__(self) -> None:
        self.sessions: dict[str, int] = {}
        self._others: dict[tuple[str, Waiting], int] = {}

    def start(self, member_id: str, waiting: Waiting, deadline_ms: int) -> None:
        """Set a deadline. A session is extended; other timers keep their first deadline."""
        if waiting is Waiting.SESSION:
            self.sessions[member_id] = deadline_ms
        else:
            self._others.setdefault((member_id, waiting), deadline_ms)

    def stop(self, member_id: str, waiting: Waiting) -> None:
        self._others.pop((member_id, waiting), None)

    def wait_for_session_only(self, member_id: str) -> None:
        """Stop a leaving member's timers but keep its session, in case the removal write fails."""
        for waiting in NOT_SESSION:
            self._others.pop((member_id, waiting), None)

    def forget(self, member_id: str) -> None:
        self.sessions.pop(member_id, None)
        self.wait_for_session_only(member_id)

    def next_deadline_ms(self) -> int | None:
        return min((*self.sessions.values(), *self._others.values()), default=None)

    def overdue(self, now_ms: int) -> Overdue | None:
        """One member whose time is up, the one that was due first."""
        due = [
            (deadline_ms, Overdue(member_id, Waiting.SESSION))
            for member_id, deadline_ms in self.sessions.items()
            if deadline_ms <= now_ms
        ]
        due += [
            (deadline_ms, Overdue(*key))
            for key, deadline_ms in self._others.items()
            if deadline_ms <= now_ms
        ]
        return min(due, key=lambda row: (row[0], row[1].member_id), default=(0, None))[1]


UNSEEN: Final = -1


class ModernGroup[M: Subscriber, A, Own]:
    """A consumer or share group: its durable state, plus its timers and rebalance reasons.

    The type parameters are those of `ModernState`.
    """

    state_type: type[ModernState[M, A, Own]]

    def __init__(self, group_id: str, context: GroupContext) -> None:
        self.group_id = group_id
        self.context = context
        self.state = self.state_type()
        self.timers = Timers()
        self.rebalances: RebalanceHistory = new_history()
        self.topics_version = UNSEEN  # of the topics that `metadata_hash` was last compared with

    @property
    def kind(self) -> GroupKind:
        return self.state.kind

    @property
    def state_name(self) -> str:
        """The state as clients see it."""
        return "Stable" if self.state.members else EMPTY_STATE

    def listing(self) -> GroupListing:
        """The group's line in the list of groups; its protocol type equals its group type."""
        return GroupListing(self.group_id, self.kind.value, self.state_name, self.kind.value)

    def next_deadline_ms(self) -> int | None:
        return self.timers.next_deadline_ms()

    def delete_error(self) -> ErrorCode:
        return ErrorCode.non_empty_group if self.state.members else ErrorCode.none

    def tombstones(self) -> tuple[ModernRecord[M, A] | Own, ...]:
        return self.state.tombstones(self.group_id)

    def is_subscribed_to(self, topic: str) -> bool:
        return any(topic in self.state.topics_of(member) for member in self.state.members.values())

    def replay(self, record: ModernRecord[M, A] | Own) -> None:
        """Apply a record that is in the log."""
        self.state.replay(record)
