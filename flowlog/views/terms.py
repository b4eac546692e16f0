"""Helpers for inspecting and rewriting the expressions in an SQL view's query plan.

A column is known by its `Ref`, whether or not it may be NULL.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import replace
from typing import Final, TypeGuard

from .expressions import Call, Column, Expr, call, remembered
from .expressions.tree import SPELLED_OUT_MAX

Ref = tuple[str, str]
Output = tuple[Column, Expr]
"""A column, and what it is computed from."""

OUTPUT_COLUMN: Final = 0
OUTPUT_EXPR: Final = 1


class Namer:
    """A generator of names for the columns of one view.

    No name comes from an alias, so no alias is part of a plan.
    """

    def __init__(self) -> None:
        self._counts = Counter[str]()

    def label(self, name: str) -> str:
        """A unique label: the name itself at first, and then with a number."""
        self._counts[name] += 1
        return name if self._counts[name] == 1 else f"{name} {self._counts[name]}"

    def output(self, expr: Expr, title: str = "") -> Output:
        """A new column for an expression."""
        return Column(self.label("computed"), expr.type, title=title or title_of(expr)), expr


def title_of(expr: Expr) -> str:
    """A name for its values that the user recognises."""
    if isinstance(expr, Column):
        return expr.title or expr.name or "value"
    titled = {
        column: Column(column.title, column.type) for column in expr.columns() if column.title
    }
    return expr.substitute(titled).text()


def ref(column: Column) -> Ref:
    return column.table, column.name


def refs(exprs: Iterable[Expr]) -> set[Ref]:
    """The columns that these expressions read."""
    return {ref(column) for expr in exprs for column in expr.columns()}


def by_ref(outputs: Iterable[Output]) -> dict[Ref, Expr]:
    return {ref(column): expr for column, expr in outputs}


def inlined(expr: Expr, values: Mapping[Ref, Expr]) -> Expr:
    """The expression with these values in place of their columns."""
    return expr.substitute(
        {column: values[ref(column)] for column in expr.columns() if ref(column) in values}
    )


def or_null(column: Column) -> Column:
    return replace(column, type=column.type.or_null())


def is_call(expr: Expr, *names: str) -> TypeGuard[Call]:
    return isinstance(expr, Call) and expr.name in names and not expr.function.is_python


def aggregates_in(exprs: Iterable[Expr]) -> list[Call]:
    """The calls of aggregates in these expressions, each once, from left to right."""
    calls = (part for expr in exprs for part in expr.walk() if isinstance(part, Call))
    return list(dict.fromkeys(called for called in calls if called.function.is_aggregate))


def joined(name: str, conditions: Sequence[Expr]) -> Expr:
    """One or more conditions, with "and" or "or" between them."""
    return conditions[0] if len(conditions) == 1 else call(name, *conditions)


def all_of(conditions: Sequence[Expr]) -> Expr | None:
    return joined("and", conditions) if conditions else None


@remembered
def conjuncts(condition: Expr) -> tuple[Expr, ...]:
    """Conditions that must all hold. What every branch of an OR demands is one of them."""
    if not is_call(condition, "and", "or"):
        return (condition,)
    branches = list(map(conjuncts, condition.args))
    if condition.name == "and":
        parts = [part for branch in branches for part in branch]
        # Within an OR, the text of a stored plan shows each repetition.
        return tuple(dict.fromkeys(parts) if condition.size > SPELLED_OUT_MAX else parts)
    common = tuple(part for part in branches[0] if all(part in other for other in branches))
    rests = [[part for part in branch if part not in common] for branch in branches]
    if not all(rests):
        return common
    return *common, joined("or", [joined("and", rest) for rest in rests])


def equated(condition: Expr, left: Set[Ref], right: Set[Ref]) -> tuple[Expr, Expr] | None:
    """The left and the right value of an equality between the two sides; else None."""
    if is_call(condition, "="):
        for first, second in condition.args, condition.args[::-1]:
            if set() < refs([first]) <= left and set() < refs([second]) <= right:
                return first, second
    return None
