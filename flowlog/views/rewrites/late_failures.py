"""Keeps predicate pushdown in SQL views from raising errors for rows that the query discards.

A condition may fail only for the rows that the joins and conditions above it keep.

`filters` moves a condition below the join that has chosen its rows, where it meets other rows too. So
there, a row for which it fails goes on, and the condition is checked again above the last node that
could leave the row out. If a node on the way drops a column that the condition reads, the error goes on
in a column of `FAILURES`.

This runs after the plan's text is taken. It changes no store, and no row for which nothing fails.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from itertools import count

from flowlog.views.expressions import Column, Expr, cast, constant
from flowlog.views.expressions.sql_types import VARCHAR
from flowlog.views.failing import (
    FAILURES,
    can_fail,
    checked,
    failure_of,
    true_or_failing,
    without_failure,
)
from flowlog.views.plan import Aggregate, Filter, Join, Plan, Project, Union
from flowlog.views.terms import Output, joined, ref, refs
from flowlog.views.time_plan import IntervalJoin

MayWait = Callable[[Expr], bool]
"""Whether a node above may leave out a row, and can check this condition after that."""
Waiting = tuple[Plan, list[Expr]]
"""A plan, and the conditions that hold or fail for each of its rows."""


def with_late_failures(plan: Plan) -> Plan:
    return _Mover().settled(plan)


class _Mover:
    """A rewrite that moves the check of each condition that can fail as far up as it may wait."""

    def __init__(self) -> None:
        self._numbers = count(1)

    def settled(self, plan: Plan) -> Plan:
        return self._moved(plan, lambda _: False)[0]

    def _moved(self, plan: Plan, may_wait: MayWait) -> Waiting:
        match plan:
            case Filter():
                below, waiting = self._moved(plan.input, lambda _: True)
                conditions, own = _lenient(plan.conditions, may_wait)
                plan = replace(plan, input=below, conditions=conditions)
                return _checking(plan, waiting + own, may_wait)
            case Project():
                return self._project(plan, may_wait)
            case Aggregate() if plan.groups:
                return self._groups(plan, may_wait)
            case Union():
                return self._union(plan, may_wait)
            case Join() if plan.how != "outer":
                return self._join(plan, may_wait)
            case IntervalJoin() if plan.join.how == "inner":
                return self._interval_join(plan), []
        return plan.map_inputs(self.settled), []

    def _failure_column(self) -> Column:
        return Column(f"failure {next(self._numbers)}", VARCHAR.or_null(), FAILURES)

    def _project(self, plan: Project, may_wait: MayWait) -> Waiting:
        column = self._failure_column()
        stand_in = without_failure(column)
        below, waiting = self._moved(
            plan.input, lambda condition: may_wait(_restated(condition, plan.outputs) or stand_in)
        )
        restated = {condition: _restated(condition, plan.outputs) for condition in waiting}
        lost = [condition for condition, above in restated.items() if above is None]
        more = [(column, failure_of(joined("and", lost)))] if lost else []
        waiting = list(dict.fromkeys(above or stand_in for above in restated.values()))
        return replace(plan, input=below, outputs=(*plan.outputs, *more)), waiting

    def _groups(self, plan: Aggregate, may_wait: MayWait) -> Waiting:
        """Move checks above an aggregate.

        A condition that reads only the groups fails for all rows of a group, or for none.
        """

        def may_pass(condition: Expr) -> bool:
            above = _restated(condition, plan.groups)
            return above is not None and may_wait(above)

        below, waiting = self._moved(plan.input, may_pass)
        return plan.with_inputs(below), [
            restated for condition in waiting if (restated := _restated(condition, plan.groups))
        ]

    def _union(self, plan: Union, may_wait: MayWait) -> Waiting:
        """Move checks above a union.

        One branch's condition says nothing about the rows of another, so only errors go on.
        """
        column = self._failure_column()
        stand_in = without_failure(column)
        moved = [self._moved(branch, lambda _: may_wait(stand_in)) for branch in plan.branches]
        plan = plan.with_inputs(*(branch for branch, _ in moved))
        if not any(waiting for _, waiting in moved):
            return plan, []
        picks = tuple(
            (*row, failure_of(joined("and", waiting)) if waiting else cast(constant(None), VARCHAR))
            for row, (_, waiting) in zip(plan.picks, moved, strict=True)
        )
        return replace(plan, results=(*plan.results, column), picks=picks), [stand_in]

    def _join(self, plan: Join, may_wait: MayWait) -> Waiting:
        """Move checks above a join.

        Except in an inner join, a right row decides what becomes of left rows, and so cannot wait.
        """
        left, waiting = self._moved(plan.left, may_wait if plan.how == "left" else lambda _: True)
        right, of_right = self._moved(plan.right, lambda _: plan.how == "inner")
        conditions, own = _lenient(
            plan.conditions, lambda condition: plan.how == "inner" and may_wait(condition)
        )
        plan = replace(plan, left=left, right=right, conditions=conditions)
        return _checking(plan, waiting + of_right + own, may_wait)

    def _interval_join(self, plan: IntervalJoin) -> Plan:
        """Move checks into an interval join, unless they read its key or a column of failures.

        Either would change the form in which the join stores its sides.
        """
        keys = refs(expr for pair in plan.join.equal for expr in pair)

        def may_wait(condition: Expr) -> bool:
            return not any(
                column.table == FAILURES or ref(column) in keys for column in condition.columns()
            )

        (left, waiting), (right, of_right) = (self._moved(side, may_wait) for side in plan.inputs)
        conditions = (*plan.join.conditions, *map(checked, waiting + of_right))
        return replace(plan, join=replace(plan.join, left=left, right=right, conditions=conditions))


def _lenient(conditions: Sequence[Expr], may_wait: MayWait) -> tuple[tuple[Expr, ...], list[Expr]]:
    """The conditions as they are tested here, and those that have to be checked again."""
    waiting = [
        condition
        for condition in conditions
        if condition.columns() and can_fail(condition) and may_wait(condition)
    ]
    return tuple(
        true_or_failing(condition) if condition in waiting else condition
        for condition in conditions
    ), waiting


def _checking(plan: Plan, waiting: Sequence[Expr], may_wait: MayWait) -> Waiting:
    """Check the conditions that can wait no longer."""
    due = tuple(checked(condition) for condition in waiting if not may_wait(condition))
    return Filter(plan, due) if due else plan, list(filter(may_wait, waiting))


def _restated(condition: Expr, outputs: Iterable[Output]) -> Expr | None:
    """The condition over these columns; None if they lack something that it reads."""
    columns = {expr: column for column, expr in outputs if expr.columns()}
    above = condition.substitute(columns)
    return above if refs([above]) <= refs(columns.values()) else None
