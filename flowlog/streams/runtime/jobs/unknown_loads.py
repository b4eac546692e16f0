"""Deletes the rows that the views' task has kept for a view that it lacks, once that view's state is deleted.

See `Inbox` for why it keeps them. It looks once, when the task starts.
"""

from __future__ import annotations

from collections.abc import Sequence

from flowlog.client.topics import ids_differ
from flowlog.streams.operators.gathering.inbox import Inbox
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import TaskPosition

from .job import IsOver, Job, Need


class UnknownLoadsHold(TaskHold):
    """The job's state in one task: its inbox, while that has unknown loads to look at."""

    inbox: Inbox | None = None

    def start(self) -> None:
        for stage in self.task.pipeline.operator_stages[:1]:
            if isinstance(stage.operator, Inbox) and stage.operator.unknown_loads:
                self.inbox = stage.operator


class UnknownLoadsJob(Job[UnknownLoadsHold]):
    """The job that asks the cluster whether the changelogs of the unknown loads still exist."""

    name = "the rows of removed views"

    def join(self, task: Task, last: TaskPosition) -> UnknownLoadsHold:
        return UnknownLoadsHold(task)

    def poll(self, holds: Sequence[UnknownLoadsHold]) -> Sequence[UnknownLoadsHold]:
        return [hold for hold in holds if hold.inbox is not None]

    def need(self, hold: UnknownLoadsHold) -> Need:
        return Need.TURN

    def step(self, hold: UnknownLoadsHold, is_over: IsOver) -> bool:
        inbox = hold.inbox
        assert inbox is not None, "it was polled"
        with self._asking_cluster():
            topics = self._session_context.admin.describe_topics(
                {name for name, _ in inbox.unknown_loads}
            )
            for name, topic_id in list(inbox.unknown_loads):
                if name not in topics or ids_differ(topic_id, topics[name].topic_id):
                    inbox.discard_unknown((name, topic_id))
                    hold.task.progress.needs_commit = True
            hold.inbox = None
        return hold.inbox is None
