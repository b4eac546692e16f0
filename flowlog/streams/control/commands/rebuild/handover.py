"""Decides when a rebuild may take its next step toward replacing the live version of an app.

It compares the progress of that version with that of the new one, which is built beside it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from flowlog.client.offsets import Partition
from flowlog.streams.operators.event_sourcing.command_records import AggregateTopics
from flowlog.streams.ports import Admin
from flowlog.streams.stored.positions import decode_position
from flowlog.streams.stored.versions import Step, Versions
from flowlog.streams.topology.analysis.upstream import steps_behind
from flowlog.streams.topology.graph.nodes import source_topics
from flowlog.streams.topology.graph.walks import steps_from
from flowlog.streams.topology.topology import Topology


@dataclass(frozen=True, slots=True)
class VersionProgress:
    """A version's progress, by partition.

    offsets: the committed offsets of its assigned partitions; empty during a rebalance.
    finished: see `TaskPosition.finished`.
    times: the stream time of the task that reads each partition.
    ends: the end offsets, fetched after the committed offsets.
    own: the topics that its workers write for themselves: repartition topics, events, outcomes.
    commands: the topics that a version being built does not read.
    clock_ms: the latest `TaskPosition.clock_ms`.
    calling: the async steps in which records wait.
    incomplete: see `TransactionWaits`.
    """

    offsets: Mapping[Partition, int] = field(default_factory=dict)
    finished: Mapping[Partition, int] = field(default_factory=dict)
    times: Mapping[Partition, int] = field(default_factory=dict)
    ends: Mapping[Partition, int] = field(default_factory=dict)
    own: frozenset[str] = frozenset()
    commands: frozenset[str] = frozenset()
    clock_ms: int = 0
    calling: frozenset[str] = frozenset()
    incomplete: frozenset[str] = frozenset()

    def has_read(self, goal: Mapping[Partition, int]) -> bool:
        """Whether these offsets are reached."""
        return bool(self.offsets) and self.behind(goal) == 0

    def behind(self, goal: Mapping[Partition, int]) -> int:
        """How many records are left up to these offsets, at most."""
        return sum(max(0, end - self.offsets.get(part, 0)) for part, end in goal.items())

    def has_finished(self, number: int) -> bool:
        """Whether all work begun before this version log entry is finished."""
        own_ends = {part: end for part, end in self.ends.items() if part.topic in self.own}
        return self.has_read(own_ends) and all(
            self.finished.get(part) == number for part in self.offsets
        )


@dataclass(frozen=True, slots=True)
class ProgressPair:
    """A snapshot of both versions' progress."""

    live: VersionProgress
    new: VersionProgress

    def shared(self, followed: tuple[str, ...]) -> dict[Partition, int]:
        """The live version's offsets in the topics that both versions read."""
        return {
            part: offset for part, offset in self.live.offsets.items() if part.topic in followed
        }

    def goal(self, followed: tuple[str, ...]) -> dict[Partition, int]:
        """How far the new version may read."""
        ends = {part: end for part, end in self.new.ends.items() if part.topic not in followed}
        goal = ends | self.shared(followed)
        return {
            part: offset for part, offset in goal.items() if part.topic not in self.new.commands
        }

    def is_level(self, number: int, followed: tuple[str, ...]) -> bool:
        """Whether both have finished at the same offsets."""
        return (
            self.live.has_finished(number)
            and self.new.has_finished(number)
            and self.new.has_read(self.shared(followed))
        )

    def disagreeing(self, timed: Mapping[str, str]) -> list[str]:
        """Topics whose readers in the two versions do not have the same stream time.

        `timed`: see `timed_topics`.
        """
        pairs = [
            (part, Partition(timed[part.topic], part.number))
            for part in self.new.offsets
            if part.topic in timed
        ]
        return sorted(
            {
                new.topic
                for new, live in pairs
                if live in self.live.times and self.live.times[live] != self.new.times.get(new)
            }
        )


def next_step(
    versions: Versions, before: ProgressPair, now: ProgressPair, timed: Mapping[str, str]
) -> Step | None:
    """The step that can be taken; None: not yet. "" is the last: the new version is live.

    Args:
        before: a recent snapshot; records that arrived since do not count as backlog.
        timed: see `timed_topics`.
    """
    if versions.step == "building":
        if now.new.incomplete:  # They could not become complete while the input stands still.
            return None
        goal = before.goal(versions.followed)
        if goal and now.new.has_read(goal) and now.live.has_read(before.live.ends):
            return "stopping"
    elif versions.step == "stopping":
        if now.live.has_finished(versions.number):
            return "handover"
    elif now.is_level(versions.number, versions.followed) and not now.disagreeing(timed):
        return ""
    return None


