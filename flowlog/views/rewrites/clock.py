"""Moves an SQL view's expressions with `now()` into `Clocked` plan nodes, which keep them current.

An *erasure* is the removal of one key's data by `flowlog app forget`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence, Set
from dataclasses import dataclass, replace

from flowlog.views.clock.trends import final_truth
from flowlog.views.expressions import Call, Column, Expr, UnsupportedSqlError
from flowlog.views.expressions.clock import clock_node, reads_clock
from flowlog.views.failing import can_fail
from flowlog.views.over_plan import TableOver
from flowlog.views.plan import (
    Aggregate,
    Filter,
    Join,
    Plan,
    Project,
    Show,
    Top,
    Unary,
    Union,
    Unnested,
    filtered,
    projected,
)
from flowlog.views.sources import has_exact_values
from flowlog.views.terms import OUTPUT_COLUMN, Namer, Output, Ref, by_ref, inlined, ref, refs
from flowlog.views.time_plan import Over

from .pruning import SharedNeeds, prune, prune_stored
from .table_over import as_table_over


@dataclass(frozen=True, eq=False)
class Clocked(Unary):
    """A plan node that keeps the rows for which its conditions hold now, and adds columns.

    by: for a stream, the value by which an erasure finds a record here, if that is not the record's key.
    """

    conditions: tuple[Expr, ...] = ()
    outputs: tuple[Output, ...] = ()
    by: tuple[Expr, ...] = ()

    only_grows = False
    time_column = None

    def line(self, show: Show) -> str:
        parts = {
            "by": [show(key) for key in self.by],
            "where": [show(condition) for condition in self.conditions],
            "with": [f"{show(expr)} as {show(column)}" for column, expr in self.outputs],
        }
        listed = (f" {word} ({', '.join(texts)})" for word, texts in parts.items() if texts)
        return "as time passes" + "".join(listed)

    @property
    def expressions(self) -> Sequence[Expr]:
        return [*self.conditions, *(expr for _, expr in self.outputs), *self.by]

    @property
    def columns(self) -> tuple[Column, ...]:
        return *self.input.columns, *(column for column, _ in self.outputs)

    @property
    def expires(self) -> bool:
        """Whether each row leaves for good at some time."""
        return any(final_truth(condition) is False for condition in self.conditions)

    @property
    def streams(self) -> tuple[str, ...]:
        return () if self.expires else self.input.streams

    @property
    def most_rows(self) -> float:
        return self.input.most_rows


def has_clock(plan: Plan) -> bool:
    return any(reads_clock(expr) for node in plan.walk() for expr in node.expressions)


def with_clocks(plan: Plan, namer: Namer, keys: Sequence[Expr] = ()) -> Plan:
    """Move the expressions that read the clock into `Clocked` nodes.

    Run it once the conditions are pushed. `keys`: what the next store above groups its rows by.

    Raises:
        UnsupportedSqlError: the clock is in a node that goes by event time, or the like.
    """
    if isinstance(plan, Aggregate) and isinstance(below := plan.input, Project):
        plan = _merged(plan, below)
    if isinstance(plan, Union) and any(map(reads_clock, plan.expressions)):
        pairs = zip(plan.branches, plan.picks, strict=True)
        branches = tuple(projected(branch, map(namer.output, row)) for branch, row in pairs)
        plan = replace(plan, branches=branches, picks=tuple(branch.columns for branch in branches))
    if isinstance(plan, Over) and any(map(reads_clock, plan.expressions)):
        plan = as_table_over(plan)  # Its results change, so it cannot go by event time.
    own_keys = _keys_of_inputs(plan, keys)
    sides = [with_clocks(child, namer, by) for child, by in zip(plan.inputs, own_keys, strict=True)]
    plan = plan.with_inputs(*sides)
    if not (timed := [expr for expr in plan.expressions if reads_clock(expr)]):
        return plan
    if isinstance(plan, Filter):
        others = [condition for condition in plan.conditions if condition not in timed]
        return _clocked(filtered(plan.input, others), keys, conditions=timed)
    later: list[Expr] = []
    if isinstance(plan, Join) and plan.how == "inner":
        later = [condition for condition in plan.conditions if condition in timed]
        plan = replace(
            plan,
            conditions=tuple(condition for condition in plan.conditions if condition not in later),
        )
    outputs: list[dict[Expr, Column]] = [{} for _ in sides]

    split_calls: dict[int, Expr] = {}

    def computed_below(expr: Expr) -> Expr:
        """The largest parts that read one input become its columns."""
        if not (isinstance(expr, Call) and reads_clock(expr)):
            return expr
        for side, columns in zip(sides, outputs, strict=True):
            if refs([expr]) <= side.refs and not expr.function.is_aggregate:
                return columns.setdefault(expr, namer.output(expr)[0])
        if id(expr) not in split_calls:
            split_calls[id(expr)] = expr.with_args(list(map(computed_below, expr.args)))
        return split_calls[id(expr)]

    if (restated := _restated(plan, computed_below)) is None:
        raise UnsupportedSqlError(
            "views cannot read the clock in this part of a query",
            hint="compute the rest in a subquery in FROM, and read the clock in the query around it",
            node=clock_node(timed[0]),
        )
    plan = restated.with_inputs(
        *(
            _clocked(side, by, outputs=[(column, expr) for expr, column in columns.items()])
            for side, by, columns in zip(sides, own_keys, outputs, strict=True)
        )
    )
    return _clocked(plan, keys, conditions=later)


def _merged(plan: Aggregate, below: Project) -> Plan:
    """Inline a select list that reads the clock into the aggregate above it.

    A subquery's `now() - t` changes each second, and a comparison with it does not.
    """
    if not any(map(reads_clock, below.expressions)):
        return plan
    values = by_ref(below.outputs)
    return (_restated(plan, lambda expr: inlined(expr, values)) or plan).with_inputs(below.input)


def _restated(plan: Plan, new: Callable[[Expr], Expr]) -> Plan | None:
    """The node with other expressions; None for a kind that must not have the clock."""

    def each(outputs: Iterable[Output]) -> tuple[Output, ...]:
        return tuple((column, new(expr)) for column, expr in outputs)

    def with_arguments(call: Call) -> Call:
        return call.function.of(list(map(new, call.args)), call.type)

    match plan:
        case Project():
            return replace(plan, outputs=each(plan.outputs))
        case Aggregate():
            return replace(plan, groups=each(plan.groups), aggregates=each(plan.aggregates))
        case Top() | TableOver():
            order = tuple(replace(key, expr=new(key.expr)) for key in plan.order)
            plan = replace(plan, partition=tuple(map(new, plan.partition)), order=order)
            if isinstance(plan, TableOver):
                calls = (
                    replace(over_call, call=with_arguments(over_call.call))
                    for over_call in plan.calls
                )
                return replace(plan, calls=tuple(calls))
            return plan
        case Unnested(items=Call() as items):
            return replace(plan, items=with_arguments(items))
        case Join():
            equal = tuple((new(left), new(right)) for left, right in plan.equal)
            return replace(plan, equal=equal, conditions=tuple(map(new, plan.conditions)))
    return None


def _keys_of_inputs(plan: Plan, keys: Sequence[Expr]) -> list[Sequence[Expr]]:
    match plan:
        case Filter():
            return [keys]
        case Project():
            return [[inlined(key, by_ref(plan.outputs)) for key in keys]]
        case Union():
            values = (by_ref(zip(plan.results, row, strict=True)) for row in plan.picks)
            return [[inlined(key, picks) for key in keys] for picks in values]
        case Aggregate():
            return [[expr for _, expr in plan.groups]]
        case Top() | TableOver():
            return [plan.partition]
        case Join():
            return [[pair[side] for pair in plan.equal] for side in (0, 1)]
    return [() for _ in plan.inputs]


def _clocked(
    rows: Plan,
    keys: Sequence[Expr],
    *,
    conditions: Sequence[Expr] = (),
    outputs: Sequence[Output] = (),
) -> Plan:
    if not (conditions or outputs):
        return rows
    if isinstance(rows, Clocked) and not rows.outputs:
        return replace(rows, conditions=(*rows.conditions, *conditions), outputs=tuple(outputs))
    by = _erased_by(keys) if rows.only_grows else ()
    return Clocked(rows, tuple(conditions), tuple(outputs), by)


def _erased_by(keys: Sequence[Expr]) -> tuple[Expr, ...]:
    """The key of the next store, if it is one plain value. Old records get here too, and must not fail."""
    keys = [key for key in keys if key.columns() and not reads_clock(key)]
    plain = [
        key
        for key in keys
        if (has_exact_values(key.type) or key.type.is_integer) and not can_fail(key)
    ]
    return tuple(plain) if len(keys) == 1 else ()


@prune.register
def _(plan: Clocked, needed: Set[Ref], shared: SharedNeeds) -> Plan:
    plan = replace(
        plan,
        outputs=tuple(output for output in plan.outputs if ref(output[OUTPUT_COLUMN]) in needed),
    )
    if not (plan.conditions or plan.outputs):
        return prune(plan.input, needed, shared)
    return prune_stored(plan, needed, shared)
