"""Generates an app's code without some of its steps. Its topics, tasks and stores stay the same."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from .code_writer import Cursor
from .fuse import Fuser
from .nodes import Node
from .segment import Segment
from .topics import Topic
from .topology import Source, SubTopology, Topology


class PartialFuser(Fuser):
    """Writes a segment of a compiled app again, and leaves out the steps in `off`."""

    def __init__(
        self, name: str, topology: Topology, sub_topology: SubTopology, off: Collection[Node]
    ) -> None:
        parts = topology.sub_topologies
        written = {one.node: one.topic for sub in parts for one in sub.writes}
        super().__init__(
            name, written, has_marks=any(s.is_repartition for s in sub_topology.sources)
        )
        self._off = off
        self._unread = {one.topic.name for sub in parts for one in sub.sources if one.node in off}

    def fuse_input(self, source: Source) -> Segment:
        """See `fuse_source`."""
        route = source.route.name if source.route else ""
        return self.fuse_source(
            source.node,
            route=route,
            is_repartition=source.is_repartition and not route,
            moves_time=source.moves_time,
        )

    def _child(self, child: Node, cursor: Cursor) -> None:
        if child in self._off:
            self._line("pass")
            return
        super()._child(child, cursor)

    def _repartition(self, node: Node, topic: Topic[Any, Any], cursor: Cursor) -> None:
        if topic.name in self._unread:
            self._line("pass")
        else:
            super()._repartition(node, topic, cursor)
