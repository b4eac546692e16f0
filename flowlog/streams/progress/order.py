"""Up to which time the records of a sorted repartition topic may be processed.

A record is held until the writers' marks show that nothing earlier is in flight. Writers that keep up
make no promise about time. Their records can still overtake each other, because workers commit at
different moments; see `ReorderDelay`.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import Any

from .input_progress import InputProgress
from .marks import Mark
from .timing import TIMING
from .writers import Writers


class ReorderDelay:
    """Holds live messages until those that were produced before them have arrived too.

    They wait for `delay_commits` commit intervals, and for a newer mark from every writer that is
    not idle. If such a writer is silent, its worker has died and its input waits for the takeover.

    A writer that is `NEAR_END` may still send earlier records. Later ones wait until it has passed
    their time, but only for `near_end_s`.
    """

    def __init__(self, writers: Writers, busy: int = 0, extra_hops: int = 0) -> None:
        """Start with nothing buffered.

        Args:
            busy: a bit for each writer that was, as of the task's last commit. They may be moving too.
            extra_hops: other records reach the task through so many more repartition topics.
        """
        self.old_ms = -1
        """The latest time that was buffered `near_end_s` ago."""
        self._writers = writers
        self._commits = TIMING.delay_commits + extra_hops * TIMING.hop_commits
        self._waited_ms = -1
        """Messages up to this time have waited for the commit intervals and the marks."""
        self._recent: deque[tuple[float, int]] = deque()
        """The clock and the latest buffered time, at the ticks of the last `near_end_s`."""
        self._waiting: deque[tuple[int, int]] = deque()
        """At each tick: the offset of the last record, and the latest buffered time."""
        writers.expect_marks(busy)

    @property
    def until_ms(self) -> int:
        """Messages up to this time have waited long enough."""
        passed = [row.passed_ms for row in self._writers.rows if row.passed_ms is not None]
        return min([self._waited_ms, *passed])

    def unheard(self) -> list[int]:
        """The writers whose next mark is all that some messages still wait for."""
        if len(self._waiting) <= self._commits:
            return []
        offset = self._waiting[0][0]
        return self._writers.where(lambda w: w.mark_offset is not None and w.mark_offset < offset)

    def tick(self, now_s: float, *, last_offset: int, latest_ms: int) -> None:
        """Called once per commit interval."""
        self._waiting.append((last_offset, latest_ms))
        self._recent.append((now_s, latest_ms))
        while self._recent[0][0] <= now_s - TIMING.near_end_s:
            _, self.old_ms = self._recent.popleft()
        while len(self._waiting) > self._commits and not self.unheard():
            _, self._waited_ms = self._waiting.popleft()

    def note_pause(self) -> None:
        """No marks can arrive now: the wait for them begins again afterwards."""
        self._waiting.clear()


class TopicOrder:
    """Follows the marks of one partition as they are received, before they are processed."""

    def __init__(self, processed: Writers) -> None:
        """Start from the marks that the task has processed."""
        self.processed = processed
        self.received = Writers(processed.count, processed.absent)
        self.delay: ReorderDelay | None = None
        self.has_overflowed = False
        """Set by a buffer that was too full to hold messages for slow writers."""
        self._tick_s = -inf
        self.clear()

    def clear(self) -> None:
        """The buffer is dropped, with the marks in it."""
        self.received.restore_finished(self.processed.pack_finished())
        self.received.catch_up_to(self.processed.unread_end)
        self._last_offset = self._latest_ms = -1

    def note_mark(self, mark: Any) -> Mark:
        """A mark has arrived; return what it says."""
        old_ms = -1 if self.delay is None else self.delay.old_ms
        return self.received.note(mark, now_s=self._tick_s, old_ms=old_ms)

    def note_buffered(self, *, last_offset: int, latest_ms: int) -> None:
        """The offset of the last record that has arrived, and the latest time in the buffer."""
        self._last_offset, self._latest_ms = last_offset, latest_ms

    def tick(self, now_s: float, partition: InputProgress) -> None:
        """Called once per commit interval."""
        self._tick_s = now_s
        self.received.note_stalls(now_s)
        if self.delay is not None:
            if not partition.is_fetched:
                self.delay.note_pause()
            latest_ms = self._latest_ms if partition.buffered_count else -1
            self.delay.tick(now_s, last_offset=self._last_offset, latest_ms=latest_ms)

    def awaited(self, *, is_held: bool) -> set[int]:
        """The writers that records wait for. `is_held`: the task's next message is too late to go."""
        unheard = [] if self.delay is None else self.delay.unheard()
        return {*unheard, *(self.received.slowest() if is_held else ())}

    def give_up_silent(self, now_s: float, partition: InputProgress, *, is_held: bool) -> list[int]:
        """Called periodically; returns the writers that records stop waiting for."""
        awaited = self.awaited(is_held=is_held) if partition.is_fetched else ()
        silent = self.received.wait_for(awaited, now_s)
        for number in silent:
            self.received.give_up(number)
            self.processed.give_up(number)
        return silent
