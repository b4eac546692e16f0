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

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from enum import Enum, auto
from functools import lru_cache
from math import inf
from typing import Any, Final

from msgspec import Struct, structs

from .marks import AT_END, BEHIND, EVERYTHING, HOLDING, IDLE, NEAR_END, Mark, mark_in, numbers_in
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


_BUSY: Final = Activity.BUSY  # An attribute of an enum is slow to read.
_IDLE: Final = Activity.IDLE
_ACTIVITIES: Final = {IDLE: Activity.IDLE, HOLDING: Activity.HOLDING}


class Writer(Struct, eq=False, gc=False):
    """One upstream task, or several of which the same is known.

    members: a bit for each.
    time_ms: its greatest stream time; at least that after a joint mark.
    until_ms: it has sent all that is earlier.
    stale_below: its marks below this offset were written before it had a backlog.
    is_doubted: no newer one has come.
    kept_up: when its last mark came, and that mark's timestamp, if it said that the writer keeps up.
    is_stalled: it kept up, and has fallen silent.
    mark_offset: that of its last mark, if it is to send another even without input.
    passed_ms: if it is `NEAR_END`, the time up to which live records need not wait for it.
    awaited_since_s: since when the task has waited for its next mark.
    noted_offset: that of the last mark that was applied.
    """

    members: int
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
    noted_offset: int = -1


