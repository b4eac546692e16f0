"""For `idle_close`, which closes windows when input stops: how long a task is idle, and what may close."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

from .input_progress import AllInputs
from .plan import IdleClose
from .timing import TIMING
from .upstream import Upstream
from .waits import Alert

_WAITS: Final = (
    "idle_close of %s waits for results that %s still holds: give that an idle_close too"
)
_WAITS_LONG: Final = (
    "idle_close of %s still waits after %d s without input: an earlier step has results that only a"
    " new record can release. Is a timer pending before a window?"
)


class Idleness:
    """A tracker of how long one task has had no input.

    Times in ms are on the clock that `idle_close` uses; see `clock_ms`.
    """

    def __init__(self, plan: IdleClose, inputs: AllInputs, upstream: Upstream) -> None:
        self._plan = plan
        self._inputs = inputs
        self._upstream = upstream
        self.clock_ms: Callable[[float], float] = lambda time_s: time_s * 1000
        """That clock at a monotonic time. In `app.test()`, only the test moves it."""
        self._since_s = self._since_ms = inf
        """When the task last had input, other than rows that are only looked up."""
        self.given_idle_ms: float | None = None
        """If a simulation sets it, `idle_close` takes the task to be idle for this long."""

    def note_input(self, now_s: float, topic: str = "") -> None:
        """Begin the idle time anew, because the task starts or has had input from this topic."""
        if topic not in self._plan.lookups:
            self._since_ms = self.clock_ms(now_s)
            self._since_s = now_s

    @property
    def has_idle_close(self) -> bool:
        """Whether a step of the task has `idle_close`."""
        return bool(self._plan.waits_ms)

    def due_tables(self, processed_s: float, alerts: list[Alert]) -> list[str]:
        """The tables to be closed; the task has processed all input from before `processed_s`."""
        plan = self._plan
        idle_ms = self.clock_ms(processed_s) - self._since_ms
        if self.given_idle_ms is not None:
            idle_ms = self.given_idle_ms
        tables = [name for name, wait_ms in plan.waits_ms.items() if idle_ms >= wait_ms]
        if processed_s < self._since_s or not plan.lookups.issuperset(self._inputs.unfinished()):
            return []
        for table in tables:
            for topic, step in plan.holders[table].items():
                if self._upstream.may_hold(topic):  # The windows may lack results of records read.
                    if step and self._upstream.writers[topic].has_holding:
                        alerts.append(Alert(_WAITS, (table, step)))
                    elif idle_ms > plan.total_ms + TIMING.patience_s * 1000:
                        alerts.append(Alert(_WAITS_LONG, (table, idle_ms / 1000)))
                    return [name for name in tables if self._closes_alone(name)]
        return tables

    def _closes_alone(self, table: str) -> bool:
        """Whether a table has all its input, and can close without moving other steps' time."""
        is_waiting = any(map(self._upstream.may_hold, self._plan.holders[table]))
        return table in self._plan.own_clocks and not is_waiting

    def next_due_ms(self, now_ms: float) -> float:
        """The next time at which a table will have been idle for long enough; inf if none."""
        times = (self._since_ms + wait_ms for wait_ms in self._plan.waits_ms.values())
        return min((time_ms for time_ms in times if time_ms > now_ms), default=inf)
