"""Tells a worker's tasks that time passes, and does what their `TaskProgress` then says is due."""

from __future__ import annotations

import logging
from math import inf
from typing import Final

from flowlog.base.logs import RARELY
from flowlog.streams.progress.polls import Polls
from flowlog.streams.progress.task_progress import Conditions
from flowlog.streams.progress.timing import TIMING
from flowlog.streams.runtime.tasks.backlogs import IdleWriters
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.runtime.tasks.task_set import TaskSet

from .links import Links
from .step_runner import StepRunner

log: Final = logging.getLogger("flowlog.streams.tasks")


class Timekeeper:
    """Used by the task thread only."""

    def __init__(self, links: Links, tasks: TaskSet, steps: StepRunner, polls: Polls) -> None:
        self.polls = polls
        self._links = links
        self._tasks = tasks
        self._steps = steps
        self._idle_writers = IdleWriters(links.quick_admin, links.topics.topology)
        self._next_check_s = 0.0
        self._last_tick_s = -inf

    @property
    def wait_s(self) -> float:
        """After so long a task may be able to go on without new input."""
        is_settling = any(task.inputs.is_settling for task in self._tasks.running.values())
        return TIMING.arrival_s if is_settling else inf

    @property
    def has_waking_task(self) -> bool:
        """Whether a task will have work once its mark is committed."""
        return any(task.progress.marks.is_waking for task in self._tasks.running.values())

    def free_tasks(self) -> list[Task]:
        """The running tasks, except those that must wait for their readers.

        Writers of a repartition topic should not get too far ahead of each other, and one that was
        idle first commits a mark.
        """
        tasks = self._tasks.running.values()
        ahead = {
            writer
            for task in tasks
            for topic in task.inputs.crowded()
            for writer in task.progress.upstream.writers_ahead(topic)
        }
        return [t for t in tasks if t.id not in ahead and not t.progress.marks.is_waking]

    def maybe_tick(self, now_s: float, commit_interval_s: float) -> None:
        """Called before the worker decides whether to commit."""
        if now_s >= self._last_tick_s + commit_interval_s:
            self._last_tick_s = now_s
            for task in self._tasks.running.values():
                task.progress.tick(now_s, is_draining=bool(self._links.guard.drain_request))

    def maybe_check(self, now_s: float) -> None:
        """Called after each turn of the tasks."""
        if now_s < self._next_check_s:
            return
        self._next_check_s = now_s + TIMING.check_s
        guard, running = self._links.guard, self._tasks.running
        for task in running.values():
            if task.shares.holds_time:
                task.progress.note_alive()
        tasks = [t for t in running.values() if not (t.calls.is_waiting or t.shares.holds_time)]
        is_restoring = bool(self._tasks.restoring_jobs()) or len(tasks) < len(running)
        if guard.drain_request:  # Then idle tasks leave their input unread.
            for task in running.values():
                task.progress.trust_idle_writers()
        else:
            self._idle_writers.maybe_check(running, now_s)
        for task in tasks:
            conditions = Conditions(
                self.polls,
                error_s=self._links.input.last_error_s,
                is_restoring=is_restoring,
                may_idle=guard.may_idle(task),
                drain_request=guard.drain_request,
            )
            if task.calls.is_ahead:
                task.progress.note_alive()
            self._check(task, now_s, conditions)
            if guard.drain_request and not (task.calls.is_waiting or task.shares.holds_handover):
                with self._steps.calling(task):
                    if guard.hand_over(task):
                        task.progress.finish(guard.drain_request, now_s)

    def _check(self, task: Task, now_s: float, conditions: Conditions) -> None:
        due = task.progress.check(now_s, conditions)
        log_alerts(task)
        if task.wall_timers:
            role = self._links.guard.role
            is_held = not role.is_live or bool(role.drain_request)
            task.wall_timers.follow_version(is_held=is_held, last_ticks=role.last_ticks)
        if due.timer_lag_s is not None:
            task.wall_timers.advance(lag_s=due.timer_lag_s)
        if due.idle_tables:
            with self._steps.calling(task):
                task.close_idle_windows(due.idle_tables)
            self._steps.maybe_send(task)


def log_alerts(task: Task) -> None:
    """Write the task's warnings to the log."""
    for alert in task.progress.alerts:
        extra = RARELY if alert.is_repeated else None
        log.warning("%s: " + alert.text, task.app, *alert.arguments, extra=extra)
    task.progress.alerts.clear()
