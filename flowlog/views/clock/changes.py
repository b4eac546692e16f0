"""For SQL views with `now()`: finds the next moment at which a row's result may change.

It computes the row's expressions for a whole span of time at once, as ranges, and searches for the longest
span in which each has a single value.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import Any, Final

from flowlog.views.expressions import (
    Call,
    Column,
    Constant,
    Expr,
    TupleInput,
    compile_filter,
    compile_row,
    compile_value,
    constant,
)
from flowlog.views.expressions.clock import NOW, reads_clock
from flowlog.views.expressions.repeats import Repeats
from flowlog.views.expressions.sql_types import MOMENTS
from flowlog.views.expressions.times import EPOCH_UTC, MILLISECOND
from flowlog.views.terms import is_call

from .ranges import ORDERINGS, Range, rule_of, single
from .trends import tick_of

Operands = Sequence[Range]
"""For one row, the value of each part that does not read the clock."""
Ranged = Callable[[Operands, Range], Range | None]
"""From a row's operands and a span of time to the range of an expression; None if it is not known."""

_LAST_MOMENT: Final = datetime(5000, 1, 1, tzinfo=UTC)
"""No clock gets there, and a query can still add to it."""
_FAILS: Final = single(object())
_NULL: Final = single(None)
_CLOCK: Final = Column("now", NOW.type, "\0clock")


