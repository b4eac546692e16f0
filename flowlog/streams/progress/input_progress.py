"""Up to what moment a task has received everything that was written to a partition.

That the client reports the end of a partition does not prove it. A reader of committed records stops
at the first open transaction of any producer, which hides all later records. And transactions may
overlap, so that the reader never reaches the high watermark. It does reach what was the high
watermark earlier.

An open transaction, a pause, a silent leader, a rebalance and a rebuild's limit all do one thing:
`complete_s` stops advancing. A silent leader is noticed only after a moment, in which the client repeats
an old end. So joins also wait for `confirmed_s`.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from math import inf
from typing import Any, Final

from .timing import TIMING

SAMPLES_MAX: Final = 1_000
"""Beyond this a new sample replaces the last one, which only delays `complete_s`."""


class InputProgress:
    """Follows one input partition. Its buffer reports what it gets and gives."""

    __slots__ = (
        "_arrivals",
        "_awaited_ends",
        "_caught_up_s",
        "_first_seen",
        "_limit",
        "_reached_offset",
        "_started_s",
        "_taken_count",
        "awaits_producers",
        "buffered_count",
        "complete_s",
        "confirmed_s",
        "end_offset",
        "is_at_end",
        "is_cut_off",
        "is_loading",
        "is_paused",
        "lag_s",
        "loads_to_end",
        "received_offset",
    )

    def __init__(self, *, is_loading: bool = False) -> None:
        self.loads_to_end = True
        """Whether a table is loaded at the partition's end. Otherwise its buffer ends the load."""
        self.is_loading = is_loading
        """Whether it is a table that is read to its end before the task's other topics."""
        self.is_paused = False
        """From a pause until the next fetch."""
        self.is_cut_off = False
        """Whether the client cannot reach the leader, which may have more records."""
        self.awaits_producers = False
        """Whether time must not pass it, although it has no more records; see `Failover`."""
        self.received_offset = 0
        """The offset after the last message that was received."""
        self.end_offset = -1
        """Where the client last reported the end; that counts the markers of transactions."""
        self._limit: int | None
        self._taken_count = 0
        self.clear()

    def clear(self) -> None:
        """The buffer is dropped: its messages will be fetched again."""
        self.is_at_end = False
        """Whether the client has reported the end since the last message."""
        self.buffered_count = 0
        self.complete_s = -inf
        """All that was in the partition at this time has been received."""
        self.confirmed_s = -inf
        """The same, according to what the leader itself has answered."""
        self.lag_s = 0.0
        """For how long a record may have been missing, as of the last sample."""
        self._started_s = inf
        self._reached_offset = 0
        self._limit = None
        self._awaited_ends: deque[tuple[int, float, float]] = deque()
        """The high watermarks that are not reached yet, and when each was last seen and confirmed."""
        self._first_seen: deque[tuple[int, float]] = deque()
        """High watermarks, each with the first time it was seen."""
        self._caught_up_s = -inf
        """The last time at which nothing was known to be on its way."""
        self._arrivals: deque[tuple[float, int, float]] = deque()
        """When buffered messages were written, how many had arrived in all, and `_caught_up_s`."""

    # What follows

    @property
    def is_fetched(self) -> bool:
        """Whether the client is fetching it. If not, no marks arrive, and its end offset is old."""
        return not (self.is_paused or self.is_cut_off)

    @property
    def has_more(self) -> bool:
        """Whether there may be messages to fetch."""
        return self.is_cut_off or not self.is_at_end

    @property
    def is_behind(self) -> bool:
        """Whether the partition is known to have records that are not received yet."""
        return bool(self._awaited_ends)

    @property
    def is_hiding(self) -> bool:
        """Whether there are more records, although the client has reported the end."""
        return self.is_at_end and self.is_behind

    @property
    def is_drained(self) -> bool:
        """Whether all that the client can deliver has been processed."""
        return not (self.buffered_count or self.has_more)

    @property
    def is_idle(self) -> bool:
        """Whether all that is in the partition has been processed."""
        return self.is_drained and not self.is_behind

    @property
    def fetched_offset(self) -> int:
        """The offset below which all was received, the markers of transactions included."""
        return max(self.received_offset, self.end_offset)

    def behind_s(self, now_s: float) -> float:
        """For how long a record may have been missing. Unlike `lag_s`, it grows during a pause."""
        return self.lag_s if self.complete_s == -inf else now_s - self.complete_s

    def count_written_by(self, time_s: float) -> int:
        """How many of the buffered messages had been written at this time."""
        at = bisect_right(self._arrivals, (time_s, inf))
        return self._arrivals[at - 1][1] - self._taken_count if at else 0

    @property
    def last_written_s(self) -> float:
        """When the last buffered message had been written; -inf if there is none."""
        return self._arrivals[-1][0] if self._arrivals else -inf

    @property
    def settled_s(self) -> float:
        """Records of other topics that were written by this time need not wait for this one."""
        return min(self.complete_s - TIMING.arrival_s, self.confirmed_s)

    @property
    def taken_s(self) -> float:
        """All that was written before this time has been taken, unless marks say otherwise."""
        return self._arrivals[0][2] if self._arrivals else -inf

    # What the client says

    def only_new(self, messages: Sequence[Any]) -> Sequence[Any]:
        """Around a rebalance the client may deliver messages, and then fetch them again."""
        if messages[0].offset() >= self.received_offset:
            return messages
        return [message for message in messages if message.offset() >= self.received_offset]

    def note_arrival(self, next_offset: int, now_s: float) -> None:
        """The messages below this offset have just been buffered.

        On a backlog they were written long before: when a high watermark above them was first seen.
        """
        self.received_offset = next_offset
        self._reach(next_offset)
        seen = self._first_seen
        while seen and seen[0][0] < next_offset:
            seen.popleft()
        arrived_count = self._taken_count + self.buffered_count
        self._arrivals.append((seen[0][1] if seen else now_s, arrived_count, self._caught_up_s))

    def note_end(self, end_offset: int) -> bool:
        """The client reports the end; False if a transaction hides some of a table's first rows."""
        self.end_offset = end_offset
        self._reach(end_offset)
        if self.is_loading and self.is_behind and self.complete_s == -inf:
            return False
        self.is_at_end = True
        self.is_loading = self.is_loading and (self.buffered_count > 0 or not self.loads_to_end)
        return True

    def note_more(self) -> None:
        """There are more messages after all; a table's initial load does not wait for them."""
        self.is_at_end = self.is_at_end and self.is_loading

    def sample(
        self,
        high_watermark: int,
        now_s: float,
        *,
        fetched_s: float,
        confirmed_s: float = inf,
        limit: int | None = None,
    ) -> None:
        """The end that the client saw last; after a truncation it may be lower than before.

        Args:
            fetched_s: when the client last could fetch.
            confirmed_s: the leader had no more than that at this time.
            limit: records from this offset on do not count, for as long as it stays the same.
        """
        seen, awaited = self._first_seen, self._awaited_ends
        _drop_above(seen, high_watermark)
        if not seen or seen[-1][0] < high_watermark:
            seen.append((high_watermark, now_s))
        if limit != self._limit:
            self._limit, self._started_s = limit, inf
            self.complete_s = self.confirmed_s = -inf
            awaited.clear()
        end_offset = high_watermark if limit is None else min(high_watermark, limit)
        _drop_above(awaited, end_offset - 1)
        awaited.append((end_offset, fetched_s, min(confirmed_s, fetched_s)))
        self._started_s = min(self._started_s, fetched_s)
        self._reach(self._reached_offset)
        if awaited:
            self.lag_s = fetched_s - max(self.complete_s, self._started_s)

    def _reach(self, offset: int) -> None:
        awaited = self._awaited_ends
        self._reached_offset = max(self._reached_offset, offset)
        while awaited and awaited[0][0] <= self._reached_offset:
            _, self.complete_s, confirmed_s = awaited.popleft()
            self.confirmed_s = max(self.confirmed_s, confirmed_s)
            self.lag_s = awaited[-1][1] - self.complete_s if awaited else 0.0

    # What the buffer says

    def note_buffered(self, count: int, *, had_everything: bool) -> None:
        """Messages were added, and it has `count` now.

        `had_everything`: before them, no marks said that more were on their way.
        """
        if self.is_at_end and had_everything:
            self._caught_up_s = self.complete_s
        self.buffered_count, self.is_at_end = count, False

    def note_taken(self, count: int) -> None:
        """So many messages were taken to be processed."""
        self.buffered_count -= count
        self._taken_count += count
        while self._arrivals and self._arrivals[0][1] <= self._taken_count:
            self._arrivals.popleft()


def _drop_above(samples: deque[Any], offset: int) -> None:
    """Make room for a sample."""
    while samples and (samples[-1][0] > offset or len(samples) >= SAMPLES_MAX):
        samples.pop()


class AllInputs(dict[str, InputProgress]):
    """The partitions of one task, by topic."""

    @property
    def is_idle(self) -> bool:
        """Whether all available input has been processed."""
        return all(one.is_idle for one in self.values())

    @property
    def is_drained(self) -> bool:
        """Like `is_idle`, but there may be records that the client cannot deliver yet."""
        return all(one.is_drained for one in self.values())

    @property
    def awaits_producers(self) -> bool:
        """Whether the task must not count as idle, because a leader has failed."""
        return any(one.awaits_producers for one in self.values())

    @property
    def hidden_s(self) -> float:
        """For how long the client has not delivered records, although it has reported the end."""
        return max((one.lag_s for one in self.values() if one.is_hiding), default=0.0)

    def unfinished(self) -> list[str]:
        """The topics that have, or may have, unprocessed messages."""
        return [topic for topic, one in self.items() if not one.is_idle]
