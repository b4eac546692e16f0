"""The logical query plan of an SQL view: a tree of relational operators over multisets of rows.

A column keeps its `Ref` (table label and name) on its way up, so no node depends on the order
of its input's columns.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from math import inf, prod
from typing import Any, Final, Literal, Self

from .expressions import Column, Expr, SortKey, SqlValueError, constant, is_constant, value_of
from .sources import Source
from .terms import (
    OUTPUT_COLUMN,
    Namer,
    Output,
    Ref,
    by_ref,
    conjuncts,
    inlined,
    is_call,
    or_null,
    ref,
    refs,
)

Show = Callable[[Expr], str]
Key = tuple[Ref, ...]
How = Literal["inner", "left", "outer", "semi", "anti", "scalar"]

FEW_ROWS: Final = 100
"""A side of a join that has no more rows needs no equality."""
ONE_KEY: Final = ((constant(True), constant(True)),)
"""The `equal` of such a join."""


@dataclass(frozen=True, eq=False)
class Plan:
    """The base class of plan nodes, each of which is a relation.

    The defaults suit a node that passes on some of the rows of its one input.

    origin: the node of SQLGlot that a refusal points at.
    """

    origin: Any = field(default=None, kw_only=True, repr=False)

    @property
    def inputs(self) -> tuple[Plan, ...]:
        raise NotImplementedError

    def with_inputs(self, *inputs: Plan) -> Self:
        raise NotImplementedError

    def line(self, show: Show) -> str:
        """The node's line in a stored plan: all that its results depend on, apart from its inputs."""
        raise NotImplementedError

    @property
    def expressions(self) -> Sequence[Expr]:
        """All that it computes from the columns of its inputs."""
        return ()

    @property
    def columns(self) -> tuple[Column, ...]:
        return self.inputs[0].columns

    @property
    def only_grows(self) -> bool:
        """Whether no row is ever changed or taken back, as in a stream."""
        return all(child.only_grows for child in self.inputs)

    @property
    def time_column(self) -> Ref | None:
        """The column that equals the event time of each record, if it only grows and still has one."""
        return self.inputs[0].time_column

    @property
    def key(self) -> Key | None:
        """Columns in which no two rows are equal. Without any, a row has only the algebra's identity."""
        return self.inputs[0].key

    @property
    def streams(self) -> tuple[str, ...]:
        """The streams for which it may have one row per record, so that no store can bound it."""
        return tuple(name for child in self.inputs for name in child.streams)

    @property
    def has_copies(self) -> bool:
        """Whether several of its rows may have one identity, as equal records of a stream have."""
        return any(child.has_copies for child in self.inputs)

    @property
    def most_rows(self) -> float:
        """How many rows it can have, whatever the data."""
        return inf

    @cached_property
    def refs(self) -> frozenset[Ref]:
        return frozenset(map(ref, self.columns))

    @cached_property
    def outer_refs(self) -> frozenset[Ref]:
        """The columns that it reads from an enclosing query."""
        read = refs(self.expressions).union(*(child.outer_refs for child in self.inputs))
        return frozenset(read.difference(*(child.refs for child in self.inputs)))

    def walk(self) -> Iterator[Plan]:
        yield self
        for child in self.inputs:
            yield from child.walk()

    def map_inputs(self, rewrite: Callable[[Plan], Plan]) -> Self:
        return self.with_inputs(*map(rewrite, self.inputs))


@dataclass(frozen=True, eq=False)
class Unary(Plan):
    """A node with one input."""

    input: Plan

    @property
    def inputs(self) -> tuple[Plan, ...]:
        return (self.input,)

    def with_inputs(self, *inputs: Plan) -> Self:
        return replace(self, input=inputs[0])


@dataclass(frozen=True, eq=False)
class Scan(Plan):
    """A leaf node that reads some columns of a topic, a table or a step. Their `table` is the label."""

    source: Source
    label: str
    read: tuple[Column, ...]

    @property
    def inputs(self) -> tuple[Plan, ...]:
        return ()

    def with_inputs(self, *inputs: Plan) -> Self:
        return self

    def line(self, show: Show) -> str:
        types = (
            f"{column.name} {column.type.text()}" + " not null" * (not column.type.nullable)
            for column in self.read
        )
        return f"{'table' if self.source.is_table else 'stream'} {self.label}({', '.join(types)})"

    @property
    def columns(self) -> tuple[Column, ...]:
        return self.read

    @property
    def only_grows(self) -> bool:
        return not self.source.is_table

    @property
    def time_column(self) -> Ref | None:
        time_ref = self.label, self.source.time_column
        return time_ref if time_ref in self.refs else None

    @property
    def key(self) -> Key | None:
        key = tuple((self.label, name) for name in self.source.key_columns)
        return key if key and self.refs.issuperset(key) else None

    @property
    def streams(self) -> tuple[str, ...]:
        return () if self.source.is_table else (self.source.name,)

    @property
    def has_copies(self) -> bool:
        return not self.source.is_table

    @property
    def most_rows(self) -> float:
        return 1 if self.source.is_total else inf


