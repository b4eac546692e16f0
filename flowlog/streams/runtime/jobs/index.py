"""Builds new secondary indexes from the stored rows of a task's tables, while the task goes on."""

from __future__ import annotations

from collections.abc import Sequence

from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import TaskPosition

from .job import IsOver, Job, JobTools, Need


class IndexHold(TaskHold):
    """The job's state in one task: its stores' indexes.

    It commits nothing: each store keeps the progress of its own indexes.
    """

    def __init__(self, task: Task) -> None:
        super().__init__(task)
        self.indexes = [store.indexes for store in task.stores.values() if store.indexes]


class IndexJob(Job[IndexHold]):
    """The job that builds the indexes that are due, a part in each pass."""

    name = "an index build"

    def __init__(self, tools: JobTools) -> None:
        super().__init__(tools)
        self._now_s = tools.session_context.clock.monotonic_s

    def join(self, task: Task, last: TaskPosition) -> IndexHold:
        return IndexHold(task)

    def poll(self, holds: Sequence[IndexHold]) -> Sequence[IndexHold]:
        indexed = (hold for hold in holds if hold.indexes)
        return [
            hold
            for hold in indexed
            if any(indexes.is_due(self._now_s()) for indexes in hold.indexes)
        ]

    def need(self, hold: IndexHold) -> Need:
        return Need.NOTHING

    def step(self, hold: IndexHold, is_over: IsOver) -> bool:
        for indexes in hold.indexes:
            indexes.build(self._now_s())
        return True
