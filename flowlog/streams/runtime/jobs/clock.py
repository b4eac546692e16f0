"""Brings the rows that go by the wall clock up to date, in bounded steps; see `ClockRows`.

Unlike a timer, such a row need not wait for unread input, and a version that is not live may change it: the
result is the same in any order. The stores say what is left to do.

At a rebuild's switch, both versions must show the same moment, or later steps would miss or repeat changes.
So each task of the live version stops its clock and commits that time, and then all go to the latest of these.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from flowlog.streams.operators.changing_rows.clock_rows import ClockRows
from flowlog.streams.runtime.steps.stages import OperatorStage
from flowlog.streams.runtime.tasks.shares import Share
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import TaskPosition

from .job import IsOver, Job, Need


class ClockShare(Share):
    """It holds back only a handover."""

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

    def set_clock(self, stopped_ms: int | None, *, is_draining: bool) -> None:
        """Without a time, the clock runs, or in a drain stays where it is."""
        for one in self.operators:
            one.stopped_ms = stopped_ms or (one.now_ms() if is_draining else None)
            one.maybe_report_loss()
        holds = is_draining and any(one.is_due for one in self.operators)
        if holds != self.holds_handover:
            self.holds_handover = holds
            self.task.shares.refresh()

    def position_fields(self) -> Mapping[str, Any]:
        return {"clock_ms": max((one.stopped_ms or 0 for one in self.operators), default=0)}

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
        role = self._links.guard.role
        for share in own:
            share.set_clock(role.clock_ms or end.clock_ms, is_draining=bool(role.drain_request))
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
