"""Generates the code for `backfill=True`, which fills new tables and sinks from earlier records.

A *target* is where their path ends in one task: the table, the repartition topic before it, or the
sink's topic. It is identified by its name.
"""

from __future__ import annotations

from collections.abc import Collection
from copy import copy
from dataclasses import dataclass, replace
from typing import Any

from flowlog.streams.topology.code.fuse import Fuser
from flowlog.streams.topology.graph.nodes import (
    Node,
    SourceNode,
)
from flowlog.streams.topology.graph.topics import Topic
from flowlog.streams.topology.graph.walks import leads_to_state
from flowlog.streams.topology.operator_chain import OperatorChain
from flowlog.streams.topology.topology import Source, SubTopology, Topology


@dataclass(frozen=True, slots=True)
class Path:
    """The steps from a source to some targets, without their other branches.

    chain: takes messages; behind an aggregate, the rows of its events.
    """

    origin: Node
    chain: OperatorChain


def is_backfilled(node: Node) -> bool:
    """Whether it has `backfill=True`, or gets its records only from tables that have."""
    return node.backfill or (bool(node.parents) and all(map(is_backfilled, node.parents)))


def origin_of(source: Source) -> Node | None:
    """The step that emits a topic's records; None if they cannot lead to a backfill."""
    node = source.node
    if node.mirrors_topic:
        return None
    if node.owner is None:
        return node
    return node.owner if node in node.owner.parents else None


def targets_of(sub_topology: SubTopology, source: Source) -> dict[str, Node]:
    """A source's targets by name. For a repartition topic, it gives the step that writes the topic."""
    written = {node: topic.name for node, topic in sub_topology.destinations.items()}
    targets: dict[str, Node] = {}
    entries = sub_topology.exchanges if source in sub_topology.sources else ()
    left = [origin for entry in entries or [source] if (origin := origin_of(entry)) is not None]
    while left:
        node = left.pop()
        for child in filter(leads_to_backfill, node.children):
            if node in written and leads_to_state(child):
                targets[written[node]] = node
            elif child.backfill:
                targets[child.name] = child
            else:
                left.append(child)
    return targets


def compile_path(sub_topology: SubTopology, source: Source, names: Collection[str]) -> Path:
    """The code that carries a source's records to these targets, and nowhere else."""
    targets = {node for name, node in targets_of(sub_topology, source).items() if name in names}
    written = sub_topology.destinations
    repartitions: dict[Node, Topic[Any, Any]] = {}
    originals: dict[Node | None, Node] = {}
    origin = origin_of(source)
    assert origin is not None, source.topic.name

    def pruned(node: Node) -> Node | None:
        if (node.has_store or node.written_topic) and node is not origin:
            return node if node in targets else None
        own = copy(node)
        own.children = []
        for child in node.children:
            if node in written and leads_to_state(child):
                if node in targets:
                    repartitions[own] = written[node]
                    own.children.append(child)
            elif (kept := pruned(child)) is not None:
                own.children.append(kept)
        originals[own] = node
        return own if own.children else None

    root = pruned(origin)
    assert root is not None, names
    has_watermarks = any(source.is_repartition for source in sub_topology.sources)
    fuser = Fuser(f"backfill {source.topic.name}", repartitions, has_watermarks=has_watermarks)
    fuser.skips_old_events = False
    if root.decodes_stream:
        assert isinstance(root, SourceNode), root.name
        # Where watermarks move the time, it stands still until the end, and no record is late.
        moves_time = not has_watermarks and any(node.time.affects_results for node in targets)
        chain = fuser.fuse_source(root, moves_time=moves_time)
    else:
        chain = fuser.fuse_results(root)
    lines = tuple(originals.get(step, step) for step in chain.step_lines)  # for dead letters
    return Path(origin, replace(chain, step_lines=lines))


def steps_left_out(
    topology: Topology, step: Node, *, only: Collection[str], filled: Collection[str]
) -> frozenset[Node]:
    """What the replay of a dead letter from `step` must not reach, because of backfills.

    Args:
        only: the targets of the backfill that wrote the letter. `step` itself is left out if no plain
            steps lead from it to one of them.
        filled: the targets that a backfill has given the letter's record.
    """
    if not only and not filled:
        return frozenset()
    parts = topology.sub_topologies
    sources = {source.topic.name: source.node for part in parts for source in part.entries}
    written = {write.node: write.destination.name for part in parts for write in part.writes}
    off: set[Node] = set()

    def visit(node: Node, target: str) -> bool:
        if target or node.buffers:
            is_on = target in only if only else node is step or target not in filled
        else:
            here = [
                child for child in node.children if node not in written or not leads_to_state(child)
            ]
            reached = [
                visit(child, child.name if child.has_store or child.written_topic else "")
                for child in here
            ]
            if node in written:
                reached.append(visit(sources[written[node]], written[node]))
            is_on = any(reached) or not only
        if not is_on:
            off.add(node)
        return is_on

    visit(step, step.name if step.has_store else "")
    return frozenset(off)


def leads_to_backfill(node: Node) -> bool:
    """Whether the first store or sink on some way from this step has `backfill=True`."""
    if node.has_store or node.written_topic:
        return node.backfill
    return any(map(leads_to_backfill, node.children))
