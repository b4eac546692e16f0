"""Tracks the event time of each upstream task that writes one partition of a repartition topic.

They report it in watermarks.

On a backlog one writer may be hours behind another. A sorted topic has two `Writers`: the watermarks that
were received decide the order of its records, and the watermarks that were processed decide stream time.

    state      stream time
    ---------  ------------------------------------------------------------------
    BUSY       waits for the writer's time
    HOLDING    the same
    FILTERING  waits for the time of the writer's input; otherwise as for IDLE
    IDLE       passes the writer, as far as `WriterCommits` show that it is still idle

A *joint watermark* is one watermark that stands for several writers.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator
from functools import lru_cache
from typing import Any, Final

from msgspec import Struct, structs

from .watermarks import (
    BUSY,
    EVERYTHING,
    FILTERING,
    HOLDING,
    IDLE,
    Watermark,
    numbers_in,
    watermark_in,
)

WRITERS_MAX: Final = 2_000
"""As many writers as fit into the metadata of an offset commit, a byte each."""
SORTED_WRITERS_MAX: Final = 200
"""The most writers whose records can be sorted; a commit needs more room for each."""

_IDLE_CODE: Final = 255
_UNKNOWN_CODE: Final = 254
_HOLDING_CODE: Final = 128


class Writer(Struct, eq=False, gc=False):
    """The event time and state of one upstream task, or of several for which they are the same.

    members: a bit for each.
    time_ms: its greatest stream time; at least that after a joint watermark.
    processed_ms: the time up to which it has processed its input.
    noted_offset: that of the last watermark that was applied.
    watermark_ms: the time in that watermark. After a restart, `time_ms` is at least the reader's stream
        time.
    """

    members: int
    state: int = BUSY
    time_ms: int = -1
    processed_ms: int = -1
    noted_offset: int = -1
    watermark_ms: int = -1

    @property
    def limit_ms(self) -> int:
        """How far stream time may go, as far as this writer is concerned."""
        if self.state == FILTERING:
            return max(self.time_ms, self.processed_ms)
        return EVERYTHING if self.state == IDLE else self.time_ms


class Writers:
    """The event times of the tasks that write a repartition topic, by their numbers in the watermarks.

    Those that share a joint watermark share a row.
    """

    def __init__(self, count: int, absent: Collection[int] = ()) -> None:
        """`absent`: numbers that no task has now. They are idle, whatever their last watermarks say."""
        self.count = count
        self.absent = absent
        self.latest_ms = -1
        """The stream time of the writer that is furthest ahead."""
        self._absent = sum(1 << number for number in absent if number < count)
        rows = Writer((1 << count) - 1 & ~self._absent), Writer(self._absent, IDLE)
        self.rows = [row for row in rows if row.members]
        self._sum_up()

    def _sum_up(self) -> None:
        limit_ms = passed_ms = EVERYTHING
        passed = 0
        has_holding = has_busy = has_filtering = False
        for row in self.rows:
            if row.state in (IDLE, FILTERING) and row.members & ~self._absent:
                passed |= row.members
                passed_ms = min(passed_ms, row.time_ms)
            if row.state == IDLE:
                continue
            if row.state == FILTERING:
                has_filtering = True
            elif row.state == HOLDING:
                has_holding = True
            else:
                has_busy = True
            limit_ms = min(limit_ms, row.limit_ms)
        self.limit_ms = limit_ms
        """The least of the writers' limits."""
        self.passed = passed & ~self._absent
        """A bit for each writer whose own time is not waited for."""
        self.passed_ms = passed_ms
        """The least of their own times."""
        self.has_holding = has_holding
        self.has_busy = has_busy
        self.has_input = has_busy or has_filtering
        """Whether the input of some writer is not silent."""

    def processed_ms(self, members: int) -> int:
        """The time up to which all of these writers have processed their input."""
        if not members:
            return EVERYTHING
        return min([row.processed_ms for row in self.rows if row.members & members], default=-1)

    def times(self) -> Iterator[tuple[int, bool]]:
        """The time of each row of writers, and whether they are silent."""
        for row in self.rows:
            if row.state == FILTERING:
                yield max(row.watermark_ms, row.processed_ms), False
            elif row.members & ~self._absent:
                yield row.watermark_ms, row.state == IDLE

    def slowest(self) -> int | None:
        """The number of a writer that has the least limit; None if all are idle."""
        rows = [row.members for row in self.rows if row.limit_ms == self.limit_ms < EVERYTHING]
        return min((next(numbers_in(members)) for members in rows), default=None)

    def is_holding(self, number: int) -> bool:
        """Whether this writer is idle, and holds results back."""
        return any(row.members >> number & 1 and row.state == HOLDING for row in self.rows)

    def _split(self, members: int) -> list[Writer]:
        """Return the rows of these writers, after moving all other writers out of them."""
        if members >> self.count:  # The writers' topics have grown since this worker started.
            self.rows.append(Writer((1 << members.bit_length()) - (1 << self.count)))
            self.count = members.bit_length()
        selected = []
        split_off = []
        for row in self.rows:
            if common := row.members & members:
                if common != row.members:
                    split_off.append(structs.replace(row, members=row.members ^ common))
                    row.members = common
                selected.append(row)
        self.rows += split_off
        return selected

    def note(self, message: Any) -> Watermark:
        """Apply a watermark, and return it.

        A sorted topic's watermarks come by time, so a writer's next watermark may have overtaken a
        joint one.
        """
        watermark = watermark_in(message)
        offset = message.offset()
        processed_ms = message.timestamp()[1]
        self.latest_ms = max(self.latest_ms, watermark.latest_ms)
        shared_row: Writer | None = None
        for row in self._split(watermark.writers):
            if offset < row.noted_offset or row.members & self._absent:
                continue
            if row.time_ms <= watermark.time_ms:
                if shared_row is not None:
                    shared_row.members |= row.members
                    self.rows.remove(row)
                    continue
                shared_row = row
                row.time_ms = watermark.time_ms
            row.state = watermark.state
            row.processed_ms = processed_ms
            row.noted_offset = offset
            row.watermark_ms = watermark.time_ms
        self._sum_up()
        return watermark

    # Commits

    def pack_times(self, base_ms: int) -> bytes:
        """A byte for each writer: its time as `base_ms` plus the power of two below the rest."""
        packed = sum([_time_code(row, base_ms) * _ones(row.members) for row in self.rows])
        return packed.to_bytes(self.count, "little")

    def restore_times(self, packed: bytes, base_ms: int) -> None:
        """Restore what `pack_times` has saved; times are rounded down, but not below `base_ms`."""
        by_code = defaultdict[int, int](int)
        for number, code in enumerate(packed[: self.count]):
            by_code[code] |= 1 << number
        by_code.pop(_UNKNOWN_CODE, None)
        for code, members in by_code.items():
            for row in self._split(members & ~self._absent):
                is_holding, bits = divmod(code, _HOLDING_CODE)
                if code == _IDLE_CODE:
                    row.state = IDLE
                else:
                    row.state = HOLDING if is_holding else BUSY
                    row.time_ms = base_ms + (1 << bits - 1 if bits else 0)
                    self.latest_ms = max(self.latest_ms, row.time_ms)
        self._sum_up()

    def restore_idle(self) -> None:
        """Make all writers idle, for a commit that has no times but says that its task was idle."""
        self.restore_times(bytes([_IDLE_CODE]) * self.count, -1)


@lru_cache(maxsize=256)
def _ones(members: int) -> int:
    """A byte for each writer, which is 1 for these."""
    return sum(1 << 8 * number for number in numbers_in(members))


def _time_code(row: Writer, base_ms: int) -> int:
    """The byte that stands for a writer in a commit.

    A writer that is `FILTERING` is stored as busy. Its next watermark corrects that.
    """
    if row.state == IDLE:
        return _IDLE_CODE
    bits = max(0, row.time_ms - base_ms).bit_length()
    if row.state == HOLDING:
        return _HOLDING_CODE + bits
    return _UNKNOWN_CODE if row.time_ms < 0 else bits
