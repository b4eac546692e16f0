"""Advances time in a worker's tasks, so that timers fire and idle windows close without input.

Each task's `TaskProgress` says what is due. It also tells the tasks to finish when a new version of
the app takes over.
"""

from __future__ import annotations

import logging
from typing import Final

from flowlog.base.logs import RARELY
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.runtime.tasks.task_set import TaskSet
from flowlog.streams.topology.graph.walks import steps_from

from .session_context import SessionContext
from .step_runner import StepRunner
from .stuck_clocks import StuckClocks

log: Final = logging.getLogger("flowlog.streams.tasks")


class Timekeeper:
    """The part of a worker that moves the time of its tasks. Used by the task thread only."""

    def __init__(self, context: SessionContext, tasks: TaskSet, steps: StepRunner) -> None:
        self._context = context
        self._tasks = tasks
        self._steps = steps
        self._stuck_clocks = StuckClocks(context)

    def free_tasks(self) -> list[Task]:
        """The running tasks, except the writers that are too far ahead of the others of their topic."""
        tasks = self._tasks.running.values()
        ahead = {writer for task in tasks for writer in task.progress.writers_ahead()}
        return [task for task in tasks if task.id not in ahead]

    def follow(self) -> None:
        """Update each task's progress, once the tasks have had their turns after a poll."""
        guard = self._context.guard
        for task in self._tasks.running.values():
            if task.state.is_waiting:
                continue
            task.progress.follow()
            if task.holds.holds_time:
                continue
            task.progress.note_silence()
            if task.time.step_times.is_on and not guard.drain_request:
                task.follow_step_times(is_live=guard.role.is_live)
            if task.key_times is not None and not task.holds.holds_input:
                task.key_times.follow()

    def check(self, now_s: float) -> None:
        """Do what the clock makes due: timers, idle windows and a rebuild's handover.

        Called every `check_s`, after the tasks' turns.
        """
        guard = self._context.guard
        self._stuck_clocks.check(self._tasks.running.values(), now_s)
        for task in self._tasks.running.values():
            if task.state.is_waiting or task.holds.holds_time:
                continue
            self._check(task, now_s)
            if not task.holds.holds_handover:
                task.progress.stop(guard.drain_request)
            if guard.drain_request and not (task.state.is_waiting or task.holds.holds_handover):
                with self._steps.calling(task):
                    # Only a flush shows whether the keys of its last records must still move.
                    owes_windows = task.key_times is not None and not task.has_committed_all
                    if guard.hand_over(task) and not owes_windows:
                        task.progress.finish(guard.drain_request, now_s)

    def _check(self, task: Task, now_s: float) -> None:
        guard = self._context.guard
        may_idle = task.progress.follows_wall_clock and guard.may_idle(task)
        due = task.progress.check(
            now_s,
            may_idle=may_idle,
            is_draining=bool(guard.drain_request),
            has_open_calls=task.calls.has_records and _may_open_windows(task),
        )
        log_alerts(task)
        if task.wall_timers:
            role = guard.role
            is_held = not role.is_live or bool(role.drain_request)
            task.wall_timers.follow_version(is_held=is_held, last_ticks=role.last_ticks)
        if due.timer_lag_s is not None:
            task.wall_timers.advance(lag_s=due.timer_lag_s)
        if task.key_times is not None and may_idle:
            task.key_times.close_idle(now_s, due.idle_tables)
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


def _may_open_windows(task: Task) -> bool:
    """Whether a record that waits for a call may reach a step with `idle_close`."""
    calls = task.calls
    return any(
        later.time.closes_when_idle
        for step, queue in calls.by_step.items()
        if queue.records or calls.has_stored(step)
        for later in steps_from(step)
    )
