"""Sizes each task's batches so that they finish quickly.

A step may take a microsecond or a minute per record. Between batches the worker commits, answers
rebalances and turns to its other tasks, so slow steps get small batches.
"""

from __future__ import annotations

from math import exp
from typing import Final

from flowlog.streams.topology.topology import TaskId

FIRST: Final = 1
MOST: Final = 2_000
MOMENT_S: Final = 0.1
SLOW_S: Final = 1.0
FILLED_MAX_S: Final = 60.0


class Pace:
    """Adapts batch sizes to measured processing times."""

    def __init__(self) -> None:
        self._limits: dict[TaskId, int] = {}
        self._recent: dict[TaskId, tuple[float, float]] = {}
        """Messages and seconds; older batches weigh less."""
        self._slow: set[TaskId] = set()
        self._unfilled: set[TaskId] = set()

    def limit(self, task_id: TaskId) -> int:
        """How many messages the task should get now."""
        return self._limits.get(task_id, FIRST)

    def rate(self, task_id: TaskId) -> float:
        """Messages per second over the task's last second or so of work; 0 before the first."""
        count, duration_s = self._recent.get(task_id, (0, 0))
        return count / duration_s if duration_s else 0.0

    def is_slow(self, task_id: TaskId) -> bool:
        """Whether the next batch may take so long that no transaction should be open meanwhile."""
        return task_id in self._slow

    def may_fill_steps(self, task_id: TaskId) -> bool:
        """Whether a batch may exceed `limit` when async steps process it concurrently.

        False once such a batch has taken too long: something else in the task is slow too.
        """
        return task_id not in self._unfilled

    def note(self, task_id: TaskId, count: int, duration_s: float) -> None:
        """Record that the task processed `count` messages."""
        before, before_s = self._recent.get(task_id, (0, 0))
        weight = exp(-duration_s)
        self._recent[task_id] = before * weight + count, before_s * weight + duration_s
        if duration_s > FILLED_MAX_S and count > self.limit(task_id):
            self._unfilled.add(task_id)
        if duration_s > SLOW_S:
            self._slow.add(task_id)
        else:
            self._slow.discard(task_id)
        if duration_s > MOMENT_S:
            self._limits[task_id] = max(1, int(count * MOMENT_S / duration_s))
        elif count >= self.limit(task_id) and duration_s < MOMENT_S / 4:
            self._limits[task_id] = min(MOST, 4 * count)
