"""Updates the rows of SQL views that depend on the current time, in bounded steps; see `ClockRows`.

Unlike a timer, such a row need not wait for unread input, and a version that is not live may change it: the
result is the same in any order. The stores say what is left to do.

At a rebuild's switch, both versions must show the same moment, or later steps would miss or repeat changes.
So each task of the live version stops its clock and commits that time, and then all go to the latest of these.

A *rebuild* computes the state of an app's next version beside the *live* one, which it then replaces.
That moment is the *switch*.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from flowlog.streams.operators.changing_rows.clock_rows import ClockRows
from flowlog.streams.runtime.steps.lifecycle import RUNNING
from flowlog.streams.runtime.steps.stages import OperatorStage
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import TaskPosition

from .job import IsOver, Job, Need


class ClockHold(TaskHold):
    """The job's state in one task: the steps whose rows depend on the wall clock.

    It holds back only a handover.
    """

    def __init__(self, task: Task) -> None:
        super().__init__(task)
        self.stages: list[OperatorStage] = []
        self.owes_commit = False

    def start(self) -> None:
        self.stages = [
            stage for stage in self.task.pipeline.operator_stages if stage.node.time.shows_present
        ]

    @property
    def operators(self) -> list[ClockRows]:
        """The steps' operators, except those that a rebuild leaves out."""
        return [stage.operator for stage in self.stages if isinstance(stage.operator, ClockRows)]

    def next_due(self) -> ClockRows | None:
        """An operator with due rows. None if there is none, or another job holds the task's input."""
        operators = () if self.task.holds.holds_input else self.operators
        return next((operator for operator in operators if operator.is_due), None)

    def set_clock(self, stopped_ms: int | None, *, is_draining: bool) -> None:
        """Stop the clock at this time.

        Without a time, the clock runs, or in a drain stays where it is.
        """
        for operator in self.operators:
            operator.stopped_ms = stopped_ms or (operator.now_ms() if is_draining else None)
            operator.maybe_report_loss()
        is_held = is_draining and any(operator.is_due for operator in self.operators)
        if is_held != self.holds_handover:
            self.holds_handover = is_held
            self.task.holds.refresh()

    def position_fields(self) -> Mapping[str, Any]:
        return {
            "clock_ms": max((operator.stopped_ms or 0 for operator in self.operators), default=0)
        }

    def written(self) -> None:
        self.owes_commit = False


class ClockJob(Job[ClockHold]):
    """The job that updates the rows that the wall clock has made due."""

    name = "rows that go by the clock"

    def join(self, task: Task, last: TaskPosition) -> ClockHold:
        return ClockHold(task)

    def poll(self, holds: Sequence[ClockHold]) -> Sequence[ClockHold]:
        end = self._tools.input_end
        own = [hold for hold in holds if hold.stages]
        if end.stops_clock and end.clock_ms is None:
            end.clock_ms = self._tools.task_context.wall_clock()
        role = self._session_context.guard.role
        for hold in own:
            if hold.task.pipeline.views is not None and not hold.task.holds.holds_input:
                hold.task.pipeline.views.maybe_read_clock()
            hold.set_clock(role.clock_ms or end.clock_ms, is_draining=bool(role.drain_request))
        due = [hold for hold in own if hold.next_due()]
        if end.clock_ms is not None:
            is_owed = any(
                hold.owes_commit or hold.task.holds.holds_input or hold.task.holds.awaits_commit
                for hold in own
            )
            end.is_clock_reached = not (due or is_owed)
        return due

    def need(self, hold: ClockHold) -> Need:
        return Need.TURN

    def step(self, hold: ClockHold, is_over: IsOver) -> bool:
        task = hold.task
        has_worked = False
        while task.state is RUNNING and (operator := hold.next_due()):
            has_worked = hold.owes_commit = task.progress.needs_commit = True
            with self._steps.calling(task):
                operator.tick()
            if is_over():
                break
        return has_worked
