"""What happens to a worker's tasks as time passes without input: idleness, timers, `idle_close`."""

from __future__ import annotations

from typing import Final

from flowlog.streams.runtime.tasks.backlogs import IdleWriters
from flowlog.streams.runtime.tasks.freshness import Freshness
from flowlog.streams.runtime.tasks.idleness import Idleness
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.runtime.tasks.task_set import TaskSet

from .links import Links
from .step_runner import StepRunner

IDLE_CHECK_S: Final = 0.2
IDLE_AFTER_MS: Final = 1_000  # after this, an idle task stops blocking downstream tasks


class IdleChecks:
    """Used by the task thread only."""

    def __init__(
        self,
        links: Links,
        tasks: TaskSet,
        steps: StepRunner,
        freshness: Freshness,
        idleness: Idleness,
    ) -> None:
        self._guard = links.guard
        self._input = links.input
        self._tasks = tasks
        self._steps = steps
        self._freshness = freshness
        self._idleness = idleness
        self._idle_writers = IdleWriters(links.quick_view, links.topics.topology)
        self._next_check_s = 0.0

    def maybe_check(self, now_s: float) -> None:
        """Called after each turn of the tasks."""
        if now_s < self._next_check_s:
            return
        self._next_check_s = now_s + IDLE_CHECK_S
        is_restoring = bool(self._tasks.restoring_jobs())
        if not self._guard.drain_request:  # Then idle tasks leave their input unread.
            self._idle_writers.maybe_check(self._tasks.running, now_s)
        tasks = [task for task in self._tasks.running.values() if not task.calls.is_waiting]
        is_restoring |= len(tasks) < len(self._tasks.running)
        for task in tasks:
            task.note_held(now_s, is_restoring=is_restoring)
            if task.marks.sent or task.wall_timers or self._idleness.has_idle_close(task):
                task.marks.is_recent = self._freshness.is_recent(task, now_s)
            if task.wall_timers and self._may_fire_timers(task, now_s):
                task.wall_timers.advance(lag_s=now_s - self._freshness.processed_s(task))
            if self._guard.may_idle(task):
                self._check_idle_task(task, now_s)
        if self._guard.drain_request:
            for task in tasks:
                if not task.calls.is_waiting:
                    task.finish(self._guard.drain_request, now_s)

    def _check_idle_task(self, task: Task, now_s: float) -> None:
        if self._misses_broker(now_s):
            self._idleness.note_input(task.id, now_s * 1000)
            return
        processed_ms = self._freshness.processed_s(task) * 1000
        if task.inputs.is_idle:
            if self._idleness.idle_ms(task.id, processed_ms) >= IDLE_AFTER_MS:
                task.note_idle()
            elif not self._guard.drain_request:
                task.heartbeat()
        for _, tables in self._idleness.idle_tables([task], processed_ms):
            with self._steps.calling(task):
                task.close_idle_windows(tables)
            self._steps.maybe_send(task)

    def _misses_broker(self, now_s: float) -> bool:
        """Whether a broker was unreachable just now, so that it may have more input."""
        return now_s - self._input.last_error_s < IDLE_AFTER_MS / 1000

    def _may_fire_timers(self, task: Task, now_s: float) -> bool:
        is_held = self._guard.drain_request or not self._guard.may_idle(task)
        return not is_held and not self._misses_broker(now_s)
