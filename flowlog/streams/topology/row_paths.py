"""The ways from a table's stored rows to some of the steps after the table."""

from __future__ import annotations

from collections.abc import Collection
from copy import copy

from flowlog.streams.windows.emit import ON_UPDATE

from .fuse import Fuser
from .nodes import FoldNode, Node, StoreNode
from .segment import Segment
from .topology import SubTopology


def output_topics(table: StoreNode) -> tuple[str, ...]:
    """The topics that get a table's rows as they are; those of its sinks are among them."""
    has_rows = table.is_table and not table.emits_results
    return tuple(sorted({topic.name for topic in table.sink_topics})) if has_rows else ()


def compile_rows(sub_topology: SubTopology, table: StoreNode, steps: Collection[Node]) -> Segment:
    """The code that carries updates of a table to these of its children, and to no others."""
    own = copy(table)
    own.children = [child for child in table.children if child in steps]
    if isinstance(own, FoldNode):
        own.emit = ON_UPDATE  # The code for closed windows has no deletes.
    has_marks = any(one.is_repartition for one in sub_topology.sources)
    repartitions = {one.node: one.topic for one in sub_topology.writes}
    name = f"rows of {table.name} for {', '.join(child.name for child in own.children)}"
    return Fuser(name, repartitions, has_marks=has_marks).fuse_updates(own)
