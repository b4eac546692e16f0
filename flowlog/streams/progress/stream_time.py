"""Computes a task's stream time over several partitions: the least of their event times.

These are the partitions of its own streams, and those of the tasks that write its repartition topics.
A task with a single such partition needs none of this: its time is the greatest timestamp so far.

A silent partition is not waited for, but it may get records again at any moment. So time passes its own
only up to what the others had at a moment at which it is known to have been still silent. That
moment is a little later than their records, and a whole `wait` later if these follow a pause of all
producers: they may begin a load whose other parts are yet to come. It is later still by the delay that
the silent partition's records had. With `wait="10s"`, and purchases that are written 4 s after they happen:

    clock      clicks     purchases           stream time
    12:00:04   12:00:04   12:00:00            12:00:00     the slowest
    12:00:13   12:00:13   12:00:00            12:00:00
    12:00:15   12:00:15   silent              12:00:10.5   what the clicks had 4.5 s ago
    12:00:18   12:00:18   12:00:14, in time   12:00:14
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Collection, Iterator, Mapping
from math import inf
from operator import attrgetter
from typing import Final

from msgspec import Struct

from .inputs import InputTopic
from .plan import Backdating
from .timing import Timing
from .watermarks import EVERYTHING
from .writers import Writers

HISTORY_MAX: Final = 1_000
_written_s_of: Final = attrgetter("written_s")
_due_s_of: Final = attrgetter("due_s")

ProcessedAt = Callable[[str, int], float]
"""For a repartition topic and some of its writers, a bit for each: the task has processed their
results of all input that was written before this moment."""
PassableAt = Callable[[str, int], float]
"""Like `ProcessedAt`, for any input: the moment up to which time may pass it; see `WriterCommits`."""


class _Reached(Struct, gc=False):
    """An event time that the input written by `written_s` has reached.

    Stream time may follow it at `due_s`.
    """

    written_s: float
    due_s: float
    latest_ms: int


class InputClock:
    """The greatest event time of a partition that the task reads directly."""

    __slots__ = ("_may_be_backdated", "cap_ms", "progress", "time_ms", "topic")

    def __init__(self, topic: InputTopic, time_ms: int, *, may_be_backdated: bool = False) -> None:
        """`may_be_backdated`: a step may give its records earlier times, which only the first one shows."""
        self._may_be_backdated = may_be_backdated
        self.topic = topic
        self.progress = topic.progress
        self.time_ms = time_ms
        self.cap_ms = -1
        """How far the next batch may move stream time."""

    @property
    def limit_ms(self) -> int:
        """How far stream time may go. The next record counts, because it is in the partition."""
        if self.progress.buffered_count:
            if self.time_ms < 0 and self._may_be_backdated:
                return -1
            return max(self.time_ms, self.topic.believed_head_ms)
        return EVERYTHING if self.progress.is_silent else self.time_ms


class StreamTime:
    """The event time that all inputs of one task have reached. It never decreases."""

    def __init__(
        self,
        now_ms: int,
        writers: Mapping[str, Writers],
        clocks: Mapping[str, InputClock],
        processed_at: ProcessedAt,
        passable_at: PassableAt,
        timing: Timing,
        *,
        backdated: Mapping[str, Backdating],
        tables: Collection[str] = (),
        seen_ms: int = -1,
    ) -> None:
        """Follow the watermarks that the task has processed, and its own streams; both are by topic.

        Args:
            backdated: the topics whose records may be earlier than the input that causes them.
            tables: the topics whose writers are waited for, but do not advance stream time.
            seen_ms: the `unreached_ms` of the last commit.
        """
        self.now_ms = now_ms
        self.is_hurried = False
        """Whether it passes silent partitions without the allowances for a load that begins."""
        self._writers = writers
        self._clocks = clocks
        self._processed_at = processed_at
        self._timing = timing
        self._passable_at = passable_at
        self._backdated = {
            topic: backdating for topic, backdating in backdated.items() if topic in writers
        }
        self._tables = tables
        self._streams = [
            topic_writers for topic, topic_writers in writers.items() if topic not in tables
        ]
        self._parts: list[StreamTime] = []
        self._seen_ms = max(now_ms, seen_ms)
        self._history: list[_Reached] = []
        self._last_input_s = self._resumed_s = -inf
        """When the last input was written, and the first after a pause of all producers."""
        self._writable_s = -inf

    def without(self, topics: Collection[str], now_ms: int) -> StreamTime:
        """A stream time that ignores these topics; it advances along with this one."""
        writers = {
            name: topic_writers
            for name, topic_writers in self._writers.items()
            if name not in topics
        }
        part = StreamTime(
            now_ms,
            writers,
            self._clocks,
            self._processed_at,
            self._passable_at,
            self._timing,
            backdated=self._backdated,
            tables=self._tables,
            seen_ms=self.unreached_ms,
        )
        self._parts.append(part)
        return part

    # Changes

    def note_start(self, now_s: float) -> None:
        """Treat the task's start as the end of a pause of all producers, which it may be."""
        for time in self, *self._parts:
            time._last_input_s = time._resumed_s = now_s
            time._note_latest(now_s)

    def note_outage(self, writable_s: float) -> None:
        """Note a broker's outage: a silent partition's producers may hold records until then."""
        for time in self, *self._parts:
            time._writable_s = max(time._writable_s, writable_s)

    def begin_batch(self, topic: str, written_s: float) -> None:
        """Set how far the next batch, which was written by `written_s`, may move stream time."""
        if (clock := self._clocks.get(topic)) is None:
            return
        for time in self, *self._parts:
            time._note_input(written_s)
        batch = [_Reached(written_s, self._due_s(written_s), -1)]
        is_checked = not self.passes_some(clock) or self._count_due(batch, clock)
        limit_ms = self._limit_ms(clock)
        clock.cap_ms = limit_ms if is_checked else min(limit_ms, self._silent_ms(clock))

    def follow_watermarks(self) -> int:
        """Move on after a watermark has changed a writer; return the stream time."""
        for part in self._parts:
            part.follow_watermarks()
        self.now_ms = max(self.now_ms, min(self._reached_ms(), self._silent_ms()))
        return self.now_ms

    def end_batch(self, written_s: float) -> int:
        """Move on after a batch; return the stream time.

        All input so far was written by `written_s`.
        """
        for time in self, *self._parts:
            if time._streams and any(writers.has_busy for writers in time._streams):
                time._note_input(written_s)
            time._note_latest(written_s)
        return self.advance()

    def advance(self) -> int:
        """Go as far as all that is known allows; return the stream time."""
        for part in self._parts:
            part.is_hurried = self.is_hurried
            part.advance()
        time_ms = self._reached_ms()
        if time_ms > self.now_ms and time_ms > (silent_ms := self._silent_ms()):
            due_count = self._count_due(self._history)
            due_ms = self._history[due_count - 1].latest_ms if due_count else -1
            time_ms = min(time_ms, max(silent_ms, due_ms))
        self.now_ms = max(self.now_ms, time_ms)
        return self.now_ms

    def _count_due(self, history: list[_Reached], besides: InputClock | None = None) -> int:
        """How many of these entries time may follow, past the silent partitions."""
        silent_s = self.silent_s(besides)
        if self.is_hurried:
            return bisect_right(history, silent_s, key=_written_s_of)
        count = bisect_right(history, silent_s, key=_due_s_of)
        if not count or silent_s < self._writable_s:
            return 0
        wake_s = min(self._timing.wake_s, self._timing.wait_s)
        written_by_s = self._passable_s(besides) - wake_s
        return bisect_right(history, written_by_s, hi=count, key=_written_s_of)

    def _note_input(self, written_s: float) -> None:
        if written_s > self._last_input_s + self._timing.pause_s:
            self._resumed_s = written_s
        self._last_input_s = max(self._last_input_s, written_s)

    def _due_s(self, written_s: float) -> float:
        timing = self._timing
        return max(written_s + min(timing.wake_s, timing.wait_s), self._resumed_s + timing.wait_s)

    def _note_latest(self, written_s: float) -> None:
        history = self._history
        latest_ms = self.latest_ms
        if history and latest_ms <= history[-1].latest_ms:
            return
        if history and written_s <= history[-1].written_s:
            written_s = history.pop().written_s
        if history:
            del history[: bisect_right(history, self.now_ms, key=attrgetter("latest_ms"))]
        if len(history) >= HISTORY_MAX:
            del history[::2]
        history.append(_Reached(written_s, self._due_s(written_s), latest_ms))

    # What follows

    @property
    def latest_ms(self) -> int:
        """The time of the input that is furthest ahead."""
        latest_ms = self._seen_ms
        for writers in self._streams:
            latest_ms = max(latest_ms, writers.latest_ms)
        for clock in self._clocks.values():
            latest_ms = max(latest_ms, clock.time_ms)
        return latest_ms

    @property
    def unreached_ms(self) -> int:
        """`latest_ms`, if stream time is behind that; else -1."""
        return latest_ms if (latest_ms := self.latest_ms) > self.now_ms else -1

    @property
    def is_settling(self) -> bool:
        """Whether time will move on once the silent partitions are known to be still silent."""
        is_settling = self.passes_some() and self._reached_ms() > self.now_ms
        return is_settling or any(part.is_settling for part in self._parts)

    @property
    def are_writers_holding(self) -> bool:
        """Whether an idle writer holds results back."""
        return any(writers.has_holding for writers in self._writers.values())

    def slowest(self) -> tuple[str, int | None] | None:
        """The topic that keeps time behind `latest_ms`, and its writer's number if it has writers."""
        if self.latest_ms > self.now_ms:
            for topic, clock in self._clocks.items():
                if not clock.progress.is_silent and clock.time_ms <= self.now_ms:
                    return topic, None
            for topic, writers in self._writers.items():
                if writers.limit_ms <= self.now_ms:
                    return topic, writers.slowest()
        return None

    def partition_times(self) -> Iterator[tuple[int, bool]]:
        """The time of each stream and of each writer of one, and whether it is silent."""
        for writers in self._streams:
            yield from writers.times()
        for clock in self._clocks.values():
            if clock.progress.is_silent:
                yield clock.time_ms, True
            else:
                yield clock.limit_ms, False

    def passes_some(self, besides: InputClock | None = None) -> bool:
        """Whether there is a partition or a writer that time does not wait for."""
        for writers in self._writers.values():
            if writers.passed:
                return True
        for clock in self._clocks.values():
            if clock is not besides and clock.progress.is_silent:
                return True
        return False

    def _silent_ms(self, besides: InputClock | None = None) -> int:
        """The least own time of those that are not waited for. Up to it, time passes none of them."""
        time_ms = EVERYTHING
        for writers in self._writers.values():
            time_ms = min(time_ms, writers.passed_ms)
        for clock in self._clocks.values():
            if clock is not besides and clock.progress.is_silent:
                time_ms = min(time_ms, clock.time_ms)
        return time_ms

    def silent_s(self, besides: InputClock | None = None) -> float:
        """The latest moment at which the partitions that time passes are known to have been silent."""
        times = [
            self._processed_at(topic, writers.passed)
            for topic, writers in self._writers.items()
            if writers.passed
        ]
        clocks = (clock.progress for clock in self._clocks.values() if clock is not besides)
        return min(
            [*times, *(progress.complete_s for progress in clocks if progress.is_silent)],
            default=inf,
        )

    def _passable_s(self, besides: InputClock | None) -> float:
        """Like `silent_s`, less their delays and the work that the app's own steps still owe them."""
        passed = [
            (topic, writers.passed) for topic, writers in self._writers.items() if writers.passed
        ]
        for topic, clock in self._clocks.items():
            if clock is not besides and clock.progress.is_silent:
                passed.append((topic, -1))
        return min(self._passable_at(topic, writers) for topic, writers in passed)

    def _reached_ms(self) -> int:
        return min(self._limit_ms(), self.latest_ms)

    def _limit_ms(self, besides: InputClock | None = None) -> int:
        """The least of the limits. It leaves room for the backdated results of an idle writer."""
        limit_ms = EVERYTHING
        for writers in self._writers.values():
            limit_ms = min(limit_ms, writers.limit_ms)
        for clock in self._clocks.values():
            if clock is not besides:
                limit_ms = min(limit_ms, clock.limit_ms)
        for topic, backdating in self._backdated.items():
            if self._writers[topic].passed:
                limit_ms = min(limit_ms, self._input_ms - backdating.records_ms)
        return limit_ms

    @property
    def _input_ms(self) -> int:
        """The time that the app's input has reached, from which an idle writer would go on."""
        times = [self.latest_ms]
        for topic, backdating in self._backdated.items():
            if (latest_ms := self._writers[topic].latest_ms) >= 0:
                times.append(latest_ms + backdating.watermarks_ms)
        return max(times)
