"""Computes a share group's next state: its assignment, and which partitions have share state.

*Share state* is the group's delivery progress in a partition, which another coordinator stores. A
*draft* is a working copy of the group's state, with the records that produce it.
"""

from __future__ import annotations

from collections.abc import Mapping, Set
from itertools import chain
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.broker.groups.modern import topic_ids
from flowlog.broker.groups.modern_draft import ModernDraft
from flowlog.broker.groups.records.modern import NOTHING, Target, each_partition
from flowlog.broker.groups.records.share import (
    NamedPartitions,
    ShareAssignment,
    ShareMember,
    StatePartitions,
    StatePartitionsRecord,
    TopicStates,
)
from flowlog.broker.shard_runtime.machine import Decision
from flowlog.broker.share_partitions.persister import SharePartitionKey
from flowlog.errors import KafkaError

from .group import ShareGroup, ShareGroupState, ShareRecord, assignable, partitions_in
from .simple_assignor import assign


class ShareDraft(ModernDraft[ShareMember, ShareAssignment, StatePartitionsRecord]):
    """The next state of a share group, and the records that produce it.

    Adds share state tracking to `ModernDraft`: only partitions with initialised state are assigned.
    """

    group: ShareGroup
    state: ShareGroupState
    new_epoch_line = "share group %s rebalances to epoch %d: %s"

    def step(self, member_id: str) -> ShareAssignment:
        """Give a member its target at once; shared partitions need no revocation."""
        state = self.state
        before = state.held_by(member_id)
        target = state.targets.get(member_id, NOTHING)
        epoch = state.target_epoch
        if (before.member_epoch, before.assigned) == (epoch, target):
            return before
        current = ShareAssignment(epoch, before.member_epoch, target)
        self.put_assignment(member_id, current)
        return current

    # States.

    def put_states(self, states: StatePartitions) -> None:
        if states != self.state.states:
            self.add(StatePartitionsRecord(self.group.kind, self.group_id, states))

    # Epochs.

    def reason_to_rebalance(self) -> str | None:
        """What has changed in the topics since the target was made; None: nothing."""
        if self.group.topics_version == self.topics.version and not self.records:
            return None
        if self.metadata_hash() != self.state.metadata_hash:
            return "the subscribed topics changed"
        given = set(chain.from_iterable(map(each_partition, self.state.targets.values())))
        wanted = set(each_partition(assignable(self.state, self.topics)))
        if given != wanted and self.state.members:
            return "partitions became assignable"
        return None

    def compute_target(self) -> Mapping[str, Target]:
        state = self.state
        subscriptions = {
            member_id: topic_ids(member.topics, self.topics)
            for member_id, member in state.members.items()
        }
        return assign(subscriptions, assignable(state, self.topics), state.targets)


type StatesDecision = Decision[None, ShareRecord]


def keys(group_id: str, topics: TopicStates) -> list[SharePartitionKey]:
    """The share partition keys of `topics`, in order."""
    return [
        SharePartitionKey(group_id, topic_id, partition)
        for topic_id, named in topics.items()
        for partition in sorted(named.partitions)
    ]


def initialized(draft: ShareDraft, created: TopicStates) -> StatesDecision:
    """Record that these share states are initialised."""
    before = draft.state.states
    ready = dict(before.initialized)
    for topic_id, (name, numbers) in created.items():
        ready[topic_id] = NamedPartitions(name, numbers | partitions_in(ready, topic_id))
    draft.put_states(
        StatePartitions(
            initializing=_without(before.initializing, created),
            initialized=ready,
            deleting={
                topic: name for topic, name in before.deleting.items() if topic not in created
            },
        )
    )
    return Decision(None, tuple(draft.records))


def deleting(draft: ShareDraft, topics: Set[UUID]) -> StatesDecision:
    """Record that the share states of these topics are about to be deleted."""
    before = draft.state.states
    gone = {topic_id: named.name for topic_id, named in _all(before).items() if topic_id in topics}
    draft.put_states(
        StatePartitions(
            initializing=_without_topics(before.initializing, topics),
            initialized=_without_topics(before.initialized, topics),
            deleting={**before.deleting, **gone},
        )
    )
    return Decision(None, tuple(draft.records))


def deleted(draft: ShareDraft, topics: Set[UUID]) -> StatesDecision:
    """Record that the share states of these topics are deleted."""
    before = draft.state.states
    draft.put_states(
        StatePartitions(
            initializing=_without_topics(before.initializing, topics),
            initialized=_without_topics(before.initialized, topics),
            deleting={
                topic_id: name
                for topic_id, name in before.deleting.items()
                if topic_id not in topics
            },
        )
    )
    return Decision(None, tuple(draft.records))


def to_delete(group: ShareGroup, topics: Set[UUID]) -> list[SharePartitionKey]:
    """Every state that the group may have in those topics.

    If an earlier deletion did not finish, any partition of that topic may still have state.
    """
    states = group.state.states
    found = {
        known_id: named.partitions for known_id, named in _all(states).items() if known_id in topics
    }
    for topic_id in states.deleting.keys() & topics:
        topic = group.context.topics.with_id(topic_id)
        if topic is not None:
            found[topic_id] = frozenset(range(topic.partition_count))
    return [
        SharePartitionKey(group.group_id, topic_id, partition)
        for topic_id, numbers in found.items()
        for partition in sorted(numbers)
    ]


def known_topics(group: ShareGroup) -> set[UUID]:
    """The topics in which the group has a state, or has begun to delete it."""
    states = group.state.states
    return {*states.initializing, *states.initialized, *states.deleting}


def check_empty(group: ShareGroup) -> None:
    """Raises `KafkaError`: NON_EMPTY_GROUP."""
    if group.state.members:
        raise KafkaError(ErrorCode.non_empty_group, "The group is not empty.")


def _all(states: StatePartitions) -> dict[UUID, NamedPartitions]:
    found = dict(states.initialized)
    for topic_id, (name, numbers) in states.initializing.items():
        found[topic_id] = NamedPartitions(name, numbers | partitions_in(found, topic_id))
    return found


def _without(topics: TopicStates, created: TopicStates) -> TopicStates:
    """The partitions of `topics` that are not in `created`."""
    left = {
        topic_id: NamedPartitions(name, numbers - partitions_in(created, topic_id))
        for topic_id, (name, numbers) in topics.items()
    }
    return {topic_id: named for topic_id, named in left.items() if named.partitions}


def _without_topics(topics: TopicStates, gone: Set[UUID]) -> TopicStates:
    return {topic_id: named for topic_id, named in topics.items() if topic_id not in gone}
