"""The way from a topic to the tables and sinks with `backfill=True`: what it may be, and its code.

A *target* is where that way ends in one task: the table, the repartition topic before it, or the
sink's topic. It goes by its name.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from copy import copy
from dataclasses import dataclass, replace
from types import CodeType
from typing import Any

from flowlog.streams.errors import TopologyError
from flowlog.streams.topology.analysis.delays import timed_steps
from flowlog.streams.topology.analysis.rekeying import leads_to_state
from flowlog.streams.topology.code.fuse import Fuser
from flowlog.streams.topology.graph.nodes import (
    DeciderNode,
    ForeignKeyJoinNode,
    MapNode,
    Node,
    SinkNode,
    SourceNode,
    StoreNode,
)
from flowlog.streams.topology.graph.nodes.changes import steps_since_stores
from flowlog.streams.topology.graph.nodes.sources import source_topics
from flowlog.streams.topology.graph.topics import Topic, TopicPattern
from flowlog.streams.topology.segment import Segment
from flowlog.streams.topology.topology import Source, SubTopology, Topology

from .replay import routes


@dataclass(frozen=True, slots=True)
class Path:
    """The steps from a source to some targets, without their other branches.

    segment: takes messages; behind an aggregate, the rows of its events.
    """

    origin: Node
    segment: Segment


def backfills(node: Node) -> bool:
    """Whether it is a table, or the sink of a stream, with `backfill=True`."""
    return isinstance(node, StoreNode | SinkNode) and node.backfill


def is_backfilled(node: Node) -> bool:
    """Whether it is such a table, or gets its records only from such tables."""
    return backfills(node) or (bool(node.parents) and all(map(is_backfilled, node.parents)))


def origin_of(source: Source) -> Node | None:
    """The step that emits a topic's records; None if they cannot lead to a backfill."""
    node = source.node
    if not isinstance(node, SourceNode):
        return None
    if node.owner is None:
        return node
    return node.owner if node in node.owner.parents else None


def targets_of(sub_topology: SubTopology, source: Source) -> dict[str, Node]:
    """By name; for a repartition topic, the step that writes it."""
    written = {one.node: one.topic.name for one in sub_topology.writes}
    found: dict[str, Node] = {}
    origin = origin_of(source)
    left = [] if origin is None else [origin]
    while left:
        node = left.pop()
        for child in filter(_leads_to_backfill, node.children):
            if node in written and leads_to_state(child):
                found[written[node]] = node
            elif backfills(child):
                found[child.name] = child
            else:
                left.append(child)
    return found


def compile_path(sub_topology: SubTopology, source: Source, names: Collection[str]) -> Path:
    """The code that carries a source's records to these targets, and nowhere else."""
    targets = {node for name, node in targets_of(sub_topology, source).items() if name in names}
    written = {one.node: one.topic for one in sub_topology.writes}
    repartitions: dict[Node, Topic[Any, Any]] = {}
    originals: dict[Node | None, Node] = {}
    origin = origin_of(source)
    assert origin is not None, source.topic.name

    def pruned(node: Node) -> Node | None:
        if isinstance(node, StoreNode | SinkNode) and node is not origin:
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
    has_marks = any(one.is_repartition for one in sub_topology.sources)
    fuser = Fuser(f"backfill {source.topic.name}", repartitions, has_marks=has_marks)
    fuser.skips_old_events = False
    if isinstance(root, SourceNode):
        # Where marks move the time, it stands still until the end, and no record is late.
        moves_time = not has_marks and any(node.depends_on_time for node in targets)
        segment = fuser.fuse_source(root, moves_time=moves_time)
    else:
        segment = fuser.fuse_results(root)
    lines = tuple(originals.get(step, step) for step in segment.step_lines)  # for dead letters
    return Path(origin, replace(segment, step_lines=lines))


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
    sources = {one.topic.name: one.node for part in parts for one in part.sources}
    written = {one.node: one.topic.name for part in parts for one in part.writes}
    off: set[Node] = set()

    def visit(node: Node, target: str) -> bool:
        if target or node.buffers:
            is_on = target in only if only else node is step or target not in filled
        else:
            here = [c for c in node.children if node not in written or not leads_to_state(c)]
            reached = [visit(c, c.name if c.has_store or c.written_topic else "") for c in here]
            reached += [visit(sources[written[node]], written[node])] if node in written else []
            is_on = any(reached) or not only
        if not is_on:
            off.add(node)
        return is_on

    visit(step, step.name if step.has_store else "")
    return frozenset(off)


def check_backfills(topology: Topology) -> None:
    """Raises TopologyError for a table that a backfill would not get right."""
    written = {one.node for part in topology.sub_topologies for one in part.writes}
    for sub_topology, table in topology.stores():
        obstacles = (
            _row_obstacles(topology, sub_topology, table)
            if _starts_from_rows(table)
            else _obstacles(sub_topology, table, written)
        )
        if backfills(table) and (reason := next(obstacles, None)):
            raise TopologyError(
                f"{table.public_name} cannot be backfilled: {reason}",
                code="CANNOT_BACKFILL",
                hint="leave out backfill=True; to compute it from the first record, raise the app's"
                " version= and run flowlog app rebuild",
            )
    for part in topology.sub_topologies:
        for source in part.sources:
            for sink, _ in routes(part, [source.node]):
                if isinstance(sink, SinkNode) and backfills(sink):
                    _check_sink(sink, source, written)


