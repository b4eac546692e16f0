"""Simulates a worker's process for tests: its background work, and the points where it can fail."""

from __future__ import annotations

import threading
from collections.abc import Callable, Generator
from contextlib import suppress
from math import inf
from typing import Literal

from flowlog.streams.ports import Work

from .cluster import VirtualClock

Point = Literal["administered", "assigned", "sent", "flushed", "offsets", "committed", "outside"]
"""Where a fault can strike in the middle of a step.

administered: it has changed a topic, a control log or a group.
assigned: it has new partitions, and has read their offsets.
sent: some rows are written. flushed: all rows are written. offsets: the transaction has the offsets
too. committed: it has ended, and the stores are not written yet.
outside: a connector uses its origin or its target.
"""


class Killed(BaseException):
    """The exception that unwinds a worker whose simulated process has died.

    Nothing that the worker does afterwards has an effect.
    """


class Machine:
    """The simulated process that a worker's clients share. Tests inject faults through it."""

    def __init__(self, clock: VirtualClock) -> None:
        self.clock = clock
        self.is_dead = False
        self.silent_since_s = inf
        """Since when the process has been dead or frozen."""
        self.poll_wait_s = 0.0
        """How long the last poll would have waited."""
        self.at: Callable[[Point], None] = lambda point: None
        """Called at each `Point`. It may raise `Killed` or `CommitRefusedError`, or take time."""
        self.fetch_limit: Callable[[int], int] = lambda limit: limit
        """How many records of a partition a poll gets, if it asks for so many."""
        self.call_s: Callable[[], float] = lambda: 0.0
        """How long the next call of an async step takes."""
        self._background: list[SteppedWork] = []

    def kill(self) -> None:
        """End the process, without telling the cluster."""
        self.is_dead = True
        self.silent_since_s = min(self.silent_since_s, self.clock.now_s)

    def start(self, work: Work) -> SteppedWork:
        """Add background work."""
        self._background.append(stepped := SteppedWork(work, self))
        return stepped

    def run_background(self) -> None:
        """Give all background work one step, unless it is pausing."""
        self._background = [work for work in self._background if not work.has_ended]
        for work in self._background:
            if work.due_s <= self.clock.now_s:
                work.step()


class SteppedWork:
    """Background work that the simulation advances step by step, in place of a thread."""

    def __init__(self, work: Work, machine: Machine) -> None:
        self.due_s = -inf
        self.has_ended = False
        self._work = work
        self._machine = machine
        self._clock = machine.clock

    def step(self) -> None:
        """Run until its next pause."""
        pause_s = next(self._work, None)
        self.has_ended = pause_s is None
        self.due_s = self._clock.now_s + (pause_s or 0)

    def wake(self) -> None:
        self.due_s = -inf

    def wait_for(self, event: threading.Event, timeout_s: float | None = None) -> bool:
        end_s = self._clock.now_s + (inf if timeout_s is None else timeout_s)
        while not event.is_set() and not self.has_ended and self._clock.now_s < end_s:
            self.step()
            if not event.is_set():
                self._clock.sleep(0.02)
        return event.is_set()

    def join(self, timeout_s: float | None = None) -> bool:
        if self._machine.is_dead and isinstance(self._work, Generator):
            with suppress(Killed):  # A dead process takes no further step.
                self._work.close()
        while not self.has_ended:
            self.step()
        return True
