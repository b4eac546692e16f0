"""Finds the async steps whose waiting records do not hold back a topic that their task writes."""

from __future__ import annotations

from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.topology import SubTopology

from .calls import steps_behind
from .upstream import written_by


def calls_beside(sub_topology: SubTopology, topic: str) -> frozenset[str]:
    """The names of the task's async steps whose results cannot reach a topic within the task."""
    repartitions = {written.topic.name for written in sub_topology.writes}
    writers = {written.node for written in sub_topology.writes if written.topic.name == topic}

    def may_write(step: Node) -> bool:
        if topic in repartitions:
            return step in writers
        return not written_by(step).isdisjoint([topic, None])

    calling = (stage.node for stage in sub_topology.stages if stage.node.concurrency)
    return frozenset(
        step.name
        for step in calling
        if not any(map(may_write, {step, *steps_behind(sub_topology, step)}))
    )
