"""Brings the rows that go by the wall clock up to date, in bounded steps; see `ClockRows`.

Unlike a timer, such a row need not wait for unread input, and a version that is not live may change it: the
result is the same in any order. The stores say what is left to do, so the job adds nothing to a commit.
"""

from __future__ import annotations

from collections.abc import Sequence

from flowlog.streams.operators.changing_rows.clock_rows import ClockRows
from flowlog.streams.runtime.steps.stages import OperatorStage
from flowlog.streams.runtime.tasks.shares import Share
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import TaskPosition

from .job import IsOver, Job, Need


class ClockShare(Share):
    """It holds nothing back."""

    def __init__(self, task: Task) -> None:
        super().__init__(task)
        self.stages: list[OperatorStage] = []
        self.owes_commit = False

    def start(self) -> None:
        self.stages = [x for x in self.task.pipeline.operator_stages if x.node.time.shows_present]

    @property
    def operators(self) -> list[ClockRows]:
        """Without those of the steps that a rebuild leaves out."""
        return [one.operator for one in self.stages if isinstance(one.operator, ClockRows)]

    def next_due(self) -> ClockRows | None:
        """None also while another job holds the task's input."""
        operators = () if self.task.shares.holds_input else self.operators
        return next((one for one in operators if one.is_due), None)

    def written(self) -> None:
        self.owes_commit = False


class ClockJob(Job[ClockShare]):
    name = "rows that go by the clock"

    def join(self, task: Task, last: TaskPosition) -> ClockShare:
        return ClockShare(task)

    def poll(self, shares: Sequence[ClockShare]) -> Sequence[ClockShare]:
        end, own = self._tools.input_end, [one for one in shares if one.stages]
        if end.stops_clock and end.clock_ms is None:
            end.clock_ms = self._tools.around.wall_clock()
        for operator in (x for one in own for x in one.operators):
            operator.stopped_ms = end.clock_ms
            operator.maybe_report_loss()
        if self._links.guard.drain_request:  # Both versions must come to rest for the switch.
            return ()
        due = [one for one in own if one.next_due()]
        if end.clock_ms is not None:
            is_owed = any(one.owes_commit or one.task.shares.holds_input for one in own)
            end.is_clock_reached = not (due or is_owed)
        return due

    def need(self, share: ClockShare) -> Need:
        return Need.TURN

    def step(self, share: ClockShare, is_over: IsOver) -> bool:
        task, has_worked = share.task, False
        while task.is_between_batches and (operator := share.next_due()):
            has_worked = share.owes_commit = task.progress.needs_commit = True
            with self._steps.calling(task):
                operator.tick()
            if is_over():
                break
        return has_worked
