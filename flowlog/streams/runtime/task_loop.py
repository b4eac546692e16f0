"""A worker's main loop: polls records, lets the tasks process them, and commits.

In between it runs timers and the long jobs of `runtime.jobs`. It starts no threads.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any, Final

from flowlog.errors import FlowlogError
from flowlog.streams.errors import TableMovingError
from flowlog.streams.ports import BATCH_RECORDS, Polled, TopicPart
from flowlog.streams.runtime.jobs.scheduler import Scheduler
from flowlog.streams.runtime.restoring.global_tables import GlobalReader
from flowlog.streams.runtime.restoring.restorer import Restorer
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.runtime.tasks.task_set import TaskSet

from .committer import REDONE, Committer
from .intake import Intake
from .membership import Membership
from .pacing import Pacing
from .session_context import SessionContext
from .step_runner import StepRunner
from .timekeeper import Timekeeper
from .workload import Workload

log: Final = logging.getLogger("flowlog.streams.worker")

WORK_S: Final = 0.5  # processing time between polls
TABLE_AWAY_MAX_S: Final = 120.0


class TaskLoop:
    """The loop over a worker's tasks. Whoever calls `step` is the task thread."""

    def __init__(
        self,
        context: SessionContext,
        tasks: TaskSet,
        *,
        restorer: Restorer,
        global_reader: GlobalReader,
        membership: Membership,
        intake: Intake,
        steps: StepRunner,
        timekeeper: Timekeeper,
        committer: Committer,
        scheduler: Scheduler,
        pacing: Pacing,
    ) -> None:
        self._context = context
        self._clock = context.clock
        self._tasks = tasks
        self._restorer = restorer
        self._global_reader = global_reader
        self._has_global_rows = True
        """Whether the global tables have all rows that the polled records may be joined with."""
        self._membership = membership
        self._intake = intake
        self._steps = steps
        self._timekeeper = timekeeper
        self._committer = committer
        self._scheduler = scheduler
        self.pacing = pacing
        self.load = Workload(context, tasks, steps, committer, scheduler)
        parts = context.topics.topology.sub_topologies
        self._repartitions = {written.topic.name for part in parts for written in part.writes}
        self._has_news = self._is_lingering = False
        self._next_turn: Task | None = None
        self._queries_failing_since_s: float | None = None
        """When the steps' table queries started failing."""

    def step(self) -> None:
        """One pass. Work that cannot be committed is rolled back, and redone in the next ones.

        Raises:
            ProcessingError: a step raised and its policy is to stop.
            FlowlogError: the session cannot go on.
        """
        polled = self._poll()
        try:
            self._take(polled)
            if self._has_global_rows:
                self._work()
            self._maintain()
            if self.pacing.is_commit_due(self._clock.monotonic_s(), self.load):
                self._commit()
        except REDONE as error:
            self._roll_back(error)

    def _poll(self) -> Polled:
        context = self._context
        self._steps.watchdog.note_poll()
        context.guard.poll()
        context.topics.maybe_check()
        context.topics.maybe_trim()
        if context.topics.take_growth():
            context.input.rejoin()
        self._membership.start_restored()
        if (count := self.load.ready_count) >= BATCH_RECORDS:
            self._intake.share_fetches(self._steps.pace)
        wait_s, self._is_lingering = self.pacing.poll_wait(self._clock.monotonic_s(), self.load)
        poll = context.input.linger if self._is_lingering else context.input.poll
        polled = poll(wait_s, limit=self.pacing.poll_records)
        has_input = count > 0 or any(map(self._has_records, polled.batches.items()))
        count += sum(map(len, polled.batches.values()))
        is_behind = count >= BATCH_RECORDS or self._intake.has_stock
        self._restorer.has_busy_tasks = is_behind
        self.pacing.note_poll(self._clock.monotonic_s(), has_input=has_input, is_behind=is_behind)
        return polled

    def _has_records(self, batch: tuple[TopicPart, Sequence[Any]]) -> bool:
        """Whether a partition's messages include records.

        Watermarks do not count: those that report a silence would keep the worker busy for as long again.
        """
        (topic, _), messages = batch
        return topic not in self._repartitions or any(
            message.key() is not None for message in messages
        )

    def _take(self, polled: Polled) -> None:
        """Hand the tasks their messages, and let the jobs learn what is new."""
        self._intake.check_skipped(polled)
        self._membership.raise_restart()
        self._committer.maybe_announce()
        self._has_news = self._intake.deliver(polled, self._clock.monotonic_s())
        if polled.batches or not self._has_global_rows:
            self._has_global_rows = self._global_reader.catch_up()
        self._scheduler.poll(self._tasks.running.values())

    def _work(self) -> None:
        """Run the tasks in turn until no input is ready or it is time to poll."""
        end_s = self._clock.monotonic_s() + WORK_S
        is_busy = self.load.has_more_work = True
        resting = {task for task in self._tasks.running.values() if task.is_resting}
        while is_busy and not self._context.stop.is_set():
            is_busy = False
            self._steps.resume(list(self._tasks.running.values()))
            for task in self._from_next_turn(self._tasks_to_run()):
                if task in resting:
                    continue
                if self._clock.monotonic_s() >= end_s:
                    self._next_turn = task
                    return
                if self._steps.pace.is_slow(task.id) and any(map(len, task.inputs.topics)):
                    self._commit()
                if self._steps.process(task):
                    is_busy = True
                    if task.calls.queues:
                        self._queries_failing_since_s = None
                    elif task.is_resting:
                        resting.add(task)
                elif not task.calls.queues:
                    resting.add(task)  # Only a poll, or the time, gives it more to do.
        self.load.has_more_work = False

    def _from_next_turn(self, tasks: list[Task]) -> list[Task]:
        """Go on where the last `_work` ran out of time, so that slow tasks cannot starve the rest."""
        first = self._next_turn
        self._next_turn = None
        start = tasks.index(first) if first in tasks else 0
        return tasks[start:] + tasks[:start]

    def _tasks_to_run(self) -> list[Task]:
        tasks = self._free_tasks() if self.pacing.take_turn() else []
        return [task for task in tasks if not task.holds.holds_input]

    def _free_tasks(self) -> list[Task]:
        """The running tasks, except those that must wait for others.

        A step that queries a local table that is still loading would deadlock, because loading
        needs this thread.
        """
        running = self._tasks.running.values()
        tasks = list(running) if self.pacing.in_lockstep else self._timekeeper.free_tasks()
        is_loading = self._tasks.restoring_jobs() or not all(task.is_loaded for task in running)
        if is_loading and not self.pacing.holds_commits:
            tasks = [task for task in tasks if not task.calls.queues or task.inputs.is_loading]
        return tasks

    def _maintain(self) -> None:
        """Let the jobs take their steps, and do what the passing of time makes due."""
        self._scheduler.run(self._free_tasks, self._commit)
        self._intake.maybe_resume(is_busy=self.load.has_more_work)
        if self._has_news:
            self._timekeeper.follow()
        tasks = self._tasks.running.values()
        now_s = self._clock.monotonic_s()
        if self.pacing.take_check(now_s):
            self._timekeeper.check(now_s)
        if self.pacing.holds_commits:
            for task in tasks:
                # Records that are not committed could cancel the timers.
                task.wall_timers.may_be_due = False
        if not self._is_lingering:
            self._intake.ask_leaders(self._clock.monotonic_s())

    def _commit(self) -> None:
        """Commit, and note whether that frees more work.

        Queries wait for the commit of a table's load, and some async calls wait for any.
        """
        ends_load = any(
            task.is_dirty and not task.is_loaded for task in self._tasks.running.values()
        )
        self.load.has_more_work |= ends_load or self.load.awaits_commit
        self.pacing.note_commit(self._steps.busy_s)
        self._committer.commit(may_defer=True)

    def _roll_back(self, error: FlowlogError) -> None:
        """Start again from the last commit.

        Raises TableMovingError if a table that a step queries has been unavailable for too long.
        """
        if self.pacing.in_lockstep:
            raise error  # It would only come again.
        if isinstance(error, TableMovingError):
            now_s = self._clock.monotonic_s()
            self._queries_failing_since_s = self._queries_failing_since_s or now_s
            if now_s - self._queries_failing_since_s > TABLE_AWAY_MAX_S:
                raise error
        log.warning("%s: %s; its tasks restart from the last commit", self._context.app, error)
        self._committer.roll_back()
