"""Prunes an SQL view's unused columns, so that no store keeps them. The result keeps its key."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Set
from dataclasses import replace
from functools import singledispatch

from flowlog.views.plan import (
    Aggregate,
    Join,
    Plan,
    Project,
    Query,
    Scan,
    Shared,
    Top,
    Union,
    Unnested,
    projected,
)
from flowlog.views.terms import OUTPUT_COLUMN, Output, Ref, ref, refs

SharedNeeds = defaultdict[str, set[Ref]]
"""By the label of a shared query, the columns that any of its uses reads."""


def pruned(query: Query) -> Query:
    plan = _with_keys(query.plan)
    shared = SharedNeeds(set)
    needed = refs(query.columns) | {*(plan.key or ())}
    prune(plan, needed, shared)  # Only now are the needs of all uses known.
    return replace(query, plan=prune(plan, needed, shared))


def _with_keys(plan: Plan) -> Plan:
    """Make each select list also pass on the key of its input."""
    plan = plan.map_inputs(_with_keys)
    if not isinstance(plan, Project):
        return plan
    lacking = {*(plan.input.key or ())} - plan.passed.keys()
    more = ((column, column) for column in plan.input.columns if ref(column) in lacking)
    return replace(plan, outputs=(*plan.outputs, *more))


@singledispatch
def prune(plan: Plan, needed: Set[Ref], shared: SharedNeeds) -> Plan:
    """A plan with at least the needed columns. The default suits a node that passes its inputs' on."""
    read = needed | refs(plan.expressions)
    return plan.map_inputs(lambda child: prune(child, read & child.refs, shared))


@prune.register(Join)
@prune.register(Top)
def prune_stored(plan: Plan, needed: Set[Ref], shared: SharedNeeds) -> Plan:
    """Prune a node that stores its inputs' rows, down to the columns that it reads or passes on."""
    read = needed | refs(plan.expressions)
    if isinstance(plan, Top) and plan.rank is not None and ref(plan.rank) not in needed:
        plan = replace(plan, rank=None)

    def narrowed(side: Plan) -> Plan:
        side = prune(side, read & side.refs, shared)
        kept = [(column, column) for column in side.columns if ref(column) in read]
        return side if len(kept) == len(side.columns) else projected(side, kept)

    return plan.map_inputs(narrowed)


@prune.register
def _(plan: Scan, needed: Set[Ref], shared: SharedNeeds) -> Plan:
    """Keep the needed columns, sorted so that the order of a class's fields is no part of the plan."""
    read = (column for column in plan.read if ref(column) in needed)
    return replace(plan, read=tuple(sorted(read, key=ref)))


@prune.register
def _(plan: Project, needed: Set[Ref], shared: SharedNeeds) -> Plan:
    outputs = _needed(plan.outputs, needed)
    return projected(prune(plan.input, refs(expr for _, expr in outputs), shared), outputs)


@prune.register
def _(plan: Shared, needed: Set[Ref], shared: SharedNeeds) -> Plan:
    plan = replace(plan, outputs=_needed(plan.outputs, needed))
    shared[plan.label] |= refs(plan.expressions)
    return plan.with_inputs(prune(plan.input, shared[plan.label], shared))


@prune.register
def _(plan: Aggregate, needed: Set[Ref], shared: SharedNeeds) -> Plan:
    plan = replace(plan, aggregates=_needed(plan.aggregates, needed))
    return plan.with_inputs(prune(plan.input, refs(plan.expressions), shared))


@prune.register
def _(plan: Unnested, needed: Set[Ref], shared: SharedNeeds) -> Plan:
    below = prune(plan.input, (needed | refs(plan.expressions)) & plan.input.refs, shared)
    return replace(plan, input=below, dropped=below.refs.difference(needed))


@prune.register
def _(plan: Union, needed: Set[Ref], shared: SharedNeeds) -> Plan:
    kept = [index for index, column in enumerate(plan.results) if ref(column) in needed]
    picks = tuple(tuple(row[index] for index in kept) for row in plan.picks)
    branches = (
        prune(branch, refs(row), shared) for branch, row in zip(plan.branches, picks, strict=True)
    )
    return Union(tuple(branches), tuple(plan.results[index] for index in kept), picks)


def _needed(outputs: tuple[Output, ...], needed: Set[Ref]) -> tuple[Output, ...]:
    return tuple(output for output in outputs if ref(output[OUTPUT_COLUMN]) in needed)
