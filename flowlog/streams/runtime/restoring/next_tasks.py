"""Predicts which tasks a rebalance would give a worker, so that it can copy their state early.

The group's assignor depends only on the members and what they own.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import partial
from uuid import UUID

from flowlog.assignors import range as by_range
from flowlog.assignors.registry import ASSIGNORS
from flowlog.assignors.spec import GroupSpec, MemberSpec, Partition, TopicSpec
from flowlog.assignors.standby_assignment import inheritance
from flowlog.client.groups import GroupMember
from flowlog.streams.ports import GroupInput, TopicPart
from flowlog.streams.topology.topology import TaskId, Topology


class NextTasks:
    """A prediction of a worker's next tasks, which runs the group's assignor ahead of time.

    It assumes that all members read the app's topics.
    """

    def __init__(self, topology: Topology, counts: Mapping[str, int], member: GroupInput) -> None:
        self._topology = topology
        self._counts = counts
        self._assign = ASSIGNORS[member.assignor]
        if member.from_the_end:
            self._assign = partial(by_range.assign, from_the_end=member.from_the_end)
        self._ids = {name: UUID(int=number) for number, name in enumerate(topology.source_topics())}

    def after_a_loss(self, owners: Mapping[TopicPart, str], me: str) -> set[TaskId]:
        """The tasks that a member would inherit if any one other member were lost."""
        members = [
            self._member(member, [part for part, owner in owners.items() if owner == member])
            for member in {*owners.values(), me}
        ]
        return self._tasks(inheritance(self._assign, self._group(members), me))

    def on_joining(self, others: Collection[GroupMember], me: str) -> set[TaskId]:
        """The tasks that a new member would get."""
        members = [
            self._member(
                member.member_id, [(part.topic, part.number) for part in member.partitions]
            )._replace(instance_id=member.instance_id or None)
            for member in others
        ]
        return self._tasks(self._assign(self._group([*members, self._member(me, ())]))[me])

    def is_read(self, part: TopicPart) -> bool:
        """Whether the app has a task for this partition."""
        return part[0] in self._ids and part[1] < self._counts[part[0]]

    def _member(self, member_id: str, parts: Collection[TopicPart]) -> MemberSpec:
        owned = frozenset((self._ids[part[0]], part[1]) for part in parts if self.is_read(part))
        return MemberSpec(member_id, frozenset(self._ids.values()), owned)

    def _group(self, members: Collection[MemberSpec]) -> GroupSpec:
        topics = {id_: TopicSpec(name, self._counts[name]) for name, id_ in self._ids.items()}
        return GroupSpec(
            {member.member_id: member for member in members}, topics, self._topology.topic_sets()
        )

    def _tasks(self, parts: Collection[Partition]) -> set[TaskId]:
        names = list(self._ids)
        sub_topology_of = self._topology.sub_topology_of
        return {TaskId(sub_topology_of(names[id_.int]).number, number) for id_, number in parts}
