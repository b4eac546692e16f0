"""Decides whether an app's state can move to more partitions, and what moves. Pure.

A *placement* says how many partitions the app's state has, and how each input reaches them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from math import lcm

from flowlog.client.groups import GroupMember
from flowlog.streams.control.commands.reset import refuse_running
from flowlog.streams.control.logs.reset_lock import Attempt, StateMove
from flowlog.streams.control.planning.change_plan import problems
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.errors import StateError
from flowlog.streams.migration_errors import not_migrated
from flowlog.streams.partitioner import KeyPartitioner, partition_of
from flowlog.streams.progress.routed_input import RECENT_KEYS
from flowlog.streams.refusals import RESET, unfinished_reset
from flowlog.streams.stored.versions import Versions, role_of
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.passes.input_routers import (
    checks_key_order,
    routable_inputs,
    with_placement,
)
from flowlog.streams.topology.placement import Placement
from flowlog.streams.topology.topology import SubTopology, Topology


@dataclass(frozen=True, slots=True)
class RepartitionFacts:
    """The facts about an app and its cluster from which a repartitioning is planned.

    topology: with the placement that the app has now.
    attempts: of a reset or repartitioning that has begun and not ended.
    partitioners: by sub-topology, those that fit all its rows, where producers have placed the rows.
    record_counts: by changelog, at most.
    """

    topology: Topology
    inventory: Inventory
    versions: Versions
    members: Sequence[GroupMember]
    attempts: Sequence[Attempt]
    partitioners: Mapping[int, Sequence[KeyPartitioner]]
    record_counts: Mapping[str, int]


@dataclass(frozen=True, slots=True)
class RepartitionPlan:
    """The plan of a repartitioning: the tasks whose state moves, and the topics that this needs.

    topology: with the new placement.
    tasks: by sub-topology whose state or records move, its task count before and after.
    topics: the partition counts of the topics that it creates or grows.
    """

    facts: RepartitionFacts
    topology: Topology
    move: StateMove
    tasks: Mapping[int, tuple[int, int]]
    topics: Mapping[str, int]

    @property
    def is_empty(self) -> bool:
        """Whether the app has these partitions already."""
        old = self.facts.topology.placement
        new = self.move.placement
        is_same = old.partitions == new.partitions and set(old.direct) <= set(new.direct)
        return is_same and not self.topics and not self.facts.inventory.is_resetting


def plan_repartition(facts: RepartitionFacts, partitions: int) -> RepartitionPlan:
    """Plan the move to this many partitions.

    Raises StateError or TopologyError if state would be lost, or cannot move now.
    """
    inventory = facts.inventory
    counts = facts.inventory.partition_counts
    move = next((attempt.move for attempt in reversed(facts.attempts)), None)
    if facts.attempts and (move is None or move.placement.partitions != partitions):
        raise unfinished_reset(inventory.app, inventory.moving_to)
    refuse_running(inventory, facts.members)
    if move is None:
        _refuse_unready(facts)
        own = (
            name for sub in facts.topology.sub_topologies for name in _topics(facts.topology, sub)
        )
        move = StateMove(
            _placement(facts, partitions),
            {topic: counts[topic] for topic in own if topic in counts},
        )
    topology = with_placement(facts.topology, move.placement)
    declared_counts = {topic.name: topic.partitions for topic in topology.internal_topics}
    tasks = {}
    topics = dict[str, int]()
    sizes = [1]
    for sub_topology in topology.sub_topologies:
        names = list(_topics(topology, sub_topology))
        old = next((move.counts[name] for name in names if name in move.counts), None)
        if old is None:
            continue
        is_fixed = any(map(declared_counts.get, names)) or not set(names).issuperset(
            sub_topology.topics
        )
        new = old if is_fixed else partitions
        if not is_fixed:
            sizes.append(old)
        if inventory.positions:
            tasks[sub_topology.number] = old, new
        wanted = [name for name in names if inventory.positions or name in counts]
        topics |= {name: new for name in wanted if counts.get(name) != new}
    most = max([partitions, *(counts.get(name, 0) for name in topics)])
    if partitions % (step := lcm(*sizes)) or most > partitions:
        raise _refusal(
            f"{inventory.app} cannot have {partitions} partitions: they can only be split, so the count"
            f" must be a multiple of {step}, and at least that of each of the app's own topics",
            f"choose {-(-most // step) * step}; its input topics may have any number of partitions",
        )
    plan = RepartitionPlan(facts, topology, move, tasks, topics)
    # A finished repartitioning leaves backfills to an aggregate's new tasks, and may be run again.
    if not (facts.attempts or plan.is_empty):
        _refuse_unfinished_work(facts)
    return plan


def order_warnings(plan: RepartitionPlan) -> Iterator[str]:
    """Where a key's order will depend on what the producers do. The user confirms these."""
    topology = plan.topology
    for source in (source for sub in topology.sub_topologies for source in sub.sources):
        if source.route and checks_key_order(topology, source):
            yield (
                f"if {source.node.topic.name} grows, or has grown, while event times are out of order, a"
                " record can overtake an older one of its key. A task notices that only for its latest"
                f" {RECENT_KEYS:,} keys since its start. To keep the order, do not grow that topic"
            )
    for aggregate in topology.aggregate_topics():
        if aggregate.commands in plan.topics:
            yield (
                f"a command that is sent to its key's old partition of {aggregate.commands} is forwarded, and"
                " a newer command can overtake it. To keep the order, stop the senders that do not wait"
                " for each outcome until this command has ended"
            )


