"""Gives long jobs, such as backfills and migrations, time slices in a worker's poll loop.

It decides which job works on which task. It knows no kind of job, and does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import ExitStack, closing
from typing import Any, Final

from flowlog.streams.runtime.steps.lifecycle import RUNNING
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import TaskPosition

from .job import Job, JobTools, Need

WORK_S: Final = 0.125
"""How long each job may work in one pass. A record of another task may wait for three passes."""

JobTable = Mapping[type[Job[Any]], Collection[type[Job[Any]]]]
"""The jobs in the order in which they run. Each waits while the jobs beside it hold a task's input."""


class Scheduler:
    """The part of a worker that polls the jobs, and gives each its time.

    Used by the task thread only.
    """

    def __init__(self, table: JobTable, tools: JobTools) -> None:
        self.is_busy = False
        """Whether a job has worked in this pass, and so may have more to do at once."""
        self._clock = tools.session_context.clock
        self._barriers = tools.barriers
        with ExitStack() as stack:
            self._jobs = [stack.enter_context(closing(kind(tools))) for kind in table]
            self._stack = stack.pop_all()
        self._blockers = [[list(table).index(kind) for kind in kinds] for kinds in table.values()]
        self._pending: list[Sequence[TaskHold]] = [() for _ in table]

    def close(self) -> None:
        self._stack.close()

    def join(self, task: Task, last: TaskPosition) -> list[TaskHold]:
        """See `MakeJobHolds`."""
        return [job.join(task, last) for job in self._jobs]

    def catch_up(self, topics: Collection[str]) -> None:
        """See `Job.catch_up`."""
        for job in self._jobs:
            job.catch_up(topics)

    def unfinished(self) -> list[str]:
        """The names of the jobs that had work left at the last poll."""
        return [job.name for job, holds in zip(self._jobs, self._pending, strict=True) if holds]

    def poll(self, tasks: Collection[Task]) -> None:
        """Poll the jobs. Call it in each pass before the tasks take input, which a job may hold
        back.
        """
        self._barriers.begin_pass()
        # Some tasks have further holds after those of the jobs.
        by_job = list(zip(*[task.holds.all for task in tasks], strict=False))
        self._pending = [
            job.poll(by_job[index] if by_job else ()) for index, job in enumerate(self._jobs)
        ]

    def run(self, free_tasks: Callable[[], Collection[Task]], commit: Callable[[], None]) -> None:
        """Let each job take its steps. `free_tasks` are those that may emit records now."""
        self.is_busy = False
        for job, blockers, pending in zip(self._jobs, self._blockers, self._pending, strict=True):
            if pending:
                self.is_busy |= self._run(job, pending, blockers, free_tasks, commit)

    def _run(
        self,
        job: Job[Any],
        holds: Sequence[TaskHold],
        blockers: Sequence[int],
        free_tasks: Callable[[], Collection[Task]],
        commit: Callable[[], None],
    ) -> bool:
        holds = [hold for hold in holds if not _is_blocked(hold.task, blockers)]
        needs = {hold: need for hold in holds if (need := job.need(hold))}
        if any(_waits_for_commit(hold.task, need) for hold, need in needs.items()):
            commit()  # It may give another job work.
            needs = {hold: needs[hold] for hold in needs if not _is_blocked(hold.task, blockers)}
        free = set(free_tasks())
        ready = [hold for hold, need in needs.items() if _is_ready(hold.task, need, free)]
        end_s = self._clock.monotonic_s() + WORK_S
        has_worked = bool(ready) and job.run(ready, lambda: self._clock.monotonic_s() >= end_s)
        if has_worked and any(needs[hold] is Need.COMMIT for hold in ready):
            commit()
        return has_worked


def _is_blocked(task: Task, blockers: Sequence[int]) -> bool:
    return any(task.holds.all[index].holds_input for index in blockers)


def _is_ready(task: Task, need: Need, free: Collection[Task]) -> bool:
    if need is Need.TURN:
        return task.state is RUNNING and task in free
    return need is Need.NOTHING or task.is_at_commit


def _waits_for_commit(task: Task, need: Need) -> bool:
    """Whether a commit would make the task ready. None does while its async calls are running."""
    if need is Need.NOTHING or task.holds.blocks_flush:
        return False
    return not (task.state is RUNNING if need is Need.TURN else task.is_at_commit)
