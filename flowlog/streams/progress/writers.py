"""How far each task is that writes one partition of a repartition topic, according to its marks.

On a backlog one writer may be hours behind another, and the reader cannot see what it has yet to
send. A topic has two `Writers`: the marks that were received decide the order of its records, and the
marks that were processed decide stream time.

    event                          stream time     records in flight are later than
    -----------------------------  --------------  --------------------------------------
    mark BEHIND                    waits for it    the mark's timestamp
    mark AT_END, NEAR_END          waits for it    EVERYTHING; but see `ReorderDelay`
    mark HOLDING                   waits for it    EVERYTHING
    mark IDLE                      passes it       EVERYTHING
    `doubt`: it has a backlog      waits for it    nothing; older marks count as BEHIND
    `catch_up_to`: unread marks    waits for all   the writer's stream time
    `wake`: its loop has input     waits for it    as before
    `note_stalls`: it fell silent  as before       the timestamp of its last mark
    `give_up`                      as before       EVERYTHING, until its next mark
    `end_doubt`                    passes it       as before

The last two follow the one timeout, `wait_for`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from math import inf
from typing import Any, Final

from .marks import AT_END, BEHIND, EVERYTHING, HOLDING, IDLE, NEAR_END, read_mark
from .timing import TIMING

WRITERS_MAX: Final = 2_000
"""As many writers as fit into the metadata of an offset commit, a byte each."""
SORTED_WRITERS_MAX: Final = 200
"""The most writers whose records can be sorted; a commit needs more room for each."""

_IDLE_CODE: Final = 255
_UNKNOWN_CODE: Final = 254
_HOLDING_CODE: Final = 128


class Activity(Enum):
    """What a writer means to stream time."""

    BUSY = auto()
    HOLDING = auto()
    IDLE = auto()


_ACTIVITIES: Final = {IDLE: Activity.IDLE, HOLDING: Activity.HOLDING}


@dataclass(slots=True)
class Writer:
    """One upstream task.

    time_ms: its greatest stream time.
    until_ms: it has sent all that is earlier.
    stale_below: its marks below this offset were written before it had a backlog.
    is_doubted: no newer one has come.
    kept_up: when its last mark came, and that mark's timestamp, if it said that the writer keeps up.
    is_stalled: it kept up, and has fallen silent.
    mark_offset: that of its last mark, if it is to send another even without input.
    passed_ms: if it is `NEAR_END`, the time up to which live records need not wait for it.
    awaited_since_s: since when the task has waited for its next mark.
    """

    activity: Activity = Activity.BUSY
    time_ms: int = -1
    until_ms: int = -1
    stale_below: int = 0
    is_doubted: bool = False
    kept_up: tuple[float, int] | None = None
    is_stalled: bool = False
    mark_offset: int | None = None
    passed_ms: int | None = None
    awaited_since_s: float = inf


class Writers:
    """One row for each writer, by its number in the marks."""

    def __init__(self, count: int, absent: Collection[int] = ()) -> None:
        """`absent`: numbers that no task has now. They are idle, whatever their last marks say."""
        self.absent = absent
        self.unread_end = 0
        """If not 0, marks below this offset are still to come, and may revoke the earlier ones."""
        self.rows = [
            Writer(Activity.IDLE, until_ms=EVERYTHING) if number in absent else Writer()
            for number in range(count)
        ]
        self._sum_up()

    def _sum_up(self) -> None:
        until_ms, slowest_ms, latest_ms, activities = EVERYTHING, None, -1, []
        for row in self._rows_as_behind() if self.unread_end else self.rows:
            if row.until_ms < until_ms:
                until_ms = row.until_ms
            if row.time_ms > latest_ms:
                latest_ms = row.time_ms
            if row.activity is not Activity.IDLE:
                activities.append(row.activity)
                if slowest_ms is None or row.time_ms < slowest_ms:
                    slowest_ms = row.time_ms
        self.until_ms = until_ms
        """Nothing earlier is on its way; `EVERYTHING` once all writers have sent all there is."""
        self.time_ms = slowest_ms
        """The stream time of the writer that is furthest behind; None if all are idle."""
        self.latest_ms = latest_ms
        """That of the writer that is furthest ahead."""
        self.has_idle = len(activities) < len(self.rows)
        self.has_holding = Activity.HOLDING in activities
        self.has_busy = Activity.BUSY in activities
        """Whether a writer will send another mark even without new input."""

    def _rows_as_behind(self) -> Iterator[Writer]:
        for number, row in enumerate(self.rows):
            until_ms = row.time_ms if row.until_ms == EVERYTHING else row.until_ms
            yield row if number in self.absent else Writer(Activity.BUSY, row.time_ms, until_ms)

    def where(self, is_wanted: Callable[[Writer], bool]) -> list[int]:
        """The numbers of some writers that exist."""
        return [n for n, row in enumerate(self.rows) if is_wanted(row) and n not in self.absent]

    def slowest(self) -> list[int]:
        """The writers that records wait for; none if all have sent everything."""
        return self.where(lambda row: row.until_ms == self.until_ms < EVERYTHING)

    # Changes

    def note(self, mark: Any, *, now_s: float = -inf, old_ms: int = -1) -> tuple[int, int]:
        """Apply a mark; return its writer and its stream time.

        `old_ms`: live records up to this time wait for no writer that is `NEAR_END`.
        """
        number, time_ms, state = read_mark(mark.value())
        offset, processed_ms, row = mark.offset(), mark.timestamp()[1], self._row(number)
        if number in self.absent:
            state = IDLE
        is_stale, keeps_up = offset < row.stale_below, state in (AT_END, NEAR_END)
        row.is_doubted = row.is_doubted and is_stale
        row.activity = Activity.BUSY if row.is_doubted else _ACTIVITIES.get(state, Activity.BUSY)
        row.time_ms = max(row.time_ms, time_ms)
        row.until_ms = processed_ms if state == BEHIND or is_stale else EVERYTHING
        row.kept_up = (now_s, processed_ms) if keeps_up else None
        row.mark_offset = offset if keeps_up else None
        row.passed_ms = max(processed_ms, old_ms) if state == NEAR_END else None
        row.is_stalled, row.awaited_since_s = False, inf
        self._sum_up()
        return number, time_ms

    def doubt(self, number: int, end_offset: int) -> None:
        """A writer has more input than its marks below this offset say."""
        row = self._row(number)
        row.stale_below, row.is_doubted = end_offset, True
        row.activity, row.until_ms = Activity.BUSY, -1
        self._sum_up()

    def catch_up_to(self, end_offset: int) -> None:
        """No writer counts as idle or at its end until `note_offset` reaches this offset."""
        self.unread_end = end_offset
        self._sum_up()

    def note_offset(self, next_offset: int) -> bool:
        """All marks below this offset are applied; return whether that ends `catch_up_to`."""
        if has_caught_up := 0 < self.unread_end <= next_offset:
            self.catch_up_to(0)
        return has_caught_up

    def wake(self, time_ms: int) -> None:
        """Wait again for the writers that have not reached this time: they get more to send."""
        for number in self.where(lambda row: row.activity is Activity.IDLE):
            if self.rows[number].time_ms < time_ms:
                self.rows[number].activity = Activity.BUSY
        self._sum_up()

    def note_stalls(self, now_s: float) -> None:
        """A writer that kept up and is silent counts as behind: it may have records waiting."""
        for row in self.rows:
            if row.kept_up is not None and now_s - row.kept_up[0] > TIMING.stall_s:
                row.until_ms, row.kept_up, row.is_stalled = row.kept_up[1], None, True
                self._sum_up()

    def expect_no_marks(self) -> None:
        """The writers have been asked to stop."""
        for row in self.rows:
            if row.is_stalled:
                row.until_ms, row.is_stalled = EVERYTHING, False
            row.kept_up = row.mark_offset = row.passed_ms = None
        self._sum_up()

    def wait_for(self, numbers: Collection[int], now_s: float) -> list[int]:
        """Called periodically with the writers that hold the task up.

        Returns those that have done so, without a mark, for `patience_s`.
        """
        for number, row in enumerate(self.rows):
            row.awaited_since_s = min(row.awaited_since_s, now_s) if number in numbers else inf
        return self.where(lambda row: now_s - row.awaited_since_s >= TIMING.patience_s)

    def give_up(self, number: int) -> None:
        """Records do not wait for a writer until its next mark."""
        row = self._row(number)
        row.until_ms, row.mark_offset, row.passed_ms = EVERYTHING, None, None
        self._sum_up()

    def end_doubt(self, number: int) -> None:
        """A doubted writer has sent nothing after all."""
        self.rows[number].activity, self.rows[number].is_doubted = Activity.IDLE, False
        self._sum_up()

    def _row(self, number: int) -> Writer:
        """The writers' topics may have grown since this worker started."""
        while number >= len(self.rows):
            self.rows.append(Writer())
        return self.rows[number]

    # Commits

    def pack_finished(self) -> str:
        """A bitmap of the writers that have sent everything; the others will send more marks."""
        bits = (1 << number for number, row in enumerate(self.rows) if row.until_ms == EVERYTHING)
        return f"{sum(bits):x}"

    def restore_finished(self, packed: str) -> None:
        """Go back to what `pack_finished` has saved."""
        bits = int(packed or "0", 16)
        for number, row in enumerate(self.rows):
            row.until_ms = EVERYTHING if bits >> number & 1 or number in self.absent else -1
            row.kept_up, row.is_stalled = None, False
        self._sum_up()

    def pack_times(self, base_ms: int) -> bytes:
        """A byte for each writer: its time as `base_ms` plus the power of two below the rest."""
        return bytes(_time_code(row, base_ms) for row in self.rows)

    def restore_times(self, packed: bytes, base_ms: int) -> None:
        """Restore what `pack_times` has saved; a time may be earlier than it was, never later."""
        for number, (row, code) in enumerate(zip(self.rows, packed, strict=False)):
            if code == _IDLE_CODE:
                row.activity = Activity.IDLE
            elif code != _UNKNOWN_CODE and number not in self.absent:
                is_holding, bits = divmod(code, _HOLDING_CODE)
                row.activity = Activity.HOLDING if is_holding else Activity.BUSY
                row.time_ms = base_ms + (1 << bits - 1 if bits else 0)
        self._sum_up()


def _time_code(row: Writer, base_ms: int) -> int:
    if row.activity is Activity.IDLE:
        return _IDLE_CODE
    bits = max(0, row.time_ms - base_ms).bit_length()
    if row.activity is Activity.HOLDING:
        return _HOLDING_CODE + bits
    return _UNKNOWN_CODE if row.time_ms < 0 else bits
