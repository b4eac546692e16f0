"""Translates an SQL view's ordered window functions (OVER) into its query plan.

`ranks.py` handles `row_number`, which may be a top N.

What a stream could compute in the order of its event time becomes an `Over`, and all else a `TableOver`.
The rewrites know which inputs have an event time, and make the other `Over`s a `TableOver` too.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from sqlglot import exp

from flowlog.views.expressions import (
    Call,
    Column,
    Expr,
    SortKey,
    aggregate,
    bind_aggregate,
    constant,
    is_aggregate,
    unified,
)
from flowlog.views.expressions.sql_types import BIGINT, DOUBLE
from flowlog.views.expressions.tree import Function
from flowlog.views.over_plan import DENSE_RANK, RANK, ROW_NUMBER, OverCall, Pick, Span, TableOver
from flowlog.views.plan import Plan
from flowlog.views.terms import or_null
from flowlog.views.time_plan import Frame
from flowlog.views.time_terms import constant_ms

from .syntax import Node, check_parts, refusal
from .timed import over_in_time

if TYPE_CHECKING:
    from .select import Lift, Select

_RANKS: Final = exp.Rank, exp.DenseRank, exp.PercentRank, exp.CumeDist, exp.Ntile
_SHIFTS: Final = exp.Lag, exp.Lead
_PICKS: Final = exp.FirstValue, exp.First, exp.LastValue, exp.Last, exp.NthValue
_FRAMES: Final = "write ROWS or RANGE, between constants, CURRENT ROW or UNBOUNDED"
_UP_TO_PEERS: Final = Span("range", None, 0)
_ALL_ROWS: Final = Span("rows", None, None)


def goes_by_place(node: Node) -> bool:
    """Whether a function with OVER is no aggregate, although SQLGlot may call it one."""
    return isinstance(_without_null_rule(node.this), (*_RANKS, *_SHIFTS, *_PICKS))


def read_over(select: Select, node: Node) -> Expr:
    """The value of a function with OVER."""
    check_parts(node, "this partition_by order spec over")
    if not (goes_by_place(node) or is_aggregate(node.this)):
        raise refusal(node, "OVER takes an aggregate, a rank, or a function such as lag()")
    if not node.args.get("order"):
        raise refusal(node, "give it an ORDER BY, as a table has no order")

    def bind(term: Node) -> Expr:
        return select.bind(term, "groups")

    partition = tuple(map(bind, node.args.get("partition_by") or ()))
    window = _Window(select, node, partition, tuple(select.sort_keys(node.args["order"], bind)))
    function = _without_null_rule(node.this)
    skips_nulls = isinstance(node.this, exp.IgnoreNulls)
    if isinstance(function, _RANKS):
        return window.rank(function)
    if isinstance(function, _SHIFTS):
        return window.shift(function, skips_nulls=skips_nulls)
    if isinstance(function, _PICKS):
        return window.pick(function, skips_nulls=skips_nulls)
    span = window.span()
    functions = select.reader.functions
    may_be_empty = not span.has_current_row
    call = bind_aggregate(node.this, bind, functions, may_be_empty=may_be_empty)
    if span.end == 0 and span.has_current_row and (span.kind == "rows" or len(window.order) == 1):
        return window.column(call, span, Frame(span.kind, span.start and -span.start))
    return window.column(call, span)


def _without_null_rule(function: Node) -> Node:
    return function.this if isinstance(function, exp.IgnoreNulls | exp.RespectNulls) else function


@dataclass(frozen=True, slots=True)
class _Window:
    """The planner of one window function, given its PARTITION BY and ORDER BY."""

    select: Select
    node: Node
    partition: tuple[Expr, ...]
    order: tuple[SortKey, ...]

    def column(self, call: Call, span: Span | None = None, in_time: Frame | None = None) -> Column:
        """The column with a call's value over this window.

        `in_time`: the same frame, if a stream could compute the call.
        """
        select = self.select
        if in_time is not None and not select.has_sets:
            return over_in_time(select, self.node, self.partition, self.order, in_time, call)
        if (window_key := (self.partition, self.order, span, call)) not in select.windows:
            column = select.reader.namer.output(call)[0]
            column = or_null(column) if select.has_sets and call.args else column

            def add(plan: Plan, lift: Lift) -> Plan:
                keys = tuple(replace(key, expr=lift(key.expr)) for key in self.order)
                lifted = call.function.of([lift(arg) for arg in call.args], call.type)
                calls = (OverCall(column, lifted, span),)
                partition = map(lift, self.partition)
                return TableOver(plan, tuple(partition), keys, calls, origin=self.node)

            select.windows[window_key] = column, add
        return select.windows[window_key][0]

    def rank(self, function: Node) -> Expr:
        check_parts(function, "this" if isinstance(function, exp.Ntile) else "")
        if isinstance(function, exp.Rank | exp.DenseRank):
            return self.column(RANK if isinstance(function, exp.Rank) else DENSE_RANK)
        size = self.column(aggregate("count"), _ALL_ROWS)
        if isinstance(function, exp.PercentRank):
            return Function("percent_rank", _percent_rank).of([self.column(RANK), size], DOUBLE)
        if isinstance(function, exp.CumeDist):
            up_to_peers = self.column(aggregate("count"), _UP_TO_PEERS)
            return Function("cume_dist", "{0} / {1}").of([up_to_peers, size], DOUBLE)
        tiles = constant(self._number(function.this, least=1))
        return Function("ntile", _tile).of([self.column(ROW_NUMBER), size, tiles], BIGINT)

    def shift(self, function: Node, *, skips_nulls: bool) -> Column:
        """The column of `lag` or `lead`."""
        check_parts(function, "this offset default")
        given = function.args.get("offset")
        offset = 1 if given is None else self._number(given)
        offset = -offset if isinstance(function, exp.Lag) else offset
        name = "lag" if offset < 0 else "lead"
        args = self._value_and_default(function)
        if not (skips_nulls and offset):
            call = _picking(name, Pick(1), args)
            in_time = Frame("lag", -offset) if offset < 0 else None
            return self.column(call, Span("rows", offset, offset), in_time)
        if abs(offset) > 1:
            raise refusal(self.node, "with IGNORE NULLS, its distance must be 1")
        place, span = (None, Span("rows", None, -1)) if offset < 0 else (1, Span("rows", 1, None))
        return self.column(_picking(name, Pick(place, True), args), span)

    def pick(self, function: Node, *, skips_nulls: bool) -> Column:
        """The column of `first_value`, `last_value` or `nth_value`."""
        check_parts(function, "this offset")
        place = None if isinstance(function, exp.LastValue | exp.Last) else 1
        if isinstance(function, exp.NthValue):
            place = self._number(function.args.get("offset") or exp.Null(), least=1)
        name = {None: "last_value", 1: "first_value"}.get(place, f"value_{place}")
        span = self.span()
        if place == 1 and not skips_nulls and span.start is None and span.has_current_row:
            span = Span("rows", None, 0)  # The later rows do not matter.
        args = self._value_and_default(function)
        return self.column(_picking(name, Pick(place, skips_nulls), args), span)

    def span(self) -> Span:
        if (spec := self.node.args.get("spec")) is None:
            return _UP_TO_PEERS
        check_parts(spec, "kind start start_side end end_side")
        if (kind := str(spec.args.get("kind")).lower()) not in ("rows", "range"):
            raise refusal(self.node, _FRAMES)
        takes_number = kind == "rows" or self.order[0].expr.type.is_integer
        start, end = (
            self._end_of(spec, which, takes_number=takes_number) for which in ("start", "end")
        )
        return Span("rows" if kind == "rows" else "range", start, end)

    def _end_of(self, spec: Node, which: str, *, takes_number: bool) -> int | None:
        given = spec.args.get(which)
        side = str(spec.args.get(f"{which}_side")).lower()
        if given is None or str(given).upper() == "CURRENT ROW":
            return 0
        if isinstance(given, str):
            if side != ("preceding" if which == "start" else "following"):
                raise refusal(self.node, _FRAMES)
            return None
        length = self.select.bind(given, "groups")
        size = constant_ms(length)
        if size is None or size < 0 or length.type.is_integer != takes_number:
            raise refusal(self.node, _FRAMES)
        return size if side == "following" else -size

    def _number(self, given: Node, least: int | None = None) -> int:
        value = self.select.bind(given, "groups")
        number = constant_ms(value) if value.type.is_integer else None
        if number is None or (least is not None and number < least):
            bound = "" if least is None else f" of {least} or more"
            raise refusal(self.node, f"its number must be a constant integer{bound}")
        return number

    def _value_and_default(self, function: Node) -> list[Expr]:
        value, default = (
            constant(None) if arg is None else self.select.bind(arg, "groups")
            for arg in (function.this, function.args.get("default"))
        )
        args = list(unified([value, default]))
        if args[0].type.text() != value.type.text():
            raise refusal(function, f"cast its default to {value.type.text()}")
        return args


def _picking(name: str, pick: Pick, args: list[Expr]) -> Call:
    return Function(name + "_not_null" * pick.skips_nulls, bound=pick).of(args, args[0].type)


def _percent_rank(rank: int, size: int) -> float:
    return (rank - 1) / max(1, size - 1)


def _tile(number: int, size: int, tile_count: int) -> int:
    """A row's tile for `ntile`. The first tiles have one row more than the others."""
    small, large_count = divmod(size, tile_count)
    if number <= (in_large := large_count * (small + 1)):
        return (number - 1) // (small + 1) + 1
    return large_count + (number - 1 - in_large) // small + 1
