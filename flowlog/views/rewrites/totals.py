"""An SQL view rewrite that makes every source row reach an aggregate without GROUP BY.

That holds even for a row that does not count. The sources of a view that it reads count as its own.

**Recorded fact:** the stored plans of views have this form, and their stores depend on it. That is its only
reason, because the fold has its row anyway, by its `first_key`.
"""

from __future__ import annotations

from dataclasses import replace

from flowlog.views.expressions import Call, Column, Expr, call, cast, constant
from flowlog.views.over_plan import TableOver
from flowlog.views.plan import Aggregate, Filter, Plan, Project, Scan, Shared, Top, Union
from flowlog.views.sources import Source
from flowlog.views.terms import Namer, by_ref, inlined, joined, or_null, ref, refs


def with_lasting_totals(plan: Plan, namer: Namer) -> Plan:
    plan = plan.map_inputs(lambda child: with_lasting_totals(child, namer))
    if not isinstance(plan, Aggregate) or plan.groups or _passes_any_row(plan.input):
        return plan
    below = plan.input
    values = {}
    if isinstance(below, Project):
        values = by_ref(below.outputs)
        below = below.input
    if isinstance(below, Filter) and _passes_any_row(below.input):
        return _counting_only(plan, below.input, joined("and", below.conditions), values)
    read = [column for column in plan.input.columns if ref(column) in refs(plan.expressions)]
    columns = [namer.output(or_null(column))[0] for column in read]
    is_row = namer.output(constant(True))[0]
    picks = (
        (*read, constant(True)),
        (*(cast(constant(None), column.type) for column in read), constant(False)),
    )
    rows = Union((plan.input, _any_row(plan.input, namer)), (*columns, is_row), picks)
    return _counting_only(plan, rows, is_row, by_ref(zip(read, columns, strict=True)))


def causes_of(plan: Plan) -> tuple[str, ...]:
    """The names of `Source.causes`, for a view with this plan."""
    return () if _passes_any_row(plan) else tuple(_sources(plan))


def _sources(plan: Plan) -> dict[str, Source]:
    read = (node.source for node in plan.walk() if isinstance(node, Scan))
    return {cause.name: cause for source in read for cause in source.causes or (source,)}


def _passes_any_row(plan: Plan) -> bool:
    """Whether it has a row whenever one of its sources has one."""
    if isinstance(plan, Scan):
        return not plan.source.causes
    is_plain = isinstance(plan, Project | Shared | Aggregate | Top | TableOver | Union)
    return is_plain and all(map(_passes_any_row, plan.inputs))


def _any_row(plan: Plan, namer: Namer) -> Plan:
    """One row, as long as a source of the plan has any."""
    scans = [Scan(source, namer.label(name), ()) for name, source in _sources(plan).items()]
    rows = Union(tuple(scans), (), ((),) * len(scans))
    below = rows if len(scans) > 1 else rows.branches[0]
    return Aggregate(below, (namer.output(constant(True)),))


def _counting_only(
    total: Aggregate, rows: Plan, condition: Expr, values: dict[tuple[str, str], Expr]
) -> Aggregate:
    """The total of the rows for which the condition holds. All aggregates pass over NULL."""

    def guarded(column: Column, aggregate: Expr) -> tuple[Column, Expr]:
        assert isinstance(aggregate, Call), aggregate
        args = [
            call("case", condition, inlined(arg, values))
            for arg in aggregate.args or [constant(True)]
        ]
        function = (
            aggregate.function if aggregate.args else replace(aggregate.function, spelling="")
        )
        return column, function.of(args, aggregate.type)

    return replace(
        total, input=rows, aggregates=tuple(guarded(*output) for output in total.aggregates)
    )
