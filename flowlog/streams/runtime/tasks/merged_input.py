"""Orders the messages of a repartition topic by timestamp.

Many tasks write such a topic, and on a backlog one can be hours ahead of another. So a message is
held until the writers' marks show that nothing earlier is in flight. Each writer's messages keep
their order. The processed messages are then no longer a prefix of the log, so a commit also records
a processed offset per writer.

Writers that keep up make no promise about time. Their records can still overtake each other,
because workers commit at different moments; see `ReorderDelay`. If such a writer falls silent, it
counts as behind, so that the task's other topics do not run ahead of it either.
"""

from __future__ import annotations

import struct
from base64 import b64decode, b64encode
from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Sequence
from math import inf
from typing import Any, Final

from flowlog.streams.topology.progress import EVERYTHING, UNKNOWN_WRITER, Progress, take_signature
from flowlog.streams.topology.stream_time import AT_END, IDLE, NEAR_END, RECENT_S, read_mark

from .inputs import MANY_MESSAGES, InputTopic

HELD_MAX: Final = 200_000
"""The most messages held for slow writers; beyond this, the earliest is released anyway."""
PATIENCE_S: Final = 30.0
"""How long to wait for a silent writer."""

STALL_S: Final = 0.5
"""A writer that keeps up sends marks more often than this, unless it is in a slow step or dead."""

DELAY_COMMITS: Final = 2
HOP_COMMITS: Final = 6
"""How many commit intervals a live record may take to pass a task: waking, reordering, committing."""
NEAR_END_S: Final = 2 * RECENT_S
DELAYED_MAX: Final = MANY_MESSAGES * 2 // 5
"""The most messages that a `ReorderDelay` holds: few enough that fetching resumes."""

_MARK: Final = -1
_DONE: Final = struct.Struct(">HI")

_Row = tuple[int, int, int, Any]
"""The time that a message is sorted by, its offset, its writer, and the message."""


class ReorderDelay:
    """Holds live messages until those that were produced before them have arrived too.

    They wait for `DELAY_COMMITS` commit intervals, and for a newer mark from every writer that is
    not idle. If such a writer is silent, its worker has died and its input waits for the takeover.

    A writer that is `NEAR_END` may still send earlier records. Later ones wait until it has passed
    their time, but only for `NEAR_END_S`: the times in its partition may be behind for good.
    """

    def __init__(self, busy_writers: Iterable[int] = (), extra_hops: int = 0) -> None:
        """Start with nothing buffered.

        Args:
            busy_writers: as of the task's last commit; they may be moving to another worker too.
            extra_hops: other records reach the task through so many more repartition topics.
        """
        self._commits = DELAY_COMMITS + extra_hops * HOP_COMMITS
        self._waited_ms = -1
        """Messages up to this time have waited for the commit intervals and the marks."""
        self._passed_ms: dict[int, int] = {}
        """For each writer that is `NEAR_END`, the time up to which it need not be waited for."""
        self._recent: deque[tuple[float, int]] = deque()
        """The clock and the latest buffered time, at the ticks of the last `NEAR_END_S`."""
        self._old_ms = -1
        """The latest time that was buffered before those ticks."""
        self._mark_offsets = dict.fromkeys(busy_writers, -1)
        """The last mark of each writer that keeps up and is not idle."""
        self._waiting: deque[tuple[float, int, int]] = deque()
        """At each tick: the clock, the offset of the last record and the latest buffered time."""

    @property
    def until_ms(self) -> int:
        """Messages up to this time have waited long enough."""
        return min([self._waited_ms, *self._passed_ms.values()])

    def note_mark(self, writer: int, state: int, *, offset: int, processed_ms: int) -> None:
        """A mark has arrived."""
        self._forget(writer)
        if state in (AT_END, NEAR_END):
            self._mark_offsets[writer] = offset
        if state == NEAR_END:
            self._passed_ms[writer] = max(processed_ms, self._old_ms)

    def tick(self, now_s: float, *, last_offset: int, latest_ms: int) -> list[int]:
        """Called once per commit interval; returns the writers that are no longer waited for."""
        self._waiting.append((now_s, last_offset, latest_ms))
        self._recent.append((now_s, latest_ms))
        while self._recent[0][0] <= now_s - NEAR_END_S:
            _, self._old_ms = self._recent.popleft()
        timed_out: list[int] = []
        while len(self._waiting) > self._commits:
            since_s, offset, time_ms = self._waiting[0]
            silent = [writer for writer, at in self._mark_offsets.items() if at < offset]
            if silent and now_s - since_s < PATIENCE_S:
                break
            for writer in silent:
                self._forget(writer)
            timed_out += silent
            self._waiting.popleft()
            self._waited_ms = time_ms
        return timed_out

    def note_pause(self) -> None:
        """No marks can arrive now: the wait for them begins again afterwards."""
        self._waiting.clear()

    def forget_writers(self) -> None:
        """Expect no further marks: the writers have been asked to stop."""
        self._mark_offsets.clear()
        self._passed_ms.clear()

    def _forget(self, writer: int) -> None:
        self._mark_offsets.pop(writer, None)
        self._passed_ms.pop(writer, None)


