"""The query plan nodes of SQL views that use event time. Their input and output are append-only."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, Literal, Self

from flowlog.streams.api.stream import Topic
from flowlog.streams.durations import Duration, to_ms, to_text

from .expressions import Column, Expr, SortKey
from .plan import Aggregate, Join, Plan, Show, Unary
from .terms import Output, Ref, ref
from .time_terms import Bucket, is_time


@dataclass(frozen=True, slots=True)
class Timing:
    """The arguments of a view that concern time."""

    grace: Duration | None = None
    late: str | Topic[Any, Any] | None = None
    idle_close: Duration | None = None
    history: Duration | None = None
    emit: str = "close"
    retention: Duration | None = None

    @property
    def grace_ms(self) -> int:
        return to_ms(self.grace or 0)

    @property
    def idle_close_ms(self) -> int | None:
        return None if self.idle_close is None else to_ms(self.idle_close)

    @property
    def history_ms(self) -> int:
        return max(to_ms(self.history or 0), self.grace_ms, 1)


@dataclass(frozen=True, eq=False)
class Repeated(Unary):
    """A plan node that gives each row once for each of some numbers: a cross join with `range`."""

    number: Column
    numbers: range

    key = None

    def line(self, show: Show) -> str:
        return f"for each {show(self.number)} from {self.numbers.start} below {self.numbers.stop}"

    @property
    def columns(self) -> tuple[Column, ...]:
        return *self.input.columns, self.number


@dataclass(frozen=True, slots=True)
class Hops:
    """Tumbling or hopping windows: one begins with each time bucket, and is `count` buckets long."""

    bucket: Bucket
    count: int = 1

    def text(self, show: Show) -> str:
        bucket = self.bucket
        width = (
            f"{bucket.months} months"
            if bucket.months
            else f"{bucket.size_ms} ms from {bucket.offset_ms}"
        )
        return f"windows of {self.count} times {width}"


@dataclass(frozen=True, slots=True)
class Sessions:
    """Session windows, each of which ends before a pause of more than `gap_ms`."""

    time: Expr
    gap_ms: int

    def text(self, show: Show) -> str:
        return f"sessions of {show(self.time)} with a gap of {self.gap_ms} ms"


@dataclass(frozen=True, eq=False)
class Windows(Unary):
    """A windowed aggregation: it emits a row for each group and window, when that closes.

    Unless the window is a session, the row's time is its start.

    edges: the columns that are the window's start plus so many milliseconds.
    time: the column that is the start.
    kept: the columns that it passes on; None for all.
    is_open: it also shows the windows that have not closed. Only filters and select lists follow it.
    """

    groups: tuple[Output, ...]
    aggregates: tuple[Output, ...]
    shape: Hops | Sessions
    timing: Timing
    edges: tuple[tuple[Column, int], ...] = ()
    time: Ref | None = None
    kept: frozenset[Ref] | None = None
    is_open: bool = False

    key = None
    streams = ()

    @property
    def by_groups(self) -> Aggregate:
        """What it computes in each window."""
        return Aggregate(self.input, self.groups, self.aggregates, origin=self.origin)

    def line(self, show: Show) -> str:
        edges = ", ".join(f"start + {ms} as {show(column)}" for column, ms in self.edges)
        windows = f"{'open ' * self.is_open}{self.shape.text(show)} ({edges})"
        return f"{windows}, grace {self.timing.grace_ms} ms: {self.by_groups.line(show)}"

    @property
    def expressions(self) -> Sequence[Expr]:
        times = [self.shape.time] if isinstance(self.shape, Sessions) else []
        return [*self.by_groups.expressions, *times]

    @property
    def columns(self) -> tuple[Column, ...]:
        columns = *self.by_groups.columns, *(column for column, _ in self.edges)
        return tuple(column for column in columns if self.kept is None or ref(column) in self.kept)

    @property
    def only_grows(self) -> bool:
        return not self.is_open

    @property
    def time_column(self) -> Ref | None:
        return self.time if self.time in self.refs else None


@dataclass(frozen=True, eq=False)
class TimeJoin(Plan):
    """A join of two streams by time. Its rows have the time of their left record, unless it is a full join.

    join: its inputs, its keys, and the conditions that the times do not settle.
    times: the event times of the two sides, where they must be whole milliseconds.
    kept: the columns that it passes on; None for all.
    """

    join: Join
    times: tuple[Expr, ...]
    timing: Timing
    kept: frozenset[Ref] | None

    key = None
    only_grows = has_copies = True

    @property
    def inputs(self) -> tuple[Plan, ...]:
        return self.join.inputs

    def with_inputs(self, *inputs: Plan) -> Self:
        return replace(self, join=self.join.with_inputs(*inputs))

    @property
    def expressions(self) -> Sequence[Expr]:
        return [*self.join.expressions, *self.times]

    @cached_property
    def columns(self) -> tuple[Column, ...]:
        return tuple(
            column for column in self.join.columns if self.kept is None or ref(column) in self.kept
        )

    @property
    def time_column(self) -> Ref | None:
        time = self.join.left.time_column
        return time if self.join.how != "outer" and time in self.refs else None

    def _line(self, show: Show, rule: str) -> str:
        times, kept = (", ".join(map(show, part)) for part in (self.times, self.columns))
        grace = f"grace {self.timing.grace_ms} ms"
        return f"{rule} ({times}), {grace}: {self.join.line(show)}, giving ({kept})"


@dataclass(frozen=True, eq=False)
class IntervalJoin(TimeJoin):
    """A join whose right record is `lower_ms` to `upper_ms` later than the left, both inclusive."""

    lower_ms: int
    upper_ms: int

    def line(self, show: Show) -> str:
        return self._line(show, f"from {self.lower_ms} to {self.upper_ms} ms apart")


@dataclass(frozen=True, eq=False)
class AsOf(TimeJoin):
    """An ASOF JOIN: each left record with the latest right one up to its time."""

    @property
    def streams(self) -> tuple[str, ...]:
        return self.join.left.streams

    def line(self, show: Show) -> str:
        return self._line(show, f"history {self.timing.history_ms} ms, as of")


@dataclass(frozen=True, slots=True)
class Frame:
    """The frame of an OVER on a stream: the rows that it reads for each row.

    For "rows" and "range", these are the current row and `size` earlier rows or milliseconds, or
    all earlier rows if `size` is None. For "lag", it is the one row that is `size` rows earlier.
    """

    kind: Literal["rows", "range", "lag"]
    size: int | None


@dataclass(frozen=True, eq=False)
class Over(Unary):
    """An `OVER` on a stream: it adds aggregates of its frame to each row.

    For a lag, each output is a call `lag(value, default)`.
    """

    partition: tuple[Expr, ...]
    order: tuple[SortKey, ...]
    frame: Frame
    outputs: tuple[Output, ...]
    timing: Timing

    def line(self, show: Show) -> str:
        order = ", ".join(
            show(key.expr) + key.text().removeprefix(key.expr.text()) for key in self.order
        )
        outputs = ", ".join(f"{show(expr)} as {show(column)}" for column, expr in self.outputs)
        size = "unbounded" if self.frame.size is None else self.frame.size
        over = f"({', '.join(map(show, self.partition))}) by ({order}) {self.frame.kind} {size}"
        return f"over {over}, grace {self.timing.grace_ms} ms: {outputs}"

    @property
    def expressions(self) -> Sequence[Expr]:
        return [
            *self.partition,
            *(key.expr for key in self.order),
            *(expr for _, expr in self.outputs),
        ]

    @property
    def columns(self) -> tuple[Column, ...]:
        return *self.input.columns, *(column for column, _ in self.outputs)

    @property
    def is_by_time(self) -> bool:
        """Whether its order is that of a stream's event time."""
        if not (self.order and self.input.only_grows) or self.order[0].descending:
            return False
        return is_time(self.order[0].expr, self.input.time_column)


def duration_text(ms: int) -> str:
    """A duration as text, for the bound of a store."""
    return to_text(max(ms, 0))
