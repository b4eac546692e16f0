"""Share groups: tracks the delivery state of one partition's in-flight records.

The `Window` reaches from the group's start offset to the last offset examined. Every offset in it
is in exactly one *run*, a range of offsets in the same state. The window grows at its end as
records are delivered, and shrinks at its start as they reach a final state.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Final

from flowlog.broker.share_partitions.persister import ACKNOWLEDGED, ARCHIVED, AVAILABLE, StateBatch

ACQUIRED: Final = 1
"""Delivered and locked; the one state that is never written."""

FINAL: Final = frozenset({ACKNOWLEDGED, ARCHIVED})
"""No record leaves these states."""

NO_CHANGE: Final = 0


@dataclass(slots=True)
class Run:
    """A run of records in the same delivery state, from `first` to `last`, both inclusive.

    Attributes:
        together: how many records were first delivered together, which is the size from which
            deliveries shrink once a record among them keeps failing.
        member_id, locked_until_ms: whose they are, and until when (monotonic), while ACQUIRED.
        change, outcome: the acknowledgement that is being written, and the state that it makes of
            the records once that is done. NO_CHANGE: there is none.
    """

    first: int
    last: int
    state: int
    delivery_count: int
    together: int
    member_id: str = ""
    locked_until_ms: int = 0
    change: int = NO_CHANGE
    outcome: int = AVAILABLE

    def __len__(self) -> int:
        return self.last - self.first + 1

    @property
    def is_available(self) -> bool:
        return self.state == AVAILABLE

    @property
    def is_final(self) -> bool:
        return self.state in FINAL

    @property
    def is_free(self) -> bool:
        """Whether the run is acquired with no pending acknowledgement, so it can be released."""
        return self.state == ACQUIRED and self.change == NO_CHANGE

    @property
    def was_delivered(self) -> bool:
        """False for undeliverable offsets: gaps, markers, aborted records."""
        return self.delivery_count > 0

    def split(self, offset: int) -> Run:
        """Cut off, and return, the part from `offset` on."""
        assert self.first < offset <= self.last, (self, offset)
        rest = replace(self, first=offset)
        self.last = offset - 1
        return rest

    def acquire(self, member_id: str, locked_until_ms: int) -> None:
        assert self.state == AVAILABLE, self
        self.state = ACQUIRED
        self.delivery_count += 1
        self.member_id = member_id
        self.locked_until_ms = locked_until_ms

    def settle(self, state: int) -> None:
        """Set the state and clear the lock; also archives records that no longer exist."""
        assert not self.is_final, (self, state)
        self.state = state
        self.member_id = ""
        self.locked_until_ms = 0
        self.change = NO_CHANGE
        self.outcome = AVAILABLE

    def may_join(self, after: Run) -> bool:
        """Whether this run can be merged with the next."""
        if self.state != after.state or self.state == ACQUIRED:
            return False
        if self.is_final:
            return self.was_delivered == after.was_delivered
        return self.delivery_count == after.delivery_count and self.together == after.together

    def batch(self, state: int) -> StateBatch:
        """The state batch to persist for this run in the given state."""
        return StateBatch(self.first, self.last, state, self.delivery_count)


class Window:
    """The runs of a share partition, which cover [`start_offset`, `end_offset`) without gaps."""

    def __init__(self, start_offset: int, batches: Iterable[StateBatch] = ()) -> None:
        """Offsets between `batches` have no stored state: they are available, never delivered."""
        self.start_offset = start_offset
        self.runs: list[Run] = []
        for batch in batches:
            first = max(batch.first_offset, self.end_offset)
            if batch.last_offset < first:
                continue
            if first > self.end_offset:
                gap = first - self.end_offset
                self.runs.append(Run(self.end_offset, first - 1, AVAILABLE, 0, gap))
            size = batch.last_offset - first + 1
            self.runs.append(
                Run(first, batch.last_offset, batch.delivery_state, batch.delivery_count, size)
            )

    @property
    def end_offset(self) -> int:
        """The next offset to scan (exclusive)."""
        return self.runs[-1].last + 1 if self.runs else self.start_offset

    def __len__(self) -> int:
        """How many offsets it spans."""
        return self.end_offset - self.start_offset

    def append(self, run: Run) -> None:
        assert run.first == self.end_offset, (run, self.end_offset)
        self.runs.append(run)

    def overlapping(self, first: int, last: int) -> Iterator[Run]:
        """The runs that have any offset from `first` to `last`, uncut. Runs may be cut meanwhile."""
        for run in self.runs[self._index(first) :]:
            if run.first > last:
                return
            if run.last >= first:
                yield run

    def cut(self, first: int, last: int) -> list[Run]:
        """Split runs at the bounds; return the runs from `first` to `last`."""
        self._cut_at(first)
        self._cut_at(last + 1)
        return list(self.overlapping(first, last))

    def first_available(self, from_offset: int) -> int | None:
        """The first offset at or after `from_offset` that may be delivered."""
        runs = self.runs
        for index in range(self._index(from_offset), len(runs)):
            run = runs[index]
            if run.state == AVAILABLE and run.last >= from_offset:
                return max(run.first, from_offset)
        return None

    def trim(self) -> None:
        """Drop the finished runs at the start, and advance the start offset past them."""
        count = 0
        for run in self.runs:
            if not run.is_final:
                break
            self.start_offset = run.last + 1
            count += 1
        del self.runs[:count]

    def drop_before(self, offset: int) -> bool:
        """Forget everything before `offset`, whatever its state; whether that moved the start."""
        if offset <= self.start_offset:
            return False
        if offset < self.end_offset:
            self._cut_at(offset)
            del self.runs[: self._index(offset)]
        else:
            self.runs.clear()
        self.start_offset = offset
        return True

    def join(self) -> None:
        """Merge adjacent runs with equivalent state."""
        joined: list[Run] = []
        for run in self.runs:
            if joined and joined[-1].may_join(run):
                joined[-1].last = run.last
            else:
                joined.append(run)
        self.runs = joined

    def _cut_at(self, offset: int) -> None:
        """Have a run begin at `offset`, if it is in the window."""
        index = self._index(offset)
        if index < len(self.runs) and self.runs[index].first < offset <= self.runs[index].last:
            self.runs.insert(index + 1, self.runs[index].split(offset))

    def _index(self, offset: int) -> int:
        """Index of the run containing the offset; 0 before the window, the last after it."""
        return max(bisect_right(self.runs, offset, key=_first) - 1, 0)


def _first(run: Run) -> int:
    return run.first
