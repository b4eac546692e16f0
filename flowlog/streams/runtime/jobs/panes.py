"""Turns a store's panes back into whole windows, if changed code cannot use them.

*Panes* are slices of time whose partial aggregates overlapping windows share; see `windows.panes`.
"""

from __future__ import annotations

from collections.abc import Sequence

from flowlog.streams.operators.operator import Operator
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.windows.panes import read_cursor

from .job import IsOver, Job, Need


class PaneHold(TaskHold):
    """The job's state in one task.

    While stores give up their panes, it holds the input, the time and the queries of these.
    """

    def __init__(self, task: Task) -> None:
        super().__init__(task)
        self._converting = [
            node
            for node in task.sub_topology.stores
            if node.panes and not node.uses_panes and self._has_panes(node)
        ]

    def start(self) -> None:
        self._converting = [
            node for node in self._converting if not self.task.pipeline.stage_of(node).is_off
        ]
        self._hold()

    def convert(self) -> None:
        """Take one step. The task must have nothing to commit before, and be committed after."""
        node = self._converting[0]
        task = self.task
        assert node.panes is not None, node.name
        flushed = node.panes.give_up_some(task.stores[node.name], Operator.step_rows)
        task.pipeline.migrated[node.name] = flushed

    def _has_panes(self, node: StoreNode) -> bool:
        return read_cursor(self.task.stores[node.name]) is not None

    def _hold(self) -> None:
        self.holds_input = self.holds_time = self.holds_handover = bool(self._converting)
        self.holds_steps = self.holds_input
        self.incomplete = frozenset(node.name for node in self._converting)

    def written(self) -> None:
        if self._converting and not self._has_panes(self._converting[0]):
            self.task.pipeline.stage_of(self._converting.pop(0)).build_again()
            self._hold()
            self.task.holds.refresh()


class PaneJob(Job[PaneHold]):
    """The job that lets stores give up their panes."""

    name = "a change of layouts"

    def join(self, task: Task, last: TaskPosition) -> PaneHold:
        return PaneHold(task)

    def poll(self, holds: Sequence[PaneHold]) -> Sequence[PaneHold]:
        return [hold for hold in holds if hold.holds_input]

    def need(self, hold: PaneHold) -> Need:
        return Need.COMMIT

    def step(self, hold: PaneHold, is_over: IsOver) -> bool:
        hold.task.progress.needs_commit = True
        hold.convert()
        return True
