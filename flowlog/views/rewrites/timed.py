"""For an SQL view with `grace=`: turns groups and joins by event time into nodes with bounded state."""

from __future__ import annotations

from collections.abc import Sequence, Set
from dataclasses import replace
from typing import Final

from flowlog.errors import ConfigError
from flowlog.streams.durations import to_text
from flowlog.views.expressions import Column, Expr, UnsupportedSqlError
from flowlog.views.expressions.sql_types import BIGINT
from flowlog.views.expressions.tree import Function
from flowlog.views.hints import JOINS_IN_TIME
from flowlog.views.over_plan import TableOver
from flowlog.views.plan import Aggregate, Filter, Join, Plan, Project, Scan, Top, filtered
from flowlog.views.terms import OUTPUT_COLUMN, Ref, ref, refs
from flowlog.views.time_plan import (
    AsOf,
    Frame,
    IntervalJoin,
    Over,
    Repeated,
    Sessions,
    TimeJoin,
    Timing,
    Windows,
)
from flowlog.views.time_terms import is_time

from .filters import push
from .interval_joins import as_interval_join
from .pruning import SharedNeeds, prune
from .table_over import as_table_over
from .windows import as_windows

_COUNT: Final = Function("count", "", "count(*)", nulls="never", is_aggregate=True).of([], BIGINT)
_DECLARE_TIME: Final = (
    'a stream has one if its topic is declared with ts="field", and the results of a step if they'
    " keep that field"
)
_OVER_IN_TIME: Final = (
    "For lead(), use lag(), which gives the same pairs when the later row comes. For IGNORE NULLS,"
    " arg_max(x, time) OVER (...) is the latest x that is not NULL; take lag() of that in an enclosing"
    " query. A stream takes lag(), row_number() and aggregates up to the current row, in the"
    " ascending order of its event time, with further terms only for ROWS"
)
_HOPS_CLOSE: Final = (
    "leave them out, or let the windows close. Hopping windows close only by the event time, without an"
    " offset, and without a join or a condition on the window before their GROUP BY"
)
_GIVE_GRACE: Final = 'say how late a record may come, as in app.view(..., grace="10s")'


def with_running_numbers(plan: Plan, timing: Timing) -> Plan:
    """Turn a `row_number()` by event time into a running count.

    A `row_number()` by event time never changes, so it needs no limit. Run it before the filters
    move.
    """
    plan = plan.map_inputs(lambda child: with_running_numbers(child, timing))
    if timing.grace is None or not isinstance(plan, Top) or plan.size or plan.rank is None:
        return plan
    parts = plan.input, plan.partition, plan.order, Frame("rows", None), ((plan.rank, _COUNT),)
    over = Over(*parts, timing, origin=plan.origin)
    return over if over.is_by_time else plan


def with_times(plan: Plan, timing: Timing, shown: Sequence[Column]) -> Plan:
    """Put in the nodes that go by event time, and check the view's time options.

    Raises UnsupportedSqlError for what lacks its event time, and ConfigError for an unused option.
    """
    if timing.emit not in ("close", "update") or (timing.retention and timing.emit == "close"):
        raise ConfigError('emit= is "close" or "update", and only "update" has a retention=')
    plan = _timed(plan, timing, refs(shown))
    nodes = list(plan.walk())
    if timing.history is not None and not any(isinstance(node, AsOf) for node in nodes):
        raise ConfigError("history= is for a view with ASOF JOIN", hint="leave it out")
    if timing != Timing() and not any(
        isinstance(node, Windows | TimeJoin | Over) for node in nodes
    ):
        for node in nodes:
            if isinstance(node, TableOver) and node.input.only_grows:
                raise UnsupportedSqlError(
                    "this OVER does not go by event time, so grace= has no effect",
                    hint=f"leave it out, for a table of all records. {_OVER_IN_TIME}; {_time_hint(plan)}",
                    node=node.origin,
                )
        hint = (
            f"leave them out, or group by time_bucket() of the event time; {_time_hint(plan)}."
            f" Windows in a time zone need Python's fl.calendar. {JOINS_IN_TIME}"
        )
        if any(isinstance(node, Repeated) for node in nodes):
            hint = f"{_HOPS_CLOSE}; {_time_hint(plan)}"
        raise UnsupportedSqlError(
            "nothing in it goes by event time, so grace=, late= and idle_close= have no effect",
            hint=hint,
        )
    return _opened(plan) if timing.emit == "update" else plan


