"""The loop of a worker that is alone, and whose input is written only between its steps.

No record is ever in flight then, so no task waits for one; see docs/decisions/0050-ports.md. But a record
needs a step for each repartition topic, so one with a shorter way could overtake it.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import cached_property
from math import inf
from typing import Final

from flowlog.errors import FlowlogError
from flowlog.streams.ports import Polled
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.topology.progress import longer_ways

from .task_loop import TaskLoop

PAUSE_S: Final = 1.0
"""Long enough for every periodic check to be due, and too short to count as a frozen process."""


class LockstepLoop(TaskLoop):
    """Each step processes all that it has polled, and commits."""

    holds_commits = False
    """Whether steps leave their work for a later commit."""
    turns_left = inf
    """How many more records each task may take."""
    has_several_records = False
    """Whether the caller has written more than one since all work was last done."""
    _overtaking: Collection[Task] = ()
    """The tasks that sit this step out."""
    _paused_at = -inf, 0
    """The monotonic and the wall clock at the end of the last pause."""

    def next_pause_s(self) -> float:
        """How long to wait before the next step; inf if nothing is left to do.

        After that only new input, or a change of the wall clock, gives the tasks more work.
        """
        tasks = self._tasks.running.values()
        if any(task.calls.is_waiting or task.calls.is_running for task in tasks):
            return self._steps.check_wait_s()
        is_waiting = bool(self._scheduler.unfinished())
        has_new_job = not is_waiting and any(task.shares.holds_input for task in tasks)
        if self._scheduler.is_busy or has_new_job:
            return 0.0
        if self.holds_commits:
            return inf
        if self._has_more_work or any(map(_has_work, tasks)):
            return 0.0
        if is_waiting:
            return self.begin_pause()
        if any((time := task.progress.upstream.time) and time.is_any_settling for task in tasks):
            return self.begin_pause()
        paused_s, paused_ms = self._paused_at
        has_changed = self._committer.last_commit_s >= paused_s or self._clock.now_ms() != paused_ms
        return (
            self.begin_pause() if has_changed and any(task.wall_timers for task in tasks) else inf
        )

    def next_idle_close_ms(self) -> float:
        """The time on the wall clock at which an `idle_close` is next due; inf if none is."""
        now_ms = self._clock.monotonic_s() * 1000
        due = (task.progress.idleness.next_due_ms(now_ms) for task in self._tasks.running.values())
        return self._clock.now_ms() + min(due, default=inf) - now_ms

    def begin_pause(self, wall_ms: int = 0) -> float:
        """Return how much time the caller must let pass. The next step does what is then due.

        `wall_ms`: how far the wall clock has moved. Only that counts for `idle_close`.
        """
        for task in self._tasks.running.values():
            task.progress.idleness.postpone(PAUSE_S * 1000 - wall_ms)
        self._paused_at = self._clock.monotonic_s() + PAUSE_S, self._clock.now_ms()
        return PAUSE_S

    def _take(self, polled: Polled) -> None:
        super()._take(polled)
        self._overtaking = self._overtaking_tasks(polled) if self.has_several_records else ()

    def _overtaking_tasks(self, polled: Polled) -> set[Task]:
        """The tasks that go by time, while records for them may still be on a longer way.

        The task on that way has said that it is idle. Elsewhere it has `Timing.settle_s` to wake up.
        """
        tasks = self._tasks.running.values()
        busy = {topic for topic, _ in polled.batches}
        busy.update(topic for task in tasks if task.is_dirty for topic in task.topics)
        return {task for task in tasks if busy & self._longer_ways[task.id.sub_topology]}

    @cached_property
    def _longer_ways(self) -> list[set[str]]:
        topology = self._links.topics.topology
        return [longer_ways(topology, one) for one in topology.sub_topologies]

    def _gather_s(self) -> None:
        return None

    def _check_readers(self) -> None:
        """Each task sends its own marks, so that one step shows all that time makes due."""

    def _poll_wait_s(self) -> float:
        return 0.0

    def _tasks_to_run(self) -> list[Task]:
        if self.turns_left <= 0:
            return []
        self.turns_left -= 1
        return [task for task in super()._tasks_to_run() if task not in self._overtaking]

    def _free_tasks(self) -> list[Task]:
        """No writer waits for its readers: they run on this thread too."""
        tasks = list(self._tasks.running.values())
        if self.holds_commits or all(task.is_loaded for task in tasks):
            return tasks
        return [task for task in tasks if not task.calls.stages or task.inputs.is_loading]

    def _check_time(self) -> None:
        """Only after a pause. Timers wait for the commit of the records that could cancel them."""
        if self._paused_at[0] > -inf:
            super()._check_time()
        for task in self._tasks.running.values() if self.holds_commits else ():
            task.wall_timers.may_be_due = False

    def _maybe_commit(self, *, is_behind: bool) -> None:
        if self.holds_commits:
            return
        self._has_more_work |= bool(self._overtaking)
        for task in self._tasks.running.values():
            if not (task.calls.is_waiting or task.shares.holds_time):
                task.progress.note_idle()
            self._has_more_work |= task.is_dirty and not task.is_loaded  # Queries wait for that.
        self._committer.commit()

    def _roll_back(self, error: FlowlogError) -> None:
        """No table moves and no commit is refused here, so the same error would come again."""
        raise error


def _has_work(task: Task) -> bool:
    is_due = task.wall_timers.may_be_due or task.pipeline.is_expiring
    return task.is_dirty or (is_due and not task.shares.holds_input)
