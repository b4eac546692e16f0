"""Stops the time of a task's steps until the task has had all records of the app's histories.

Stream time and marks go on as usual. Only the steps do not see that time, so no record is late and no
window closes. `HistoryWatch` says when a history has passed.
"""

from __future__ import annotations

from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.history import history_inputs
from flowlog.streams.topology.topology import SubTopology, Topology


class HistoryHold:
    """For one task. A history goes by the name of its source."""

    def __init__(self, topology: Topology, sub_topology: SubTopology, last: TaskPosition) -> None:
        self.inputs = history_inputs(topology, sub_topology)
        self.passed = {name: last.histories.get(name, False) for name in self.inputs}
        self.ends: dict[str, dict[str, int] | None] = {}
        """For each history whose source has ended and that has not passed: the offsets up to which the
        task has to process its topics. None while earlier tasks are still writing these."""

    @property
    def is_holding(self) -> bool:
        return not all(self.passed.values())
