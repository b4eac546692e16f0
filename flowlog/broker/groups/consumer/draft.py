"""Computes a KIP-848 consumer group's next state after a request or a timeout.

That includes running the assignor, and resolving regex subscriptions. A *draft* is a working copy
of the group's state, with the `__consumer_offsets` records that produce it.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping
from typing import Final
from uuid import UUID

from flowlog.assignors.registry import ASSIGNORS
from flowlog.assignors.spec import GroupSpec, MemberSpec, Partition, TopicSpec
from flowlog.broker.groups.context import GroupContext, GroupSettings, Topics
from flowlog.broker.groups.modern import UNSEEN, Waiting, topic_ids
from flowlog.broker.groups.modern_draft import ModernDraft
from flowlog.broker.groups.records.consumer import (
    CurrentAssignment,
    MemberMetadata,
    MemberState,
    RegexRecord,
    ResolvedRegex,
)
from flowlog.broker.groups.records.modern import NOTHING, Target, TargetRecord, each_partition
from flowlog.broker.regex import MatchingTopics, StepBudget
from flowlog.broker.shard_runtime.machine import Now

from .group import ConsumerGroup, ConsumerState
from .reconciling import Goal, Reported, reconcile


def preferred_assignor(state: ConsumerState, offered: tuple[str, ...]) -> str:
    """The assignor that most members request, or the first configured one if none do.

    Members may request an assignor that the broker no longer offers.
    """
    votes = Counter(
        member.assignor for member in state.members.values() if member.assignor in offered
    )
    return max(offered, key=lambda name: (votes[name], -offered.index(name)))


def compute_target(
    state: ConsumerState, context: GroupContext, settings: GroupSettings
) -> Mapping[str, Target]:
    """Compute the target assignment, by member id."""
    name = preferred_assignor(state, context.config.consumer_assignors)
    group = group_spec(state, context.topics)
    assignment = ASSIGNORS[name](group._replace(together=settings.topics_together))
    return {member_id: _target(partitions) for member_id, partitions in assignment.items()}


def group_spec(state: ConsumerState, topics: Topics) -> GroupSpec:
    """The assignor's input, omitting topics that do not exist."""
    found = {
        name: topic
        for name in state.subscribed_topics()
        if (topic := topics.named(name)) is not None
    }
    members = {
        member_id: MemberSpec(
            member_id,
            frozenset(found[name].topic_id for name in state.topics_of(member) if name in found),
            frozenset(each_partition(state.targets.get(member_id, NOTHING))),
            member.instance_id,
        )
        for member_id, member in state.members.items()
    }
    specs = {
        subscribed.topic_id: TopicSpec(subscribed.name, subscribed.partition_count)
        for subscribed in found.values()
    }
    return GroupSpec(members, specs)


def _target(partitions: Iterable[Partition]) -> Target:
    by_topic: dict[UUID, set[int]] = defaultdict(set)
    for topic_id, index in partitions:
        by_topic[topic_id].add(index)
    return {topic_id: frozenset(numbers) for topic_id, numbers in by_topic.items()}


NEVER: Final = 0
MATCHING_STEPS_MAX: Final = 20_000_000  # of one decision: 20,000 topics, or 0.2 s at worst


