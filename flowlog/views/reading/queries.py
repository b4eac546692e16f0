"""Translates an SQL view's parsed query into a query plan.

This entry point handles WITH, UNION, EXCEPT, INTERSECT and parentheses; `Select` does each SELECT.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from sqlglot import exp

from flowlog.views.expressions import (
    Column,
    Functions,
    UnsupportedSqlError,
    aggregate,
    call,
    constant,
    unified,
)
from flowlog.views.plan import (
    Aggregate,
    Filter,
    Plan,
    Project,
    Query,
    Scan,
    Shared,
    Top,
    Union,
    Values,
    projected,
)
from flowlog.views.sources import Source
from flowlog.views.terms import Namer

from .pivots import read_pivot
from .scopes import Cte, Entry, Relation, Scope, renamed
from .select import Select
from .series import with_series_in_from
from .syntax import Node, check_parts, refusal
from .tables import read_from, read_item

_ENDING = "with_ order limit offset"


class Reader:
    """The translator of one view's query, and of its subqueries, into plans."""

    def __init__(
        self, find_source: Callable[[str], Source], functions: Functions, app: str
    ) -> None:
        self.find_source = find_source
        self.functions = functions
        self.app = app
        self.namer = Namer()

    def query(self, node: Node, scope: Scope) -> Query:
        """Read a query, whose plan may use the scope's columns. Its column names are distinct."""
        scope = _with_ctes(node, scope)
        if isinstance(node, exp.Select):
            check_parts(
                node,
                f"{_ENDING} expressions distinct from_ joins where group having qualify windows",
            )
            node = with_series_in_from(self, node)
            return Select(self, node, read_from(self, node, scope), scope).query()
        if isinstance(node, exp.Pivot):
            return read_pivot(self, node, read_item(self, node.this, scope), scope)
        if isinstance(node, exp.Subquery):
            check_parts(node, f"{_ENDING} this")
            query = self.query(node.this, scope)
        elif isinstance(node, exp.SetOperation):
            check_parts(node, f"{_ENDING} this expression distinct by_name")
            query = self._set_operation(node, scope)
        else:
            raise refusal(node)
        if not any(map(node.args.get, ("order", "limit", "offset"))):
            return query
        entries = tuple(map(Entry, [""] * len(query.names), query.names, query.columns))
        return Select(self, node, Relation(query.plan, entries), scope).query()

    def use_of(self, cte: Cte) -> Query:
        """The query for one use of a CTE.

        A CTE without a store is read again for each use, which lets filters into it.
        """
        if cte.shared is None:
            query = self.query(cte.node.this, cte.scope)
            query = renamed(query, cte.node.args["alias"])
            if not (cte.is_used_twice and _is_worth_sharing(query)):
                return query
            cte.label = self.namer.label("shared query")
            cte.shared = query
        plan = Shared(cte.shared.plan, tuple(map(self.namer.output, cte.shared.columns)), cte.label)
        return Query(plan, cte.shared.names, plan.columns)

    def _set_operation(self, node: Node, scope: Scope) -> Query:
        if not (isinstance(node, exp.Union) or node.args.get("distinct")):
            raise UnsupportedSqlError(
                f"views cannot run {node.key.upper()} ALL",
                hint="leave out ALL, or count the copies on each side with GROUP BY and join the counts",
                node=node.expression,
            )
        left = self.query(node.this, scope)
        right = self.query(node.expression, scope)
        if node.args.get("by_name"):
            names = [*left.names, *(name for name in right.names if _place(name, left) is None)]
            left = self._by_names(left, names)
            right = self._by_names(right, names)
        if len(left.columns) != len(right.columns):
            raise UnsupportedSqlError(
                f"{node.key.upper()} has queries with {len(left.columns)} and {len(right.columns)} columns",
                hint="fill the missing ones with NULL",
                node=node.expression,
            )
        try:
            pairs = [unified(pair) for pair in zip(left.columns, right.columns, strict=True)]
        except UnsupportedSqlError as error:
            raise error.at(node.expression) from None
        types = (
            first.type.or_null(first.type.nullable or second.type.nullable)
            for first, second in pairs
        )
        columns = tuple(self.namer.output(column)[0] for column in map(Column, left.names, types))
        plan = Union((left.plan, right.plan), columns, tuple(zip(*pairs, strict=True)))
        if not isinstance(node, exp.Union):
            return Query(self._by_sides(plan, node), left.names, columns)
        if node.args.get("distinct"):
            groups = tuple((column, column) for column in columns)
            return Query(Aggregate(plan, groups, origin=node), left.names, columns)
        return Query(plan, left.names, columns)

    def _by_names(self, query: Query, names: Sequence[str]) -> Query:
        """Arrange a query's columns for UNION BY NAME. A column that the query lacks is NULL."""
        places = (_place(name, query) for name in names)
        values = (constant(None) if index is None else query.columns[index] for index in places)
        plan = projected(query.plan, map(self.namer.output, values, names))
        return Query(plan, tuple(names), plan.columns)

    def _by_sides(self, both: Union, node: Node) -> Plan:
        """EXCEPT or INTERSECT: the distinct rows of both sides, by whether each side has them."""
        side = self.namer.output(constant(True), "is left")[0]
        picks = (*both.picks[0], constant(True)), (*both.picks[1], constant(False))
        rows = Union(both.branches, (*both.results, side), picks)
        some, every = (self.namer.output(aggregate(name, side)) for name in ("bool_or", "bool_and"))
        groups = Aggregate(
            rows, tuple((column, column) for column in both.results), (some, every), origin=node
        )
        is_except = isinstance(node, exp.Except)
        return Filter(groups, (every[0],) if is_except else (some[0], call("not", every[0])))


def _place(name: str, query: Query) -> int | None:
    return next(
        (index for index, candidate in enumerate(query.names) if candidate.lower() == name.lower()),
        None,
    )


def _with_ctes(node: Node, scope: Scope) -> Scope:
    if (clause := node.args.get("with_")) is None:
        return scope
    check_parts(clause, "expressions")
    used = [table.name.lower() for table in node.find_all(exp.Table)]
    for definition in clause.expressions:
        check_parts(definition, "this alias materialized")
        name = definition.alias.lower()
        scope = replace(
            scope, ctes={**scope.ctes, name: Cte(definition, scope, used.count(name) > 1)}
        )
    return scope


def _is_worth_sharing(query: Query) -> bool:
    """Whether a CTE should be computed once for all its uses.

    One with an unlimited `row_number()` is not shared, because each use may give that a limit.
    """
    nodes = list(query.plan.walk())
    has_store = not all(
        isinstance(node, Scan | Values | Filter | Project | Union) for node in nodes
    )
    is_open = any(isinstance(node, Top) and node.size is None for node in nodes)
    return has_store and not is_open and not query.plan.outer_refs