def _time_hint(plan: Plan) -> str:
    """How the plan's streams get an event time."""
    advice = (node.source.time_advice for node in plan.walk() if isinstance(node, Scan))
    return next(filter(None, advice), _DECLARE_TIME)


def _opened(plan: Plan) -> Plan:
    if isinstance(plan, Project | Filter):
        return plan.map_inputs(_opened)
    if isinstance(plan, Windows) and not isinstance(plan.shape, Sessions):
        return replace(plan, is_open=True)
    raise UnsupportedSqlError(
        'emit="update" is for a view that ends with a GROUP BY of tumbling or hopping windows',
        hint="leave it out, so that windows go on when they close",
        node=plan.origin,
    )


def _timed(plan: Plan, timing: Timing, read: Set[Ref]) -> Plan:
    """Replace the nodes that can go by event time. `read` has the columns that nodes above read."""
    plan = plan.map_inputs(lambda child: _timed(child, timing, read | refs(plan.expressions)))
    if timing.grace is not None:
        lag_ms = max(map(_lag_ms, plan.inputs), default=0)
        timing = replace(timing, grace=to_text(timing.grace_ms + lag_ms))
    if isinstance(plan, Over) and not plan.is_by_time:
        return as_table_over(plan)
    if isinstance(plan, Over | AsOf):
        _check(plan, timing)
        return replace(plan, timing=timing)
    if timing.grace is None or not all(child.only_grows for child in plan.inputs):
        return plan
    if isinstance(plan, Aggregate):
        return as_windows(plan, timing, read) or plan
    if isinstance(plan, Join) and plan.has_pairs:
        return as_interval_join(plan, timing) or plan
    return plan


def _lag_ms(plan: Plan) -> int:
    """How far the times of a plan's rows may lag behind its input.

    A joined pair has its left record's time, although a later right record may complete it.
    """
    own_ms = max(plan.upper_ms, 0) if isinstance(plan, IntervalJoin) else 0
    return own_ms + max(map(_lag_ms, plan.inputs), default=0)


def _check(plan: Over | AsOf, timing: Timing) -> None:
    if isinstance(plan, AsOf):
        sides = zip(plan.inputs, plan.times, strict=True)
        if not all(side.only_grows and is_time(time, side.time_column) for side, time in sides):
            raise UnsupportedSqlError(
                "ASOF JOIN needs two streams, and must compare their event times",
                hint=f"{_time_hint(plan)}. A table has only its latest rows: declare it with app.topic",
                node=plan.origin,
            )
    if timing.grace is None:
        what = "OVER" if isinstance(plan, Over) else "ASOF JOIN"
        raise UnsupportedSqlError(f"{what} needs a grace", hint=_GIVE_GRACE, node=plan.origin)


# The other rewrites


@push.register
def _(plan: Repeated, conditions: Sequence[Expr]) -> Plan:
    below = [condition for condition in conditions if refs([condition]) <= plan.input.refs]
    rows = plan.with_inputs(push(plan.input, below))
    return filtered(rows, [condition for condition in conditions if condition not in below])


@prune.register
def _(plan: Windows, needed: Set[Ref], shared: SharedNeeds) -> Plan:
    aggregates = tuple(output for output in plan.aggregates if ref(output[OUTPUT_COLUMN]) in needed)
    plan = replace(plan, aggregates=aggregates, kept=frozenset(needed))
    return plan.with_inputs(prune(plan.input, refs(plan.expressions) | _times(plan), shared))


@prune.register
def _(plan: TimeJoin, needed: Set[Ref], shared: SharedNeeds) -> Plan:
    read = needed | refs(plan.expressions) | _times(plan)
    plan = replace(plan, kept=frozenset(needed))
    return plan.map_inputs(lambda side: prune(side, read & side.refs, shared))


def _times(plan: Plan) -> set[Ref]:
    """The event times of its inputs. A join gives its records that time only if it keeps the column."""
    return {child.time_column for child in plan.inputs if child.time_column}
