"""Loops: tasks that read, through repartition topics, what they wrote themselves.

The graph of steps has no cycles. But a table that is joined twice by different keys puts both joins in
one task, with a repartition topic between them. Such a task must not wait for itself:

- The marks that it writes into a loop follow the inputs upstream of that topic, not stream time.
- A table does not wait for records that are in the loop. It keeps its earlier rows for them.
- A join with a history releases its records by the time in those marks, so steps that wait for stream
  time may follow it in the loop.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from flowlog.streams.errors import TopologyError
from flowlog.streams.topology.graph.nodes import (
    AsOfJoinNode,
    FoldNode,
    MapNode,
    Node,
    StreamJoinNode,
    TableSourceNode,
)
from flowlog.streams.topology.topology import Repartition, SubTopology, Topology

log: Final = logging.getLogger("flowlog.streams.topology")

_JOIN_A_COPY: Final = (
    "join a copy the second time: stream.repartition(name=...) for a stream,"
    " a second topic with the same records for a table"
)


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
    """The inputs that the marks of a topic must not wait for, as they may wait for these marks."""
    if not topology.is_in_loop(written.topic.name):
        return set()
    before = _before(written.node)
    inputs = loop_inputs(topology, sub_topology)
    return {topic for topic, writer in inputs.items() if writer not in before}


def late_joins(topology: Topology) -> Iterator[MapNode]:
    """The joins whose records come out of a loop, and whose table can keep earlier rows for them."""
    for sub_topology in topology.sub_topologies:
        writers = loop_inputs(topology, sub_topology).values()
        looped = [node for writer in writers for node in _after(writer)]
        for node in looped:
            if not isinstance(node, MapNode) or any(map(_delays, _before(node))):
                continue
            table = node.table
            is_plain = isinstance(table, TableSourceNode) or (
                isinstance(table, FoldNode) and table.ttl_ms is None
            )
            if is_plain and table in sub_topology.stores and table not in looped:
                yield node


def check_loops(topology: Topology) -> None:
    """A task has one stream time: it cannot both release records into a loop and wait for them.

    Raises:
        TopologyError: windows on both sides of a loop, or a step behind one that needs order.
    """
    for sub_topology in topology.sub_topologies:
        for written in sub_topology.writes:
            _check_order(topology, written)
            for first, second in waiting_pairs(topology, sub_topology, written):
                if not first.keeps_versions:
                    raise TopologyError(
                        f"{first.name} and {second.name} would wait for each other's time: a topic or"
                        f" table is joined both before and after the new key of {written.node.name}",
                        code="WINDOWS_IN_LOOP",
                        hint=_JOIN_A_COPY,
                    )


def waiting_pairs(
    topology: Topology, sub_topology: SubTopology, written: Repartition
) -> list[tuple[Node, Node]]:
    """The task's steps before a loop that wait for stream time, each with such a step behind it."""
    second = next((one for one in _after(written.node) if one.waits_for_time), None)
    if second is None or not inputs_behind(topology, sub_topology, written):
        return []
    own = [one for one in (written.node, *_before(written.node)) if one in sub_topology.stores]
    return [(first, second) for first in own if first.waits_for_time]


def _check_order(topology: Topology, written: Repartition) -> None:
    """Records in a loop are not sorted, so on a backlog they can be hours out of order."""
    after, name = _after(written.node), written.node.name
    if written.delay_ms is not None or not topology.is_in_loop(written.topic.name):
        return
    if not (steps := [one for one in after if one.needs_order]):
        return
    if not any(node.tables_read or isinstance(node, StreamJoinNode) for node in after):
        raise TopologyError(
            f"{steps[0].name} needs its records in order, but a stream is merged with its own records"
            f" under the new key of {name}",
            code="ORDER_IN_LOOP",
            hint='put .repartition(name="...") on the branch that keeps its key, before the merge',
        )
    if step := next((one for one in steps if one.measures_gaps), None):
        raise TopologyError(
            f"{step.name} needs its records in order for its timers or ttl, but a topic or table is"
            f" joined both before and after the new key of {name}",
            code="ORDER_IN_LOOP",
            hint=_JOIN_A_COPY,
        )
    warn_of_order(steps[0], f"a topic or table is joined both before and after {name}")


def warn_of_order(step: Node, reason: str) -> None:
    """For apps that cannot be refused: the step may not depend on the order after all."""
    log.warning(
        "on a backlog, %s gets a key's records out of timestamp order: %s", step.name, reason
    )


def _delays(node: Node) -> bool:
    return node.grace_ms > 0 if isinstance(node, AsOfJoinNode) else node.waits_for_time


def _before(node: Node) -> list[Node]:
    return _walk(node, lambda one: one.parents)


def _after(node: Node) -> list[Node]:
    return _walk(node, lambda one: one.children)


def _walk(start: Node, neighbours: Callable[[Node], Iterable[Node]]) -> list[Node]:
    found = list(neighbours(start))
    for node in found:
        found += [other for other in neighbours(node) if other not in found]
    return found
