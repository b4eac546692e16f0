"""Translates an SQL view's ROLLUP, CUBE and GROUPING SETS into its query plan.

One fold has the groups of all sets: each row reaches it once for each set, with that set's number. The empty
set is a total of its own, because it has a row for no input too.

A *total* is an aggregate without GROUP BY.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import combinations, product
from math import prod
from typing import Final

from sqlglot import exp

from flowlog.views.expressions import (
    Call,
    Column,
    Expr,
    UnsupportedSqlError,
    call,
    cast,
    constant,
    is_constant,
)
from flowlog.views.expressions.sql_types import BIGINT, INTEGER
from flowlog.views.expressions.tree import Function
from flowlog.views.plan import Aggregate, Plan, Union, reusable
from flowlog.views.terms import Namer, or_null

from .syntax import Node, bare, check_parts, refusal

SETS_MAX: Final = 64
SET_NUMBER: Final = Column("grouping set", INTEGER)
GROUPING: Final = Function("grouping", nulls="never", is_aggregate=True)
"""Like an aggregate, it has a value only after GROUP BY."""

Sets = Sequence[Sequence[Expr]]


def sets_of(node: Node) -> list[list[Node]]:
    """The sets of a GROUP BY or of one of its terms, each with its expressions."""
    node = bare(node)
    if not isinstance(node, exp.Group | exp.Tuple | exp.Rollup | exp.Cube | exp.GroupingSets):
        return [[node]]
    check_parts(node, "expressions all")
    parts = list(map(sets_of, node.expressions))
    if isinstance(node, exp.GroupingSets):
        return [key_set for part in parts for key_set in part]
    count = prod(map(len, parts))
    if count > SETS_MAX or (isinstance(node, exp.Cube) and 2 ** len(parts) > SETS_MAX):
        raise refusal(node, f"list at most {SETS_MAX} sets, with GROUPING SETS")
    chosen: list[Sequence[list[Node]]] = list(product(*parts))
    if isinstance(node, exp.Rollup | exp.Cube):
        if count > 1:
            raise refusal(node, "list the sets, with GROUPING SETS")
        terms = chosen[0]
        sizes = range(len(parts), -1, -1)
        if isinstance(node, exp.Rollup):
            chosen = [terms[:size] for size in sizes]
        else:
            chosen = [subset for size in sizes for subset in combinations(terms, size)]
    return [[key for term in terms for key in term] for terms in chosen]


def grouped_by_sets(
    namer: Namer, plan: Plan, sets: Sets, calls: Sequence[Expr], origin: Node
) -> tuple[Plan, dict[Expr, Expr]]:
    """The groups of several sets, and what stands there for each key, each call, and `SET_NUMBER`."""
    keys = list(dict.fromkeys(key for key_set in sets for key in key_set))
    if any(is_constant(key) and any(key not in key_set for key_set in sets) for key in keys):
        raise UnsupportedSqlError(
            "a constant is in only some of the grouping sets",
            hint="select it in a subquery, and group by that column",
            node=origin,
        )
    plan = reusable(plan, namer)
    branches = [
        _total(namer, plan, keys, index, calls) for index, key_set in enumerate(sets) if not key_set
    ]
    if numbered := {index: key_set for index, key_set in enumerate(sets) if key_set}:
        branches.insert(0, _groups(namer, plan, keys, numbered, calls, origin))
    meant = (*keys, SET_NUMBER, *calls)
    if len(branches) == 1:
        return branches[0][0], dict(zip(meant, branches[0][1], strict=True))
    inputs, picks = zip(*branches, strict=True)
    columns = [namer.output(expr)[0] for expr in meant]
    columns[: len(keys)] = map(or_null, columns[: len(keys)])
    return Union(inputs, tuple(columns), picks), dict(zip(meant, columns, strict=True))


def _groups(
    namer: Namer,
    plan: Plan,
    keys: Sequence[Expr],
    sets: dict[int, Sequence[Expr]],
    calls: Sequence[Expr],
    origin: Node,
) -> tuple[Plan, tuple[Expr, ...]]:
    number: Expr = constant(min(sets))
    if len(sets) > 1:
        number = column = namer.output(SET_NUMBER)[0]
        picks = tuple((*plan.columns, constant(index)) for index in sets)
        plan = Union((plan,) * len(sets), (*plan.columns, column), picks)

    def in_its_sets(key: Expr) -> Expr:
        own = [constant(index) for index, key_set in sets.items() if key in key_set]
        return key if len(own) == len(sets) else call("case", call("in", number, *own), key)

    groups = (*(namer.output(in_its_sets(key)) for key in keys), namer.output(number))
    result = Aggregate(plan, groups, tuple(map(namer.output, calls)), origin=origin)
    return result, result.columns


def _total(
    namer: Namer, plan: Plan, keys: Sequence[Expr], number: int, calls: Sequence[Expr]
) -> tuple[Plan, tuple[Expr, ...]]:
    result = Aggregate(plan, (), tuple(map(namer.output, calls)))
    nulls = (cast(constant(None), key.type) for key in keys)
    return result, (*nulls, constant(number), *result.columns)


def grouping_value(grouping: Call, sets: Sets, number: Expr | None, origin: Node) -> Expr:
    """The value of a call of `grouping`.

    `grouping(a, b)` has a bit for each argument that the row's set lacks. One set needs no
    `number`.
    """
    if not all(any(arg in key_set for key_set in sets) for arg in grouping.args):
        raise UnsupportedSqlError(
            "grouping() has an argument that is not in GROUP BY", hint="add it there", node=origin
        )
    bits = [
        sum((arg not in key_set) << bit for bit, arg in enumerate(grouping.args[::-1]))
        for key_set in sets
    ]
    if number is None:
        return cast(constant(0), BIGINT)
    cases = [
        (call("=", number, constant(index)), constant(mask)) for index, mask in enumerate(bits[:-1])
    ]
    return cast(call("case", *(arg for case in cases for arg in case), constant(bits[-1])), BIGINT)
