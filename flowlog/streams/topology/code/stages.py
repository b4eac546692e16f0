"""Compiles a step that buffers rows, such as a table or a join, into a `Stage`.

That pairs the step with the generated code that takes its results downstream.
"""

from __future__ import annotations

from collections.abc import Collection

from flowlog.streams.topology.analysis.delays import input_delay_ms
from flowlog.streams.topology.analysis.used_fields import Repartitions
from flowlog.streams.topology.graph.nodes import MapNode, Node, OperatorNode
from flowlog.streams.topology.graph.walks import steps_in_task
from flowlog.streams.topology.topology import Stage

from .fuse import Fuser


def compile_stage(
    node: Node, repartitions: Repartitions, *, has_watermarks: bool, shares_time: bool = False
) -> Stage:
    """The step with the code that runs on its results."""
    assert isinstance(node, OperatorNode | MapNode), node
    fuser = Fuser(node.name, repartitions, has_watermarks=has_watermarks, shares_time=shares_time)
    return Stage(
        node,
        fuser.fuse_stage(node) if node.children else None,
        input_delay_ms(node, repartitions) if node.time.affects_results else None,
        is_one_by_one=bool(node.sorted_by) and joins_own_table(steps_in_task(node, repartitions)),
    )


def joins_own_table(steps: Collection[Node]) -> bool:
    """Whether records are joined with a table that they have changed themselves just before."""
    return any(table in steps for table in tables_looked_up(steps))


def tables_looked_up(steps: Collection[Node]) -> set[Node]:
    """The tables in which these steps look up a row for each record."""
    return {table for step in steps if not step.has_store for table in step.tables_read}
