"""Computes the window functions (`OVER`) of SQL views: ranks, aggregates and those like `lag`.

There is an `OverFunction` for each rank and each kind of frame. It passes a state from row to row,
in a *sweep* over the sorted partition. *Peers* are rows that tie in the ORDER BY.

The states are stored, and so must stay compatible.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from flowlog.streams.aggregates.aggregation import ReadyAggregation
from flowlog.streams.operators.changing_rows.over_rows import (
    BACKWARD,
    FORWARD,
    OverFunction,
    Placed,
)
from flowlog.streams.serdes.serde import Serde
from flowlog.views.over_plan import Pick, Span

_ADDS_PER_ROW: Final = 16
"""Adding so many rows to an aggregate takes about as long as reading and writing one."""


class Ranking(OverFunction):
    """The window function `row_number`, `rank` or `dense_rank`.

    Its state is a count and the current rank.

    Both stop right beyond the limit, so that a sweep ends there.
    """

    def __init__(self, name: str, limit: int | None) -> None:
        self._limit = limit
        self._has_ties = name != "row_number"
        self._counts_ties = name == "rank"

    def forward(self, state: Any, row: Any, *, is_peer: bool) -> Any:
        count, rank = state or (0, 0)
        is_tied = is_peer and self._has_ties
        if (self._counts_ties or not is_tied) and (self._limit is None or count <= self._limit):
            count += 1
        return [count, rank if is_tied else count]

    def values(self, rows: Sequence[Placed], at: int, number: int) -> Sequence[Any] | None:
        _, rank = rows[at].states[FORWARD][number]
        return (rank,) if self._limit is None or rank <= self._limit else None


@dataclass(frozen=True, slots=True)
class Aggregating:
    """A fold for the aggregates of one frame. Its values are these fields of their result."""

    ready: ReadyAggregation
    fields: Sequence[str]

    def added(self, state: bytes | None, rows: Iterable[Any]) -> bytes:
        held = self._held(state)
        update = self.ready.update
        for row in rows:
            held = update(held, row)
        return self.ready.state_serde.encode(held)

    def values(self, state: bytes | None) -> Sequence[Any]:
        result = self.ready.result(self._held(state))
        return [getattr(result, name) for name in self.fields]

    def _held(self, state: bytes | None) -> Any:
        return self.ready.init() if state is None else self.ready.state_serde.decode(state)


@dataclass(frozen=True, slots=True)
class Picking:
    """A fold that finds the row which a window function such as `lag` picks.

    Its values are whether it has found its row, and that row's value.

    A state is the number of rows that it has passed over, or else the encoded value.
    """

    pick: Pick
    read: Callable[[Any], Any]
    serde: Serde[Any]

    def added(self, state: int | bytes | None, rows: Iterable[Any]) -> int | bytes | None:
        place = self.pick.place
        for value in map(self.read, rows):
            if place is not None and isinstance(state, bytes):
                break
            if value is not None or not self.pick.skips_nulls:
                count = state + 1 if isinstance(state, int) else 1
                state = self.serde.encode((value,)) if place in (None, count) else count
        return state

    def values(self, state: int | bytes | None) -> Sequence[Any]:
        return (True, *self.serde.decode(state)) if isinstance(state, bytes) else (False, None)


Fold = Aggregating | Picking


def framed(fold: Fold, span: Span) -> OverFunction:
    """The `OverFunction` that applies a fold to each row's frame.

    For a ROWS frame with a start and no end, the fold gets the rows from the last to the first.
    """
    if span.kind == "range" or span.start is span.end is None:
        return _UpToLastPeer(fold, is_whole=span.end is None, is_only_peers=span.start == 0)
    if span.start is None:
        return _FromFirstRow(fold, span)
    return _ToLastRow(fold, span) if span.end is None else _Sliding(fold, span)


class _UpToLastPeer(OverFunction):
    """A window function whose frame ends with the row's last peer, or the partition's last row.

    The state at that end is passed back to the rows that share it.
    """

    has_backward_state = True

    def __init__(self, fold: Fold, *, is_whole: bool, is_only_peers: bool) -> None:
        self._fold = fold
        self._is_whole = is_whole
        self._is_only_peers = is_only_peers

    def forward(self, state: Any, row: Any, *, is_peer: bool) -> Any:
        return self._fold.added(None if self._is_only_peers and not is_peer else state, (row,))

    def backward(self, state: Any, row: Any, own_forward: Any, *, is_peer: bool) -> Any:
        """The state at the frame's end, wrapped in a list because a fold's state may be None."""
        return state if state and (is_peer or self._is_whole) else [own_forward]

    def values(self, rows: Sequence[Placed], at: int, number: int) -> Sequence[Any] | None:
        return self._fold.values(rows[at].states[BACKWARD][number][0])


class _InRows(OverFunction):
    """The base of the window functions over a ROWS frame.

    An end that is unbounded counts as 0 here.
    """

    def __init__(self, fold: Fold, span: Span) -> None:
        self._fold = fold
        self._start = span.start or 0
        self._end = span.end or 0
        self.before = -min(0, self._start, self._end)
        self.after = max(0, self._start, self._end)
        self.cost = 1 + max(0, self._end - self._start) // _ADDS_PER_ROW

    def _with(self, state: Any, rows: Iterable[Placed]) -> Sequence[Any]:
        state = self._fold.added(state, [row.value for row in rows])
        return self._fold.values(state)


class _Sliding(_InRows):
    """A window function whose ROWS frame has two bounded ends, and is folded anew for each row."""

    def values(self, rows: Sequence[Placed], at: int, number: int) -> Sequence[Any] | None:
        return self._with(None, rows[max(0, at + self._start) : max(0, at + self._end + 1)])


class _FromFirstRow(_InRows):
    """A window function whose ROWS frame starts at the partition's first row."""

    def forward(self, state: Any, row: Any, *, is_peer: bool) -> Any:
        return self._fold.added(state, (row,))

    def values(self, rows: Sequence[Placed], at: int, number: int) -> Sequence[Any] | None:
        known = at - self.before
        state = rows[known].states[FORWARD][number] if known >= 0 else None
        if not self.after:
            return self._fold.values(state)
        return self._with(state, rows[at + 1 : at + 1 + self.after])


class _ToLastRow(_InRows):
    """A window function whose ROWS frame ends at the partition's last row."""

    has_backward_state = True

    def backward(self, state: Any, row: Any, own_forward: Any, *, is_peer: bool) -> Any:
        return self._fold.added(state, (row,))

    def values(self, rows: Sequence[Placed], at: int, number: int) -> Sequence[Any] | None:
        known = at + self.after
        state = rows[known].states[BACKWARD][number] if known < len(rows) else None
        return self._with(state, reversed(rows[max(0, at - self.before) : at]))
