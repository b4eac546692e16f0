"""A worker's loop: poll, work, maintain, commit. It starts no threads."""

from __future__ import annotations

import logging
from typing import Final

from flowlog.errors import FlowlogError
from flowlog.streams.errors import TableMovingError
from flowlog.streams.ports import BATCH_RECORDS, Polled
from flowlog.streams.progress.timing import TIMING
from flowlog.streams.runtime.jobs.scheduler import Scheduler
from flowlog.streams.runtime.restoring.global_tables import GlobalReader
from flowlog.streams.runtime.restoring.restorer import Restorer
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.runtime.tasks.task_set import TaskSet
from flowlog.streams.topology.batch_plan import plan_batches

from .committer import REDONE, Committer
from .intake import Intake
from .links import Links
from .membership import Membership
from .step_runner import StepRunner
from .timekeeper import Timekeeper

log: Final = logging.getLogger("flowlog.streams.worker")

BACKLOG_COMMIT_S: Final = 1.0  # results are late anyway then, and fewer commits catch up sooner
TURNOVER_COMMIT_S: Final = 3.0
TURNOVER_ROWS: Final = 10_000
"""A row that expires before its first commit is never written. So on a backlog the commit waits
for `TURNOVER_COMMIT_S` once so many rows have expired, or for `DIRTY_KEYS_MAX` rows that have not."""
DIRTY_KEYS_MAX: Final = 100_000
IDLE_POLL_S: Final = 0.1
QUIET_POLL_S: Final = 0.3
"""Once no partition counts as busy. A pass visits all tasks, and a message ends the wait at once."""
EARLY_SHARE: Final = 0.08
"""A gathered commit begins this share of the interval early, to make up for its fetch and its work."""
TRICKLE_SHARE: Final = 0.3
"""Input is gathered while the batches between two commits take less than this share of the interval."""
POLL_RECORDS: Final = 4_000  # a pass costs as much as 100 records; more fall out of the cache
JOIN_POLL_RECORDS: Final = 10_000  # tasks with several inputs need to see further ahead
COLUMN_POLL_RECORDS: Final = 16_000  # see MOST_IN_COLUMNS
WORK_S: Final = 0.5  # processing time between polls
TABLE_AWAY_MAX_S: Final = 120.0


