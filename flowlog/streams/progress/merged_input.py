"""The input buffer that sorts a repartition topic's messages by timestamp.

It relies on the watermarks in which each upstream task reports its event time.

Many tasks write such a topic, and on a backlog one can be hours ahead of another. So a message is
held until each writer has either passed its time, as the watermarks show, or has committed all input that
was written before it, as `WriterCommits` show. Each writer's messages keep their order. The processed
messages are then not a prefix of the log, so a commit also records a processed offset per writer.
"""

from __future__ import annotations

import struct
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Sequence
from math import ceil
from typing import Any, Final

from flowlog.records.native import codec

from .inputs import InputTopic
from .sorted_rows import (
    SORTED_MESSAGE,
    SORTED_OFFSET,
    SORTED_PLACE_END,
    SORTED_TIME,
    Row,
    SortedRows,
)
from .watermarks import CARRIED, EVERYTHING, UNKNOWN_WRITER, is_signed, signature, take_signature
from .writer_commits import WriterCommits
from .writers import Writers

HELD_MAX: Final = 200_000
"""The most messages held for slow writers; beyond this, the earliest is released anyway."""

_WATERMARK: Final = -1
_DONE: Final = struct.Struct(">HI")


def unpack_done(done: str, offset: int) -> dict[int, int]:
    """From `pack_done` and the offset of its commit, each writer's first unprocessed offset."""
    return {writer: offset + ahead for writer, ahead in _DONE.iter_unpack(b64decode(done))}


