"""Recognizes event-time windows in an SQL view's GROUP BY: tumbling, hopping, or sessions."""

from __future__ import annotations

from collections.abc import Iterator, Sequence, Set
from fractions import Fraction

from flowlog.views.expressions import Column, Constant, Expr, is_constant, value_of
from flowlog.views.plan import Aggregate, Plan, Project
from flowlog.views.terms import (
    OUTPUT_COLUMN,
    OUTPUT_EXPR,
    Output,
    Ref,
    by_ref,
    inlined,
    is_call,
    ref,
    refs,
)
from flowlog.views.time_plan import Frame, Hops, Over, Repeated, Sessions, Timing, Windows
from flowlog.views.time_terms import Bucket, Sum, Value, added, is_time, sum_of


def as_windows(plan: Aggregate, timing: Timing, read: Set[Ref]) -> Windows | None:
    """The aggregate as `Windows`, if it groups by them. `read` has the columns that others read."""
    below, values = _below_select(plan.input)
    groups = _inlined(plan.groups, values)
    aggregates = _inlined(plan.aggregates, values)
    plan = Aggregate(below, groups, aggregates, origin=plan.origin)
    return _as_sessions(plan, timing, read) or _as_hops(plan, timing)


def _below_select(plan: Plan) -> tuple[Plan, dict[Ref, Expr]]:
    return (plan.input, by_ref(plan.outputs)) if isinstance(plan, Project) else (plan, {})


def _inlined(outputs: Sequence[Output], values: dict[Ref, Expr]) -> tuple[Output, ...]:
    return tuple((column, inlined(expr, values)) for column, expr in outputs)


def _as_hops(plan: Aggregate, timing: Timing) -> Windows | None:
    below = plan.input
    groups = plan.groups
    aggregates = plan.aggregates
    sums = [sum_of(expr) or {} for _, expr in groups]
    for bucket in dict.fromkeys(
        term for terms in sums for term in terms if isinstance(term, Bucket)
    ):
        for rows, hops, start in _starts(below, bucket):
            rests = [added(terms, start, Fraction(-1)) for terms in sums]
            edges = {
                column: int(rest.get(None, 0))
                for (column, _), rest in zip(groups, rests, strict=True)
                if rest.keys() <= {None}
            }
            keys = tuple(group for group in groups if group[OUTPUT_COLUMN] not in edges)
            if edges and _reads_only(rows, (*keys, *aggregates)):
                time = next((ref(column) for column, ms in edges.items() if not ms), None)
                parts = Hops(bucket, hops), timing, tuple(edges.items()), time
                return Windows(rows, keys, aggregates, *parts, origin=plan.origin)
    for column, expr in groups:  # As for the closed windows of an earlier group.
        if below.time_column and is_time(expr, below.time_column):
            shape = Hops(Bucket(below.time_column, 1))
            return Windows(
                below, groups, aggregates, shape, timing, (), ref(column), origin=plan.origin
            )
    return None


def _starts(rows: Plan, bucket: Bucket) -> Iterator[tuple[Plan, int, Sum]]:
    """The windows of this bucket: their input, their length in buckets, and the sum that is their start."""
    if bucket.column != rows.time_column:
        return
    start: Sum = {bucket: Fraction(1)}
    can_hop = bucket.size_ms and not bucket.offset_ms
    if isinstance(rows, Repeated) and rows.numbers.start == 0 and can_hop:
        earlier = {**start, Value(ref(rows.number)): Fraction(-bucket.size_ms)}
        yield rows.input, len(rows.numbers), earlier
    yield rows, 1, start


def _reads_only(rows: Plan, outputs: Sequence[Output]) -> bool:
    return refs(expr for _, expr in outputs) <= rows.refs


def _as_sessions(plan: Aggregate, timing: Timing, read: Set[Ref]) -> Windows | None:
    """The aggregate as session windows, if it has their form.

    In SQL, sessions are groups by a running count of the rows that come after a long pause.
    """
    counted = plan.input
    if not isinstance(counted, Over) or counted.frame != Frame("range", None):
        return None
    lagged, values = _below_select(counted.input)
    if not isinstance(lagged, Over) or lagged.frame != Frame("lag", 1):
        return None
    groups = _inlined(plan.groups, values)
    aggregates = _inlined(plan.aggregates, values)
    [(number, count), *_] = _inlined(counted.outputs, values)
    time = lagged.order[0].expr
    keys = tuple(group for group in groups if not _is_column(group[OUTPUT_EXPR], number))
    numbers = {ref(column) for column, expr in groups if _is_column(expr, number)}
    partitions = lagged.partition, [inlined(expr, values) for expr in counted.partition]
    if (
        not numbers
        or numbers & read
        or any({*partition} != {expr for _, expr in keys} for partition in partitions)
        or sum_of(inlined(counted.order[0].expr, values)) != sum_of(time)
        or not _reads_only(lagged.input, (*keys, *aggregates))
        or not (gap_ms := _gap_ms(count, lagged))
    ):
        return None
    return Windows(
        lagged.input, keys, aggregates, Sessions(time, gap_ms), timing, origin=plan.origin
    )


def _is_column(expr: Expr, column: Column) -> bool:
    return isinstance(expr, Column) and ref(expr) == ref(column)


def _gap_ms(count: Expr, lagged: Over) -> int:
    """The constant in `count(*) filter (time - lag(time) > constant)`; 0 for anything else."""
    if not (is_call(count, "count") and count.args and is_call(case := count.args[0], "case")):
        return 0
    [(earlier, lag), *_] = lagged.outputs
    time = sum_of(lagged.order[0].expr)
    condition, *results = case.args
    is_plain = len(results) == 1 and isinstance(results[0], Constant) and results[0].value is True
    if not (is_plain and is_call(condition, ">", ">=") and is_call(lag, "lag")):
        return 0
    value, default = lag.args
    left, right, before = map(sum_of, (*condition.args, earlier))
    has_default = not is_constant(default) or value_of(default) is not None
    if has_default or sum_of(value) != time or not (left and right and before and time):
        return 0
    rest = added(added(left, right, Fraction(-1)), added(time, before, Fraction(-1)), Fraction(-1))
    return max(0, -int(rest[None]) - (condition.name == ">=")) if rest.keys() == {None} else 0
