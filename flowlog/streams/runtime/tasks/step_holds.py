"""What a task's async steps and its gathered views hold back, through the interface of the jobs."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING

from flowlog.streams.runtime.steps.task_context import TaskContext
from flowlog.streams.runtime.steps.views_task import ViewsTask
from flowlog.streams.topology.graph.nodes import Node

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

    def allowed_count(self, topic: str, limit: int) -> int:
        return self.task.calls.allowed_count(topic, limit)

    def limit_time(self, step: Node, stream_time_ms: int) -> int:
        return self.task.calls.time_of(step, stream_time_ms)

    @property
    def has_waiting_records(self) -> bool:
        return self.task.calls.has_records

    @property
    def blocks_flush(self) -> bool:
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

    def __init__(self, task: Task, task_context: TaskContext) -> None:
        super().__init__(task)
        self._task_context = task_context

    def start(self) -> None:
        task = self.task
        self._sink_answers = SinkAnswers(
            self._task_context, self._views, task.outputs, task.bind_rows
        )

    @cached_property
    def _views(self) -> ViewsTask:
        assert self.task.pipeline.views is not None, "it is the views' task"
        return self.task.pipeline.views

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
    if task.sub_topology.exchanges:
        holds.append(ViewsHold(task, task_context))
    if any(stage.node.concurrency for stage in task.sub_topology.stages):
        holds.append(AsyncStepsHold(task))
    if task.key_times is not None:
        holds.append(task.key_times)
    return holds