class RowChanges:
    """An evaluator of a row at a given time, which also finds when its result may next change.

    See `ClockRules`.

    A row is a tuple of `columns`. Its result is `values`, while the condition holds.
    """

    def __init__(
        self, columns: Sequence[Column], condition: Expr | None, values: Sequence[Expr]
    ) -> None:
        self._row = TupleInput(columns)
        condition = condition or constant(True)
        self._tick = tick_of([condition, *values])
        self._tick_ms = self._tick // MILLISECOND
        self._shown = compile_row(
            [value.substitute({NOW: _CLOCK}) for value in values],
            (self._row, TupleInput([_CLOCK], is_bare=True)),
            where=condition.substitute({NOW: _CLOCK}),
        )
        self._readers: list[Callable[[Any], Any]] = []
        self._races: list[tuple[Ranged, Ranged]] = []
        """The sides of comparisons of times: that of the row, and the one that the clock moves."""
        self._repeats = Repeats([condition, *values])
        self._repeated: dict[tuple[int, bool], Ranged] = {}
        self._condition = self._ranged(condition, as_test=True)
        self._values = [self._ranged(value) for value in values if reads_clock(value)]

    def shown(self, row: Any, now_ms: int) -> Any:
        return self._shown(row, self._moment(now_ms))

    def stays(self, row: Any, from_ms: int, until_ms: int) -> bool:
        operands = [_attempt(read, row) for read in self._readers]
        return self._stays(operands, (self._moment(from_ms), self._moment(until_ms)))

    def next_ms(self, row: Any, now_ms: int) -> int | None:
        operands = [_attempt(read, row) for read in self._readers]
        number = now_ms // self._tick_ms
        tick = self._tick
        now = self._moment(now_ms)
        # The row stays the same for `low` ticks, and perhaps not for `high`.
        low = 0
        high = (_LAST_MOMENT - now) // tick
        if self._stays(operands, (now, _LAST_MOMENT)):
            return None
        count = self._guess(operands, now)
        step = 1
        while high - low > 1:
            if not low < count < high:
                count = (low + high) // 2
            if self._stays(operands, (now, now + tick * count)):
                low = count
                count = count + step
            else:
                high = count
                count = count - step
            step *= 2
        return (number + high) * self._tick_ms

    def _moment(self, now_ms: int) -> datetime:
        return EPOCH_UTC + self._tick * (now_ms // self._tick_ms)

    def _stays(self, operands: Operands, span: Range) -> bool:
        holds = self._condition(operands, span)
        if holds is None or holds[0] is not holds[1]:
            return False
        return holds[0] is not True or all(
            _is_single(range_of(operands, span)) for range_of in self._values
        )

    def _guess(self, operands: Operands, now: datetime) -> int:
        """In how many ticks the clock reaches a time of the row. It only shortens the search."""
        counts = []
        span = single(now)
        for fixed, moving in self._races:
            goal = fixed(operands, span)
            reached = moving(operands, span)
            if goal and reached and type(goal[0]) is type(reached[0]) not in (object, type(None)):
                counts.append((goal[0] - reached[0]) // self._tick)
        return max(1, min((count for count in counts if count >= 0), default=1))

    # From expressions to functions

    def _ranged(self, expr: Expr, *, as_test: bool = False) -> Ranged:
        """Compile the function that gives an expression's range within a span of time.

        `as_test`: NULL counts as false here, so that AND does not go on after it.
        """
        if not (isinstance(expr, Call) and expr.args and self._repeats.is_repeated(expr)):
            return self._new_ranged(expr, as_test=as_test)
        key = self._repeats.number_of(expr), as_test
        if key not in self._repeated:
            self._repeated[key] = _computed_once(self._new_ranged(expr, as_test=as_test))
        return self._repeated[key]

    def _new_ranged(self, expr: Expr, *, as_test: bool) -> Ranged:
        if expr == NOW:
            return lambda _, span: span
        if isinstance(expr, Constant):
            value = single(expr.value)
            return lambda *_: value
        if not reads_clock(expr):
            at = len(self._readers)
            self._readers.append((compile_filter if as_test else compile_value)(expr, self._row))
            return lambda operands, _: operands[at]
        assert isinstance(expr, Call), expr
        if expr.function.code:
            return self._call(expr)
        if expr.name == "coalesce":
            return _coalesce([self._ranged(arg) for arg in expr.args])
        if expr.name == "case":
            tests = [self._ranged(test, as_test=True) for test in expr.args[:-1:2]]
            results = [self._ranged(result) for result in expr.args[1::2]]
            last = self._ranged(expr.args[-1] if len(expr.args) % 2 else constant(None))
            return _case(list(zip(tests, results, strict=True)), last)
        parts = [self._ranged(arg, as_test=as_test) for arg in expr.args]
        return _logic(parts, decides=expr.name == "or", as_test=as_test)

    def _call(self, call: Call) -> Ranged:
        columns = [Column(str(index), arg.type) for index, arg in enumerate(call.args)]
        inputs = [TupleInput([column], is_bare=True) for column in columns]
        function = compile_value(call.function.of(columns, call.type), inputs)
        args = list(map(self._ranged, call.args))
        rule = rule_of(call)
        is_strict = not call.function.takes_nulls
        moves = list(map(reads_clock, call.args))
        compares = is_call(call, *ORDERINGS, "=")
        if compares and call.args[0].type.kind in (*MOMENTS, "interval") and not all(moves):
            self._races.append((args[moves.index(False)], args[moves.index(True)]))

        def ranged(operands: Operands, span: Range) -> Range | None:
            ranges: list[Any] = [range_of(operands, span) for range_of in args]
            if is_strict and _NULL in ranges:
                return _NULL
            if _FAILS in ranges:
                return _FAILS
            if None in ranges:
                return None
            is_now_twice = (
                compares and ranges[0] is ranges[1] is span
            )  # coalesce(t, now()) >= now()
            if is_now_twice or all(low is high for low, high in ranges):
                return _attempt(function, *(low for low, _ in ranges))
            try:
                return rule(function, ranges) if rule else None
            except Exception:  # It fails at an end of the span, but perhaps not in all of it.
                return None

        return ranged


def _computed_once(range_of: Ranged) -> Ranged:
    """The function for a part that several places read. It keeps its latest result."""
    latest: tuple[Operands, Range, Range | None] | None = None

    def ranged(operands: Operands, span: Range) -> Range | None:
        nonlocal latest
        known = latest  # The tasks of other threads may have this function too.
        if known is not None:
            known_operands, known_span, found = known
            if known_operands is operands and known_span is span:
                return found
        found = range_of(operands, span)
        latest = operands, span, found
        return found

    return ranged


def _attempt(function: Callable[..., Any], *args: Any) -> Range:
    try:
        return single(function(*args))
    except Exception:  # `shown` reports it, if it gets to this part.
        return _FAILS


def _is_single(bounds: Range | None) -> bool:
    return bounds is not None and bounds[0] is bounds[1]


def _logic(parts: Sequence[Ranged], *, decides: bool, as_test: bool) -> Ranged:
    """AND or OR. `decides`: the value of a part that is also that of the whole."""

    def ranged(operands: Operands, span: Range) -> Range | None:
        is_known = True
        rest = single(not decides)
        for part in parts:
            truth = part(operands, span)
            if truth is None or truth[0] is not truth[1]:
                is_known = False
            elif truth is _FAILS:
                return truth if is_known else None
            elif truth[0] is None and not as_test:
                rest = _NULL
            elif bool(truth[0]) is decides:
                return single(decides)
        return rest if is_known else None

    return ranged


def _case(branches: Sequence[tuple[Ranged, Ranged]], last: Ranged) -> Ranged:
    def ranged(operands: Operands, span: Range) -> Range | None:
        for test, result in branches:
            holds = test(operands, span)
            if holds is None or holds[0] is not holds[1]:
                return None
            if holds[0]:
                return holds if holds is _FAILS else result(operands, span)
        return last(operands, span)

    return ranged


def _coalesce(parts: Sequence[Ranged]) -> Ranged:
    def ranged(operands: Operands, span: Range) -> Range | None:
        return next(
            (value_range for part in parts if (value_range := part(operands, span)) != _NULL), _NULL
        )

    return ranged
