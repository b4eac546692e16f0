"""The time by which joins drop buffered rows. It waits for a silent partition for minutes.

Windows are closed by another time, the task's stream time.

Stream time must pass a silent partition soon, because windows wait for it. Nobody waits for a join to
forget. Suppose that payments are replayed an hour behind the orders, and pause:

    payments         stream time   join time
    reach 11:00      11:00         11:00
    fall silent      12:00         11:00      the orders from 11:00 on stay
    go on to 11:30   12:00         11:30      each finds its order
    catch up         12:05         12:05

It moves only with a commit, when no record is on its way through the task.
"""

from __future__ import annotations

from typing import NamedTuple

from .stream_time import StreamTime


class JoinHold(NamedTuple):
    """A join time behind stream time, and the wall-clock time since which a partition keeps it there."""

    time_ms: int
    since_ms: int


class JoinTime:
    """The join time of one task. While `hold` is None, it is the stream time."""

    def __init__(self, time: StreamTime, hold: JoinHold | None, patience_s: float) -> None:
        self.hold = hold
        self._time = time
        self._patience_ms = patience_s * 1000
        self._restored = hold
        self._reached_at_ms: dict[int, int] = {}
        """For each event time that a partition is at, since when by the wall clock."""

    def maybe_hold(self, stream_time_ms: int) -> bool:
        """Hold the join time if stream time may pass a silent partition.

        Call it before stream time moves. Returns whether a hold begins.
        """
        if self.hold is not None or not self._time.passes_some():
            return False
        self.hold = JoinHold(stream_time_ms, 0)
        return True

    def hold_after_commit(self, stream_time_ms: int, wall_ms: int, now_s: float) -> JoinHold | None:
        """What `hold` may become once all that the task has taken is committed."""
        if self.hold is None:
            return None
        partitions = list(self._time.partition_times())
        self._reached_at_ms = {
            time_ms: self._since_ms(time_ms, wall_ms) for time_ms, _ in partitions
        }
        silent_until_ms = wall_ms - (now_s - self._time.silent_s()) * 1000
        awaited = (
            time_ms
            for time_ms, is_silent in partitions
            if not is_silent or silent_until_ms < self._reached_at_ms[time_ms] + self._patience_ms
        )
        slowest_ms = min(awaited, default=stream_time_ms)
        if slowest_ms >= stream_time_ms:
            return None
        return JoinHold(max(slowest_ms, self.hold.time_ms), self._reached_at_ms[slowest_ms])

    def _since_ms(self, time_ms: int, wall_ms: int) -> int:
        """When a partition came to this time. A restart must not begin the wait anew."""
        if self._restored is not None and time_ms <= self._restored.time_ms:
            return self._restored.since_ms
        return self._reached_at_ms.get(time_ms, wall_ms)