@dataclass(frozen=True, eq=False)
class Values(Plan):
    """A leaf node of constant rows, as for `VALUES`. The planner's rewrites replace it."""

    results: tuple[Column, ...]
    rows: tuple[tuple[Expr, ...], ...]

    key = time_column = None

    @property
    def inputs(self) -> tuple[Plan, ...]:
        return ()

    def with_inputs(self, *inputs: Plan) -> Self:
        return self

    @property
    def columns(self) -> tuple[Column, ...]:
        return self.results

    @property
    def most_rows(self) -> float:
        return len(self.rows)


@dataclass(frozen=True, eq=False)
class Filter(Unary):
    """A `WHERE` or another filter: a node that keeps the rows for which all conditions are true."""

    conditions: tuple[Expr, ...]

    def line(self, show: Show) -> str:
        return f"where {_all(self.conditions, show)}"

    @property
    def expressions(self) -> Sequence[Expr]:
        return self.conditions

    @property
    def most_rows(self) -> float:
        return self.input.most_rows


@dataclass(frozen=True, eq=False)
class Mapped(Unary):
    """A node whose columns are computed from each row alone."""

    outputs: tuple[Output, ...]

    @property
    def expressions(self) -> Sequence[Expr]:
        return [expr for _, expr in self.outputs]

    @property
    def columns(self) -> tuple[Column, ...]:
        return tuple(column for column, _ in self.outputs)

    @property
    def time_column(self) -> Ref | None:
        return self.passed.get(self.input.time_column)

    @property
    def key(self) -> Key | None:
        key = self.input.key
        is_kept = key is not None and all(key_ref in self.passed for key_ref in key)
        return tuple(self.passed[key_ref] for key_ref in key or ()) if is_kept else None

    @property
    def most_rows(self) -> float:
        return self.input.most_rows

    @cached_property
    def passed(self) -> dict[Ref | None, Ref]:
        """For each column of the input that it passes on unchanged, its first such column."""
        return {
            ref(expr): ref(column)
            for column, expr in self.outputs[::-1]
            if isinstance(expr, Column)
        }


@dataclass(frozen=True, eq=False)
class Project(Mapped):
    """A projection: the node that computes a select list."""

    def line(self, show: Show) -> str:
        return f"select {_listed(self.outputs, show)}".rstrip()


@dataclass(frozen=True, eq=False)
class Shared(Mapped):
    """One use of a CTE or another relation that is computed once. All uses have its label, and no filter enters it."""

    label: str

    def line(self, show: Show) -> str:
        return f"from {self.label}: {_listed(self.outputs, show)}"


@dataclass(frozen=True, eq=False)
class Aggregate(Unary):
    """A `GROUP BY`, with a row per group. Without `groups`, its one row stays when the input is empty."""

    groups: tuple[Output, ...]
    aggregates: tuple[Output, ...] = ()

    only_grows = has_copies = False
    time_column = None
    streams = ()

    def line(self, show: Show) -> str:
        groups = (
            _listed([group], show) + " or null" * group[OUTPUT_COLUMN].type.nullable
            for group in self.groups
        )
        return f"group by ({', '.join(groups)}) with ({_listed(self.aggregates, show)})"

    @property
    def expressions(self) -> Sequence[Expr]:
        return [expr for _, expr in (*self.groups, *self.aggregates)]

    @property
    def columns(self) -> tuple[Column, ...]:
        return tuple(column for column, _ in (*self.groups, *self.aggregates))

    @property
    def key(self) -> Key:
        return tuple(ref(column) for column, _ in self.groups)

    @property
    def most_rows(self) -> float:
        values = [value for _, value in self.groups if not is_constant(value)]
        count = prod(
            2 + value.type.nullable if value.type.kind == "boolean" else inf for value in values
        )
        return min(count, self.input.most_rows) if values else 1


