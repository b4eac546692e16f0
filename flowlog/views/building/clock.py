"""Builds the step that evaluates an SQL view's expressions with `now()`."""

from __future__ import annotations

from flowlog.streams.api import row_steps
from flowlog.streams.operators.changing_rows.clock_rows import ClockRules
from flowlog.streams.serdes.serde import BYTES
from flowlog.streams.topology.graph.nodes.changes import ChangesNode, RowKeyNode
from flowlog.views.clock.changes import RowChanges
from flowlog.views.clock.trends import check_pace
from flowlog.views.expressions import TupleInput
from flowlog.views.rewrites.clock import Clocked
from flowlog.views.sources import KEY
from flowlog.views.terms import all_of

from .builder import Builder, Rows, serde_of, tuples
from .keys import identity_key
from .steps import build, keyed_by, rows_of

_ADD_AN_END = (
    "add a condition that old records fail for good, as in WHERE t > now() - interval 30 days, or"
    " aggregate the stream first"
)


@build.register
def _(plan: Clocked, builder: Builder) -> Rows:
    for expr in plan.expressions:
        check_pace(expr)
    rows = rows_of(plan.input, builder)
    name = builder.name("clock")
    values = [*plan.input.columns, *(expr for _, expr in plan.outputs)]
    changes = RowChanges(plan.input.columns, all_of(plan.conditions), values)
    step = row_steps.clock_rows(
        _in_place(plan, rows, builder, name),
        ClockRules(changes.shown, changes.next_ms, changes.stays),
        serde_of(plan.columns),
        name=name,
    )
    builder.computes(step, plan.expressions)
    bound = (
        "each row that matches, may match later, or has just left"
        if plan.conditions
        else "each row"
    )
    builder.keeps(step, bound, plan, plan.streams, remedy=_ADD_AN_END)
    return tuples(step, plan.columns)


def _in_place(plan: Clocked, rows: Rows, builder: Builder, name: str) -> ChangesNode:
    """The input's changes, keyed for the clock's step.

    The rows of a store stay in its task. Others need a key, which a record may lack.
    """
    columns = plan.input.columns
    if rows.node.has_store and not plan.input.only_grows:
        return builder.changes(rows, columns, stays=True)
    changes = builder.changes(rows, columns)
    if plan.by:
        keyed = keyed_by(changes, plan.by, TupleInput(columns), name, is_join=True)
    elif rows.form == "records" and rows.key is not None:
        assert changes.key_serde is not None, name
        keyed = row_steps.key_rows(changes, changes.key_serde, name=name)
        keyed.key_fields = KEY
    else:
        return row_steps.key_rows(changes, BYTES, name=name, key_of_identity=identity_key)
    assert isinstance(keyed, RowKeyNode), name
    keyed.keeps_keyless = True
    return keyed
