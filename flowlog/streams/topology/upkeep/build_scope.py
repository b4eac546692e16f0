"""Decides which stores a rebuild recomputes, and which steps have to run for that. Pure.

A *rebuild* computes the state of an app's next version beside the *live* one, which it then replaces.

The other stores are kept: the new version gets a copy of them. The other steps are switched off.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from flowlog.streams.topology.analysis.upstream import steps_behind
from flowlog.streams.topology.graph.names import STAGED_SUFFIX
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.walks import reachable, steps_from
from flowlog.streams.topology.topology import Topology, all_steps


def kept_stores(topology: Topology, recomputed: Collection[str]) -> frozenset[str]:
    """The stores that keep their state when these are recomputed.

    Not kept are the stores after a recomputed one, the stores before those, which have to emit their
    history again, and the tables that are derived from the rows of any of them.
    """
    steps = all_steps(topology)
    stores = [node for _, node in topology.stores()]

    def readers(node: Node) -> list[Node]:
        return [*node.children, *(step for step in steps if node in step.tables_read)]

    changed = {
        node
        for node in stores
        if any(store.name in recomputed for store in (node, *node.side_stores))
    }
    while True:
        running = _needed_for(topology, reachable(changed, readers))
        derived = {
            store for store in stores if not running.isdisjoint(store.derived_from)
        } - running
        if not derived:
            return frozenset(node.name for node in stores if node not in running)
        changed |= derived


def steps_off(topology: Topology, kept: Collection[str]) -> frozenset[Node]:
    """The steps and side stores that do not run while a version is being built."""
    stores = [node for _, node in topology.stores()]
    running = _needed_for(topology, [node for node in stores if node.name not in kept])
    return frozenset({*all_steps(topology), *stores} - running)


def steps_left_out(topology: Topology, calling: Collection[str]) -> frozenset[Node]:
    """The steps that do not run while a recompute leaves out these calls; see `KeptResults`."""
    callers = (
        step for step in all_steps(topology) if step.record_function and step.name in calling
    )
    return frozenset(steps_from(*callers))


def _needed_for(topology: Topology, targets: Iterable[Node]) -> set[Node]:
    """The stores among the targets, and all steps that give them records, rows or their time."""
    steps = all_steps(topology)
    companions = [node for _, node in topology.stores() if node.keeps_earlier_rows]
    companions += [node for _, node in topology.stores() if node.name.endswith(STAGED_SUFFIX)]
    failures = [node for _, node in topology.stores() if node.failing_steps]
    writers = {
        source.node: written.node
        for sub in topology.sub_topologies
        for written in sub.writes
        for source in topology.sub_topology_of(written.topic.name).entries
        if source.topic.name == written.destination.name
    }
    behind = [(sub, steps_behind(sub)) for sub in topology.sub_topologies]

    def needs(node: Node) -> Iterator[Node]:
        yield from (step for step in steps if node in step.children)
        yield from (*node.tables_read, *node.side_stores)
        yield from (store for store in companions if store.served_step is node)
        yield from (store for store in failures if node in store.failing_steps)
        yield from (writer for reader, writer in writers.items() if reader is node)
        yield from (store.served_step for store in companions if store is node)
        if node.time.affects_results:
            for sub, later in behind:
                if node in later:
                    yield from (source.node for source in sub.sources if source.moves_time)

    return reachable((target for target in targets if target.has_store), needs)
