"""Diagnostics for event time: explains which input a task waits for, and why a record was late.

A *writer* is an upstream task that writes one of the task's repartition topics. A partition is
*silent* once it has had no records for the app's `wait`, so that event time moves on without it.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import Final

from .inputs import Inputs
from .merged_input import MergedInput
from .plan import Plan
from .stream_time import StreamTime
from .upstream import Upstream
from .waits import Alert, Lateness, Reason, Silence, TimeLag, Wait

_LONG_TRANSACTION: Final = (
    "results have waited %d s for %s: is a transaction open there? See flowlog txn list"
)
_LONG_WAIT: Final = (
    "the records of task %s have waited %d s for %s. Is a worker behind, missing or stuck, or a"
    " transaction open in that input?"
)
_STALLED: Final = "windows and timers of task %s wait for %s. %s"
_HINTS: Final = {
    Reason.HOLDING_WRITER: "It gets no input, but has open windows, unmatched records or timers: set"
    " idle_close= on that step, or put by= before it",
    Reason.WRITER: "It sends nothing newer: do its producers lag or have a stuck clock, is its worker"
    " missing or stuck, or has the leader of its input failed? See flowlog doctor",
    Reason.SLOW_INPUT: "Do its producers lag, or is their clock wrong?",
}
_OVERFLOW: Final = (
    "task %s cannot hold more records of %s while it waits for a slower partition, so it may"
    " process some out of order"
)


class Hindrances:
    """The diagnostics that explain what holds one task back, and warn of long waits.

    It decides nothing. Other threads may call `waits_for`, and read `time_lag`.
    """

    def __init__(
        self, plan: Plan, buffers: Inputs, upstream: Upstream, time: StreamTime | None
    ) -> None:
        self._plan = plan
        self._buffers = buffers
        self._upstream = upstream
        self._time = time
        self._inputs = buffers.progress
        self.time_lag: TimeLag | None = None
        """As of the last check, if a step depends on time."""
        self.last_silence: Silence | None = None
        """The last time that a partition had records again after time had ceased to wait for it."""
        self._ending: dict[str, Silence] = {}
        """By topic, a silence that ends if the records that have arrived are of any use."""
        self.forced_ms = -1
        """The last time that stream time was moved to without a record."""
        self._silent_since_s: dict[tuple[str, int], float] = {}
        """By topic and the bits of writers that fell silent together."""
        self._held_since_s = self._stalled_since_s = inf
        self._stalled_at_ms: int | None = None
        self._warned_lag_ms = 0

    # Waits

    def waits_for(self) -> Wait | None:
        """What keeps the task's results from being current; None if nothing does."""
        return next(filter(None, self._waits()), None)

    def _waits(self) -> Iterator[Wait | None]:
        """Yield all that the task may be waiting for, with causes before their effects."""
        inputs = self._inputs.items()
        partition = self._plan.task.partition
        yield from (
            Wait(Reason.LEADER, topic, partition)
            for topic, progress in inputs
            if progress.is_cut_off
        )
        yield from (
            Wait(Reason.PRODUCERS, topic, partition)
            for topic, progress in inputs
            if progress.awaits_producers
        )
        yield from map(self._transaction, self._hiding())
        yield from (
            Wait(Reason.TABLE_LOAD, topic, partition)
            for topic, progress in inputs
            if progress.is_loading
        )
        yield self._wait_of_records()
        yield from (Wait(Reason.BACKLOG, topic, partition) for topic in self._inputs.unfinished())
        yield self._wait_of_time()

    def _hiding(self) -> list[str]:
        """The topics in which an open transaction hides records.

        Repartition topics are left out, because their open transactions are those of their writers.
        """
        reads = self._plan.reads
        return [
            topic
            for topic, progress in self._inputs.items()
            if progress.is_hiding and topic not in reads
        ]

    def _transaction(self, topic: str) -> Wait:
        offset = self._inputs[topic].end_offset
        return Wait(Reason.TRANSACTION, topic, self._plan.task.partition, offset=offset)

    def _wait_of_records(self) -> Wait | None:
        if (topic := self._buffers.awaited) is None:
            return None
        if isinstance(topic, MergedInput) and topic.awaited_writers:
            return self._upstream.wait_for(Reason.WRITER, topic.name, topic.awaited_writers)
        return Wait(Reason.OTHER_TOPIC, topic.name, self._plan.task.partition)

    def _wait_of_time(self) -> Wait | None:
        """The input that keeps stream time behind the others, if a step depends on time."""
        slowest = self._time.slowest() if self._time and self._plan.waits_for_time else None
        if slowest is None:
            return None
        topic, number = slowest
        if number is None:
            return Wait(Reason.SLOW_INPUT, topic, self._plan.task.partition)
        is_holding = self._upstream.writers[topic].is_holding(number)
        reason = Reason.HOLDING_WRITER if is_holding else Reason.WRITER
        return self._upstream.wait_for(reason, topic, [number])

    def check(self, now_s: float) -> Iterator[Alert]:
        """Yield the warnings about long waits. It is called periodically."""
        task = self._plan.task
        patience_s = self._plan.timing.patience_s
        for topic in self._hiding():
            if (behind_s := self._inputs[topic].behind_s(now_s)) > patience_s:
                yield Alert(_LONG_TRANSACTION, (behind_s, self._transaction(topic)))
        for buffer in self._buffers.topics:
            if isinstance(buffer, MergedInput) and buffer.has_overflowed:
                buffer.has_overflowed = False
                yield Alert(_OVERFLOW, (task, buffer.name))
        is_held = isinstance(self._buffers.awaited, MergedInput) and not self._buffers.has_moved
        self._held_since_s = min(self._held_since_s, now_s) if is_held else inf
        self._buffers.has_moved = False
        if (held_s := now_s - self._held_since_s) > patience_s:
            yield Alert(_LONG_WAIT, (task, held_s, self._wait_of_records()))
        if self._time is not None and self._plan.waits_for_time:
            yield from self._check_time(self._time, now_s)

    def _check_time(self, time: StreamTime, now_s: float) -> Iterator[Alert]:
        """Warn if one input keeps stream time from advancing; again each time the lag doubles."""
        wait = self._wait_of_time()
        lag_ms = time.latest_ms - time.now_ms
        before = self.time_lag
        since_s = before.since_s if before and before.wait == wait else now_s
        behind_ms = lag_ms if time.now_ms >= 0 else None
        self.time_lag = None if wait is None else TimeLag(wait, since_s, behind_ms)
        if time.now_ms != self._stalled_at_ms or wait is None:
            self._stalled_at_ms = time.now_ms
            self._stalled_since_s = now_s
        timing = self._plan.timing
        is_long = now_s - self._stalled_since_s >= timing.wait_s + timing.patience_s
        if wait and is_long and lag_ms > 2 * self._warned_lag_ms:
            # Before the first time is known, the lag counts from 1970 and would never double.
            self._warned_lag_ms = lag_ms if time.now_ms >= 0 else 0
            self._stalled_since_s = now_s if time.now_ms >= 0 else inf
            yield Alert(_STALLED, (self._plan.task, wait, _HINTS[wait.reason]), False)

    # Silences

    def note_end_of_silence(self, topic: str, time_ms: int, now_s: float) -> None:
        """Note that a silent stream, which had reached `time_ms`, has records again.

        The task reads this stream directly, and not through a repartition topic.
        """
        if self._time is None or self._time.now_ms <= time_ms:
            return
        ends = self._inputs[topic].ends
        name = f"{topic}-{self._plan.task.partition}"
        since_s = self._inputs[topic].producers.heard_s(ends) if ends else -inf
        self._ending[topic] = Silence((name,), now_s - since_s, self._time.now_ms)

    def note_heard(self, topic: str) -> None:
        """Note that the task has processed a record of this stream that time can follow."""
        self.last_silence = self._ending.pop(topic, self.last_silence)

    def note_passed(self, topic: str, before: int, after: int, now_s: float) -> None:
        """Note that a watermark has changed which writers time passes; see `Writers.passed`."""
        if fell_silent := after & ~before:
            self._silent_since_s[topic, fell_silent] = now_s - self._plan.timing.wait_s
        if woken := before & ~after:
            since_s = -inf
            for key in [
                group for group in self._silent_since_s if group[0] == topic and group[1] & woken
            ]:
                since_s = self._silent_since_s.pop(key)
                if still_silent := key[1] & ~woken:
                    self._silent_since_s[topic, still_silent] = since_s
            inputs = self._upstream.wait_for(Reason.WRITER, topic, woken).inputs
            now_ms = -1 if self._time is None else self._time.now_ms
            self.last_silence = Silence(inputs, now_s - since_s, now_ms)

    def why_late(self, time_ms: int) -> Lateness:
        """Explain why a record was late at this stream time.

        After a silence, time stands still until the partition has caught up.
        """
        if (silence := self.last_silence) and time_ms <= silence.time_ms > self.forced_ms:
            return silence
        return "forced" if time_ms <= self.forced_ms else "disorder"
