"""Finds *loops*: tasks that read, through repartition topics, what they wrote themselves.

The graph of steps has no cycles. But a table that is joined twice by different keys puts both joins in
one task, with a repartition topic between them. Such a task must not wait for itself:

- The watermarks that it writes into a loop follow the inputs upstream of that topic, not stream time.
- A table does not wait for records that are in the loop. It keeps its earlier rows for them.
- A join with `history=` releases its records by the time in those watermarks, so steps that wait for stream
  time may follow it in the loop.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from flowlog.streams.topology.graph.nodes import (
    Node,
)
from flowlog.streams.topology.topology import Repartition, SubTopology, Topology


def loop_inputs(topology: Topology, sub_topology: SubTopology) -> dict[str, Node]:
    """The sub-topology's input topics that are in a loop, with the steps that write them."""
    read = {source.topic.name for source in sub_topology.sources}
    return {
        written.topic.name: written.node
        for writer in topology.sub_topologies
        for written in writer.writes
        if written.topic.name in read and topology.is_in_loop(written.topic.name)
    }


def inputs_behind(topology: Topology, sub_topology: SubTopology, written: Repartition) -> set[str]:
    """The inputs that the watermarks of a topic must not wait for, as they may wait for these watermarks."""
    if not topology.is_in_loop(written.topic.name):
        return set()
    before = steps_before(written.node)
    inputs = loop_inputs(topology, sub_topology)
    return {topic for topic, writer in inputs.items() if writer not in before}


def waiting_pairs(
    topology: Topology, sub_topology: SubTopology, written: Repartition
) -> list[tuple[Node, Node]]:
    """The task's steps before a loop that wait for stream time, each with such a step behind it."""
    second = next((step for step in steps_after(written.node) if step.time.waits), None)
    if second is None or not inputs_behind(topology, sub_topology, written):
        return []
    own = [
        step for step in (written.node, *steps_before(written.node)) if step in sub_topology.stores
    ]
    return [(first, second) for first in own if first.time.waits]


def steps_before(node: Node) -> list[Node]:
    """The steps before this one, the nearest first."""
    return _walk(node, lambda step: step.parents)


def steps_after(node: Node) -> list[Node]:
    """The steps after this one, the nearest first."""
    return _walk(node, lambda step: step.children)


def _walk(start: Node, neighbours: Callable[[Node], Iterable[Node]]) -> list[Node]:
    steps = list(neighbours(start))
    for node in steps:
        steps += [other for other in neighbours(node) if other not in steps]
    return steps
