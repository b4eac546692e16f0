"""Calls the app's functions on the thread that also polls; see docs/decisions/0034-long-batches.md.

It sizes the batches (`Pace`), lets the `Watchdog` look between two calls, decides when results may open
a transaction before the commit, and goes on with the tasks whose async calls have ended.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from math import inf
from typing import Final

from flowlog.streams.progress.joint_watermarks import JointWatermarks
from flowlog.streams.queries.in_step import THIS_THREAD
from flowlog.streams.runtime.calls.call_pool import CallPool
from flowlog.streams.runtime.steps.lifecycle import RUNNING
from flowlog.streams.runtime.tasks.pace import Pace
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.topology.topology import TaskId

from .session_context import SessionContext
from .watchdog import Watchdog

EARLY_ROWS: Final = 1_000  # so many results are worth sending before the commit
BURST_S: Final = 5.0  # steps that run this long at once may outlast a transaction next time
CALM_S: Final = 60.0
"""Nothing is sent early for this long after a burst; ten times longer after each that had to be redone."""
FINISH_S: Final = 10.0
"""Tasks that leave wait this long for their async calls, or a third of the poll interval."""
CALL_CHECK_S: Final = 0.005, 0.05
"""The loop looks at running calls within these bounds: the longer nothing happens, the less often."""


class StepRunner:
    """The part of a worker that runs the tasks' batches and sends their results.

    Used by the task thread only.
    """

    def __init__(self, context: SessionContext, watchdog: Watchdog, pool: CallPool) -> None:
        self.pace = Pace()
        self.watchdog = watchdog
        self.busy_s = 0.0
        """The time that all batches have taken."""
        self._pool = pool
        self._clock = context.clock
        self._input = context.input
        self._output = context.output
        self._partition_counts = context.topics.counts
        self._outlet = context.guard.wrap_sender(context.output, context.topics)
        self._calm_s = CALM_S
        self._sends_early_s = -inf
        self._waits: dict[TaskId, tuple[int, float]] = {}
        """The batches that wait for async calls: their size, and since when."""

    def process(self, task: Task) -> int:
        """Start async calls ahead, and process a task's next batch; return its size."""
        calls = task.calls
        if calls.leave_by_s < inf:
            if not calls.is_ahead:
                return 0
        elif calls.look_aheads and not task.inputs.is_loading:
            with self.calling(task):
                calls.look_ahead(task.inputs)
        return self._process(task) if task.state is RUNNING else 0

    def _process(self, task: Task) -> int:
        started_s = self._clock.monotonic_s()
        takes_frames = task.pipeline.takes_frames
        if task.pipeline.chains.takes_columns:
            self.pace.in_columns.add(task.id)
        if task.pipeline.wants_long_batches:
            self.pace.with_long_batches.add(task.id)
        limit = self.pace.limit(task.id, takes_frames=takes_frames)
        with self.calling(task):
            count = task.process(limit)
        if count:
            now_s = self._clock.monotonic_s()
            self.busy_s += now_s - started_s
            self.pace.note(task.id, count, now_s - started_s, takes_frames=takes_frames)
            if task.state.is_waiting:
                self._waits[task.id] = count, now_s
            self.maybe_send(task)
        return count

    # Async calls

    def resume(self, tasks: Sequence[Task]) -> None:
        """Go on with the records whose calls have ended."""
        self._pool.check()
        for task in tasks:
            calls = task.calls
            if not (calls.queues and task.pipeline.may_run):
                continue
            calls.poll()
            task.progress.needs_commit |= calls.has_results_to_keep
            has_work = calls.may_go_on if task.state.is_waiting else calls.has_news
            if task.state.is_flushing or not has_work:
                continue
            task.progress.needs_commit = True
            with self.calling(task):
                task.pipeline.process_stages()
            if not task.state.is_waiting and task.id in self._waits:
                count, since_s = self._waits.pop(task.id)
                waited_s = self._clock.monotonic_s() - since_s
                self.pace.note_wait(task.id, count, waited_s, call_s=calls.longest_s)

    def check_wait_s(self) -> float:
        """How long to wait before the next look at running calls."""
        least_s, most_s = CALL_CHECK_S
        return min(most_s, max(least_s, (self._clock.monotonic_s() - self._pool.changed_s) / 8))

    def let_leave(self, tasks: Sequence[Task]) -> float:
        """Tell these tasks that they are to leave; return the time until which they wait for calls."""
        end_s = self._clock.monotonic_s() + min(FINISH_S, self._input.poll_interval_s / 3)
        for task in tasks:
            task.calls.leave(end_s)
        return min((task.calls.leave_by_s for task in tasks), default=end_s)

    def finish(self, tasks: Sequence[Task]) -> float:
        """These tasks leave now: take the results of their running calls, unless those take too long.

        Returns the time until which their last flush may wait.
        """
        end_s = self.let_leave(tasks)
        while True:
            was_running = any(task.calls.is_running for task in tasks)
            self.resume(tasks)
            for task in tasks:
                while task.calls.is_ahead and not task.state.is_waiting and self._process(task):
                    pass
            is_running = was_running or any(map(_has_calls_to_finish, tasks))
            if not is_running or not self.wait(end_s):
                return end_s

    def wait(self, end_s: float) -> bool:
        """Let async calls run for a moment; False if that time has come."""
        if self._clock.monotonic_s() >= end_s:
            return False
        self._clock.sleep(self.check_wait_s())
        self._pool.check()
        return True

    # Any call

    @contextmanager
    def calling(self, task: Task) -> Iterator[None]:
        """Run a block that calls the app's functions. Raises as `Watchdog.watching`."""
        started_s = self._clock.monotonic_s()
        was_in_steps = THIS_THREAD.runs_plain_steps
        THIS_THREAD.runs_plain_steps = True
        try:
            with self.watchdog.watching(task.id):
                yield
        finally:
            THIS_THREAD.runs_plain_steps = was_in_steps
            now_s = self._clock.monotonic_s()
            is_expiring = self._output.is_expiring()
            if is_expiring and started_s >= self._sends_early_s:
                self._calm_s *= 10
            if is_expiring or now_s - started_s > BURST_S:
                self._sends_early_s = now_s + self._calm_s

    def maybe_send(self, task: Task) -> None:
        """Send the results if there are many. That opens a transaction, which a burst may outlast.

        A task that has async calls or defers its commit may be left out of the next one, so it must
        have no rows in it.
        """
        if task.holds.defers_commit:
            return
        if not self._output.transactional_id or (
            not task.calls.queues
            and task.outputs.row_count() >= EARLY_ROWS
            and self._clock.monotonic_s() >= self._sends_early_s
        ):
            if self._output.transactional_id and not task.sub_topology.stages:
                task.progress.maybe_write_watermarks_early(task.record_count)
            self.send(task)

    def send(self, task: Task) -> None:
        """Send all of a task's results."""
        task.outputs.drain(self._outlet)

    def send_watermarks(self, watermarks: JointWatermarks) -> None:
        """Send joint watermarks. Call it after the results of all their writers are sent."""
        for topic, row in watermarks.rows():
            for partition in range(self._partition_counts[topic]):
                for error, _ in self._output.send(topic, [row], partition):
                    raise error


def _has_calls_to_finish(task: Task) -> bool:
    return task.calls.is_running or (task.state.is_waiting and not task.state.is_flushing)
