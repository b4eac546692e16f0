"""Sizes each task's batches so that they finish quickly.

A step may take a microsecond or a minute per record. Between batches the worker commits, answers
rebalances and turns to its other tasks, so slow steps get small batches.
"""

from __future__ import annotations

from math import exp
from typing import Final

from flowlog.streams.operators.steps.frame_step import FRAME_ROWS_MAX
from flowlog.streams.topology.topology import TaskId

FIRST: Final = 1
MOST: Final = 2_000
MOST_IN_COLUMNS: Final = 8_000
"""A batch of columns costs mainly by its keys, which repeat more often in a larger one."""
MOMENT_S: Final = 0.1
LONG_S: Final = 0.5
"""A call with a frame, or the encoding of a few models, may cost much whatever the batch's size.
A smaller batch would be no quicker, so such batches grow until they take this long."""
SLOW_S: Final = 1.0
WAIT_S: Final = 1.0
WAIT_CALLS: Final = 4
"""A batch may wait for async calls for `WAIT_S`, or as long as so many of its slowest call take."""


class Pace:
    """The policy that adapts batch sizes to measured processing times."""

    def __init__(self) -> None:
        self._limits: dict[TaskId, int] = {}
        self._recent: dict[TaskId, tuple[float, float]] = {}
        """Messages and seconds; older batches weigh less."""
        self.in_columns: set[TaskId] = set()
        """The tasks that take their batches as columns."""
        self.with_long_batches: set[TaskId] = set()
        """The tasks with an operator that `wants_long_batches`."""
        self._slow: set[TaskId] = set()
        self._wait_limits: dict[TaskId, int] = {}
        self._moments_s: dict[TaskId, float] = {}
        """Beside slow calls a batch may use the task thread for longer, or it could not fill the pool."""

    def limit(self, task_id: TaskId, *, takes_frames: bool = False) -> int:
        """How many messages the task should get now."""
        most = FRAME_ROWS_MAX if takes_frames else self._most(task_id)
        return min(self._limits.get(task_id, FIRST), self._wait_limits.get(task_id, most))

    def rate(self, task_id: TaskId) -> float:
        """Messages per second over the task's last second or so of work; 0 before the first."""
        count, duration_s = self._recent.get(task_id, (0, 0))
        return count / duration_s if duration_s else 0.0

    def is_slow(self, task_id: TaskId) -> bool:
        """Whether the next batch may take so long that no transaction should be open meanwhile."""
        return task_id in self._slow

    def note_wait(self, task_id: TaskId, count: int, waited_s: float, *, call_s: float) -> None:
        """Record that a batch has waited for async calls, of which the slowest took `call_s`."""
        most_s = max(WAIT_S, WAIT_CALLS * call_s)
        fitting = max(1, round(count * most_s / max(waited_s, most_s / MOST)))
        before = self._wait_limits.get(task_id, FIRST) if waited_s < most_s else FIRST
        self._wait_limits[task_id] = max(before, fitting)
        self._moments_s[task_id] = min(SLOW_S, max(MOMENT_S, call_s))

    def note(
        self, task_id: TaskId, count: int, duration_s: float, *, takes_frames: bool = False
    ) -> None:
        """Record that the task processed `count` messages."""
        before, before_s = self._recent.get(task_id, (0, 0))
        weight = exp(-duration_s)
        self._recent[task_id] = before * weight + count, before_s * weight + duration_s
        if duration_s > SLOW_S:
            self._slow.add(task_id)
        else:
            self._slow.discard(task_id)
        moment_s = self._moments_s.get(task_id, MOMENT_S)
        if takes_frames or task_id in self.with_long_batches:
            most = FRAME_ROWS_MAX if takes_frames else self._most(task_id)
            fitting = max(1, round(count * LONG_S / max(duration_s, LONG_S / 4)))
            before = self._limits.get(task_id, FIRST) if duration_s < LONG_S else FIRST
            self._limits[task_id] = min(most, max(before, fitting))
        elif duration_s > moment_s:
            self._limits[task_id] = max(1, int(count * moment_s / duration_s))
        elif count >= self.limit(task_id) and duration_s < moment_s / 4:
            self._limits[task_id] = min(self._most(task_id), 4 * count)

    def _most(self, task_id: TaskId) -> int:
        return MOST_IN_COLUMNS if task_id in self.in_columns else MOST


class OneByOne(Pace):
    """The pace of `app.test()`: a batch usually has one message.

    An error then loses no other, and tasks alternate in a fixed order.
    """

    takes_batches = False
    """While it is set, batches have the size that a fast step gets in a worker."""

    def limit(self, task_id: TaskId, *, takes_frames: bool = False) -> int:
        """A backlog is one frame: a function that is right only for single rows must fail its test."""
        if takes_frames:
            return FRAME_ROWS_MAX
        return self._most(task_id) if self.takes_batches else 1

    def note(
        self, task_id: TaskId, count: int, duration_s: float, *, takes_frames: bool = False
    ) -> None:
        """Durations change nothing."""
