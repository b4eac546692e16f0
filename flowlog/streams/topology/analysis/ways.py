"""Finds the *way* from a topic to a table: the topics and steps that a record passes between the two.

A *leg* is the part of a way within one task. A way does not go round a loop: a result that comes back to a
step which has led to it counts as a new write. So a payment whose answer is a command to its own order is
not on the way to the order's projections.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from flowlog.errors import ConfigError
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.topics import carrier_of
from flowlog.streams.topology.graph.walks import leads_to_state
from flowlog.streams.topology.topology import SubTopology, Topology

from .upstream import written_by

Place = str | tuple[int, Node]
"""A topic or an exchange, or a step with the number of its sub-topology."""
Edges = Mapping[Place, Collection[Place]]


class Leg(NamedTuple):
    """A topic on a way, and what its reader does on that way.

    calls_beside: the reader's async steps that are not on the way.
    targets: its stores on the way, and the repartition topics and exchanges by which the way goes on.
    has_table: the reader has the table.
    goes_on: the way leads from the reader to another topic.
    has_commands: the topic has an aggregate's commands.
    """

    topic: str
    reader: SubTopology
    calls_beside: frozenset[str]
    targets: frozenset[str]
    has_table: bool
    goes_on: bool
    has_commands: bool


Way = Sequence[Sequence[Leg]]
"""In rounds: a record has reached the topics of a round once it has passed all earlier rounds."""


class Ways:
    """The ways through one topology. Each is computed when it is first needed."""

    def __init__(self, topology: Topology) -> None:
        self.topology = topology
        self._commands = {topics.commands for topics in topology.aggregate_topics()}
        self._carriers = {
            source.topic.name: carrier_of(source.topic).name
            for part in topology.sub_topologies
            for source in part.entries
        }
        self._edges: dict[Place, list[Place]] = {}
        self._ways: dict[tuple[str, str], Way] = {}

    def find(self, topic: str, table: str) -> Way:
        """The way from a topic to one of the topology's tables.

        Raises:
            ConfigError: there is none, or each passes a step that holds its results back.
        """
        if (topic, table) not in self._ways:
            placed = self.topology.store(table)
            assert placed is not None, table
            goal = placed.sub_topology.number, placed.node
            self._ways[topic, table] = self._rounds(self._between(topic, goal), topic, goal)
        return self._ways[topic, table]

    def _between(self, topic: str, goal: tuple[int, Node]) -> Edges:
        start: list[Place] = [topic]
        places = _reached(start, lambda place: () if place == goal else self._after(place))
        if goal not in places:
            raise ConfigError(
                f"a write to topic {topic[:250]} does not reach table {goal[1].name}",
                hint="pass the token of a write that the table is made from. A join that only looks"
                " rows up does not count",
            )
        edges = _leading_to(goal, {place: self._after(place) for place in places} | {goal: []})
        passed = _always_passed(edges, topic)
        edges = _leading_to(goal, {place: set(edges[place]) - passed[place] for place in edges})
        holders = {place[1] for place in edges if place != goal and not isinstance(place, str)}
        holders = set(filter(_holds_all_results, holders))
        at_once = _reached(start, lambda place: () if _step_at(place) in holders else edges[place])
        if goal not in at_once:
            holder = min(step.name for step in holders.intersection(map(_step_at, at_once)))
            raise ConfigError(
                f"a write to topic {topic} reaches table {goal[1].name} only through {holder}, which"
                " holds its results back until event time moves on",
                hint="read a table before that step with after=, or follow this one with changes()",
            )
        return edges

    def _after(self, place: Place) -> list[Place]:
        if place not in self._edges:
            if isinstance(place, str):
                if place not in self._carriers:
                    return []
                reader = self.topology.sub_topology_of(place)
                sources = (source for source in reader.entries if source.topic.name == place)
                self._edges[place] = [(reader.number, source.node) for source in sources]
            else:
                self._edges[place] = self._after_step(*place)
        return self._edges[place]

    def _after_step(self, number: int, step: Node) -> list[Place]:
        destination = self.topology.sub_topologies[number].destinations.get(step)
        places: list[Place] = [
            (number, child)
            for child in step.children
            if destination is None or not leads_to_state(child)
        ]
        if destination is not None:
            places.append(destination.name)
        for name in written_by(step):
            places += self._inputs() if name is None else [name]
        return places

    def _inputs(self) -> list[str]:
        """The topics that a `ctx.send` or `ctx.execute` may write if its source code names none."""
        return [
            source.topic.name
            for part in self.topology.sub_topologies
            for source in part.sources
            if source.topic.name in part.topics and not source.is_repartition
            if source.node.owner is None or source.topic.name in self._commands
        ]

    def _rounds(self, edges: Edges, topic: str, goal: Place) -> Way:
        rounds: list[list[Leg]] = []
        entries = {topic}
        topic_count = sum(isinstance(place, str) for place in edges)
        # A loop that can be entered at two places is still there. No record passes more topics than these.
        while entries and len(rounds) < topic_count:
            by_topic = defaultdict[str, set[Place]](set)
            for entry in entries:
                by_topic[self._carriers[entry]] |= _reached(
                    edges[entry], lambda place: () if isinstance(place, str) else edges[place]
                )
            rounds.append([self._leg(name, by_topic[name], goal) for name in sorted(by_topic)])
            reached = set[Place]().union(*by_topic.values())
            entries = {place for place in reached if isinstance(place, str)}
        return rounds

    def _leg(self, topic: str, places: Collection[Place], goal: Place) -> Leg:
        reader = self.topology.sub_topology_of(topic)
        steps = set(map(_step_at, places))
        calling = (stage.node for stage in reader.stages if stage.node.concurrency)
        stores = {store.name for store in reader.stores if store in steps}
        destinations = {written.name for written in reader.destinations.values()}
        return Leg(
            topic,
            reader,
            calls_beside=frozenset(step.name for step in calling if step not in steps),
            targets=frozenset(stores | destinations.intersection(places)),
            has_table=goal in places,
            goes_on=None in steps,
            has_commands=topic in self._commands,
        )


def _step_at(place: Place) -> Node | None:
    return None if isinstance(place, str) else place[1]


def _holds_all_results(step: Node) -> bool:
    """Whether none of a record's results comes at once, as some do beside timers or in a join of streams."""
    is_stream_join = step.pairing is not None and not step.keeps_versions
    return step.time.holds_results and not (step.time.has_timers or is_stream_join)


def _reached(start: Iterable[Place], after: Callable[[Place], Iterable[Place]]) -> set[Place]:
    left = list(start)
    reached = set[Place]()
    while left:
        if (place := left.pop()) not in reached:
            reached.add(place)
            left += after(place)
    return reached


def _reversed(edges: Edges) -> Edges:
    before: dict[Place, list[Place]] = {place: [] for place in edges}
    for place, later in edges.items():
        for target in later:
            before[target].append(place)
    return before


def _leading_to(goal: Place, edges: Edges) -> Edges:
    """The part of a graph from which the goal can be reached."""
    kept = _reached([goal], _reversed(edges).__getitem__)
    return {place: kept.intersection(edges[place]) for place in kept}


def _always_passed(edges: Edges, start: Place) -> dict[Place, set[Place]]:
    """By place, its dominators: the places that every path from the start to it has, itself included."""
    passed = {start: {start}}
    left = [start]
    while left:
        place = left.pop()
        for later in edges[place]:
            by_this_path = passed[place] | {later}
            common = passed.get(later, by_this_path) & by_this_path
            if common != passed.get(later):
                passed[later] = common
                left.append(later)
    return passed
