"""Clocks, and a time for expiry that guards against a wall clock that is set ahead by mistake.

Clocks are passed as arguments, so that tests and the simulator can control time.
"""

from __future__ import annotations

import time
from typing import Final, Protocol

JUMP_MS: Final = 3600 * 1000
"""A forward jump this large means that the wall clock was set, or the machine slept."""
PATIENCE_MS: Final = 3600 * 1000


class Clock(Protocol):
    """The interface of a clock: wall time for stored timestamps, monotonic time for deadlines."""

    def now_ms(self) -> int:
        """Milliseconds since 1970 in UTC; may jump when somebody sets the machine's clock."""
        ...

    def monotonic_ms(self) -> int:
        """Milliseconds since an arbitrary moment; never goes back. For timeouts and sessions."""
        ...


class SystemClock:
    """The machine's clocks."""

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def monotonic_ms(self) -> int:
        return time.monotonic_ns() // 1_000_000

    def monotonic_s(self) -> float:
        return time.monotonic()

    def thread_time_s(self) -> float:
        return time.thread_time()

    def sleep(self, duration_s: float) -> None:
        time.sleep(duration_s)


class ExpiryTime:
    """The time used for expiry: the wall clock, ignoring a recent large forward jump.

    Setting the clock to next year or another time zone by mistake would delete records and offsets
    within minutes. So a jump of an hour or more counts only once it has lasted an hour; until then
    time continues from its earlier value.
    """

    __slots__ = ("_difference_ms", "_jumped_at_ms")

    def __init__(self) -> None:
        self._difference_ms: int | None = None
        """The last trusted difference: wall clock minus monotonic clock."""
        self._jumped_at_ms: int | None = None

    def at(self, *, now_ms: int, monotonic_ms: int) -> int:
        """The time to compare ages with; call it every few minutes."""
        trusted_ms = self._difference_ms
        difference_ms = now_ms - monotonic_ms
        if trusted_ms is not None and difference_ms >= trusted_ms + JUMP_MS:
            if self._jumped_at_ms is None:
                self._jumped_at_ms = monotonic_ms
            if monotonic_ms - self._jumped_at_ms < PATIENCE_MS:
                return monotonic_ms + trusted_ms
        self._difference_ms = difference_ms
        self._jumped_at_ms = None
        return now_ms
