"""Calls the app's functions on the thread that also polls; see docs/decisions/0034-long-batches.md.

It sizes the batches (`Pace`), lets the `Watchdog` look between two calls, and decides when results may
open a transaction before the commit.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from math import inf
from typing import Final

from flowlog.streams.runtime.tasks.pace import Pace
from flowlog.streams.runtime.tasks.task import Task

from .links import Links
from .watchdog import Watchdog

EARLY_ROWS: Final = 1_000  # so many results are worth sending before the commit
BURST_S: Final = 5.0  # steps that run this long at once may outlast a transaction next time
CALM_S: Final = 60.0
"""Nothing is sent early for this long after a burst; ten times longer after each that had to be redone."""


class StepRunner:
    """Used by the task thread only."""

    def __init__(self, links: Links, watchdog: Watchdog) -> None:
        self.pace = Pace()
        self.watchdog = watchdog
        self._clock = links.clock
        self._output = links.output
        self._outlet = links.guard.wrap_sender(links.output)
        self._is_lockstep = links.is_lockstep
        self._calm_s = CALM_S
        self._sends_early_s = -inf

    def process(self, task: Task) -> int:
        """Process a task's next batch; return its size."""
        started_s = self._clock.monotonic_s()
        limit, fills_steps = self.pace.limit(task.id), self.pace.may_fill_steps(task.id)
        if self._is_lockstep:
            limit, fills_steps = 1, False
        with self.calling(task):
            if count := task.process(limit, fills_steps=fills_steps):
                self.pace.note(task.id, count, self._clock.monotonic_s() - started_s)
        if count:
            self.maybe_send(task)
        return count

    @contextmanager
    def calling(self, task: Task) -> Iterator[None]:
        """Run a block that calls the app's functions. Raises as `Watchdog.watching`."""
        started_s = self._clock.monotonic_s()
        try:
            with self.watchdog.watching(task.id):
                yield
        finally:
            now_s, is_expiring = self._clock.monotonic_s(), self._output.is_expiring()
            if is_expiring and started_s >= self._sends_early_s:
                self._calm_s *= 10
            if is_expiring or now_s - started_s > BURST_S:
                self._sends_early_s = now_s + self._calm_s

    def maybe_send(self, task: Task) -> None:
        """Send the results if there are many. That opens a transaction, which a burst may outlast."""
        if not self._output.transactional_id or (
            task.outputs.row_count() >= EARLY_ROWS
            and self._clock.monotonic_s() >= self._sends_early_s
        ):
            self.send(task)

    def send(self, task: Task) -> None:
        """Send all of a task's results."""
        task.outputs.drain(self._outlet)
