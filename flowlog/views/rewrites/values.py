"""Removes VALUES from an SQL view's query plan, because no step emits rows by itself.

A join with VALUES becomes expressions over the other side.

Where its own rows must show, the other side is a total of one of the view's sources, which always has its row.

A *total* is an aggregate without GROUP BY.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from flowlog.views.expressions import (
    Column,
    Expr,
    SqlValueError,
    UnsupportedSqlError,
    call,
    cast,
    constant,
    is_constant,
    key_of,
    value_of,
)
from flowlog.views.expressions.tree import IMPLICIT_CAST
from flowlog.views.plan import (
    Aggregate,
    Filter,
    Join,
    Plan,
    Project,
    Scan,
    Union,
    Values,
    constant_rows,
    filtered,
    reusable,
)
from flowlog.views.terms import (
    Namer,
    Ref,
    all_of,
    conjuncts,
    equated,
    inlined,
    is_call,
    joined,
    ref,
    refs,
)

Row = dict[Ref, Expr]
Branch = tuple[Plan, list[Expr]]
"""Rows of the other side, and their values for the columns of VALUES."""


def without_values(plan: Plan, namer: Namer) -> Plan:
    """Replace all VALUES. Raises UnsupportedSqlError if the plan reads nothing but constants."""
    plan = _without_values(plan, namer)
    if (values := next((node for node in plan.walk() if isinstance(node, Values)), None)) is None:
        return plan
    if (scan := next((node for node in plan.walk() if isinstance(node, Scan)), None)) is None:
        raise UnsupportedSqlError(
            "this query has only constants",
            hint="a view needs FROM, with a topic, a table or a view",
            node=values.origin,
        )
    total = Aggregate(Scan(scan.source, namer.label(scan.source.name), ()), ())
    return _made_from(reusable(total, namer), plan, namer)


def _made_from(one_row: Plan, plan: Plan, namer: Namer) -> Plan:
    if rows := constant_rows(plan):
        return _looked_up(Join(one_row, plan, "inner"), rows, namer)
    return plan.map_inputs(lambda child: _made_from(one_row, child, namer))


def _without_values(plan: Plan, namer: Namer, above: Sequence[Expr] = ()) -> Plan:
    """Replace the joins with constant rows by expressions.

    `above`: the equalities that later nodes demand of its rows. A join by a comma has its keys
    there.
    """
    is_inner = isinstance(plan, Join) and plan.how == "inner"
    if is_inner or isinstance(plan, Filter):
        parts = (part for expr in plan.expressions for part in conjuncts(expr))
        above = [*above, *filter(_equates_columns, parts)]
    elif not (isinstance(plan, Project) or (isinstance(plan, Join) and plan.how != "outer")):
        above = ()
    inputs = enumerate(plan.inputs)
    plan = plan.with_inputs(
        *(
            _without_values(child, namer, above if is_inner or not index else ())
            for index, child in inputs
        )
    )
    if not isinstance(plan, Join) or plan.how == "outer":
        return plan
    if is_inner and constant_rows(plan.left) and not plan.right.outer_refs:
        plan = plan.with_inputs(plan.right, plan.left)
    if not (rows := constant_rows(plan.right)):
        return plan
    more = [condition for condition in above if is_inner and refs([condition]) <= plan.refs]
    conditions = tuple(dict.fromkeys((*plan.conditions, *more)))
    return _looked_up(replace(plan, conditions=conditions), rows, namer)


def _equates_columns(condition: Expr) -> bool:
    """Whether it only equates columns. Such a condition cannot fail, so it may be tested early."""
    parts = list(condition.walk())[1:]
    is_plain = all(isinstance(part, Column) or is_call(part, IMPLICIT_CAST) for part in parts)
    return is_plain and is_call(condition, "=")


def _looked_up(join: Join, rows: Sequence[Row], namer: Namer) -> Plan:
    """Restate a join with constant rows as filters and CASE expressions over its left side."""
    left = join.left
    conditions = [part for test in join.conditions for part in conjuncts(test)]
    if join.how == "inner":  # The joins of the left side may need their equalities.
        left = filtered(left, [test for test in conditions if refs([test]) <= left.refs])
        conditions = [test for test in conditions if not refs([test]) <= left.refs]
    condition = all_of(conditions) or constant(True)

    def matches(layer: Sequence[Row]) -> Expr:
        return call("is true", joined("or", [inlined(condition, row) for row in layer]))

    def value(column: Column, layer: Sequence[Row], *, must_match: bool) -> Expr:
        args = [arg for row in layer for arg in (inlined(condition, row), row[ref(column)])]
        if must_match:
            del args[-2]
        return cast(call("case", *args) if len(args) > 1 else args[0], column.type)

    if not join.has_pairs:
        return filtered(left, [matches(rows) if join.how == "semi" else call("not", matches(rows))])
    columns = join.right.columns
    layers = _layers(join, conditions, rows)
    branches: list[Branch]
    if join.how == "left" and len(layers) == 1:
        branches = [(left, [value(column, rows, must_match=False) for column in columns])]
    else:
        left = reusable(left, namer) if len(layers) > 1 else left
        branches = [
            (
                filtered(left, [matches(layer)]),
                [value(column, layer, must_match=True) for column in columns],
            )
            for layer in layers
        ]
        if join.how == "left":
            nulls = [cast(constant(None), column.type) for column in columns]
            branches.append((filtered(left, [call("not", matches(rows))]), nulls))
    picks = tuple((*join.left.columns, *values) for _, values in branches)
    if len(branches) == 1:
        return Project(branches[0][0], tuple(zip(join.columns, picks[0], strict=True)))
    return Union(tuple(plan for plan, _ in branches), join.columns, picks)


def _layers(join: Join, conditions: Sequence[Expr], rows: Sequence[Row]) -> list[list[Row]]:
    """Divides the rows so that a left row matches at most one of each part."""
    pairs = filter(
        None, (equated(condition, join.left.refs, join.right.refs) for condition in conditions)
    )
    own = [key_of(value) for _, value in pairs]
    keys = [[inlined(expr, row) for expr in own] for row in rows]
    with suppress(SqlValueError):
        if all(is_constant(part) for key in keys for part in key):
            by_key = defaultdict[object, list[Row]](list)
            for key, row in zip(keys, rows, strict=True):
                by_key[tuple(map(value_of, key))].append(row)
            count = max(map(len, by_key.values()))
            return [
                [equal_rows[index] for equal_rows in by_key.values() if index < len(equal_rows)]
                for index in range(count)
            ]
    return [[row] for row in rows]
