"""Timers for a stateful function that runs for many keys concurrently, each at its own time.

A call is one run of that function, and a schedule is the store of pending timers.

A timer stays in its schedule until its call has ended. An earlier call of its key may still cancel it,
and after a crash it fires again.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from .timers import TimerClock, check_timer, timer_key


class DueTimer(NamedTuple):
    """A timer of one key. `every_ms` is 0 unless it repeats."""

    at_ms: int
    name: str
    every_ms: int
    clock: TimerClock

    def firing_at(self, now_ms: int) -> DueTimer:
        """The timer at its last due period: it fires once, however many periods time has jumped."""
        if not self.every_ms:
            return self
        skipped_ms = (now_ms - self.at_ms) // self.every_ms * self.every_ms
        return self._replace(at_ms=self.at_ms + skipped_ms)

    def end(self, key: bytes) -> None:
        """Remove the timer after it has fired, or set it to its next period."""
        next_ms = self.at_ms + self.every_ms if self.every_ms else None
        self.clock.set(key, self.name, next_ms, self.every_ms)


class KeyTimers:
    """A finder of the due timers of one clock."""

    def __init__(self, clock: TimerClock) -> None:
        self.clock = clock
        self._names = set(clock.names)
        """With those that earlier code has set."""

    def next_key(self, now_ms: int) -> tuple[bytes, int] | None:
        """The key and the time of the next timer that has become due. One may come more than once."""
        due = self.clock.schedule.next_due(now_ms)
        if due is None:
            return None
        name, _, key = due[0].partition(b"\0")
        self._names.add(name.decode())
        return key, due[1]

    def first_of(self, key: bytes, now_ms: int) -> DueTimer | None:
        """A key's earliest timer, if that is due."""
        timers = []
        for name in self._names:
            stored = self.clock.schedule.get(timer_key(name, key))
            if stored is not None and stored[0] <= now_ms:
                timers.append(DueTimer(stored[0], name, int(stored[1]), self.clock))
        return min(timers, default=None)


@dataclass(slots=True)
class TimerChanges:
    """The timers that one attempt of a call sets or cancels through its `fl.Ctx`.

    Nothing changes until `apply`, which the task thread calls.
    """

    clocks: Mapping[str, TimerClock]
    firing: DueTimer | None
    _changes: list[tuple[bytes, str, int | None, int]] = field(default_factory=list)

    def now_ms(self, name: str, timestamp_ms: int) -> int:
        check_timer(self.clocks, name)
        return self.clocks[name].now_ms(timestamp_ms)

    def set(self, key: bytes, name: str, at_ms: int | None, every_ms: int) -> None:
        firing_ms = -1
        if self.firing is not None and self.firing.clock is self.clocks.get(name):
            firing_ms = self.firing.at_ms
        check_timer(self.clocks, name, at_ms, firing_ms)
        self._changes.append((key, name, at_ms, every_ms))

    def apply(self) -> None:
        for key, name, at_ms, every_ms in self._changes:
            self.clocks[name].set(key, name, at_ms, every_ms)
