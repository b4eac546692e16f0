"""Counts the stream records that were joined with a table row newer than themselves.

It warns once for each step.
"""

from __future__ import annotations

import logging
from typing import Final

from flowlog.streams.topology.graph.nodes import MapNode, source_topics
from flowlog.streams.topology.topology import Topology

from .counters import Tally

log: Final = logging.getLogger("flowlog.streams.tasks")

_NEWER_ROW: Final = (
    "%s has joined a record with a row of %s that is %.1f s newer. If rows change, pass history= to"
    " join the row as it was at the record's time"
)


class NewerRows:
    """A counter of one task's joins with table rows that are newer than their records."""

    def __init__(self, topology: Topology, tally: Tally, warned: set[str]) -> None:
        """`warned`: the steps, shared by the worker's tasks."""
        self._steps = tally.steps
        self._warned = warned
        self._loaded = {
            connector.topic.name for connector in topology.connectors if connector.kind == "source"
        }

    def note(self, step: MapNode, lead_ms: int) -> None:
        """Count such a join.

        A source gives a table's rows the time at which it reads them, so those get no warning.
        """
        self._steps[step.name]["newer_rows"] += 1
        if step.name not in self._warned and (table := step.table) is not None:
            self._warned.add(step.name)
            if not (table.mirrors_topic and self._loaded.issuperset(source_topics(table))):
                log.warning(_NEWER_ROW, step.name, table.name, lead_ms / 1000)
