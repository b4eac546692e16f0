"""Generates an app's code without some of its steps, such as those that a rebuild need not run.

The app's topics, tasks and stores stay the same.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any

from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.topics import Topic
from flowlog.streams.topology.operator_chain import InputNames, OperatorChain
from flowlog.streams.topology.topology import Source, Stage, SubTopology, Topology

from .fuse import Fuser
from .writer import Cursor

RecordChecks = Mapping[tuple[str, str], Callable[[Any], None]]
"""By a step's name and `replay_role`: a function that gets each message first, and may raise."""


def without_steps(topology: Topology, off: frozenset[Node], checks: RecordChecks) -> Topology:
    """The topology in which no record reaches these steps."""

    def source_of(sub: SubTopology, source: Source) -> Source:
        if source.node.is_router:  # Later backfills rely on what it has routed.
            return source
        fuser = PartialFuser(source.topic.name, topology, sub, off, checks)
        is_unused = source.node in off and not source.is_repartition
        chain = fuser.fuse_nothing() if is_unused else fuser.fuse_input(source)
        return replace(
            source,
            chain=chain,
            is_partial=chain.source != source.chain.source or source.is_partial,
        )

    def stage_of(sub: SubTopology, stage: Stage) -> Stage:
        node = stage.node
        fuser = PartialFuser(stage.node.name, topology, sub, off, checks)
        if stage.chain is None or node in off:
            return replace(stage, chain=None)
        return replace(stage, chain=fuser.fuse_stage(node))

    parts = tuple(
        replace(
            sub,
            sources=tuple(source_of(sub, source) for source in sub.sources),
            exchanges=tuple(source_of(sub, source) for source in sub.exchanges),
            stages=tuple(stage_of(sub, stage) for stage in sub.stages),
        )
        for sub in topology.sub_topologies
    )
    return replace(topology, sub_topologies=parts, off=off)


class PartialFuser(Fuser):
    """A code generator that writes a compiled app's chain again, without the steps in `off`."""

    def __init__(
        self,
        name: str,
        topology: Topology,
        sub_topology: SubTopology,
        off: Collection[Node],
        checks: RecordChecks | None = None,
    ) -> None:
        parts = topology.sub_topologies
        super().__init__(
            name,
            sub_topology.destinations,
            has_watermarks=any(source.is_repartition for source in sub_topology.sources),
            shares_time=sub_topology.shares_time,
        )
        self._off = off
        self._checks = checks or {}
        self._unread = {
            source.topic.name for sub in parts for source in sub.entries if source.node in off
        }

    def fuse_input(self, source: Source) -> OperatorChain:
        """See `fuse_source`."""
        route = source.route.name if source.route else ""
        return self.fuse_source(
            source.node,
            is_repartition=source.is_repartition and not route,
            route=route,
            moves_time=source.moves_time,
        )

    def fuse_nothing(self) -> OperatorChain:
        """A chain that does not even decode its messages."""
        self._open("def run(messages, stream_time):")
        self._end_of_run()
        return self._finish()

    def _children(self, node: Node, cursor: Cursor, only: Sequence[Node] = ()) -> None:
        if node.decodes_stream:
            self._check_record(node, cursor)
        super()._children(node, cursor, only)

    def _child(self, child: Node, cursor: Cursor) -> None:
        if child in self._off:
            self._line("pass")
            return
        if child.takes_replays:
            before = (self._step, self._input)
            self._step = child
            self._input = InputNames(
                cursor.key, cursor.value, cursor.time, cursor.headers, cursor.raw
            )
            self._check_record(child, cursor)
            self._step, self._input = before
        super()._child(child, cursor)

    def _check_record(self, node: Node, cursor: Cursor) -> None:
        if check := self._checks.get((node.name, node.replay_role)):
            self._line(f"{self._constant('check_record', check)}({cursor.message})")

    def _repartition(self, node: Node, topic: Topic[Any, Any], cursor: Cursor) -> None:
        if topic.name in self._unread:
            self._line("pass")
        else:
            super()._repartition(node, topic, cursor)
