"""Builds new secondary indexes from the stored rows of a task's tables, while the task goes on.

A *job* is long work that a worker does beside its input, and its *share* is its state in one task.
"""

from __future__ import annotations

from collections.abc import Sequence

from flowlog.streams.runtime.tasks.shares import Share
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import TaskPosition

from .job import IsOver, Job, JobTools, Need


class IndexShare(Share):
    """The job's state in one task: its stores' indexes.

    It commits nothing: each store keeps the progress of its own indexes.
    """

    def __init__(self, task: Task) -> None:
        super().__init__(task)
        self.indexes = [store.indexes for store in task.stores.values() if store.indexes]


class IndexJob(Job[IndexShare]):
    """The job that builds the indexes that are due, a part in each pass."""

    name = "an index build"

    def __init__(self, tools: JobTools) -> None:
        super().__init__(tools)
        self._now_s = tools.session_context.clock.monotonic_s

    def join(self, task: Task, last: TaskPosition) -> IndexShare:
        return IndexShare(task)

    def poll(self, shares: Sequence[IndexShare]) -> Sequence[IndexShare]:
        indexed = (share for share in shares if share.indexes)
        return [
            share
            for share in indexed
            if any(indexes.is_due(self._now_s()) for indexes in share.indexes)
        ]

    def need(self, share: IndexShare) -> Need:
        return Need.NOTHING

    def step(self, share: IndexShare, is_over: IsOver) -> bool:
        for indexes in share.indexes:
            indexes.build(self._now_s())
        return True
