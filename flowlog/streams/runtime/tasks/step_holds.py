"""What a task's async steps and its gathered views hold back, through the interface of the jobs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flowlog.streams.runtime.steps.task_context import TaskContext
from flowlog.streams.runtime.steps.views_task import ViewsTask

from .holds import TaskHold
from .sink_answers import SinkAnswers

if TYPE_CHECKING:
    from .task import Task


class AsyncStepsHold(TaskHold):
    """The hold of a task's async steps, whose records wait in queues for their calls."""

    is_polled = True

    @property
    def pauses_input(self) -> bool:
        return self.task.calls.is_full

    @property
    def holds_commit(self) -> bool:
        return not self.task.calls.may_go_on

    @property
    def owes_records(self) -> bool:
        return self.task.calls.is_running or self.task.calls.has_records

    def flush(self) -> None:
        """Keep the time that other tasks are told behind the waiting records."""
        self.task.progress.watermarks.call_holds = self.task.calls.watermark_holds()


class ViewsHold(TaskHold):
    """The hold of gathered views, which hold their rows until these form a true answer."""

    is_polled = True

    def __init__(self, task: Task, views: ViewsTask, task_context: TaskContext) -> None:
        super().__init__(task)
        self._views = views
        self._sink_answers = SinkAnswers(task_context, views, task.outputs, task.bind_rows)

    @property
    def pauses_input(self) -> bool:
        return self._views.awaits_commit

    @property
    def awaits_commit(self) -> bool:
        return self._views.awaits_commit

    def has_answer(self, table: str) -> bool:
        return self._views.has_answer(table)

    def flush(self) -> None:
        self._sink_answers.mark()


def step_holds(task: Task, task_context: TaskContext) -> list[TaskHold]:
    """The holds that a task's steps need. Most tasks have none."""
    holds: list[TaskHold] = []
    if task.pipeline.views is not None:
        holds.append(ViewsHold(task, task.pipeline.views, task_context))
    if task.calls.stages:
        holds.append(AsyncStepsHold(task))
    if task.key_times is not None:
        holds.append(task.key_times)
    return holds