@dataclass(frozen=True, eq=False)
class Join(Plan):
    """A join, whose rows match if each pair of `equal` is equal and all conditions are true.

    Until the rewrites, all are `conditions`, and the right side may read the columns of the left one.
    "scalar" is for a subquery that gives one row for each left row; no such join is left afterwards.
    """

    left: Plan
    right: Plan
    how: How
    conditions: tuple[Expr, ...] = ()
    equal: tuple[tuple[Expr, Expr], ...] = ()

    time_column = None

    @property
    def inputs(self) -> tuple[Plan, ...]:
        return self.left, self.right

    def with_inputs(self, *inputs: Plan) -> Self:
        return replace(self, left=inputs[0], right=inputs[1])

    def line(self, show: Show) -> str:
        pairs = ", ".join(f"{show(left)} = {show(right)}" for left, right in self.equal)
        rest = f" where {_all(self.conditions, show)}" if self.conditions else ""
        return f"{self.how} join on {pairs}{rest}"

    @property
    def has_pairs(self) -> bool:
        return self.how not in ("semi", "anti")

    @property
    def expressions(self) -> Sequence[Expr]:
        return [*(expr for pair in self.equal for expr in pair), *self.conditions]

    @cached_property
    def columns(self) -> tuple[Column, ...]:
        left = self.left.columns
        right = self.right.columns if self.has_pairs else ()
        return (
            *(map(or_null, left) if self.how == "outer" else left),
            *(map(or_null, right) if self.how in ("left", "outer") else right),
        )

    @property
    def only_grows(self) -> bool:
        return self.how in ("inner", "semi") and super().only_grows

    @cached_property
    def key(self) -> Key | None:
        if not self.has_pairs:
            return self.left.key
        if self.how != "outer" and self._matches_one_row(1) and self.left.key is not None:
            return self.left.key
        return self.right.key if self.how == "inner" and self._matches_one_row(0) else None

    @property
    def streams(self) -> tuple[str, ...]:
        return super().streams if self.has_pairs else self.left.streams

    @cached_property
    def most_rows(self) -> float:
        left = self.left.most_rows
        right = self.right.most_rows
        if not self.has_pairs:
            return left
        return max(left * right, left + right) if self.how == "outer" else left * right

    def _matches_one_row(self, side: int) -> bool:
        if self.equal == ONE_KEY:
            return self.inputs[side].most_rows == 1
        key = self.inputs[side].key
        values = (_compared(pair[side]) for pair in self.equal)
        return key is not None and {
            ref(value) for value in values if isinstance(value, Column)
        } >= {*key}


@dataclass(frozen=True, eq=False)
class Union(Plan):
    """A `UNION ALL` of its branches. `picks` has, for each branch, the values of the columns."""

    branches: tuple[Plan, ...]
    results: tuple[Column, ...]
    picks: tuple[tuple[Expr, ...], ...]

    key = None

    @property
    def inputs(self) -> tuple[Plan, ...]:
        return self.branches

    def with_inputs(self, *inputs: Plan) -> Self:
        return replace(self, branches=inputs)

    def line(self, show: Show) -> str:
        rows = (f"({', '.join(map(show, row))})" for row in (self.results, *self.picks))
        return f"union all {next(rows)} of {', '.join(rows)}"

    @property
    def expressions(self) -> Sequence[Expr]:
        return [expr for row in self.picks for expr in row]

    @property
    def columns(self) -> tuple[Column, ...]:
        return self.results

    @cached_property
    def time_column(self) -> Ref | None:
        for column, *values in zip(self.results, *self.picks, strict=True):
            pairs = zip(values, self.branches, strict=True)
            if all(
                isinstance(value, Column) and ref(value) == branch.time_column
                for value, branch in pairs
            ):
                return ref(column)
        return None

    @property
    def most_rows(self) -> float:
        return sum(branch.most_rows for branch in self.branches)


@dataclass(frozen=True, eq=False)
class Top(Unary):
    """A top-N node: it keeps the first rows of each `PARTITION BY` group, as for `LIMIT`.

    It may add a column that numbers them.

    size: None until a filter on the `rank` has given it one. Without any, it becomes a `TableOver`.
    """

    partition: tuple[Expr, ...]
    order: tuple[SortKey, ...]
    size: int | None
    rank: Column | None = None

    only_grows = False
    time_column = None
    streams = ()

    def line(self, show: Show) -> str:
        order = (show(key.expr) + key.text().removeprefix(key.expr.text()) for key in self.order)
        rank = "" if self.rank is None else f" numbered as {show(self.rank)}"
        partition = ", ".join(map(show, self.partition))
        return f"top {self.size} of ({partition}) by ({', '.join(order)}){rank}"

    @property
    def expressions(self) -> Sequence[Expr]:
        return [*self.partition, *(key.expr for key in self.order)]

    @property
    def columns(self) -> tuple[Column, ...]:
        return self.input.columns if self.rank is None else (*self.input.columns, self.rank)

    @property
    def key(self) -> Key | None:
        plain = [ref(expr) for expr in self.partition if isinstance(expr, Column)]
        is_one_each = self.size == 1 and 0 < len(plain) == len(self.partition)
        return tuple(dict.fromkeys(plain)) if is_one_each else self.input.key

    @property
    def most_rows(self) -> float:
        return min(self.input.most_rows, inf if self.partition else self.size or inf)


