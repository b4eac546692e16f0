"""For stream-table joins: orders the table's updates among the stream's records by timestamp.

A partition is read in order, but its timestamps need not be in order. A row with a later time must not
keep the rows behind it from a record that needs them. So each row counts as being as old as the oldest
row after it in the buffer, and records wait until that buffer is complete or long enough.

A stream that is folded into a table also moves time, so its records cannot go ahead. That is logged.
"""

from __future__ import annotations

import logging
from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.streams.losses import note_loss

from .inputs import MANY_MESSAGES, InputTopic, TimeOf

log: Final = logging.getLogger("flowlog.streams.tasks")

LOOK_AHEAD: Final = MANY_MESSAGES * 2 // 5
"""Few enough rows that fetching resumes."""
_TOO_FAR: Final = (
    "%s has rows that are older than %d rows before them, so joins on this backlog have missed them."
    " Write the topic in timestamp order. To join the earlier records again, stop the workers and"
    " reset the app"
)
_OUT_OF_ORDER: Final = (
    "%s is folded into a joined table, and is not in timestamp order: joins on this backlog may have"
    " missed its records. Write it in order, or join a table that is read directly from a topic"
)


class TableInput(InputTopic):
    """The input buffer for one partition of a table's topic, in a task that joins a stream with it."""

    __slots__ = ("_backlog_end", "_passed_ms")

    def __init__(self, name: str, time_of: TimeOf, *, is_loading: bool = False) -> None:
        super().__init__(name, time_of, is_table=True, is_loading=is_loading)
        self._passed_ms = -1
        """The latest record that was processed while the rest of a backlog was not buffered."""
        self._backlog_end = 0

    @property
    def may_get_earlier(self) -> bool:
        return len(self) < LOOK_AHEAD * self.scale

    def note_passed(self, other: InputTopic) -> None:
        if not self.may_get_earlier and self.progress.is_behind:
            self._passed_ms = max(self._passed_ms, other.last_ms)
            self._backlog_end = self.progress.ends.last_offset

    def add(self, messages: Sequence[Any]) -> None:
        if self.progress.is_at_end or messages[0].offset() >= self._backlog_end:
            self._passed_ms = -1
        super().add(messages)
        if self._times:  # The new rows may make those before them due earlier.
            self._next_times(0)

    def _next_times(self, limit: int) -> Sequence[int]:
        times = self._times
        if len(times) < len(self._messages):
            newest_first = map(self.time_of, reversed(self._messages[len(times) :]))
            added = [*accumulate(newest_first, min)][::-1]
            if added[0] < self._passed_ms:
                note_loss("joined_rows")
                log.warning(_TOO_FAR, self.name, LOOK_AHEAD * self.scale, extra=RARELY)
            index = bisect_right(times, added[0])
            times[index:] = [added[0]] * (len(times) - index) + added
        return times[self._at : self._at + limit]


class FoldedInput(InputTopic):
    """The input buffer for one partition of a stream that is aggregated (folded) into a joined table."""

    __slots__ = ("_passed_ms",)

    def __init__(self, name: str, time_of: TimeOf) -> None:
        super().__init__(name, time_of, is_table=True)
        self._passed_ms = -1
        """The latest record that was processed while messages of this topic were buffered."""

    def note_passed(self, other: InputTopic) -> None:
        if self:
            self._passed_ms = max(self._passed_ms, other.last_ms)

    def add(self, messages: Sequence[Any]) -> None:
        if self.progress.is_at_end and not self:  # The backlog is over.
            self._passed_ms = -1
        super().add(messages)

    def take(self, limit: int) -> Sequence[Any]:
        if self._passed_ms >= 0 and min(self._next_times(limit)) <= self._passed_ms:
            note_loss("joined_rows")
            log.warning(_OUT_OF_ORDER, self.name, extra=RARELY)
        return super().take(limit)