def lagging_topic(
    topology: Topology,
    now: ProgressPair,
    timed: Mapping[str, str],
    changed_ts: Collection[str] = (),
    *,
    has_failures: bool = False,
) -> str:
    """A topic whose readers in the new version lack a time that the live ones have, and may take it.

    The new code may drop the latest record before a repartition topic. A live task may have gone on
    without a writer that was idle for a while. And a split task goes on with its parent's stream time,
    which may be that of another task's record.
    Upstream topics come first: the windows that close there must not be late downstream.

    Args:
        changed_ts: see `RebuildPlan`.
        has_failures: the user has accepted records that fail only in the new version. They may not
            have moved its time, so only the code shows whether the inputs have the same times.
    """
    topics = now.disagreeing(timed)
    if topics:
        topic = max(topics, key=lambda name: len(steps_behind(topology.sub_topology_of(name))))
        times = {
            part.number: time_ms for part, time_ms in now.new.times.items() if part.topic == topic
        }
        live = {
            number: now.live.times.get(Partition(timed[topic], number), time_ms)
            for number, time_ms in times.items()
        }
        is_split = topology.placement.number and max(live.values()) <= max(times.values())
        if all(time_ms <= live[number] for number, time_ms in times.items()) and (
            is_split or _has_same_input_times(topology, now, topic, changed_ts, has_failures)
        ):
            return topic
    return ""


def _has_same_input_times(
    topology: Topology,
    now: ProgressPair,
    topic: str,
    changed_ts: Collection[str],
    has_failures: bool,
) -> bool:
    """Whether both versions give the same times to the inputs before a topic's readers.

    Only the time of a task that reads one stream directly shows that. For the others, the code must.
    """
    timed = (node for node in topology.sub_topology_of(topic).stores if node.time.affects_results)
    inputs = {topic, *(name for node in timed for name in source_topics(node))}
    if has_failures and inputs.isdisjoint(changed_ts):
        return True
    direct = {
        name
        for sub_topology in topology.sub_topologies
        if not (
            sub_topology.shares_time
            or any(source.is_repartition for source in sub_topology.sources)
        )
        for name in inputs.intersection(sub_topology.topics)
    }
    shared = [part for part in now.new.times if part.topic in direct and part in now.live.times]
    return (inputs - direct).isdisjoint(changed_ts) and all(
        now.new.times[part] == now.live.times[part] for part in shared
    )


def timed_topics(topology: Topology, live: str) -> dict[str, str]:
    """Map the inputs of steps that close windows or expire keys to their live version's names.

    Both versions must have closed the same windows and expired the same keys before handover.
    A task's other inputs do not count: in the live version, another task may read them.
    """
    return {
        source.topic.name: topology.topic_in(live, source.topic.name)
        for sub_topology in topology.sub_topologies
        for source in sub_topology.sources
        if any(
            store.time.affects_results
            for store in steps_from(source.node).intersection(sub_topology.stores)
        )
    }


def progress_of(
    admin: Admin, group: str, aggregates: Sequence[AggregateTopics] = ()
) -> VersionProgress:
    """Fetch a group's progress from the cluster.

    Raises:
        ClientError: the cluster does not respond.
    """
    description = admin.describe_group(group)
    if description is None or description.state != "stable":
        return VersionProgress()
    offsets = {part: 0 for member in description.members for part in member.partitions}
    finished: dict[Partition, int] = {}
    times: dict[Partition, int] = {}
    clock_ms = 0
    calling = set[str]()
    incomplete = set[str]()
    own = {topic for aggregate in aggregates for topic in (aggregate.events, aggregate.outcomes)}
    for entry in admin.commits(group):
        part = Partition(entry.topic, entry.partition)
        position = decode_position(entry.metadata)
        if part in offsets and position is not None:
            if position.due or any(backfill.partition >= 0 for backfill in position.backfills):
                return VersionProgress()  # Its offsets do not show what it has yet to do.
            offsets[part] = position.settled_offset(entry.topic, entry.offset)
            finished[part] = 0 if position.unreported else position.finished
            times[part] = position.stream_time_ms
            own.update(position.sent)
            calling.update(step for step, calls in position.calls.items() if calls.has_records)
            incomplete.update(position.transactions.incomplete)
            clock_ms = max(clock_ms, position.clock_ms)
    return VersionProgress(
        offsets,
        finished,
        times,
        admin.end_offsets(offsets),
        frozenset(own),
        frozenset(aggregate.commands for aggregate in aggregates),
        clock_ms,
        frozenset(calling),
        frozenset(incomplete),
    )
