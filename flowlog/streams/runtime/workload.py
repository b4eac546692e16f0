"""A read-only view of a worker's pending work, from which `pacing` decides when to poll and commit.

A *job* is long work, such as a migration, that a worker does beside its input.
"""

from __future__ import annotations

from collections.abc import Collection

from flowlog.streams.ports import BATCH_RECORDS
from flowlog.streams.runtime.jobs.scheduler import Scheduler
from flowlog.streams.runtime.tasks.task_set import TaskSet

from .committer import Committer
from .session_context import SessionContext
from .step_runner import StepRunner


class Workload:
    """A view of the work that a worker's tasks and jobs have.

    Each answer is computed when it is asked for, because most visit all tasks.
    """

    def __init__(
        self,
        context: SessionContext,
        tasks: TaskSet,
        steps: StepRunner,
        committer: Committer,
        scheduler: Scheduler,
    ) -> None:
        self._context = context
        self._set = tasks
        self._steps = steps
        self._committer = committer
        self._scheduler = scheduler
        self._tasks = tasks.running.values()
        self.has_more_work = False
        """Whether the tasks' last turns have left work that needs no new input. The loop sets it."""

    # Input

    @property
    def ready_count(self) -> int:
        """How many messages are buffered; 0 if all of them wait for more input."""
        tasks = self._tasks if self.has_more_work else ()
        return sum(len(topic) for task in tasks for topic in task.inputs.topics)

    @property
    def has_waiting_records(self) -> bool:
        return any(task.progress.is_waiting for task in self._tasks)

    @property
    def has_timely_input(self) -> bool:
        """Whether a few input records await their commit, and only repartition topics have a backlog."""
        count = 0
        for task in self._tasks:
            for topic in task.external_topics:
                if len(task.inputs[topic]):
                    return False
                count += task.next_offsets.get(topic, 0) - task.committed_offsets.get(topic, 0)
        return 0 < count < BATCH_RECORDS

    # Time

    @property
    def has_wall_timers(self) -> bool:
        return any(task.wall_timers for task in self._tasks)

    @property
    def has_due_work(self) -> bool:
        """Whether a task has work to commit, or timers and expired rows to see to."""
        for task in self._tasks:
            is_due = task.wall_timers.may_be_due or task.pipeline.has_cleanup
            if task.is_dirty or (is_due and not task.holds.holds_input):
                return True
        return False

    @property
    def is_unsettled_by_commit(self) -> bool:
        return any(task.progress.is_unsettled_by_commit for task in self._tasks)

    # Jobs

    @property
    def is_restoring(self) -> bool:
        return bool(self._set.restoring_jobs())

    @property
    def has_busy_job(self) -> bool:
        return self._scheduler.is_busy

    @property
    def has_unfinished_job(self) -> bool:
        return bool(self._scheduler.unfinished())

    @property
    def has_new_job(self) -> bool:
        """Whether a task holds its input, or has failed rows, for a job that has yet to begin."""
        return not self.has_unfinished_job and any(
            task.holds.holds_input or task.committed_position.unreported for task in self._tasks
        )

    # Async calls

    @property
    def has_async_steps(self) -> bool:
        return any(task.calls.queues for task in self._tasks)

    @property
    def awaits_calls(self) -> bool:
        return any(task.calls.has_records or task.calls.is_ahead for task in self._tasks)

    @property
    def has_open_calls(self) -> bool:
        return any(task.calls.has_records or task.calls.is_running for task in self._tasks)

    @property
    def call_check_s(self) -> float:
        """How soon to look whether calls have ended."""
        return self._steps.check_wait_s()

    # Commits

    @property
    def last_commit_s(self) -> float:
        return self._committer.last_commit_s

    @property
    def wants_commit(self) -> bool:
        return any(task.wants_commit for task in self._tasks)

    @property
    def awaits_commit(self) -> bool:
        """Whether async calls, or views that hold rows, go on only after a commit."""
        return any(task.awaits_commit for task in self._tasks)

    def changed_rows(self) -> tuple[int, int]:
        """How many rows the next commit covers, and how many of those have expired."""
        pipelines = [task.pipeline for task in self._tasks if task.wants_commit]
        dirty_count = sum(pipeline.dirty_count() for pipeline in pipelines)
        return dirty_count, sum(pipeline.expired_count() for pipeline in pipelines)

    def has_rows_for(self, topics: Collection[str]) -> bool:
        return any(task.outputs.has_rows(topic) for task in self._tasks for topic in topics)

    def may_stay_open(self, duration_s: float) -> bool:
        """Whether the transaction will not time out within this time."""
        return not self._context.output.is_expiring(duration_s)