def _topics(topology: Topology, sub_topology: SubTopology) -> Iterator[str]:
    """The app's own topics that have a partition for each of its tasks; changelogs first."""
    yield from map(topology.changelog_of, sub_topology.stores)
    yield from (node.events.topic for node in sub_topology.stores if node.events)
    yield from (
        source.topic.name
        for source in sub_topology.sources
        if source.is_repartition or source.node.owner
    )


def _placement(facts: RepartitionFacts, partitions: int) -> Placement:
    before = facts.topology.placement
    direct = list[str]()
    by_crc32 = list(before.by_crc32)
    for sub_topology in facts.topology.sub_topologies:
        inputs = routable_inputs(sub_topology)
        fitting = facts.partitioners.get(sub_topology.number, [partition_of])
        if not sub_topology.stores:
            direct += inputs
        elif not fitting:
            raise _refusal(
                f"the rows of {sub_topology.stores[0].name} are partitioned neither by murmur2 nor by"
                f" CRC-32: the producers of {', '.join(inputs)} use another partitioner, or several",
                f"keep the number of partitions. Or {RESET}, and repartition it before you start"
                " its workers",
            )
        elif partition_of not in fitting:
            by_crc32 += inputs
    keeps_delays = before.keeps_delays or not before.number
    return Placement(before.number + 1, partitions, tuple(direct), tuple(by_crc32), keeps_delays)


def _refuse_unready(facts: RepartitionFacts) -> None:
    topology = facts.topology
    inventory = facts.inventory
    app = facts.inventory.app
    role_of(*name_and_version(app), facts.versions)
    if facts.versions.next or facts.versions.replaced:
        raise _refusal(
            f"a rebuild of {app} is not finished",
            "finish it, or abort it" if facts.versions.next else "run its last command again",
        )
    for problem in problems(topology, inventory):
        if problem.code not in ("PARTITIONS_CHANGED", "NOT_COPARTITIONED", "RESET_UNFINISHED"):
            raise problem
    is_lost = not inventory.positions and any(facts.record_counts.values())
    if inventory.awaits_migration:
        raise not_migrated(app)
    if is_lost or inventory.foreign_offsets:
        raise _refusal(
            f"the offsets of {app} are gone, or another program has set them",
            "run a worker once, which commits them; if it cannot start, reset the app",
        )
    read = topology.source_topics()
    positions = [position for (topic, _), position in inventory.positions.items() if topic in read]
    stored = {name for position in positions for name in (*position.stores, *position.sent)}
    coded = {node.name for _, node in topology.stores()}
    coded |= {topic.name for topic in topology.internal_topics if topic.kind == "repartition"}
    if inventory.positions and stored != coded:
        raise _refusal(
            f"this is not the code that {app} last ran with: they differ in {min(stored ^ coded)}",
            "repartition with the deployed code, and change the code afterwards",
        )


def _refuse_unfinished_work(facts: RepartitionFacts) -> None:
    app = facts.inventory.app
    read = facts.topology.source_topics()
    positions = [
        position for (topic, _), position in facts.inventory.positions.items() if topic in read
    ]
    if any(position.settled for position in positions):
        raise _refusal(
            f"records of {app} wait for their calls",
            "run its workers until they have caught up, and stop them with SIGTERM",
        )
    if any(position.backfills or position.scans or position.due for position in positions):
        raise _refusal(
            f"a migration, a backfill or a burst of results of {app} is not complete",
            "run its workers until it is; if they cannot start, reset the app",
        )


def _refusal(message: str, hint: str) -> StateError:
    return StateError(message, code="CANNOT_REPARTITION", hint=hint)
