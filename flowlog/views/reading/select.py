"""Reads one SELECT, clause by clause.

All expressions are first bound to the columns of FROM, with the calls of aggregates in them. A `Lift` then
restates those that come after GROUP BY by the columns of the groups.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Literal

from sqlglot import exp

from flowlog.views.expressions import (
    Column,
    Expr,
    SortKey,
    UnsupportedSqlError,
    bind,
    bind_aggregate,
    bind_condition,
    is_aggregate,
    is_constant,
)
from flowlog.views.plan import Aggregate, Plan, Query, Top, filtered, projected
from flowlog.views.terms import aggregates_in, ref, refs

from . import ranks, subqueries
from .items import Item, items_of, position_in
from .scopes import Relation, Scope, distinct_names
from .syntax import Node, bare, check_parts, refusal, shown

if TYPE_CHECKING:
    from .queries import Reader

Lift = Callable[[Expr], Expr]
Addition = Callable[[Plan, Lift], Plan]
"""Adds a node for a subquery or a window function. It must pass each of its expressions through the lift."""
Clause = Literal["rows", "groups", "having"]
"""Where an expression is: before GROUP BY, after it, or in a place where an alias may hide a column."""


class Select:
    """A SELECT; or the ORDER BY and LIMIT of another kind of query, as if after `select *`."""

    def __init__(self, reader: Reader, node: Node, source: Relation, outer: Scope) -> None:
        self.reader, self.scope = reader, outer.within(source.entries)
        self.additions: dict[Clause, list[Addition]] = {"rows": [], "groups": []}
        self.windows: dict[object, tuple[Column, Addition]] = {}
        """By anything that is equal for equal window functions."""
        self._node, self._source = node, source.plan
        self._items: list[Item] = []
        self._groups: list[Expr] = []

    def query(self) -> Query:
        for item in items_of(self._node, self):  # A later item may use the alias of an earlier one.
            self._items.append(item)
        where = self._conditions("where", "rows")
        self._groups = list(dict.fromkeys(self._group_by()))
        having, qualify = (
            self._conditions("having", "having"),
            self._conditions("qualify", "groups"),
        )
        distinct_on, order = self._distinct_on(), self._order_by()
        values = [one.value for one in self._items]

        plan = self._added(self._source, self.additions["rows"], _same)
        later = [*values, *having, *qualify, *distinct_on, *(one.expr for one in order)]
        plan, lift = self._grouped(filtered(plan, where), later)
        plan = filtered(self._added(plan, self.additions["groups"], lift), map(lift, having))
        plan = self._added(plan, [addition for _, addition in self.windows.values()], lift)
        plan = filtered(plan, map(lift, qualify))
        values, order = list(map(lift, values)), [replace(x, expr=lift(x.expr)) for x in order]
        if distinct_on:
            plan = Top(plan, tuple(map(lift, distinct_on)), tuple(order), 1, origin=self._node)
        elif self._node.args.get("distinct") and isinstance(self._node, exp.Select):
            plan, lift = self._aggregate(plan, list(dict.fromkeys(values)), [], "SELECT DISTINCT")
            values, order = list(map(lift, values)), [replace(x, expr=lift(x.expr)) for x in order]
        plan = ranks.limited(self, plan, self._node, order)
        names = distinct_names(one.name for one in self._items)
        result = projected(plan, map(self.reader.namer.output, values, names))
        return Query(result, names, result.columns)

    # Expressions

    def bind(self, node: Node, clause: Clause) -> Expr:
        return bind(node, partial(self._resolve, clause), self.reader.functions)

    def sort_keys(self, order: Node, bind_term: Callable[[Node], Expr]) -> Iterator[SortKey]:
        check_parts(order, "expressions")
        for one in order.expressions:
            check_parts(one, "this desc nulls_first")
            way = bool(one.args.get("desc")), bool(one.args.get("nulls_first"))
            is_all = isinstance(one.this, exp.Var) and one.this.name.upper() == "ALL"
            values = [item.value for item in self._items] if is_all else [bind_term(one.this)]
            yield from (SortKey(value, *way) for value in values)

    def add(self, clause: Clause, addition: Addition) -> None:
        self.additions["rows" if clause == "rows" else "groups"].append(addition)

    def _resolve(self, clause: Clause, node: Node) -> Expr | None:
        if isinstance(node, exp.Column):
            return self._column(node, clause)
        if isinstance(node, exp.Window) or is_aggregate(node):
            if clause == "rows":
                raise UnsupportedSqlError(
                    f"{shown(node)} cannot be here", hint="use HAVING, QUALIFY or a subquery"
                )
            if isinstance(node, exp.Window):
                return ranks.read_window(self, node)
            rows, is_total = partial(self._resolve, "rows"), not self._node.args.get("group")
            is_total = is_total or self._may_lack_groups()
            call = bind_aggregate(node, rows, self.reader.functions, may_be_empty=is_total)
            self._check_own(call, node)
            return call
        return subqueries.read_value(self, node, clause)

    def _may_lack_groups(self) -> bool:
        """Whether GROUP BY ALL, or GROUP BY (), may stand for no column."""
        group = self._node.args["group"]
        if not group.args.get("all"):
            terms = map(bare, group.expressions)
            return all(isinstance(x, exp.Tuple) and not x.expressions for x in terms)
        plain = (one for one in self._node.expressions if not any(map(is_aggregate, one.walk())))
        aliases = {one.alias.lower() for one in self._node.expressions}
        names = (one.name.lower() for item in plain for one in item.find_all(exp.Column))
        return not any(name not in aliases or self.scope.own(name) for name in names)

    def _check_own(self, call: Expr, node: Node) -> None:
        """In SQL, an aggregate of only the outer query's columns belongs to that query."""
        tables = {one.table for one in call.columns()}
        if tables and "" not in tables and refs([call]).isdisjoint(self._source.refs):
            raise refusal(node, "compute the aggregate in the query that has its columns")

    def _column(self, node: Node, clause: Clause) -> Expr | None:
        named = [one for one in self._items if one.alias.lower() == node.name.lower()]
        if node.table or not named:
            return self.scope.resolve(node)
        own, value = self.scope.own(node.name), named[-1].value
        if own is not None and (clause != "having" or own.value in self._groups):
            return own.value
        windows = {ref(column) for column, _ in self.windows.values()}
        if clause == "rows" and (aggregates_in([value]) or refs([value]) & windows):
            raise UnsupportedSqlError(
                f"{node.name} is computed after this clause", hint="use HAVING or QUALIFY"
            )
        return value

    def _term(self, node: Node) -> Expr:
        """Of ORDER BY or DISTINCT ON, where a name of the select list comes before a column."""
        node = bare(node)
        if (at := position_in(self._items, node)) is not None:
            return self._items[at].value
        if isinstance(node, exp.Column) and not node.table:
            named = [one for one in self._items if one.alias.lower() == node.name.lower()]
            named = named[::-1] or [x for x in self._items if x.name.lower() == node.name.lower()]
            if named:
                return named[0].value
        return self.bind(node, "groups")

    # Clauses

    def _conditions(self, name: str, clause: Clause) -> list[Expr]:
        if (node := self._node.args.get(name)) is None:
            return []
        check_parts(node, "this")
        resolve = partial(self._resolve, clause)
        return [
            bind_condition(part, resolve, self.reader.functions)
            for part in subqueries.parts_of_and(node.this)
            if name == "qualify" or not subqueries.read_filter(self, part, clause)
        ]

    def _group_by(self) -> Iterator[Expr]:
        if (group := self._node.args.get("group")) is None:
            return
        check_parts(group, "expressions all")
        if group.args.get("all"):
            windows = {ref(column) for column, _ in self.windows.values()}
            for value in (one.value for one in self._items):
                if not (aggregates_in([value]) or is_constant(value) or refs([value]) & windows):
                    yield value
        for term in map(bare, group.expressions):
            if isinstance(term, exp.Rollup | exp.Cube | exp.GroupingSets):
                raise refusal(term)
            for node in map(bare, term.expressions if isinstance(term, exp.Tuple) else [term]):
                at = position_in(self._items, node)
                value = self.bind(node, "rows") if at is None else self._items[at].value
                if aggregates_in([value]):
                    raise refusal(node, "GROUP BY cannot have an aggregate")
                yield value

    def _distinct_on(self) -> list[Expr]:
        distinct = self._node.args.get("distinct") if isinstance(self._node, exp.Select) else None
        if distinct is None:
            return []
        check_parts(distinct, "on")
        if (on := distinct.args.get("on")) is None:
            return []
        return list(map(self._term, on.expressions if isinstance(on, exp.Tuple) else [on]))

    def _order_by(self) -> list[SortKey]:
        order = self._node.args.get("order")
        return [] if order is None else list(self.sort_keys(order, self._term))

    # The plan

    def _added(self, plan: Plan, additions: Sequence[Addition], lift: Lift) -> Plan:
        for addition in additions:
            plan = addition(plan, lift)
        return plan

    def _grouped(self, plan: Plan, later: Sequence[Expr]) -> tuple[Plan, Lift]:
        """`later`: the expressions of the clauses after GROUP BY."""
        seen = list(later)
        additions = [*self.additions["groups"], *(one for _, one in self.windows.values())]
        self._added(plan, additions, lambda expr: seen.append(expr) or expr)  # type: ignore[func-returns-value]  # It notes them.
        calls, group = aggregates_in(seen), self._node.args.get("group")
        is_grouped = group is not None and (self._groups or not group.args.get("all"))
        if not (calls or is_grouped or self._node.args.get("having")):
            return plan, _same
        return self._aggregate(plan, self._groups, calls, "GROUP BY")

    def _aggregate(
        self, plan: Plan, groups: Sequence[Expr], calls: Sequence[Expr], clause: str
    ) -> tuple[Plan, Lift]:
        """A plain column keeps its `Ref`, so that a later subquery can read it."""
        output = self.reader.namer.output
        keys = tuple((x, x) if isinstance(x, Column) else output(x) for x in groups)
        result = Aggregate(plan, keys, tuple(map(output, calls)), origin=self._node)
        columns = {expr: column for column, expr in (*result.groups, *result.aggregates)}

        def lift(expr: Expr) -> Expr:
            lifted = expr.substitute(columns)
            for column in lifted.columns():
                if ref(column) in plan.refs - result.refs:
                    names = (one.name for one in self.scope.entries if one.value == column)
                    raise UnsupportedSqlError(
                        f"{next(names, 'a column')} is not in {clause}",
                        hint="add it there, or use an aggregate such as min()",
                        node=self._node,
                    )
            return lifted

        return result, lift


def _same(expr: Expr) -> Expr:
    return expr
