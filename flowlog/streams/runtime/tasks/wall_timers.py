"""Decides when a task's wall-clock timers fire: only once no unprocessed record could cancel them."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from math import inf
from typing import Final

from flowlog.base.logs import RARELY
from flowlog.streams.progress.waits import Wait
from flowlog.streams.runtime.steps.pipeline import Pipeline

log: Final = logging.getLogger("flowlog.streams.tasks")

LATE_MS: Final = 30_000
_LATE: Final = "%s: the wall-clock timers of task %s are %d s late: they wait for %s"


class WallTimers:
    """The wall-clock timers of all steps of one task; false if no step can set any."""

    def __init__(
        self,
        names: tuple[str, str],
        pipeline: Pipeline,
        waits_for: Callable[[], Wait | None],
        wall_clock: Callable[[], int],
    ) -> None:
        """`names`: of the app and the task, for the log."""
        self._names = names
        self._pipeline = pipeline
        self._has_timers = pipeline.time.has_wall_timers
        self._waits_for = waits_for
        self._wall_clock = wall_clock
        self._reached_ms = wall_clock()
        self._is_held = False
        self.may_be_due = False

    def __bool__(self) -> bool:
        return self._has_timers

    def advance(self, *, lag_s: float) -> None:
        """The task has processed all input that is older than `lag_s`."""
        if not self._has_timers:
            return
        now_ms = self._wall_clock()
        if lag_s < inf:
            self._reached_ms = now_ms - round(lag_s * 1000)
            self.may_be_due = True
        if (late_ms := now_ms - self._reached_ms) > LATE_MS:
            log.warning(
                _LATE, *self._names, late_ms // 1000, self._waits_for() or "a backlog", extra=RARELY
            )

    def follow_version(self, *, is_held: bool, last_ticks: Mapping[str, int]) -> None:
        """`is_held`: none may fire, because another version of the app is live or takes over."""
        self._is_held = is_held
        if last_ticks:
            self._pipeline.skip_ticks(last_ticks)

    def fire(self, limit: int) -> int:
        """Call one step for at most `limit` timers that are due; return how many."""
        if self.may_be_due:
            until_ms = -1 if self._is_held else self._reached_ms  # A cron still stores its start.
            if count := self._pipeline.fire_wall_timers(until_ms, limit):
                return count
            self.may_be_due = False
        return 0
