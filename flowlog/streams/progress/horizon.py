"""Guards event time against far-future timestamps: one wrong clock must not close all windows.

A time counts unless it is far ahead of both the wall clock and the stream. A stream may also lie in
the future as a whole. Its first record looks like one from a wrong clock, so that record is
processed without moving time, and the next one decides.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

DAY_MS: Final = 86_400_000
TEST_AHEAD_MS: Final = 180 * DAY_MS
"""The default in `app.test()`, whose clock stands still while tests jump ahead to close windows."""
FUTURE_GAP_MS: Final = 30 * DAY_MS
"""A stream in the future may always jump this far: the wall clock does not bridge its gaps."""
LEADER_WAIT_MS: Final = 90_000
"""By default, librdkafka's producer waits 60 s for a silent leader, and Java's 30 s."""


@dataclass(frozen=True, slots=True)
class TimeRules:
    """An app's event-time options: `wait`, `max_ahead`, `future_start` and `leader_wait`.

    None is the default.
    """

    wait_ms: int | None = None
    max_ahead_ms: int | None = None
    future_start: bool = True
    leader_wait_ms: int = LEADER_WAIT_MS
    is_test: bool = False

    @property
    def ahead_ms(self) -> int:
        """How far ahead a record's time may be: `max_ahead`, or its default."""
        default_ms = TEST_AHEAD_MS if self.is_test else DAY_MS
        return default_ms if self.max_ahead_ms is None else self.max_ahead_ms

    @property
    def expects_future(self) -> bool:
        """Whether a start in the future is usual: to the clock of a test, today is the future."""
        return self.is_test and self.future_start and self.max_ahead_ms is None


class Horizon:
    """The guard that decides which timestamps may advance one stream's event time.

    `stream_ms` is -1 while the stream has no time.
    """

    def __init__(self, rules: TimeRules) -> None:
        self._rules = rules
        self.first_ms: int | None = None
        """The time of the stream's first record, if it was far ahead."""

    def limit_ms(self, *, stream_ms: int, wall_ms: int) -> int:
        """The latest time that counts."""
        ahead_ms = self._rules.ahead_ms
        if stream_ms > wall_ms + ahead_ms:
            return stream_ms + max(ahead_ms, FUTURE_GAP_MS)
        return max(stream_ms, wall_ms) + ahead_ms

    def judge(self, time_ms: int, *, stream_ms: int, wall_ms: int) -> int | None:
        """The time that a record moves the clock to: -1 if it does not, None if it is set aside."""
        if time_ms <= self.limit_ms(stream_ms=stream_ms, wall_ms=wall_ms):
            return time_ms
        if stream_ms >= 0 or not self._rules.future_start:
            return None
        if self.first_ms is None:
            self.first_ms = time_ms
            return -1
        earlier_ms, later_ms = sorted((self.first_ms, time_ms))
        if later_ms <= self.limit_ms(stream_ms=earlier_ms, wall_ms=wall_ms):
            return later_ms
        return time_ms if time_ms == earlier_ms else None