def _check_sink(sink: SinkNode, source: Source, written: Collection[Node]) -> None:
    reason = "it is behind a repartition topic" if source.is_repartition else None
    if reason := next(_obstacles_before(sink, written, is_repartitioned=False), reason):
        raise TopologyError(
            f"the sink of {sink.parents[0].name} cannot be backfilled: {reason}",
            code="CANNOT_BACKFILL",
            hint="leave out backfill=True; after flowlog app reset, all results are written again",
        )


def _starts_from_rows(table: StoreNode) -> bool:
    """Whether its backfill is a walk over the rows of other tables; see `row_paths`."""
    return bool(table.derived_from) or isinstance(table, ForeignKeyJoinNode)


def _row_obstacles(
    topology: Topology, sub_topology: SubTopology, table: StoreNode
) -> Iterator[str]:
    if table.window is not None:
        yield "the time of its earlier windows has passed"
    for step in steps_since_stores(table):
        if step.keeps_records:
            yield f"it also gets the records of {' and '.join(sorted(source_topics(step)))}"
        if len(step.children) > 1:
            yield f"other steps get the rows of {step.name} too, and would get them twice"
    for parent in table.tables_of_rows:
        if not (parent.is_table or is_backfilled(parent)):
            yield f"its rows are results of {parent.name}, which does not keep them"
        if parent.schedule is not None:
            yield f"emit=fl.every() of {parent.name} holds back rows, which it would get twice"
    targets = {one.topic.name: targets_of(sub_topology, one) for one in sub_topology.sources}
    inputs = [one.topic.name for one in sub_topology.sources if not one.is_repartition]
    for topic in (topic for topic, names in targets.items() if table.name in names):
        if topology.is_in_loop(topic):
            yield "its rows come back to the task that they come from"
        if others := [name for one in inputs for name in targets[one]]:
            yield f"{others[0]} in the same task has backfill=True too"


def _obstacles(
    sub_topology: SubTopology, table: StoreNode, written: Collection[Node]
) -> Iterator[str]:
    if table.window is not None or table.ttl_ms is not None:
        if len(_origins(table)) > 1:
            yield "it would not get the records of several topics in the order of time"
        if later := next(timed_steps(table.children), None):
            yield f"its earlier results would be late for {later.name}"
    yield from _obstacles_before(table, written, is_repartitioned=False)
    sources = sub_topology.sources
    feeding = [one for one in sources if table.name in targets_of(sub_topology, one)]
    if len(sources) > 1 and any(one.is_repartition for one in feeding):
        yield "it is behind a repartition topic, and is joined or merged with other input there"
    if len(feeding) > 1 and table.needs_order:
        yield "its fold would not get the records of several topics in the order of time"


def _obstacles_before(
    node: Node, written: Collection[Node], *, is_repartitioned: bool
) -> Iterator[str]:
    for step in node.parents:
        crosses = step in written and leads_to_state(node)
        if isinstance(step, SourceNode) and isinstance(step.topic, TopicPattern):
            yield "it reads a pattern"
        if isinstance(step, SourceNode | DeciderNode):
            continue
        if isinstance(step, StoreNode) or step.tables_read:
            yield f"its records pass {step.name}, whose state has moved on"
        elif isinstance(step, MapNode) and step.global_table is not None:
            yield f"its records pass {step.name}, whose table has moved on"
        elif step.buffers:
            yield f"{step.name} is async or takes batches, and would be called again"
        elif any(_sends(getattr(function, "__code__", None)) for function in step.senders):
            yield f"{step.name} sends records or commands, and would send them again"
        elif crosses and is_repartitioned:
            yield "its records pass two repartition topics"
        elif crosses and (other := next(_others(filter(leads_to_state, step.children)), None)):
            yield f"{other.name} reads the same repartition topic, and would get the records too"
        yield from _obstacles_before(step, written, is_repartitioned=is_repartitioned or crosses)


def _origins(node: Node) -> set[Node]:
    if isinstance(node, SourceNode | DeciderNode):
        return {node}
    return {origin for parent in node.parents for origin in _origins(parent)}


def _others(steps: Iterator[Node]) -> Iterator[Node]:
    """Those of these steps, and of the ones after them, that are not on the way to a backfill."""
    for step in steps:
        if not _leads_to_backfill(step):
            yield step
        elif not backfills(step):
            yield from _others(iter(step.children))


def _leads_to_backfill(node: Node) -> bool:
    if isinstance(node, StoreNode | SinkNode):
        return backfills(node)
    return any(map(_leads_to_backfill, node.children))


def _sends(code: object) -> bool:
    """Whether a function with an `fl.Ctx` visibly uses it to send. A backfill drops other sends."""
    if not isinstance(code, CodeType):
        return False
    return not {"send", "execute"}.isdisjoint(code.co_names) or any(map(_sends, code.co_consts))