class MergedInput(InputTopic):
    """The input buffer for one partition of a repartition topic that a task reads in timestamp order."""

    __slots__ = (
        "_arrival_s",
        "_arrivals",
        "_carried",
        "_carried_ms",
        "_done",
        "_end_offset",
        "_has_independent_writers",
        "_last",
        "_next_offset",
        "_rows",
        "_taken_ms",
        "awaited_writers",
        "commits",
        "has_overflowed",
        "received",
    )

    is_sorted = True
    adjusts_times = False
    """Whether it overrides `_sort_time`."""

    def __init__(
        self,
        name: str,
        writers: Writers,
        commits: WriterCommits,
        *,
        arrival_s: float,
        is_table: bool,
        offset: int,
        done: str,
        has_independent_writers: bool = False,
    ) -> None:
        """Resume from a commit.

        Args:
            writers: as of that commit.
            arrival_s: see `Timing`.
            offset: at or before the first unprocessed offset.
            done: the result of `pack_done`.
            has_independent_writers: see `ReadTopic`. The order against other topics is still kept.
        """
        super().__init__(name, lambda message: 0, is_table=is_table)
        self.received = Writers(writers.count, writers.absent)
        """According to the watermarks that were received, before they are processed."""
        self.commits = commits
        self.awaited_writers = 0
        """A bit for each writer that the last `until_ms` found in flight."""
        self.has_overflowed = False
        """Set when the buffer was too full to hold messages for slow writers."""
        self._arrival_s = arrival_s
        self._has_independent_writers = has_independent_writers
        self._arrivals: deque[tuple[float, tuple[Any, int]]] = deque()
        """Times, each with the place of the last row that comes from input written by then."""
        self._rows = self._new_rows()
        self._taken_ms = -1
        self._last: dict[int, Row] = {}
        """Each writer's last record."""
        self._end_offset = offset
        self._next_offset: int | None = offset
        """None if it must be recomputed."""
        self._done = unpack_done(done, offset)
        """By writer, the first offset that may be unprocessed."""
        self._carried: dict[bytes, float] = {}
        """By key, the sort time of its last `CARRIED` record. Later records of the key have other
        writers, and must not overtake it."""
        self._carried_ms = -1.0

    def __len__(self) -> int:
        return len(self._rows)

    def _new_rows(self) -> SortedRows:
        return codec.SortedRows() if codec and not self.adjusts_times else SortedRows()

    # Messages

    def _append(self, messages: Sequence[Any]) -> None:
        rows = self._rows
        old_count = len(self)
        last = self._last
        done = self._done
        first_offset = messages[0].offset()
        is_native = codec and type(messages[0]) is codec.Message and not self.adjusts_times
        is_unsigned = is_native and not any(map(is_signed, messages))  # It has a sole writer.
        if not self._rows or self._rows[0][SORTED_TIME] > self._carried_ms:
            self._carried.clear()
        index = 0
        carried = self._carried
        adjusts_times = self.adjusts_times
        while index < len(messages):
            message = messages[index]
            offset = message.offset()
            index += 1
            if message.key() is None:
                rows.add(self._note_watermark(message), offset, _WATERMARK, message)
                continue
            writer = take_signature(message)
            time_ms = message.timestamp()[1]
            if offset < done.get(writer, 0):
                continue
            if adjusts_times:
                time_ms = self._sort_time(message, time_ms)
            before = last.get(writer)
            if (
                before
                and time_ms < before[SORTED_TIME]
                and (before[SORTED_OFFSET] >= first_offset or self._has(before))
            ):
                time_ms = before[SORTED_TIME]
            if CARRIED <= writer < UNKNOWN_WRITER:
                carried[message.key()] = max(time_ms, carried.get(message.key(), -1))
                self._carried_ms = max(self._carried_ms, time_ms)
            elif carried:
                time_ms = max(time_ms, carried.get(message.key(), -1))
            last[writer] = row = time_ms, offset, writer, message
            rows.add(*row)
            if is_native and (is_unsigned or writer != UNKNOWN_WRITER) and not carried:
                index = rows.add_run(messages, index, b"" if is_unsigned else signature(writer))
                last[writer] = rows[-1]
        self._end_offset = messages[-1].offset() + 1
        self._next_offset = None
        if len(rows) > old_count:
            self.sizes.add_sorted(rows, old_count, messages)
            rows.merge()
            self._note_arrival()

    def _note_arrival(self) -> None:
        written_s = min(self.progress.ends.written_s(self._end_offset - 1), self.commits.written_s)
        if self._arrivals and written_s <= self._arrivals[-1][0]:
            written_s = self._arrivals.pop()[0]
        self._arrivals.append((written_s, self._rows[-1][:SORTED_PLACE_END]))

    def _sort_time(self, message: Any, time_ms: int) -> float:
        """The time by which a message is sorted.

        A fraction of a millisecond may order the records that have the same time.
        """
        return time_ms

    def _note_watermark(self, message: Any) -> Any:
        """Apply a watermark, and return a time that sorts it after its writers' records."""
        writers, _, time_ms, _ = self.received.note(message)
        for writer, row in self._last.items():
            if row[SORTED_TIME] > time_ms and (writers >> writer & 1 or writer == UNKNOWN_WRITER):
                time_ms = row[SORTED_TIME]  # A sole writer does not sign.
        return time_ms

    def _has(self, row: Row) -> bool:
        index = self._rows.count_before(*row[:SORTED_PLACE_END])
        return index < len(self) and self._rows[index][SORTED_MESSAGE] is row[SORTED_MESSAGE]

    def weigh(self, messages: Sequence[Any]) -> None:
        self.rescale()

    def _head_place(self) -> tuple[int, ...]:
        return self._rows[0][:SORTED_PLACE_END]

    @property
    def _held_max(self) -> int:
        return ceil(HELD_MAX * self.scale)

    def clear(self) -> None:
        self._end_offset = self.next_offset
        super().clear()
        self._rows = self._new_rows()
        self._last.clear()
        self._arrivals.clear()
        self.received = Writers(self.received.count, self.received.absent)

    @property
    def head_ms(self) -> int:
        return int(self._rows[0][SORTED_TIME])

    @property
    def last_ms(self) -> int:
        return self._taken_ms

    def written_times(self) -> Sequence[float]:
        last_s = self._arrivals[-1][0]
        head_s = self._arrivals[0][0]
        return (last_s,) if head_s == last_s else (last_s, head_s)

    def count_written_by(self, time_s: float) -> int:
        """How many of the next messages had been written by this time.

        Later messages with earlier times count too: they are not kept waiting.
        """
        if time_s >= self._arrivals[-1][0]:
            return len(self)
        time_ms, offset = self._arrivals[0][1]
        return self._rows.count_before(time_ms, offset + 1)

    @property
    def taken_s(self) -> float:
        return self.progress.ends.complete_s(
            self.next_offset if self else self.progress.fetched_offset
        )

    def has_taken(self, written_s: float) -> bool:
        return self.commits.complete_s(self.taken_s) >= written_s

    def until_ms(self, written_s: float) -> int:
        return EVERYTHING if len(self) > self._held_max else self._sent_until_ms(written_s)

    def own_end_ms(self, written_s: float) -> int:
        return EVERYTHING if self._has_independent_writers else self.until_ms(written_s) + 1

    def _sent_until_ms(self, written_s: float) -> int:
        self.awaited_writers, unknown, next_ms = self.commits.in_flight(
            self.progress.complete_s, written_s
        )
        until_ms = self.received.processed_ms(self.awaited_writers)
        if until_ms < next_ms and unknown != self.awaited_writers:
            return min(next_ms, self.received.processed_ms(unknown))
        return until_ms

    @property
    def ready_count(self) -> int:
        count = 0
        for written_s, (time_ms, offset) in self._arrivals:
            until_ms = self._sent_until_ms(written_s + self._arrival_s)
            if until_ms < time_ms:
                return max(count, self._rows.count_before(until_ms + 1))
            count = self._rows.count_before(time_ms, offset + 1)
        return count

    def writers_ahead(self) -> int:
        """A bit for each writer that is further than the slowest one that the next message waits for."""
        self._sent_until_ms(self._arrivals[0][0] + self._arrival_s)
        until_ms = self.received.processed_ms(self.awaited_writers)
        return sum(row.members for row in self.received.rows if row.processed_ms > until_ms)

    def take_until(self, end_ms: int, limit: int) -> Sequence[Any]:
        return self.take(min(max(self._rows.count_before(end_ms), 1), limit))

    def take(self, limit: int) -> Sequence[Any]:
        rows = self._rows
        count = min(limit, len(rows))
        if (excess := len(rows) - self._held_max) > 0:  # No more than that goes out of order.
            ready_count = self.ready_count
            self.has_overflowed |= ready_count < excess
            count = min(count, max(ready_count, excess))
        self._check_order(count)
        if count:
            self._taken_ms = int(rows[count - 1][SORTED_TIME])
        messages, last_offsets = rows.take(count)
        self.progress.buffered_count -= count
        while self._arrivals and not (rows and rows[0][:SORTED_PLACE_END] <= self._arrivals[0][1]):
            self._arrivals.popleft()
        self._next_offset = None
        for writer, offset in last_offsets.items():
            self._done[writer] = offset + 1
        return messages

    def _check_order(self, count: int) -> None:
        """Let a subclass refuse the next `count` rows, which then stay unprocessed."""

    # Commits

    @property
    def next_offset(self) -> int:
        """The offset below which all messages are processed."""
        if self._next_offset is None:
            self._next_offset = self._rows.lowest_offset() if self else self._end_offset
        return self._next_offset

    def pack_done(self) -> str:
        """Encode the processed offsets of the writers that are ahead of `next_offset`."""
        offset = self.next_offset
        ahead = [
            (writer, end - offset)
            for writer, end in self._done.items()
            if end > offset and writer != _WATERMARK
        ]
        return b64encode(b"".join(_DONE.pack(*pair) for pair in ahead)).decode()