class ConsumerDraft(ModernDraft[MemberMetadata, CurrentAssignment, RegexRecord]):
    """The next state of a consumer group, and the records that produce it.

    Adds static members, regex subscriptions, and revocation before reassignment to `ModernDraft`.
    """

    group: ConsumerGroup
    state: ConsumerState
    new_epoch_line = "group %s rebalances to epoch %d: %s"

    def __init__(self, group: ConsumerGroup, now: Now) -> None:
        super().__init__(group, now)
        self._matching_budget = StepBudget(MATCHING_STEPS_MAX)

    # Members.

    def replace_member(self, old_id: str, new_id: str) -> None:
        """Move a returning static member's state to its new member id (KIP-345)."""
        metadata = self.state.members[old_id]
        target = self.state.targets.get(old_id, NOTHING)
        held = self.state.held_by(old_id)
        self.remove_member(old_id)
        self.note_rights(old_id, None)
        self.group.timers.wait_for_session_only(old_id)
        self.put_member(new_id, metadata)
        self.add(TargetRecord(self.group.kind, self.group_id, new_id, target))
        self.put_assignment(new_id, held._replace(member_epoch=NEVER, previous_epoch=NEVER))

    # Topics.

    def note_rights(self, member_id: str, may_describe: Callable[[str], bool] | None) -> None:
        """Note which topics a member's regex may match; None if there is no limit or no regex."""
        if self.group.may_describe.pop(member_id, None) != may_describe:
            self.group.topics_version = UNSEEN
        if may_describe is not None:
            self.group.may_describe[member_id] = may_describe

    def follow_regexes(self, wanted: str) -> None:
        """Resolve a new regex subscription and drop unused ones."""
        regexes = self.state.regexes
        if wanted and wanted not in regexes and not self._resolve(wanted):
            self.group.topics_version = UNSEEN
        if max(len(regexes), len(self.group.matching_topics)) > bool(wanted):
            self.forget_unused_regexes()

    def forget_unused_regexes(self) -> None:
        used = {member.regex for member in self.state.members.values()}
        for regex in [regex for regex in self.state.regexes if regex not in used]:
            self.add(RegexRecord(self.group.kind, self.group_id, regex, None))
        for regex in self.group.matching_topics.keys() - used:
            del self.group.matching_topics[regex]

    def _resolve(self, regex: str) -> bool:
        """Find the topics that match; return whether all topics were checked.

        An expensive expression over many topics takes several heartbeats. Until it is done its
        members keep their previous topics, as in Kafka, which resolves them in the background.

        Only topics that all those members may describe count. With the rights of one member, the
        others would be assigned topics that are hidden from them.
        """
        matching = self.group.matching_topics.setdefault(regex, MatchingTopics(regex))
        names = matching.among(self.topics.names(), self._matching_budget)
        if names is None:
            return False
        for member_id, may_describe in self.group.may_describe.items():
            member = self.state.members.get(member_id)
            if member is not None and member.regex == regex:  # They share one set of topics.
                names = frozenset(filter(may_describe, names))
        before = self.state.regexes.get(regex)
        if before is None or before.topics != names:
            resolved = ResolvedRegex(names, self.topics.version, self.now.wall_ms)
            self.add(RegexRecord(self.group.kind, self.group_id, regex, resolved))
        return True

    def check_topics(self) -> bool:
        """Whether the topics that the group consumes changed since its epoch was last raised."""
        if self.group.topics_version != self.topics.version:
            regexes = dict.fromkeys(member.regex for member in self.state.members.values())
            resolved = [self._resolve(regex) for regex in regexes if regex]
            self.group.topics_version = self.topics.version if all(resolved) else UNSEEN
        return self.metadata_hash() != self.state.metadata_hash

    # Epochs.

    def compute_target(self) -> Mapping[str, Target]:
        context = self.group.context
        return compute_target(self.state, context, context.settings(self.group_id))

    def reconcile(
        self, member_id: str, owned: Reported | None, *, subscription_changed: bool
    ) -> CurrentAssignment:
        """Advance the member towards its target; in the consumer protocol revocation is timed.

        Raises:
            KafkaError: the member must rejoin.
        """
        state = self.state
        goal = Goal(
            epoch=state.target_epoch,
            target=state.targets.get(member_id, NOTHING),
            subscribed=topic_ids(state.topics_of(state.members[member_id]), self.topics),
            subscription_changed=subscription_changed,
            is_owned=lambda topic_id, index: self._is_owned_by_other(topic_id, index, member_id),
        )
        current = reconcile(state.held_by(member_id), goal, owned)
        self.put_assignment(member_id, current)
        return current

    def _is_owned_by_other(self, topic_id: UUID, partition: int, member_id: str) -> bool:
        return self.state.owners.get((topic_id, partition), member_id) != member_id

    def time_revocation(self, member_id: str, current: CurrentAssignment) -> None:
        """Start or stop the member's revocation timeout."""
        timers = self.group.timers
        if current.state is not MemberState.UNREVOKED:
            timers.stop(member_id, Waiting.REVOCATION)
        elif current != self.group.state.held_by(member_id):
            timeout_ms = self.state.members[member_id].rebalance_timeout_ms
            timers.stop(member_id, Waiting.REVOCATION)
            deadline_ms = self.now.monotonic_ms + timeout_ms
            timers.start(member_id, Waiting.REVOCATION, deadline_ms)