class Writers:
    """The writers by their numbers in the marks. Those that share a joint mark share a row."""

    def __init__(self, count: int, absent: Collection[int] = ()) -> None:
        """`absent`: numbers that no task has now. They are idle, whatever their last marks say."""
        self.count = count
        self.absent = absent
        self.unread_end = 0
        """If not 0, marks below this offset are still to come, and may revoke the earlier ones."""
        self.latest_ms = -1
        """The stream time of the writer that is furthest ahead."""
        self._absent = sum(1 << number for number in absent if number < count)
        rows = (
            Writer((1 << count) - 1 & ~self._absent),
            Writer(self._absent, Activity.IDLE, until_ms=EVERYTHING),
        )
        self.rows = [row for row in rows if row.members]
        self._sum_up()

    def _sum_up(self) -> None:
        until_ms, slowest_ms = EVERYTHING, None
        has_idle = has_holding = has_busy = False
        for row in self._rows_as_behind() if self.unread_end else self.rows:
            if row.until_ms < until_ms:
                until_ms = row.until_ms
            if row.activity is _IDLE:
                has_idle = True
                continue
            if row.activity is _BUSY:
                has_busy = True
            else:
                has_holding = True
            if slowest_ms is None or row.time_ms < slowest_ms:
                slowest_ms = row.time_ms
        self.until_ms = until_ms
        """Nothing earlier is on its way; `EVERYTHING` once all writers have sent all there is."""
        self.time_ms = slowest_ms
        """The stream time of the writer that is furthest behind; None if all are idle."""
        self.has_idle, self.has_holding = has_idle, has_holding
        self.has_busy = has_busy
        """Whether a writer will send another mark even without new input."""

    def _rows_as_behind(self) -> Iterator[Writer]:
        for row in self.rows:
            until_ms = row.time_ms if row.until_ms == EVERYTHING else row.until_ms
            is_absent = row.members & self._absent
            yield row if is_absent else Writer(row.members, Activity.BUSY, row.time_ms, until_ms)

    def members(self, is_wanted: Callable[[Writer], bool]) -> int:
        """A bit for each of some writers that exist."""
        found = 0
        for row in self.rows:
            if is_wanted(row):
                found |= row.members
        return found & ~self._absent

    def where(self, is_wanted: Callable[[Writer], bool]) -> list[int]:
        """The numbers of these writers."""
        return list(numbers_in(self.members(is_wanted)))

    def slowest(self) -> list[int]:
        """The writers that records wait for; none if all have sent everything."""
        return self.where(lambda row: row.until_ms == self.until_ms < EVERYTHING)

    def row_of(self, number: int) -> Writer:
        """A writer's row, which it then shares with no other."""
        return self._split(1 << number)[0]

    def _split(self, members: int) -> list[Writer]:
        """The rows of these writers, which then have no others."""
        if members >> self.count:  # The writers' topics have grown since this worker started.
            self.rows.append(Writer((1 << members.bit_length()) - (1 << self.count)))
            self.count = members.bit_length()
        own, rests = [], []
        for row in self.rows:
            if common := row.members & members:
                if common != row.members:
                    rests.append(structs.replace(row, members=row.members ^ common))
                    row.members = common
                own.append(row)
        self.rows += rests
        return own

    # Changes

    def note(
        self, message: Any, *, now_s: float = -inf, old_ms: int = -1, is_sorted: bool = False
    ) -> Mark:
        """Apply a mark, and return it.

        `old_ms`: live records up to this time wait for no writer that is `NEAR_END`.
        `is_sorted`: marks come by time, so a writer's next mark may have overtaken a joint one.
        """
        mark, offset, processed_ms = mark_in(message), message.offset(), message.timestamp()[1]
        self.latest_ms = max(self.latest_ms, mark.latest_ms)
        same: Writer | None = None
        for row in self._split(mark.writers):
            if is_sorted and offset < row.noted_offset:
                continue
            row.noted_offset = offset
            is_stale, is_absent = offset < row.stale_below, row.members & self._absent
            if not (is_stale or is_absent) and row.time_ms <= mark.time_ms:
                if same is not None:
                    same.members |= row.members
                    self.rows.remove(row)
                    continue
                same = row
            state = IDLE if is_absent else mark.state
            keeps_up = state in (AT_END, NEAR_END)
            if not is_stale:
                row.is_doubted, row.stale_below = False, 0
            row.activity = _BUSY if row.is_doubted else _ACTIVITIES.get(state, _BUSY)
            row.time_ms = max(row.time_ms, mark.time_ms)
            row.until_ms = processed_ms if state == BEHIND or is_stale else EVERYTHING
            row.kept_up = (now_s, processed_ms) if keeps_up else None
            row.mark_offset = offset if keeps_up else None
            row.passed_ms = max(processed_ms, old_ms) if state == NEAR_END else None
            row.is_stalled, row.awaited_since_s = False, inf
        self._sum_up()
        return mark

    def doubt(self, members: int, end_offset: int) -> None:
        """These writers have more input than their marks below this offset say."""
        for row in self._split(members):
            row.stale_below, row.is_doubted = end_offset, True
            row.activity, row.until_ms = Activity.BUSY, -1
        self._sum_up()

    def expect_marks(self, members: int) -> None:
        """These writers kept up at the task's last commit, so each will send another mark."""
        for row in self._split(members):
            row.mark_offset = -1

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
        for row in self.rows:
            if row.activity is _IDLE and row.time_ms < time_ms and not row.members & self._absent:
                row.activity = Activity.BUSY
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
        if awaited := sum(1 << number for number in numbers) if numbers else 0:
            self._split(awaited)
        for row in self.rows:
            row.awaited_since_s = min(row.awaited_since_s, now_s) if row.members & awaited else inf
        if not awaited:
            return []
        return self.where(lambda row: now_s - row.awaited_since_s >= TIMING.patience_s)

    def give_up(self, number: int) -> None:
        """Records do not wait for a writer until its next mark."""
        row = self.row_of(number)
        row.until_ms, row.mark_offset, row.passed_ms = EVERYTHING, None, None
        self._sum_up()

    def end_doubt(self, number: int) -> None:
        """A doubted writer has sent nothing after all."""
        row = self.row_of(number)
        row.activity, row.is_doubted = Activity.IDLE, False
        self._sum_up()

    # Commits

    def pack_finished(self) -> str:
        """A bitmap of the writers that have sent everything; the others will send more marks."""
        return f"{sum([row.members for row in self.rows if row.until_ms == EVERYTHING]):x}"

    def restore_finished(self, packed: str) -> None:
        """Go back to what `pack_finished` has saved."""
        finished = self._split((int(packed or "0", 16) | self._absent) & (1 << self.count) - 1)
        for row in self.rows:
            row.until_ms, row.kept_up, row.is_stalled = -1, None, False
        for row in finished:
            row.until_ms = EVERYTHING
        self._sum_up()

    def pack_times(self, base_ms: int) -> bytes:
        """A byte for each writer: its time as `base_ms` plus the power of two below the rest."""
        packed = sum([_time_code(row, base_ms) * _ones(row.members) for row in self.rows])
        return packed.to_bytes(self.count, "little")

    def restore_times(self, packed: bytes, base_ms: int) -> None:
        """Restore what `pack_times` has saved; a time may be earlier than it was, never later."""
        by_code = defaultdict[int, int](int)
        for number, code in enumerate(packed[: self.count]):
            by_code[code] |= 1 << number
        by_code.pop(_UNKNOWN_CODE, None)
        for code, members in by_code.items():
            for row in self._split(members & ~self._absent):
                is_holding, bits = divmod(code, _HOLDING_CODE)
                if code == _IDLE_CODE:
                    row.activity = Activity.IDLE
                else:
                    row.activity = Activity.HOLDING if is_holding else Activity.BUSY
                    row.time_ms = base_ms + (1 << bits - 1 if bits else 0)
                    self.latest_ms = max(self.latest_ms, row.time_ms)
        self._sum_up()


@lru_cache(maxsize=256)
def _ones(members: int) -> int:
    """A byte for each writer, which is 1 for these."""
    return sum(1 << 8 * number for number in numbers_in(members))


def _time_code(row: Writer, base_ms: int) -> int:
    if row.activity is _IDLE:
        return _IDLE_CODE
    bits = max(0, row.time_ms - base_ms).bit_length()
    if row.activity is Activity.HOLDING:
        return _HOLDING_CODE + bits
    return _UNKNOWN_CODE if row.time_ms < 0 else bits
