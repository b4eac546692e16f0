"""With `grace=`, turns groups and joins that go by event time into nodes whose state is bounded."""

from __future__ import annotations

from collections.abc import Iterator, Sequence, Set
from dataclasses import replace
from fractions import Fraction
from typing import Final

from flowlog.errors import ConfigError
from flowlog.views.expressions import Expr, UnsupportedSqlError, call
from flowlog.views.expressions.sql_types import BIGINT
from flowlog.views.expressions.tree import Function
from flowlog.views.plan import Aggregate, Join, Plan, Project, Top, filtered
from flowlog.views.terms import Output, Ref, by_ref, inlined, is_call, ref, refs
from flowlog.views.time_plan import (
    AsOf,
    Frame,
    IntervalJoin,
    Over,
    Repeated,
    TimeJoin,
    Timing,
    Windows,
)
from flowlog.views.time_terms import Bucket, Sum, Value, added, is_fine, is_time, sum_of

from .filters import push
from .pruning import SharedNeeds, prune

_COUNT: Final = Function("count", "", "count(*)", nulls="never", is_aggregate=True).of([], BIGINT)
_DECLARE_TIME: Final = 'a stream has one if its topic is declared with ts="field"'
_GIVE_GRACE: Final = 'say how late a record may come, as in app.view(..., grace="10s")'


def with_running_numbers(plan: Plan, timing: Timing) -> Plan:
    """A `row_number()` by event time never changes, so it needs no limit. Run it before the filters move."""
    plan = plan.map_inputs(lambda one: with_running_numbers(one, timing))
    if timing.grace is None or not isinstance(plan, Top) or plan.size or plan.rank is None:
        return plan
    parts = plan.input, plan.partition, plan.order, Frame("rows", None), ((plan.rank, _COUNT),)
    over = Over(*parts, timing, origin=plan.origin)
    return over if over.is_by_time else plan


def with_times(plan: Plan, timing: Timing) -> Plan:
    """Raises UnsupportedSqlError for what needs event time and lacks it, and ConfigError for an idle option."""
    plan = _timed(plan, timing)
    nodes = list(plan.walk())
    if timing.history is not None and not any(isinstance(one, AsOf) for one in nodes):
        raise ConfigError("history= is for a view with ASOF JOIN", hint="leave it out")
    if timing != Timing() and not any(isinstance(x, Windows | TimeJoin | Over) for x in nodes):
        raise UnsupportedSqlError(
            "nothing in it goes by event time, so grace=, late= and idle_close= have no effect",
            hint="with grace=, group by time_bucket() of the event time, or bound both ends of a join"
            f" by the two event times; {_DECLARE_TIME}",
        )
    return plan


def _timed(plan: Plan, timing: Timing) -> Plan:
    plan = plan.map_inputs(lambda one: _timed(one, timing))
    if isinstance(plan, Over | AsOf):
        _check(plan, timing)
        return replace(plan, timing=timing)
    if timing.grace is None or not all(one.only_grows for one in plan.inputs):
        return plan
    if isinstance(plan, Aggregate):
        return _windows(plan, timing) or plan
    if isinstance(plan, Join) and plan.has_pairs:
        return _interval_join(plan, timing) or plan
    return plan


def _check(plan: Over | AsOf, timing: Timing) -> None:
    if isinstance(plan, Over):
        what, is_by_time = "OVER", plan.is_by_time
        reason = "OVER with a frame needs a stream, in the ascending order of its event time"
        hint = f"{_DECLARE_TIME}. For a table, join with a subquery that has GROUP BY"
    else:
        sides = zip(plan.inputs, plan.times, strict=True)
        what = "ASOF JOIN"
        is_by_time = all(x.only_grows and is_time(time, x.time_column) for x, time in sides)
        reason = "ASOF JOIN needs two streams, and must compare their event times"
        hint = f"{_DECLARE_TIME}. A table has only its latest rows: declare it with app.topic"
    if not is_by_time:
        raise UnsupportedSqlError(reason, hint=hint, node=plan.origin)
    if timing.grace is None:
        raise UnsupportedSqlError(f"{what} needs a grace", hint=_GIVE_GRACE, node=plan.origin)


# Windows


