"""The event time behind a step that gives records earlier times, as one that parses log lines does.

The task's stream time follows the times that the records came with. By that time, a line that was
written an hour after it happened would be late. So the steps behind go by the times that the step
gives, and never beyond the task's. That begins with its first earlier time, and other steps pay nothing.

With one input partition, the step's time is the greatest that it has given. Otherwise its results come
from producers that may each be somewhere else, and it cannot tell whose they are. But each producer
that is not silent has a record in every `wait` of the input. So time moves to the least of the times
that the step has given in such a period:

    input time    times given                  step time
    12:00:00      11:00:00, 11:59:58           none
    12:00:05      11:00:05, 12:00:03           none
    12:00:11      11:00:11, 12:00:09           11:00:00    the first period has ended
    12:00:22      12:00:20, 12:00:21           11:00:11

After a period without results, and once all input is silent, time follows the input, as far behind it
as the step's latest result was.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from .watermarks import EVERYTHING


class SavedStepTime(NamedTuple):
    """The state of a `StepTime` in a commit."""

    time_ms: int
    latest_ms: int
    input_ms: int
    period_ms: int
    least_ms: int | None


class StepTime:
    """The time that the results of one step have reached in one task. It never decreases."""

    __slots__ = (
        "_delay_ms",
        "_input_ms",
        "_latest_ms",
        "_least_ms",
        "_on_begin",
        "_period_ms",
        "is_in_order",
        "is_on",
        "time_ms",
    )

    def __init__(self, *, is_in_order: bool, delay_ms: int, on_begin: Callable[[int], int]) -> None:
        """Start switched off.

        Args:
            is_in_order: the step gets the records of one partition, in their order.
            delay_ms: how far behind the task's time the step's input is.
            on_begin: given the task's time, returns the time that later steps have already used.
        """
        self.is_on = False
        """Whether the step has ever given a record an earlier time."""
        self.time_ms = -1
        """The task's time for the steps behind. They subtract the delay of earlier steps themselves."""
        self.is_in_order = is_in_order
        self._delay_ms = delay_ms
        self._on_begin = on_begin
        self._latest_ms = self._input_ms = -1
        """The greatest time that the step has given, and the greatest that those records had before."""
        self._period_ms = -1
        """The input time at which the current period began."""
        self._least_ms = EVERYTHING
        """The least time that it has given in this period."""

    def begin(self, input_ms: int, stream_time_ms: int) -> None:
        """Switch it on, because a record of `input_ms` has got an earlier time."""
        self.is_on = True
        self._period_ms = max(input_ms, stream_time_ms)
        self.time_ms = self._on_begin(stream_time_ms)

    def note(self, time_ms: int, input_ms: int, stream_time_ms: int) -> int:
        """Note a result, and the time of its input; return the time that says whether it is late."""
        if time_ms > input_ms:
            time_ms = input_ms
        if input_ms > self._input_ms:
            self._input_ms = input_ms
        if time_ms < self._least_ms:
            self._least_ms = time_ms
        if time_ms > self._latest_ms:
            self._latest_ms = time_ms
            if self.is_in_order and time_ms > self.time_ms:
                self.time_ms = time_ms
        return self.time_ms if self.time_ms < stream_time_ms else stream_time_ms

    def follow(self, stream_time_ms: int, wait_ms: int) -> None:
        """End the period, if all input has gone on for longer than `wait_ms` since it began."""
        if stream_time_ms <= self._period_ms + wait_ms:
            return
        if self._least_ms < EVERYTHING:
            self.advance(self._least_ms + self._delay_ms)
        else:
            self.advance(self._period_ms - self._lag_ms)
        self._period_ms = max(stream_time_ms, self._input_ms)
        self._least_ms = EVERYTHING

    def catch_up(self, stream_time_ms: int) -> None:
        """Wait for no producer any more, because all input up to this time is silent."""
        if stream_time_ms >= self._input_ms:
            self.advance(stream_time_ms - self._lag_ms)

    def advance(self, time_ms: int) -> None:
        """Move to this time, unless it is there already."""
        self.time_ms = max(self.time_ms, time_ms)

    @property
    def _lag_ms(self) -> int:
        return self._input_ms - self._latest_ms

    def save(self) -> SavedStepTime:
        least_ms = self._least_ms if self._least_ms < EVERYTHING else None
        return SavedStepTime(
            self.time_ms, self._latest_ms, self._input_ms, self._period_ms, least_ms
        )

    def restore(self, saved: SavedStepTime) -> None:
        self.is_on = True
        self.time_ms, self._latest_ms, self._input_ms, self._period_ms, least_ms = saved
        self._least_ms = EVERYTHING if least_ms is None else least_ms
