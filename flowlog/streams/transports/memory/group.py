"""A consumer group of the in-memory test cluster, with the broker's assignors and both protocols.

With the consumer protocol a partition moves once its owner has given it up. With the classic one all
members give up everything, and get their new partitions when the last has done so.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import Final
from uuid import UUID

from flowlog.assignors.registry import ASSIGNORS
from flowlog.assignors.spec import GroupSpec, MemberSpec, TopicSpec
from flowlog.streams.ports import Committed, TopicPart

SESSION_TIMEOUT_S: Final = 4.0


@dataclass(slots=True, eq=False)
class Member:
    """A member of a group, with the partitions that it owns and those that it should own.

    topics: the partition counts of the topics that it reads.
    together: see `GroupSpec`.
    silent_since_s: since when its heartbeats are missing; inf while they arrive.
    generation: with the classic protocol, the one that its partitions are from.
    """

    id: str
    topics: Mapping[str, int]
    together: tuple[frozenset[str], ...]
    silent_since_s: Callable[[], float] = lambda: inf
    polls_by_s: float = inf
    owned: set[TopicPart] = field(default_factory=set)
    target: set[TopicPart] = field(default_factory=set)
    generation: int = 0
    has_rejoined: bool = True


class Group:
    """A consumer group of the in-memory cluster, with its members and offsets."""

    def __init__(self, now_s: Callable[[], float], *, is_incremental: bool) -> None:
        self.is_incremental = is_incremental
        self.assignor = "flowlog" if is_incremental else "range"
        self.offsets: dict[TopicPart, Committed] = {}
        self.held: frozenset[str] = frozenset()
        """See `Admin.held_topics`."""
        self.members: dict[str, Member] = {}
        self._now_s = now_s
        self._generation = 0
        self._is_rebalancing = False

    @property
    def is_stable(self) -> bool:
        """Whether every member has what it should have."""
        return not self._is_rebalancing and all(
            member.owned == member.target and member.generation == self._generation
            for member in self.members.values()
        )

    @property
    def is_settled(self) -> bool:
        """Whether it is stable, and will not drop a member."""
        return self.is_stable and all(
            member.silent_since_s() == inf for member in self.members.values()
        )

    def use_classic_protocol(self) -> None:
        """Change the protocol, as a first member does. A request may have made the group before."""
        self.is_incremental = False
        self.assignor = "range"

    def join(self, member: Member) -> None:
        """Add a member, or rebalance because its topics have changed."""
        self.members[member.id] = member
        self._rebalance()

    def leave(self, member: Member) -> None:
        """Remove a member; its partitions are free at once."""
        if self.members.pop(member.id, None) is not None:
            self._rebalance()

    def expire(self) -> None:
        """Remove the members that have been silent, or have not polled, for too long."""
        now_s = self._now_s()
        for member in list(self.members.values()):
            if now_s > min(member.silent_since_s() + SESSION_TIMEOUT_S, member.polls_by_s):
                self.leave(member)

    def may_commit(self, member: Member) -> bool:
        """Whether the group accepts offsets from this member."""
        return member.id in self.members and member.generation == self._generation

    def to_revoke(self, member: Member) -> list[TopicPart] | None:
        """What the member has to give up now; then it calls `note_revoked`."""
        if self.is_incremental:
            return sorted(member.owned - member.target) or None
        return sorted(member.owned) if self._is_rebalancing and not member.has_rejoined else None

    def note_revoked(self, member: Member, parts: list[TopicPart]) -> None:
        """The member has given up these partitions."""
        member.owned.difference_update(parts)
        member.has_rejoined = True
        self._maybe_complete()

    def take_assigned(self, member: Member) -> list[TopicPart] | None:
        """Hand the member its new partitions. In a classic group, the list may be empty."""
        if self.is_incremental:
            taken = {part for owner in self.members.values() for part in owner.owned}
            parts = member.target - taken
            member.owned |= parts
            return sorted(parts) or None
        if self._is_rebalancing or member.generation == self._generation:
            return None
        member.generation = self._generation
        member.has_rejoined = False
        member.owned = set(member.target)
        return sorted(member.owned)

    def _rebalance(self) -> None:
        if self.is_incremental:
            self._assign()
        else:
            self._is_rebalancing = True
            self._maybe_complete()

    def _maybe_complete(self) -> None:
        if self._is_rebalancing and all(member.has_rejoined for member in self.members.values()):
            self._is_rebalancing = False
            self._generation += 1
            self._assign()

    def _assign(self) -> None:
        if not self.members:
            return
        members = self.members.values()
        counts = {name: count for member in members for name, count in member.topics.items()}
        ids = {name: UUID(int=number) for number, name in enumerate(sorted(counts))}
        spec = GroupSpec(
            {
                member.id: MemberSpec(
                    member.id,
                    frozenset(ids[name] for name in member.topics),
                    frozenset((ids[name], number) for name, number in member.target if name in ids),
                )
                for member in members
            },
            {ids[name]: TopicSpec(name, count) for name, count in counts.items()},
            next((member.together for member in reversed(members)), ()),
        )
        for member_id, parts in ASSIGNORS[self.assignor](spec).items():
            self.members[member_id].target = {
                (spec.topics[topic_id].name, number) for topic_id, number in parts
            }