class TaskLoop:
    """Whoever calls `step` is the task thread."""

    def __init__(
        self,
        links: Links,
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
        commit_interval_s: float,
    ) -> None:
        self._links = links
        self._clock = links.clock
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
        self._commit_interval_s = self._interval_s = commit_interval_s
        """As it is set, and as it is now."""
        has_joins = any(len(part.sources) > 1 for part in links.topics.topology.sub_topologies)
        stages = (one for part in links.topics.topology.sub_topologies for one in part.stages)
        wanted = [stage.node.poll_records for stage in stages]
        topology = links.topics.topology
        wanted += [
            COLUMN_POLL_RECORDS
            for part in topology.sub_topologies
            if (plan := plan_batches(topology, part)) and plan.folds_input
        ]
        self._poll_records = max([JOIN_POLL_RECORDS if has_joins else POLL_RECORDS, *wanted])
        self._answers = [one.outcomes for one in links.topics.topology.aggregate_topics()]
        self._gather_max_s = TIMING.arrival_s / 2 if has_joins else IDLE_POLL_S
        """A join compares its topics' ends over time, so it looks more often."""
        if self._answers or not links.output.transactional_id:
            self._gather_max_s = 0.0  # Callers wait, or results are visible before their commit.
        self._follows_clock = any(node.uses_wall_clock for _, node in topology.stores())
        self._last_input_s = links.clock.monotonic_s()
        self._is_trickle = self._is_gathering = False
        self._was_behind = False
        """Since the last commit. A backlog looks the same as a pause while its next fetch is under way."""
        self._committed_busy_s = 0.0
        self._next_turn: Task | None = None
        self._has_more_work = False
        """Whether buffered messages are ready to process."""
        self._queries_failing_since_s: float | None = None
        """When the steps' table queries started failing."""

    def step(self) -> None:
        """One pass. Work that cannot be committed is rolled back, and redone in the next ones.

        Raises:
            ProcessingError: a step raised and its policy is to stop.
            FlowlogError: the session cannot go on.
        """
        polled, is_behind = self._poll()
        try:
            self._take(polled)
            if self._has_global_rows:
                self._work()
            self._maintain()
            self._maybe_commit(is_behind=is_behind)
        except REDONE as error:
            self._roll_back(error)

    def _poll(self) -> tuple[Polled, bool]:
        """The new messages, and whether the worker has a backlog."""
        links = self._links
        self._steps.watchdog.note_poll()
        links.guard.poll()
        links.topics.maybe_check()
        if links.topics.take_growth():
            links.input.rejoin()
        self._membership.start_restored()
        waiting = 0
        if self._has_more_work:  # otherwise all buffered messages are waiting for more input
            running = self._tasks.running.values()
            waiting = sum(len(topic) for task in running for topic in task.inputs.topics)
        if waiting >= BATCH_RECORDS:
            self._intake.share_fetches(self._steps.pace)
        gather_s = self._gather_s()
        self._is_gathering = gather_s is not None
        if gather_s is not None:
            polled = links.input.gather(gather_s, limit=self._poll_records)
        else:
            wait_s = 0.0 if waiting else self._poll_wait_s()
            polled = links.input.poll(wait_s, limit=self._poll_records)
        count = waiting + sum(map(len, polled.batches.values()))
        is_behind = count >= BATCH_RECORDS or self._intake.has_stock
        self._timekeeper.polls.note_poll(self._clock.monotonic_s(), is_behind=is_behind)
        self._restorer.has_busy_tasks = is_behind
        self._was_behind |= is_behind
        self._is_trickle &= not is_behind
        if count:
            self._last_input_s = self._clock.monotonic_s()
        return polled, is_behind

    def _take(self, polled: Polled) -> None:
        """Hand the tasks their messages, and let the jobs learn what is new."""
        self._membership.raise_restart()
        self._committer.maybe_announce()
        self._intake.deliver(polled, self._clock.monotonic_s())
        if polled.batches or not self._has_global_rows:
            self._has_global_rows = self._global_reader.catch_up()
        self._scheduler.poll(self._tasks.running.values())
        self._timekeeper.maybe_tick(self._clock.monotonic_s(), self._interval_s)

    def _gather_s(self) -> float | None:
        """How long to let a trickle arrive; None if each message is wanted as it comes.

        No result is visible before the next commit, and a pass for each message costs far more
        than the message. Async calls start at once, because they take time.
        """
        if not (self._is_trickle and self._gather_max_s) or self._has_more_work:
            return None
        if self._scheduler.is_busy or any(t.calls.stages for t in self._tasks.running.values()):
            return None
        commit_s = self._committer.last_commit_s + self._commit_interval_s * (1 - EARLY_SHARE)
        wait_s = commit_s - self._clock.monotonic_s()
        return min(wait_s, self._gather_max_s) if wait_s > 0 else None

    def _poll_wait_s(self) -> float:
        if self._scheduler.is_busy:
            return 0.0
        tasks = self._tasks.running.values()
        wait_s = min(self._timekeeper.wait_s, QUIET_POLL_S if self._is_quiet() else IDLE_POLL_S)
        if any(task.calls.is_waiting or task.calls.is_ahead for task in tasks):
            wait_s = min(wait_s, self._steps.check_wait_s())
        if any(task.is_dirty and not task.calls.is_waiting for task in tasks):
            commit_s = self._committer.last_commit_s + self._commit_interval_s
            return min(wait_s, max(0.0, commit_s - self._clock.monotonic_s()))
        return wait_s

    def _is_quiet(self) -> bool:
        """Whether nothing has happened for long, and nothing follows the wall clock."""
        last_s = max(self._last_input_s, self._committer.last_commit_s)
        if self._clock.monotonic_s() < last_s + TIMING.busy_s or self._follows_clock:
            return False
        return not (self._tasks.restoring_jobs() or self._scheduler.unfinished())

    def _work(self) -> None:
        """Run the tasks in turn until no input is ready or it is time to poll."""
        end_s = self._clock.monotonic_s() + WORK_S
        is_busy = self._has_more_work = True
        resting = {task for task in self._tasks.running.values() if task.is_resting}
        while is_busy and not self._links.stop.is_set():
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
                    if task.calls.stages:
                        self._queries_failing_since_s = None
                    elif task.is_resting:
                        resting.add(task)
                elif not task.calls.stages:
                    resting.add(task)  # Only a poll, or the time, gives it more to do.
        self._has_more_work = False

    def _from_next_turn(self, tasks: list[Task]) -> list[Task]:
        """Go on where the last `_work` ran out of time, so that slow tasks cannot starve the rest."""
        first, self._next_turn = self._next_turn, None
        at = tasks.index(first) if first in tasks else 0
        return tasks[at:] + tasks[:at]

    def _tasks_to_run(self) -> list[Task]:
        return [task for task in self._free_tasks() if not task.shares.holds_input]

    def _free_tasks(self) -> list[Task]:
        """The running tasks, except those that must wait for others.

        A step that queries a local table that is still loading would deadlock, because loading
        needs this thread.
        """
        tasks, running = self._timekeeper.free_tasks(), self._tasks.running.values()
        if self._tasks.restoring_jobs() or not all(task.is_loaded for task in running):
            tasks = [task for task in tasks if not task.calls.stages or task.inputs.is_loading]
        return tasks

    def _maintain(self) -> None:
        """Let the jobs take their steps, and do what the passing of time makes due."""
        self._scheduler.run(self._free_tasks, self._commit)
        self._intake.maybe_resume(is_busy=self._has_more_work)
        self._check_time()
        self._check_readers()

    def _check_readers(self) -> None:
        tasks = self._tasks.running.values()
        self._committer.mark_readers.maybe_check(tasks, self._clock.monotonic_s())
        self._links.formats.announce(tasks)

    def _check_time(self) -> None:
        self._timekeeper.maybe_check(self._clock.monotonic_s())

    def _maybe_commit(self, *, is_behind: bool) -> None:
        tasks = self._tasks.running.values()
        pipelines = [task.pipeline for task in tasks if task.is_dirty and not task.calls.is_waiting]
        expired_count = sum(one.expired_count() for one in pipelines)
        backlog_s = TURNOVER_COMMIT_S
        if expired_count < TURNOVER_ROWS or self._links.output.is_expiring(backlog_s):
            backlog_s = BACKLOG_COMMIT_S
        is_late = is_behind and not self._has_timely_input()
        interval_s = max(self._commit_interval_s, backlog_s if is_late else 0.0)
        self._interval_s = interval_s = interval_s * (1 - EARLY_SHARE * self._is_gathering)
        is_due = self._clock.monotonic_s() >= self._committer.last_commit_s + interval_s
        if (
            self._answers and not self._has_more_work
        ):  # Callers wait, so nothing is gained by waiting.
            is_due |= any(task.outputs.has_rows(t) for task in tasks for t in self._answers)
        is_due |= any(task.calls.owes_commit and task.calls.may_go_on for task in tasks)
        dirty_count = sum(one.dirty_count() for one in pipelines) - expired_count
        if is_due or dirty_count >= DIRTY_KEYS_MAX:
            self._commit()

    def _has_timely_input(self) -> bool:
        """Whether a few input records await their commit, and only repartition topics have a backlog."""
        count = 0
        for task in self._tasks.running.values():
            for topic in task.external_topics:
                if len(task.inputs[topic]):
                    return False
                count += task.next_offsets.get(topic, 0) - task.committed_offsets.get(topic, 0)
        return 0 < count < BATCH_RECORDS

    def _commit(self) -> None:
        tasks = self._tasks.running.values()
        self._has_more_work |= self._timekeeper.has_waking_task
        self._has_more_work |= any(t.calls.owes_commit and t.calls.may_go_on for t in tasks)
        busy_s, self._committed_busy_s = self._committed_busy_s, self._steps.busy_s
        is_light = self._steps.busy_s - busy_s < self._commit_interval_s * TRICKLE_SHARE
        self._is_trickle, self._was_behind = is_light and not self._was_behind, False
        self._committer.commit()

    def _roll_back(self, error: FlowlogError) -> None:
        """Raises TableMovingError if a table that a step queries has been unavailable for too long."""
        if isinstance(error, TableMovingError):
            now_s = self._clock.monotonic_s()
            self._queries_failing_since_s = self._queries_failing_since_s or now_s
            if now_s - self._queries_failing_since_s > TABLE_AWAY_MAX_S:
                raise error
        log.warning("%s: %s; its tasks restart from the last commit", self._links.app, error)
        self._committer.roll_back()
