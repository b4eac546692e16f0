"""Finds the tasks whose windows must stay open while a source with `history=True` loads old records.

`runtime.jobs.history` does the waiting.
"""

from __future__ import annotations

from flowlog.streams.errors import TopologyError
from flowlog.streams.topology.topology import SubTopology, Topology

from .delays import is_awaited


def history_topics(topology: Topology) -> list[str]:
    """The topics of the sources with `history=True`."""
    return [
        connector.name
        for connector in topology.connectors
        if connector.kind == "source" and connector.is_history
    ]


def carriers_of(topology: Topology, history: str) -> set[str]:
    """The topic, and the repartition topics that are written by the tasks behind it."""
    carriers = {history}
    left = [history] if history in topology.source_topics() else []
    while left:
        written = {write.topic.name for write in topology.sub_topology_of(left.pop()).writes}
        left += written - carriers
        carriers |= written
    return carriers


def history_inputs(topology: Topology, sub_topology: SubTopology) -> dict[str, list[str]]:
    """For each history that reaches these tasks, the topics through which it comes."""
    inputs = {}
    for history in history_topics(topology):
        if topics := sorted(carriers_of(topology, history).intersection(sub_topology.topics)):
            inputs[history] = [topic for topic in topics if not topology.is_in_loop(topic)]
    return inputs


def check_history_ends(topology: Topology) -> None:
    """Raises TopologyError where a task could not tell that it has had all of a history."""
    for history in history_topics(topology):
        for topic in sorted(carriers_of(topology, history) - {history}):
            sources = topology.sub_topology_of(topic).sources
            if topology.is_in_loop(topic) and any(is_awaited(source.node) for source in sources):
                raise TopologyError(
                    f"the end of the history of {history} cannot be followed through {topic},"
                    " whose records come back to the tasks that wrote them",
                    code="HISTORY_REFUSED",
                    hint="leave out history=True, and load the records in the order of their times",
                )
