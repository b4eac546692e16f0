"""Splits a burst of results into chunks, so that the worker can poll and commit in between.

A burst comes when many windows close, many timers fire, or a row changes that many others join.

A step emits the first results at once; see `Operator.due`. Until it has emitted the rest, its task
takes no input and its time stands still, also for the later steps and tasks, so the results are the
same as if all had come at once. Each commit says how far the step is.

Gathered views publish nothing in the middle of a change, so a commit there only moves their rows to a store
of staged rows. Their task therefore defers its commits while the change fits in memory; see
docs/decisions/0275-native-rows.md.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from typing import Any, Final

from flowlog.streams.runtime.step_runner import EARLY_ROWS
from flowlog.streams.runtime.steps.lifecycle import RUNNING
from flowlog.streams.runtime.steps.stages import OperatorStage
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import DueResults, TaskPosition
from flowlog.streams.topology.graph.nodes import Node

from .job import IsOver, Job, Need

CHUNK_ROWS: Final = 1_000
DEFERRED_ROWS_MAX: Final = 300_000
"""The other tasks wait while one commit writes so many rows."""
DEFERRED_MAX_S: Final = 60.0
"""A crash loses the work of this time, and the other views wait as long for their answers."""


class DueHold(TaskHold):
    """The job's state in one task: the steps with results left to emit. It holds all but the queries."""

    def __init__(self, task: Task, last: Sequence[DueResults]) -> None:
        super().__init__(task)
        self._last = {due.step: due for due in last}
        """Until the task has its steps."""
        self.stages: list[OperatorStage] = []
        """The stages with results left to emit, as of the last `follow`."""
        self._may_defer = False
        """Whether the task has sent nothing since a commit in the middle of a change."""
        self._defers_until_s = inf
        self._is_on_disk = False
        """Whether the change under way has not fitted, or was begun by a task that may have died of it."""

    def held_times(self) -> Mapping[Node, int]:
        """A step whose time trails the task's must not pass the results that are still to come."""
        if self._last:
            nodes = (stage.node for stage in self.task.sub_topology.stages)
            return {
                node: self._last[node.name].time_ms for node in nodes if node.name in self._last
            }
        return {stage.node: stage.now_ms + (stage.delay_ms or 0) for stage in self._trailing()}

    def start(self) -> None:
        for stage in self.task.pipeline.operator_stages:
            stage.on_due = self.follow
            if last := self._last.get(stage.node.name):
                stage.resume_due(last.until_ms, last.count)
        self._last = {}
        self.follow()
        self._is_on_disk = bool(self.stages)

    def written(self) -> None:
        task = self.task
        self._is_on_disk &= bool(self.stages)
        has_views_only = task.pipeline.views is not None and not task.calls.queues
        self._may_defer = has_views_only and bool(self.stages) and not self._is_on_disk
        self._defers_until_s = inf
        self._defer(False)
        self._tell_views(is_in_memory=False)

    def maybe_defer_commit(self, now_s: float) -> None:
        """After a chunk, decide whether the task goes on without a commit."""
        if not self._may_defer:
            return
        self._defers_until_s = min(self._defers_until_s, now_s + DEFERRED_MAX_S)
        self._is_on_disk = now_s >= self._defers_until_s or not self._fits_in_memory()
        self._may_defer = bool(self.stages) and not self._is_on_disk
        self._defer(self._may_defer)
        self._tell_views(is_in_memory=not self._is_on_disk)

    def _fits_in_memory(self) -> bool:
        task = self.task
        if task.holds.is_filling or task.outputs.row_count() >= EARLY_ROWS:
            return False
        return task.pipeline.dirty_count() < DEFERRED_ROWS_MAX and task.pipeline.pin_changes()

    def _tell_views(self, *, is_in_memory: bool) -> None:
        if (views := self.task.pipeline.views) is not None:
            views.has_change_in_memory = is_in_memory

    def _defer(self, defers: bool) -> None:
        if defers != self.defers_commit:
            self.defers_commit = defers
            self.task.holds.refresh()

    def position_fields(self) -> Mapping[str, Any]:
        if not self.stages:
            return {}
        stages = dict.fromkeys([*self.stages, *self._trailing()])
        return {
            "due": tuple(DueResults(stage.node.name, *stage.due_progress()) for stage in stages)
        }

    def follow(self) -> None:
        """Update the holds, after a step has begun or ceased to owe results."""
        stages = self.task.pipeline.operator_stages
        self.stages = [stage for stage in stages if stage.operator.due is not None]
        self.holds_input = self.holds_time = self.holds_handover = bool(self.stages)
        self.task.progress.watermarks.owes_results = bool(self.stages)
        self.task.holds.refresh()

    def _trailing(self) -> list[OperatorStage]:
        if not self.stages:
            return []
        stages = self.task.pipeline.operator_stages
        return [
            stage for stage in stages[stages.index(self.stages[0]) :] if stage.delay_ms is not None
        ]


class DueResultsJob(Job[DueHold]):
    """The job that lets steps emit their due results in chunks.

    It also asks for commits while a step has expired rows left, of which each commit deletes some.
    """

    name = "work that fell due together"

    def join(self, task: Task, last: TaskPosition) -> DueHold:
        return DueHold(task, last.due)

    def poll(self, holds: Sequence[DueHold]) -> Sequence[DueHold]:
        return [hold for hold in holds if hold.stages or hold.task.pipeline.has_cleanup]

    def need(self, hold: DueHold) -> Need:
        return Need.TURN if hold.stages else Need.NOTHING

    def step(self, hold: DueHold, is_over: IsOver) -> bool:
        task = hold.task
        has_results = bool(hold.stages)
        task.progress.needs_commit = True
        while hold.stages and task.state is RUNNING:
            with self._steps.calling(task):
                hold.stages[-1].emit_due(CHUNK_ROWS)
                task.pipeline.process_stages()
            hold.maybe_defer_commit(self._session_context.clock.monotonic_s())
            self._steps.maybe_send(task)
            if is_over():
                break
        return has_results