def _windows(plan: Aggregate, timing: Timing) -> Windows | None:
    below, values = plan.input, {}
    if isinstance(below, Project):
        below, values = below.input, by_ref(below.outputs)
    groups, aggregates = (
        tuple((column, inlined(expr, values)) for column, expr in part)
        for part in (plan.groups, plan.aggregates)
    )
    sums = [sum_of(expr) or {} for _, expr in groups]
    for bucket in dict.fromkeys(x for terms in sums for x in terms if isinstance(x, Bucket)):
        for rows, hops, start in _starts(below, bucket):
            rests = [added(terms, start, Fraction(-1)) for terms in sums]
            edges = {
                column: int(rest.get(None, 0))
                for (column, _), rest in zip(groups, rests, strict=True)
                if rest.keys() <= {None}
            }
            keys = tuple(one for one in groups if one[0] not in edges)
            if edges and _reads_only(rows, (*keys, *aggregates)):
                time = next((ref(column) for column, ms in edges.items() if not ms), None)
                parts = bucket, hops, tuple(edges.items()), time, timing
                return Windows(rows, keys, aggregates, *parts, origin=plan.origin)
    for column, expr in groups:  # As for the closed windows of an earlier group.
        if below.time_column and is_time(expr, below.time_column):
            parts = Bucket(below.time_column, 1), 1, (), ref(column), timing
            return Windows(below, groups, aggregates, *parts, origin=plan.origin)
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


# Interval joins


def _interval_join(plan: Join, timing: Timing) -> IntervalJoin | None:
    """An inner join tests all its conditions again, so its bounds may be too wide. No other join can."""
    is_exact = plan.how != "inner"
    lowers, uppers, rest, fine = [], [], [], set[Ref]()
    for condition in (*plan.conditions, *(call("=", *pair) for pair in plan.equal)):
        if (found := _distance(condition, plan)) is None:
            rest += [condition] if condition in plan.conditions else []
            continue
        name, ms, columns = found
        is_strict = name in ("<", ">") and (is_exact or not columns)
        lowers += [ms + is_strict] if "<" not in name else []
        uppers += [ms - is_strict] if ">" not in name else []
        rest += [condition] if columns and not is_exact and condition in plan.conditions else []
        fine |= columns
    if not (lowers and uppers):
        return None
    if max(lowers) > min(uppers):
        hint = "write the earlier bound first, as in b.t between a.t and a.t + interval 1 hour"
        raise UnsupportedSqlError("no times are within these bounds", hint=hint, node=plan.origin)
    if is_exact and not all(any(refs([x]) <= one.refs for one in plan.inputs) for x in rest):
        raise UnsupportedSqlError(
            "an outer join of streams can compare its sides only by equality and by constant bounds"
            " on their event times",
            hint="use an inner join; or leave out grace=, and pass keep_streams=True",
            node=plan.origin,
        )
    times = tuple(x for one in plan.inputs for x in one.columns if is_exact and ref(x) in fine)
    join = replace(plan, conditions=tuple(rest))
    return IntervalJoin(join, times, timing, None, max(lowers), min(uppers), origin=plan.origin)


def _distance(condition: Expr, join: Join) -> tuple[str, int, set[Ref]] | None:
    """For `right time - left time OPERATOR constant`: those two, and the times that may have microseconds."""
    if not is_call(condition, "=", "<", "<=", ">", ">="):
        return None
    one, other = map(sum_of, condition.args)
    if one is None or other is None:
        return None
    terms = added(one, other, Fraction(-1))
    number, name = terms.pop(None, Fraction(0)), condition.name
    factors = {term.column: factor for term, factor in terms.items() if isinstance(term, Value)}
    left, right = (factors.get(side.time_column or ("", "")) for side in join.inputs)
    if len(terms) != 2 or (left, right) not in ((-1, 1), (1, -1)):
        return None
    fine = {term.column for term in terms if term is not None and is_fine(term)}
    if right == 1:
        return name, -int(number), fine
    return name.translate({ord("<"): ">", ord(">"): "<"}), int(number), fine


# The other rewrites


@push.register
def _(plan: Repeated, conditions: Sequence[Expr]) -> Plan:
    below = [one for one in conditions if refs([one]) <= plan.input.refs]
    rows = plan.with_inputs(push(plan.input, below))
    return filtered(rows, [one for one in conditions if one not in below])


@prune.register
def _(plan: Windows, needed: Set[Ref], shared: SharedNeeds) -> Plan:
    plan = replace(plan, aggregates=tuple(x for x in plan.aggregates if ref(x[0]) in needed))
    return plan.with_inputs(prune(plan.input, refs(plan.expressions), shared))


@prune.register
def _(plan: TimeJoin, needed: Set[Ref], shared: SharedNeeds) -> Plan:
    read = needed | refs(plan.expressions)
    plan = replace(plan, kept=frozenset(needed))
    return plan.map_inputs(lambda one: prune(one, read & one.refs, shared))
