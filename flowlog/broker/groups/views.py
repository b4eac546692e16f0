"""Read-only snapshots of groups, for the APIs that describe classic, consumer and share groups."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple
from uuid import UUID

from flowlog.broker.groups.classic.group import ClassicGroup, GroupState
from flowlog.broker.groups.consumer.draft import preferred_assignor
from flowlog.broker.groups.consumer.group import ConsumerGroup
from flowlog.broker.groups.records.consumer import partitions_of
from flowlog.broker.groups.records.modern import NOTHING, Target
from flowlog.broker.groups.share.group import ShareGroup
from flowlog.broker.groups.share.simple_assignor import SIMPLE

from .context import Topics
from .group import Rebalance
from .modern import ModernGroup, Subscriber


class MemberView(NamedTuple):
    """A member of a classic group; its metadata is shown while the group is stable."""

    member_id: str
    group_instance_id: str | None
    client_id: str
    client_host: str
    metadata: bytes
    assignment: bytes


class GroupView(NamedTuple):
    """A classic group as it is now."""

    group_id: str
    state: GroupState
    protocol_type: str
    protocol_name: str
    generation_id: int
    members: tuple[MemberView, ...]
    rebalances: tuple[Rebalance, ...]  # the last ones, oldest first


def describe_classic_group(group: ClassicGroup) -> GroupView:
    is_stable = group.state is GroupState.STABLE
    protocol = group.protocol_name or ""
    return GroupView(
        group_id=group.group_id,
        state=group.state,
        protocol_type=group.protocol_type or "",
        protocol_name=protocol if is_stable else "",
        generation_id=group.generation_id,
        members=tuple(
            MemberView(
                member.member_id,
                member.group_instance_id,
                member.client_id,
                member.client_host,
                member.metadata(protocol) if is_stable else b"",
                member.assignment,
            )
            for member in group.members
        ),
        rebalances=tuple(group.rebalances),
    )


class TopicRow(NamedTuple):
    """One existing topic in a member's assignment, with the assigned partitions."""

    topic_id: UUID
    name: str
    partitions: Sequence[int]


class ModernGroupView[V](NamedTuple):
    """A snapshot of a consumer group or a share group. `V` is the type of its members' snapshots."""

    group_id: str
    state: str
    group_epoch: int
    target_epoch: int
    assignor: str
    members: tuple[V, ...]
    rebalances: tuple[Rebalance, ...]  # the last ones, oldest first


def _describe[M: Subscriber, A, Own, V](
    group: ModernGroup[M, A, Own], assignor: str, members: Iterable[V]
) -> ModernGroupView[V]:
    return ModernGroupView(
        group_id=group.group_id,
        state=group.state_name,
        group_epoch=group.state.epoch,
        target_epoch=group.state.target_epoch,
        assignor=assignor,
        members=tuple(members),
        rebalances=tuple(group.rebalances),
    )


class ConsumerMemberView(NamedTuple):
    """A member of a consumer group, with its subscription and its current and target partitions."""

    member_id: str
    instance_id: str | None
    rack_id: str | None
    member_epoch: int
    client_id: str
    client_host: str
    topics: Sequence[str]
    regex: str
    is_classic: bool
    assigned: tuple[TopicRow, ...]
    target: tuple[TopicRow, ...]


type ConsumerGroupView = ModernGroupView[ConsumerMemberView]


def describe_consumer_group(group: ConsumerGroup) -> ConsumerGroupView:
    assignor = preferred_assignor(group.state, group.context.config.consumer_assignors)
    return _describe(
        group, assignor, (_consumer_member(group, member_id) for member_id in group.state.members)
    )


def _consumer_member(group: ConsumerGroup, member_id: str) -> ConsumerMemberView:
    state = group.state
    topics = group.context.topics
    member = state.members[member_id]
    current = state.held_by(member_id)
    return ConsumerMemberView(
        member_id,
        member.instance_id,
        member.rack_id,
        current.member_epoch,
        member.client_id,
        member.client_host,
        sorted(member.topics),
        member.regex,
        member.classic is not None,
        _rows(partitions_of(current.assigned), topics),
        _rows(state.targets.get(member_id, NOTHING), topics),
    )


def _rows(partitions: Target, topics: Topics) -> tuple[TopicRow, ...]:
    found = ((topics.with_id(topic_id), numbers) for topic_id, numbers in partitions.items())
    return tuple(
        TopicRow(topic.topic_id, topic.name, sorted(numbers))
        for topic, numbers in found
        if topic is not None
    )


class ShareMemberView(NamedTuple):
    """A member of a share group, with its subscription and its partitions."""

    member_id: str
    rack_id: str | None
    member_epoch: int
    client_id: str
    client_host: str
    topics: Sequence[str]
    assigned: tuple[TopicRow, ...]


type ShareGroupView = ModernGroupView[ShareMemberView]


def describe_share_group(group: ShareGroup) -> ShareGroupView:
    return _describe(
        group, SIMPLE, (_share_member(group, member_id) for member_id in group.state.members)
    )


def _share_member(group: ShareGroup, member_id: str) -> ShareMemberView:
    member = group.state.members[member_id]
    current = group.state.held_by(member_id)
    return ShareMemberView(
        member_id,
        member.rack_id,
        current.member_epoch,
        member.client_id,
        member.client_host,
        sorted(member.topics),
        _rows(current.assigned, group.context.topics),
    )
