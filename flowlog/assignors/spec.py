"""The input and output of a consumer group's partition assignor, and helpers that all share."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple
from uuid import UUID

type Partition = tuple[UUID, int]
type Assignment = dict[str, set[Partition]]
"""Partitions by member id, with an entry for every member."""


class MemberSpec(NamedTuple):
    """A member's subscription and its previous target assignment."""

    member_id: str
    topics: frozenset[UUID]
    assigned: frozenset[Partition] = frozenset()
    instance_id: str | None = None

    @property
    def name(self) -> str:
        """The instance id, which survives restarts, or else the member id."""
        return self.instance_id or self.member_id


class GroupSpec(NamedTuple):
    """A group: members by id, and the partition count of every topic that any of them consumes.

    Topics that do not exist are omitted. `together` holds sets of topic names whose same-numbered
    partitions are processed together; only the `flowlog` assignor uses it.
    """

    members: Mapping[str, MemberSpec]
    topics: Mapping[UUID, TopicSpec]
    together: tuple[frozenset[str], ...] = ()

    def partitions(self, topic_id: UUID) -> range:
        return range(self.topics[topic_id].partition_count)


class TopicSpec(NamedTuple):
    """A topic that the group consumes."""

    name: str
    partition_count: int


type Assignor = Callable[[GroupSpec], Assignment]


def subscribers(group: GroupSpec) -> dict[UUID, list[str]]:
    """The ids of the members that consume each topic, sorted."""
    found: dict[UUID, list[str]] = {topic_id: [] for topic_id in group.topics}
    for member_id in sorted(group.members):
        for topic_id in group.members[member_id].topics:
            found[topic_id].append(member_id)
    return found


def kept(group: GroupSpec) -> Assignment:
    """The partitions each member may keep: they exist, and it still subscribes to their topic.

    Where two members claim a partition the first by id keeps it.
    """
    taken: set[Partition] = set()
    keeps: Assignment = {}
    for member_id in sorted(group.members):
        member = group.members[member_id]
        keeps[member_id] = owned = {
            (topic_id, partition)
            for topic_id, partition in member.assigned
            if topic_id in member.topics and partition < group.topics[topic_id].partition_count
        } - taken
        taken |= owned
    return keeps
