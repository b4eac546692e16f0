"""Builds the step for an SQL view's window functions (OVER) whose results may change later."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from flowlog.streams.api import row_steps
from flowlog.streams.operators.changing_rows.over_rows import OverFunction
from flowlog.views.expressions import (
    Call,
    Column,
    Constant,
    Expr,
    TupleInput,
    UnsupportedSqlError,
    call,
    compile_order,
    compile_value,
    keeps_values,
    plan_aggregates,
    row_serde,
)
from flowlog.views.expressions.sql_types import BOOLEAN
from flowlog.views.hints import JOIN_ALL_ROWS
from flowlog.views.over_plan import OverCall, Pick, Span, TableOver
from flowlog.views.terms import Ref, ref

from .builder import Builder, Rows, serde_of
from .over_functions import Aggregating, Picking, Ranking, framed
from .steps import build, keyed_by, rows_of

FRAME_ROWS_MAX: Final = 1_000
"""A change reads so many rows on either side, and adds up the frame of each."""


@build.register
def _(plan: TableOver, builder: Builder) -> Rows:
    computed = _computed_columns(plan)
    source = TupleInput([*plan.input.columns, *computed.values()])
    functions = _Functions(source, computed)
    functions.add(plan.calls)
    sort_values = compile_order(
        [replace(key, expr=computed.get(key.expr, key.expr)) for key in plan.order], source
    )

    def order_of(row: Any) -> bytes:
        for fold in functions.aggregates:  # A variance, for one, cannot take NaN.
            fold.added(None, (row,))
        return sort_values(row)

    changes = builder.changes(rows_of(plan.input, builder), [*plan.input.columns, *computed])
    keyed = keyed_by(changes, plan.partition, source, name := builder.name("over"))
    over = row_steps.over_rows(
        keyed, order_of, functions.all, serde_of(functions.columns), name=name
    )
    builder.computes(keyed, plan.partition)
    builder.keeps(over, "each row of its input, in order", plan, plan.input.streams)
    return Rows(over, "changes", (source, TupleInput(functions.columns)), functions.results)


def _computed_columns(plan: TableOver) -> dict[Expr, Column]:
    """A column for each sort value and argument that must be computed.

    A step before the store computes them, because a row may still fail there.
    """
    exprs = [key.expr for key in plan.order]
    for over_call in plan.calls:
        exprs += over_call.call.args[:1] if _pick_of(over_call.call) else over_call.call.args
    needed = dict.fromkeys(expr for expr in exprs if not isinstance(expr, Column | Constant))
    return {
        expr: Column(str(index), expr.type, "over arguments") for index, expr in enumerate(needed)
    }


def _pick_of(called: Call) -> Pick | None:
    return bound if isinstance(bound := called.function.bound, Pick) else None


class _Functions:
    """A collector of the functions that one OVER step computes.

    `columns` holds their values, and `results` has the plan's columns as expressions over those.
    """

    def __init__(self, source: TupleInput, computed: dict[Expr, Column]) -> None:
        self._source = source
        self._computed = computed
        self.all: list[OverFunction] = []
        self.aggregates: list[Aggregating] = []
        self.columns: list[Column] = []
        self.results: dict[Ref, Expr] = {}

    def add(self, calls: Sequence[OverCall]) -> None:
        by_span: dict[Span, list[OverCall]] = {}
        for over_call in calls:
            if over_call.span is None:
                self.all.append(Ranking(over_call.call.name, over_call.limit))
                self.columns.append(over_call.column)
            elif pick := _pick_of(over_call.call):
                self._add_pick(over_call, pick, _checked(over_call.span))
            else:
                by_span.setdefault(_checked(over_call.span), []).append(over_call)
        for span, over_calls in by_span.items():
            self._add_aggregates(over_calls, span)

    def _add_pick(self, over_call: OverCall, pick: Pick, span: Span) -> None:
        if span.start is not None and span.end is None:
            if pick.place not in (1, None):
                raise UnsupportedSqlError(
                    "nth_value() cannot have a frame with a start and no end", hint="use lead()"
                )
            pick = replace(pick, place=None if pick.place else 1)
        value, default = over_call.call.args
        table = f"over {len(self.all)}"
        read = compile_value(self._computed.get(value, value), self._source)
        self.all.append(framed(Picking(pick, read, row_serde([value.type])), span))
        is_found = Column("is_found", BOOLEAN, table)
        picked = Column(over_call.call.name, value.type.or_null(), table)
        self.columns += is_found, picked
        self.results[ref(over_call.column)] = call("case", is_found, picked, default)

    def _add_aggregates(self, over_calls: Sequence[OverCall], span: Span) -> None:
        calls = [
            replace(
                over_call.call,
                args=tuple(self._computed.get(arg, arg) for arg in over_call.call.args),
            )
            for over_call in over_calls
        ]
        if (span.start is None or span.end is None) and any(map(keeps_values, calls)):
            raise UnsupportedSqlError(
                "with DISTINCT, a quantile or string_agg, each row would keep all values of its frame",
                hint="write ROWS 100 PRECEDING. For a running count of distinct values, count the"
                " rows whose row_number() among those with the same value is 1",
            )
        planned = plan_aggregates(calls, self._source, table=f"over {len(self.all)}")
        results = [planned.results[aggregate] for aggregate in calls]
        read = dict.fromkeys(column for result in results for column in result.columns())
        ready = planned.agg.for_values(serde_of(self._source.columns).type)
        self.aggregates.append(fold := Aggregating(ready, [column.name for column in read]))
        self.all.append(framed(fold, span))
        self.columns += read
        self.results.update(
            zip((ref(over_call.column) for over_call in over_calls), results, strict=True)
        )


def _checked(span: Span) -> Span:
    if span.kind == "range" and (span.start or span.end):
        raise UnsupportedSqlError(
            "on a table, a RANGE with a length needs an aggregate, two ends around the current row,"
            " and PARTITION BY or an order by days",
            hint="use ROWS, or a join with GROUP BY: join on b.day between a.day - 6 and a.day, and on"
            f" the columns of PARTITION BY, or else {JOIN_ALL_ROWS}",
        )
    if span == Span("range", 0, None):
        raise UnsupportedSqlError(
            "views have no RANGE from the current row to UNBOUNDED FOLLOWING",
            hint="reverse the ORDER BY, and leave out the frame",
        )
    if max(abs(span.start or 0), abs(span.end or 0)) > FRAME_ROWS_MAX:
        raise UnsupportedSqlError(
            f"a frame, lag() or lead() may reach at most {FRAME_ROWS_MAX} rows from the current one",
            hint="aggregate the rows first, such as by day",
        )
    return span
