"""Emits the ticks of a cron schedule. Its store has one row, which commits with a tick's results:

"last" -> the schedule, as text; the row's timestamp is the last tick, or the first start
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from typing import Final

from flowlog.streams.durations import to_text
from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.rows import Record
from flowlog.streams.state.entry import Flushed, PendingWrites, unpack_value
from flowlog.streams.state.store import Store

from .cron_schedule import CronSchedule
from .timers import TimerCause

log: Final = logging.getLogger("flowlog.streams.tasks")

_LAST: Final = b"last"


class CronClock(Operator):
    """The operator of one cron. Of the ticks that are due, it emits the latest."""

    def __init__(
        self, store: Store, schedule: CronSchedule, key: bytes, wall_clock: Callable[[], int]
    ) -> None:
        """A new or changed schedule has no ticks before now."""
        super().__init__()
        self._schedule = schedule
        self._key = key
        self._text = str(schedule).encode()
        self._writes = PendingWrites()
        stored = store.get(_LAST)
        last_ms, text = (-1, b"") if stored is None else unpack_value(stored)
        self._start_ms = None if text == self._text else max(last_ms, wall_clock())
        """The start of a new schedule, until it is stored."""
        self._next_ms = schedule.next_after(last_ms if self._start_ms is None else self._start_ms)

    def fire_wall_timers(self, until_ms: int, stream_time_ms: int) -> Iterator[list[Record]]:
        if self._start_ms is not None:
            self._writes.put(_LAST, self._text, self._start_ms, is_new=False)
            self._start_ms = None
            yield []  # This makes the task commit.
        if self._next_ms <= until_ms:
            tick_ms = self.fired_ms = self._schedule.latest(self._next_ms, until_ms=until_ms)
            if tick_ms > self._next_ms:
                log.warning(
                    "cron %s is %s behind, so it runs only its latest tick and skips the others",
                    *(self._key.decode(), to_text(tick_ms - self._next_ms)),
                )
            self._next_ms = self._schedule.next_after(tick_ms)
            self._writes.put(_LAST, self._text, tick_ms, is_new=False)
            cause = TimerCause("", "cron", self._key, tick_ms)
            yield [(self._key, tick_ms, tick_ms, cause, stream_time_ms, None)]

    def skip_until(self, tick_ms: int) -> None:
        """Skip the ticks up to this one, which another version of the app has run."""
        if self._next_ms <= tick_ms:
            self._next_ms = self._schedule.next_after(tick_ms)

    def dirty_count(self) -> int:
        return len(self._writes)

    def flush(self) -> Flushed:
        return self._writes.flush()