class MergedInput(InputTopic):
    """One partition of a repartition topic that a task reads in timestamp order."""

    __slots__ = (
        "_done",
        "_end_offset",
        "_heard",
        "_last",
        "_next_offset",
        "_rows",
        "_stalled",
        "_stuck_at",
        "_stuck_since_s",
        "_tick_s",
        "delay",
        "has_overflowed",
        "progress",
        "worked",
    )

    is_sorted = True

    def __init__(
        self,
        name: str,
        worked: Progress,
        *,
        is_table: bool,
        writer_count: int,
        offset: int,
        done: str,
    ) -> None:
        """Resume from a commit.

        Args:
            worked: the progress according to the marks that the task has processed.
            offset: at or before the first unprocessed offset.
            done: the result of `pack_done`.
        """
        super().__init__(name, lambda message: 0, is_table=is_table)
        self.worked = worked
        self.progress = Progress(writer_count, worked.absent)
        """The progress according to all marks received."""
        self.progress.restore(worked.pack())
        self._rows: list[_Row] = []
        """Sorted; those before `_at` are taken."""
        self._last: dict[int, _Row] = {}
        """Each writer's last record."""
        self._end_offset = offset
        self._next_offset: int | None = offset
        """None if it must be recomputed."""
        self._done = {w: offset + ahead for w, ahead in _DONE.iter_unpack(b64decode(done))}
        """By writer, the first offset that may be unprocessed."""
        self.delay: ReorderDelay | None = None
        self.has_overflowed = False
        """Whether more than `HELD_MAX` messages were waiting for slow writers at some time."""
        self._tick_s = -inf
        self._heard: dict[int, tuple[float, int]] = {}
        """For each writer that keeps up: the clock at its last mark, and that mark's timestamp."""
        self._stalled: set[int] = set()
        """The writers that kept up, and count as behind because they are silent."""
        self._stuck_at = 0
        self._stuck_since_s: float | None = None

    def __len__(self) -> int:
        return len(self._rows) - self._at

    # Messages

    def add(self, messages: Sequence[Any]) -> None:
        del self._rows[: self._at]
        self._at = 0
        self.is_at_end = False
        rows: list[_Row] = []
        last, done, first_offset = self._last, self._done, messages[0].offset()
        for message in messages:
            offset = message.offset()
            if message.key() is None:
                rows.append((self._note_mark(message), offset, _MARK, message))
                continue
            writer, time_ms = take_signature(message), message.timestamp()[1]
            if offset < done.get(writer, 0):
                continue
            before = last.get(writer)
            if before and time_ms < before[0] and (before[1] >= first_offset or self._has(before)):
                time_ms = before[0]
            row = last[writer] = time_ms, offset, writer, message
            rows.append(row)
        self._end_offset = messages[-1].offset() + 1
        self._next_offset = None
        if rows:
            self._insert(rows)

    def _note_mark(self, message: Any) -> int:
        """Apply a mark, and return a time that sorts it after its writer's records."""
        self.progress.note(message)
        writer, time_ms, state = read_mark(message.value())
        if writer in self.progress.absent:
            state = IDLE
        processed_ms = message.timestamp()[1]
        self._stalled.discard(writer)
        self._heard.pop(writer, None)
        if state in (AT_END, NEAR_END):
            self._heard[writer] = self._tick_s, processed_ms
        if self.delay is not None:
            self.delay.note_mark(writer, state, offset=message.offset(), processed_ms=processed_ms)
        last = self._last.get(writer) or self._last.get(UNKNOWN_WRITER)  # A sole one does not sign.
        return int(max(time_ms, last[0] if last else -1))

    def _has(self, row: _Row) -> bool:
        at = bisect_left(self._rows, row[:2])
        return at < len(self._rows) and self._rows[at] is row

    def _insert(self, rows: list[_Row]) -> None:
        """Merge rows into the buffer, sorting only the part that they overlap."""
        rows.sort()
        overlap = slice(bisect_left(self._rows, rows[0]), bisect_left(self._rows, rows[-1]))
        self._rows[overlap] = sorted(self._rows[overlap] + rows)
        if len(self) > HELD_MAX and self._rows[-HELD_MAX][0] > self.progress.time_ms:
            self.has_overflowed = True

    def clear(self) -> None:
        self._end_offset = self.next_offset
        super().clear()
        self._rows = []
        self._last.clear()
        self._heard.clear()
        self._stalled.clear()
        self.progress.restore(self.worked.pack())

    @property
    def head_ms(self) -> int:
        return self._rows[self._at][0]

    @property
    def last_ms(self) -> int:
        return self._rows[self._at - 1][0]

    @property
    def until_ms(self) -> int:
        return EVERYTHING if len(self) > HELD_MAX else self.progress.time_ms

    @property
    def ready_count(self) -> int:
        return bisect_left(self._rows, (self.until_ms + 1,), self._at) - self._at

    @property
    def undelayed_count(self) -> int:
        if self.delay is None:
            return len(self)
        end = bisect_left(self._rows, (self.delay.until_ms + 1,), self._at)
        while end < len(self._rows) and self._rows[end][2] == _MARK:
            end += 1
        return max(end - self._at, len(self) - DELAYED_MAX)

    def tick(self, now_s: float) -> list[int]:
        """Note the writers that have stalled; then as `ReorderDelay.tick`."""
        self._tick_s = now_s
        for writer, (heard_s, processed_ms) in list(self._heard.items()):
            if now_s - heard_s > STALL_S:
                del self._heard[writer]
                self._stalled.add(writer)
                self.progress.assume(writer, processed_ms)
        if self.delay is None:
            return []
        if not self.is_fetched:
            self.delay.note_pause()
        last_offset = max((row[1] for row in self._last.values()), default=-1)
        latest_ms = self._rows[-1][0] if self else -1
        timed_out = self.delay.tick(now_s, last_offset=last_offset, latest_ms=latest_ms)
        for writer in timed_out:
            self.progress.forget(writer)
        return timed_out

    @property
    def has_stalled_writer(self) -> bool:
        """Whether a writer that kept up is silent."""
        return bool(self._stalled)

    def forget_writers(self) -> None:
        """Expect no further marks: the writers have been asked to stop."""
        self._heard.clear()
        while self._stalled:
            self.progress.forget(self._stalled.pop())
        if self.delay is not None:
            self.delay.forget_writers()

    def take(self, limit: int) -> Sequence[Any]:
        return self._take_to(self._at + limit)

    def take_until(self, end_ms: int, limit: int) -> Sequence[Any]:
        end = bisect_left(self._rows, (end_ms,), self._at)
        return self._take_to(min(max(end, self._at + 1), self._at + limit))

    def _take_to(self, end: int) -> Sequence[Any]:
        rows = self._rows[self._at : end]
        self._at += len(rows)
        self._note_taken(len(rows))
        self._next_offset = None
        for writer, offset in {row[2]: row[1] for row in rows}.items():
            self._done[writer] = offset + 1
        return [message for _, _, _, message in rows]

    # Commits

    @property
    def next_offset(self) -> int:
        """The offset below which all messages are processed."""
        if self._next_offset is None:
            waiting = (offset for _, offset, _, _ in self._rows[self._at :])
            self._next_offset = min(waiting, default=self._end_offset)
        return self._next_offset

    def pack_done(self) -> str:
        """Encode the processed offsets of the writers that are ahead of `next_offset`."""
        offset = self.next_offset
        ahead = [(w, end - offset) for w, end in self._done.items() if end > offset and w != _MARK]
        return b64encode(b"".join(_DONE.pack(*one) for one in ahead)).decode()

    # Silent writers

    def note_held(self, now_s: float, *, is_held: bool) -> list[int]:
        """Called periodically; `is_held`: the task is blocked waiting for marks.

        Returns the writers that timed out and are no longer waited for.
        """
        is_held = is_held and self.is_fetched
        if (
            not is_held
            or self._stuck_since_s is None
            or self._stuck_at != self.progress.slowest_mark_count
        ):
            self._stuck_at = self.progress.slowest_mark_count
            self._stuck_since_s = now_s if is_held else None
            return []
        if now_s - self._stuck_since_s < PATIENCE_S:
            return []
        self._stuck_since_s = now_s
        missing = self.progress.last_writers()
        for writer in missing:
            self.progress.forget(writer)
            self.worked.forget(writer)
        return missing
