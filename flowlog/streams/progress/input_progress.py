"""Tracks up to what moment a task has received all that was written to an input partition.

Event-time ordering needs that to tell an idle partition from one whose records are delayed.

An open transaction, a pause, a frozen worker, a silent leader and a rebalance all do one thing:
`complete_s` stops advancing.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Any

from .ends import EndOffsets
from .producers import Producers
from .timing import TIMING


class InputProgress:
    """A tracker of how much of one input partition a task has received.

    The client and the partition's buffer keep it current.
    """

    __slots__ = (
        "_has_aborts",
        "_limit",
        "awaits_producers",
        "buffered_count",
        "end_offset",
        "ends",
        "given_silence",
        "has_producers",
        "is_at_end",
        "is_cut_off",
        "is_loading",
        "is_paused",
        "loads_to_end",
        "producers",
        "received_offset",
        "wait_s",
        "was_silent",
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
        self.has_producers = True
        """False from `end_input` on."""
        self.received_offset = 0
        """The offset after the last message that was received."""
        self.end_offset = -1
        """Where the client last reported the end; that counts the markers of transactions."""
        self.ends = EndOffsets()
        self.producers = Producers()
        self.wait_s = TIMING.wait_s
        self.was_silent = False
        """As of the task's last commit."""
        self.given_silence: bool | None = None
        """Stands for the clock's verdict, in a rebuild and at the end of the input."""
        self._limit: int | None = None
        self._has_aborts = False
        """Whether an aborted transaction has followed the last message."""
        self.clear()

    def clear(self) -> None:
        """Forget the buffered messages, which will be fetched again."""
        self.is_at_end = False
        """Whether the client has reported the end since the last message."""
        self.buffered_count = 0
        self.end_offset = -1

    # What follows

    @property
    def is_fetched(self) -> bool:
        """Whether the client is fetching it. If not, no watermarks arrive, and its end offset is old."""
        return not (self.is_paused or self.is_cut_off)

    @property
    def has_more(self) -> bool:
        """Whether there may be messages to fetch."""
        return self.is_cut_off or not self.is_at_end

    @property
    def is_behind(self) -> bool:
        """Whether the partition is known to have records that are not received yet."""
        return self.ends.last_offset > self.fetched_offset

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
    def is_silent(self) -> bool:
        """Whether time need not wait for it: all is processed, and no producer was heard for `wait_s`."""
        if self.buffered_count or self.awaits_producers:
            return False
        if self.given_silence is not None:
            return self.given_silence
        if not self.ends:
            return self.was_silent
        if not self.is_behind:
            return self.producers.silence_s(self.ends) >= self.wait_s
        # A producer that aborts all its transactions may always have one open.
        if not (self._has_aborts and self.is_at_end and self.wait_s):
            return False
        return self.producers.silence_s(self.ends, until_s=self.complete_s) >= self.wait_s

    @property
    def awaits_own_steps(self) -> bool:
        """Whether it would be silent if the app's steps that write it were known to be idle."""
        if not self.ends or self.given_silence is not None:
            return False
        quiet_s = self.producers.silence_s(self.ends, counts_own_steps=False)
        return self.producers.silence_s(self.ends) < self.wait_s <= quiet_s

    def end_input(self) -> None:
        """Let the partition be silent once it is read to its end, as no producer is left."""
        self.wait_s = 0.0
        self.has_producers = False
        self.awaits_producers = False
        self.producers.own_steps_s = inf
        self.producers.writable_s = -inf

    @property
    def fetched_offset(self) -> int:
        """The offset below which all was received, the markers of transactions included."""
        return max(self.received_offset, self.end_offset)

    @property
    def complete_s(self) -> float:
        """The latest moment up to which all records of the partition have been received."""
        return self.ends.complete_s(self.fetched_offset)

    def behind_s(self, now_s: float) -> float:
        """For how long a record may have been missing."""
        complete_s = self.complete_s
        if complete_s == -inf:
            complete_s = min(now_s, self.ends.written_s(self.fetched_offset))
        return now_s - complete_s

    # What the client says

    def only_new(self, messages: Sequence[Any]) -> Sequence[Any]:
        """Leave out the messages that were received before.

        Around a rebalance the client may deliver messages, and then fetch them again.
        """
        if messages[0].offset() >= self.received_offset:
            return messages
        return [message for message in messages if message.offset() >= self.received_offset]

    def note_arrival(self, next_offset: int, now_s: float) -> None:
        """Note that the messages below this offset are about to be buffered."""
        self.received_offset = next_offset
        self.was_silent = False
        self._forget_aborts()
        if self.given_silence:
            self.given_silence = False
        if next_offset > self.ends.last_offset:
            self.ends.note(next_offset, now_s)

    def note_end(self, end_offset: int) -> bool:
        """Note that the client has reported the partition's end.

        Returns False if a transaction hides some of a table's first rows.
        """
        self.end_offset = end_offset
        self._note_aborts()
        if self.is_loading and self.is_behind and self.complete_s == -inf:
            return False
        self.is_at_end = True
        self.is_loading = self.is_loading and (self.buffered_count > 0 or not self.loads_to_end)
        return True

    def note_more(self) -> None:
        """Note that there are more messages after all.

        A table's initial load does not wait for them.
        """
        if not self.is_loading:
            self.is_at_end = False

    def sample(
        self, high_watermark: int, now_s: float, confirmed_s: float, limit: int | None = None
    ) -> None:
        """Note the high watermark that the leader had at `confirmed_s`.

        `limit`: records from this offset on do not count, for as long as it stays the same.
        """
        if limit != self._limit:
            self.ends = EndOffsets()
            self._limit = limit
            self.was_silent = False
            self.ends.note(self.received_offset, now_s)
            self._forget_aborts()
        if limit is not None:
            high_watermark = max(self.received_offset, min(high_watermark, limit))
        stays_silent = self.was_silent and not self.ends and high_watermark <= self.fetched_offset
        if self.ends and high_watermark > self.ends.last_offset and self.is_silent:
            self.producers.quiet_s = self.producers.heard_s(self.ends)  # Only a message ends it.
        self.ends.note(high_watermark, -inf if stays_silent else now_s, confirmed_s)
        self._note_aborts()

    def _note_aborts(self) -> None:
        """If the first aborted transaction has ended, let later ones keep the silence going.

        A committed one leaves one offset without a message, its marker. An aborted one leaves more.
        """
        if self._has_aborts or not self.received_offset + 1 < self.end_offset:
            return
        if self.end_offset <= self.ends.last_offset:
            self._has_aborts = True
            if self.producers.quiet_s is None:
                self.producers.quiet_s = self.ends.written_s(self.end_offset - 1)

    def _forget_aborts(self) -> None:
        self._has_aborts = False
        self.producers.quiet_s = None

    # What the buffer says

    def note_buffered(self, count: int) -> None:
        """Note that messages were added to the buffer, which now has `count`."""
        self.buffered_count = count
        self.is_at_end = False


class AllInputs(dict[str, InputProgress]):
    """The progress of each input partition of one task, by topic."""

    @property
    def is_idle(self) -> bool:
        """Whether all available input has been processed."""
        return all(progress.is_idle for progress in self.values())

    @property
    def is_drained(self) -> bool:
        """Like `is_idle`, but there may be records that the client cannot deliver yet."""
        return all(progress.is_drained for progress in self.values())

    @property
    def awaits_producers(self) -> bool:
        """Whether the task must not count as idle, because a leader has failed."""
        return any(progress.awaits_producers for progress in self.values())

    def unfinished(self) -> list[str]:
        """The topics that have, or may have, unprocessed messages."""
        return [topic for topic, progress in self.items() if not progress.is_idle]