@dataclass(frozen=True, eq=False)
class Unnested(Unary):
    """An `UNNEST`: it repeats each row once for each item of a list.

    dropped: the columns of its input that it does not pass on, so that no item's row has the whole list.
    """

    item: Column
    items: Expr
    dropped: frozenset[Ref] = frozenset()

    key = None

    def line(self, show: Show) -> str:
        return f"for each {show(self.item)} in {show(self.items)}"

    @property
    def expressions(self) -> Sequence[Expr]:
        return [self.items]

    @property
    def columns(self) -> tuple[Column, ...]:
        return *(
            column for column in self.input.columns if ref(column) not in self.dropped
        ), self.item

    @property
    def time_column(self) -> Ref | None:
        return self.input.time_column if self.input.time_column in self.refs else None

    @property
    def has_copies(self) -> bool:
        return self.only_grows or self.input.has_copies

    @cached_property
    def most_rows(self) -> float:
        if not is_constant(self.items):
            return inf
        with suppress(SqlValueError):
            return self.input.most_rows * max(len(value_of(self.items) or ()), 1)
        return inf


def filtered(plan: Plan, conditions: Iterable[Expr]) -> Plan:
    """A `Filter`, if there is a condition."""
    parts = tuple(dict.fromkeys(part for condition in conditions for part in conjuncts(condition)))
    return Filter(plan, parts) if parts else plan


def projected(plan: Plan, outputs: Iterable[Output]) -> Project:
    """A `Project`, which takes the place of one directly below it."""
    if isinstance(plan, Project):
        values = by_ref(plan.outputs)
        return Project(
            plan.input, tuple((column, inlined(expr, values)) for column, expr in outputs)
        )
    return Project(plan, tuple(outputs))


def is_total(plan: Plan) -> bool:
    """Whether it is the select list of an aggregate without GROUP BY, and so has exactly one row."""
    return isinstance(plan, Project) and isinstance(plan.input, Aggregate) and not plan.input.groups


def constant_rows(plan: Plan) -> list[dict[Ref, Expr]]:
    """The rows of VALUES, or of select lists and unions over them; empty for any other plan."""
    if isinstance(plan, Values):
        return [by_ref(zip(plan.results, row, strict=True)) for row in plan.rows]
    if not isinstance(plan, Project | Union):
        return []
    picks = plan.picks if isinstance(plan, Union) else (plan.expressions,)
    branches = [constant_rows(child) for child in plan.inputs]
    return [
        {
            ref(column): inlined(value, row)
            for column, value in zip(plan.columns, values, strict=True)
        }
        for rows, values in zip(branches, picks, strict=True)
        for row in rows
        if all(branches)
    ]


def reusable(plan: Plan, namer: Namer) -> Plan:
    """The same rows and columns, for several places in a plan. Its stores are then there only once."""
    if plan.outer_refs or not _ends_in_stores(plan):
        return plan
    return Shared(
        plan, tuple((column, column) for column in plan.columns), namer.label("shared rows")
    )


def _ends_in_stores(plan: Plan) -> bool:
    """Whether all its rows come from the view's own stores, and none straight from a source.

    For a backfill, the steps between a table and a store must serve no other store.
    """
    if isinstance(plan, Filter | Project | Union):
        return all(map(_ends_in_stores, plan.inputs))
    return bool(plan.inputs)


def _compared(value: Expr) -> Expr:
    """A side of `same_group`, as it was given."""
    while is_call(value, "or null", "key"):
        [value] = value.args
    return value


def _all(conditions: Sequence[Expr], show: Show) -> str:
    return (
        show(conditions[0])
        if len(conditions) == 1
        else " and ".join(f"({show(condition)})" for condition in conditions)
    )


def _listed(outputs: Iterable[Output], show: Show) -> str:
    return ", ".join(
        show(expr) + ("" if show(expr) == show(column) else f" as {show(column)}")
        for column, expr in outputs
    )


@dataclass(frozen=True, eq=False)
class Query:
    """A plan, and the columns that it shows by their names. The plan may have more."""

    plan: Plan
    names: tuple[str, ...]
    columns: tuple[Column, ...]
