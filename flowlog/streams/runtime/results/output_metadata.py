"""Keeps the metadata of an erasable aggregate's events out of the app's outputs.

A result has the headers of its record, and no erasure reaches an output topic or a sink's target.
"""

from __future__ import annotations

from flowlog.streams.operators.event_sourcing.metadata import without_erasable_metadata
from flowlog.streams.ports import OutRow
from flowlog.streams.topology.topology import SubTopology, Topology


class OutputMetadata:
    """A filter for the headers of one task's results.

    Repartition topics and dead letters keep the metadata, because steps will get their records.
    """

    def __init__(self, topology: Topology, sub_topology: SubTopology) -> None:
        self._topics: set[str] = set()
        if any(node.events.secrets_topic for node in topology.aggregates().values()):
            internal = {topic.name for topic in sub_topology.destinations.values()}
            self._topics = set(sub_topology.written_topics) - internal

    def before_send(self, topic: str, rows: list[OutRow]) -> None:
        """Remove that metadata from the rows, if the topic is an output."""
        if topic in self._topics:
            rows[:] = [
                (key, value, time_ms, headers and without_erasable_metadata(headers), message)
                for key, value, time_ms, headers, message in rows
            ]
