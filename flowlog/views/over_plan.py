"""The query plan node for an SQL view's window functions (OVER) whose results may change later."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal

from .expressions import Call, Column, Expr, SortKey
from .expressions.sql_types import BIGINT
from .expressions.tree import Function
from .plan import Show, Unary

ROW_NUMBER: Final = Function("row_number", nulls="never").of([], BIGINT)
RANK: Final = Function("rank", nulls="never").of([], BIGINT)
DENSE_RANK: Final = Function("dense_rank", nulls="never").of([], BIGINT)
RANKS: Final = ROW_NUMBER, RANK, DENSE_RANK


@dataclass(frozen=True, slots=True)
class Pick:
    """The description of a window function that returns the value of one row of its frame.

    These are `lag`, `lead`, `first_value`, `last_value` and `nth_value`. A `Pick` says which row.
    It is the `bound` of the `Function`, whose name says the same.

    The function's arguments are the value, and the default for a frame without that row.

    place: 1 for the first row, and so on; None for the last.
    """

    place: int | None
    skips_nulls: bool = False


@dataclass(frozen=True, slots=True)
class Span:
    """The frame of an SQL window function.

    Its ends are inclusive, negative before the current row, and None if unbounded.
    """

    kind: Literal["rows", "range"]
    start: int | None
    end: int | None

    @property
    def has_current_row(self) -> bool:
        return (self.start or 0) <= 0 <= (self.end or 0)

    def text(self) -> str:
        start, end = ("unbounded" if bound is None else bound for bound in (self.start, self.end))
        return f"{self.kind} {start} to {end}"


@dataclass(frozen=True, slots=True)
class OverCall:
    """One call of a window function with OVER, and the column that gets its result.

    The function is an aggregate, a `Pick`, or one of `RANKS`, which has no span.

    limit: for a rank, the greatest that is needed. Rows beyond it are left out.
    """

    column: Column
    call: Call
    span: Span | None = None
    limit: int | None = None

    def text(self, show: Show) -> str:
        span = "" if self.span is None else f" {self.span.text()}"
        limit = "" if self.limit is None else f" up to {self.limit}"
        return f"{show(self.call)}{span}{limit} as {show(self.column)}"


@dataclass(frozen=True, eq=False)
class TableOver(Unary):
    """A plan node that adds window function values to each row, from its sorted `PARTITION BY` group.

    Any new row may change the others.
    """

    partition: tuple[Expr, ...]
    order: tuple[SortKey, ...]
    calls: tuple[OverCall, ...]

    only_grows = has_copies = False
    time_column = None

    def line(self, show: Show) -> str:
        order = ", ".join(
            show(key.expr) + key.text().removeprefix(key.expr.text()) for key in self.order
        )
        calls = ", ".join(call.text(show) for call in self.calls)
        return f"over all rows of ({', '.join(map(show, self.partition))}) by ({order}): {calls}"

    @property
    def expressions(self) -> Sequence[Expr]:
        return [
            *self.partition,
            *(key.expr for key in self.order),
            *(over_call.call for over_call in self.calls),
        ]

    @property
    def columns(self) -> tuple[Column, ...]:
        return *self.input.columns, *(call.column for call in self.calls)

    @property
    def most_rows(self) -> float:
        return self.input.most_rows
