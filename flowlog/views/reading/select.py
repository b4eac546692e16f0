"""Translates one SELECT of an SQL view into a query plan, clause by clause.

All expressions are first bound to the columns of FROM, with the calls of aggregates in them. A `Lift` then
restates those that come after GROUP BY by the columns of the groups.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence, Set
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final, Literal

from sqlglot import exp

from flowlog.views.expressions import (
    Call,
    Column,
    Expr,
    SortKey,
    UnsupportedSqlError,
    bind,
    bind_aggregate,
    bind_condition,
    is_aggregate,
)
from flowlog.views.expressions.clock import is_same_for_all
from flowlog.views.expressions.sql_types import BIGINT
from flowlog.views.plan import Aggregate, Plan, Query, Top, Unnested, filtered, projected
from flowlog.views.terms import Output, Ref, aggregates_in, ref, refs

from . import ranks, subqueries
from .grouping_sets import GROUPING, SET_NUMBER, grouped_by_sets, grouping_value, sets_of
from .items import Item, items_of, position_in
from .other_windows import group_function_error
from .partitions import Partitions
from .scopes import Relation, Scope, distinct_names
from .series import item_of, unnested_list
from .syntax import Node, bare, check_parts, refusal, shown

if TYPE_CHECKING:
    from .queries import Reader

Lift = Callable[[Expr], Expr]
Addition = Callable[[Plan, Lift], Plan]
"""Adds a node for a subquery or a window function. It must pass each of its expressions through the lift."""
Clause = Literal["rows", "groups", "having"]
"""Where an expression is: before GROUP BY, after it, or in a place where an alias may hide a column."""

_UNNEST_IN_FROM: Final = "put unnest into FROM, as in from orders, unnest(tags) as t(tag)"


class Select:
    """The translator of one SELECT into a plan.

    It also reads the ORDER BY and LIMIT of another kind of query, as if after `select *`.
    """

    def __init__(self, reader: Reader, node: Node, source: Relation, outer: Scope) -> None:
        self.reader = reader
        self.scope = outer.within(source.entries)
        self.partitions = Partitions(self)
        self.named_windows: Sequence[Node] = node.args.get("windows") or ()
        self.windows: dict[object, tuple[Column, Addition]] = {}
        """The window functions, by a key that is equal for equal ones."""
        self._node = node
        self._source = source.plan
        self._items: list[Item] = []
        self._additions: dict[Addition, tuple[Clause, set[Ref]]] = {}
        """The additions for subqueries, each with its place and the columns that it makes."""
        self._set_terms = sets_of(group) if (group := node.args.get("group")) else [[]]
        self._sets: list[list[Expr]] = []
        self._groups: list[Expr] = []
        self._unnest: Output | None = None
        """The column of `unnest` in the select list, and its list."""

    @property
    def has_sets(self) -> bool:
        """Whether it has several grouping sets. After GROUP BY, any key may then be NULL."""
        return len(self._set_terms) > 1

    def query(self) -> Query:
        """Bind all clauses, and build their plan in the order in which SQL applies them."""
        for item in items_of(self._node, self):  # A later item may use the alias of an earlier one.
            self._items.append(item)
        where = self._conditions("where", "rows")
        self._sets = self._group_by()
        self._groups = list(dict.fromkeys(key for key_set in self._sets for key in key_set))
        having = self._conditions("having", "having")
        qualify = self._conditions("qualify", "groups")
        distinct_on = self._distinct_on()
        order = self._order_by()
        values = [selected.value for selected in self._items]

        lists = [] if self._unnest is None else [self._unnest[1]]
        later = [*values, *having, *qualify, *distinct_on, *(key.expr for key in order), *lists]
        calls = self._calls(later)
        is_early = self._unnests_before_groups([*where, *calls], [*having, *qualify])
        self._move_before_groups([*where, *self._groups, *calls, *(lists if is_early else ())])
        plan = filtered(self._added(self._source, self._subqueries("rows"), _same), where)
        plan, lift = self._grouped(self._unnested(plan, _same) if is_early else plan, calls)
        plan = filtered(self._added(plan, self._subqueries("groups"), lift), map(lift, having))
        plan = self._added(plan, self._window_additions(), lift)
        plan = filtered(plan, map(lift, qualify))
        plan = plan if is_early else self._unnested(plan, lift)
        values = list(map(lift, values))
        order = [replace(key, expr=lift(key.expr)) for key in order]
        if distinct_on:
            plan = Top(plan, tuple(map(lift, distinct_on)), tuple(order), 1, origin=self._node)
        elif self._node.args.get("distinct") and isinstance(self._node, exp.Select):
            distinct, columns = self._aggregate(plan, list(dict.fromkeys(values)), [])
            lift = self._lift(columns, plan.refs - distinct.refs, "SELECT DISTINCT")
            plan = distinct
            values = list(map(lift, values))
            order = [replace(key, expr=lift(key.expr)) for key in order]
        plan = ranks.limited(self, plan, self._node, order)
        names = distinct_names(selected.name for selected in self._items)
        result = projected(plan, map(self.reader.namer.output, values, names))
        return Query(result, names, result.columns)

    def rows_where(self, condition: Node) -> Plan:
        """The rows of the source for which a condition holds."""
        conditions = self._parts(condition, "rows")
        return filtered(self._added(self._source, self._subqueries("rows"), _same), conditions)

    def condition_with_subqueries(self, node: Node) -> tuple[Expr, list[Callable[[Plan], Plan]]]:
        """A condition, and the functions that add the values of its subqueries to a plan."""
        condition = bind_condition(node, partial(self._resolve, "rows"), self.reader.functions)
        added = (
            partial(self._added, additions=[addition], lift=_same)
            for addition in self._subqueries("rows")
        )
        return condition, list(added)

    # Expressions

    def bind(self, node: Node, clause: Clause) -> Expr:
        return bind(node, partial(self._resolve, clause), self.reader.functions)

    def sort_keys(self, order: Node, bind_term: Callable[[Node], Expr]) -> Iterator[SortKey]:
        check_parts(order, "expressions")
        for term in order.expressions:
            check_parts(term, "this desc nulls_first")
            way = bool(term.args.get("desc")), bool(term.args.get("nulls_first"))
            is_all = isinstance(term.this, exp.Var) and term.this.name.upper() == "ALL"
            values = [item.value for item in self._items] if is_all else [bind_term(term.this)]
            yield from (SortKey(value, *way) for value in values)

    def add(self, clause: Clause, addition: Addition, *columns: Column) -> None:
        """Note the join of a subquery, which makes these columns."""
        self._additions[addition] = "rows" if clause == "rows" else "groups", refs(columns)

    def _resolve(self, clause: Clause, node: Node) -> Expr | None:
        if isinstance(node, exp.Column):
            return self._column(node, clause)
        if isinstance(node, exp.Window | exp.GroupingId) or is_aggregate(node):
            if clause == "rows":
                raise UnsupportedSqlError(
                    f"{shown(node)} cannot be here", hint="use HAVING, QUALIFY or a subquery"
                )
            if isinstance(node, exp.Window):
                return ranks.read_window(self, node)
            if isinstance(node, exp.Grouping | exp.GroupingId):
                if not 0 < len(node.expressions) < 32:
                    raise refusal(node, "give it columns of GROUP BY")
                return GROUPING.of([self.bind(arg, "rows") for arg in node.expressions], BIGINT)
            rows = partial(self._resolve, "rows")
            is_total = not self._node.args.get("group")
            is_total = is_total or self._may_lack_groups()
            call = bind_aggregate(node, rows, self.reader.functions, may_be_empty=is_total)
            self._check_own(call, node)
            return call
        if (items := unnested_list(node)) is not None:
            return self._item_of(self.bind(items, clause), node)
        if (error := group_function_error(node)) and node.name.lower() not in self.reader.functions:
            raise error
        return subqueries.read_value(self, node, clause)

    def _item_of(self, items: Expr, node: Node) -> Column:
        if not isinstance(self._node, exp.Select) or not self._node.expressions:
            raise refusal(node, _UNNEST_IN_FROM)
        self._unnest = self._unnest or item_of(self.reader, items, node)
        if self._unnest[1] != items:
            raise refusal(node, "a select list may unnest one list; unnest others in FROM")
        return self._unnest[0]

    def _may_lack_groups(self) -> bool:
        """Whether GROUP BY ALL, or one of the grouping sets, may stand for no column."""
        if not self._node.args["group"].args.get("all"):
            return not all(self._set_terms)
        plain = (term for term in self._node.expressions if not any(map(is_aggregate, term.walk())))
        aliases = {term.alias.lower() for term in self._node.expressions}
        names = (column.name.lower() for term in plain for column in term.find_all(exp.Column))
        return not any(name not in aliases or self.scope.own(name) for name in names)

    def _check_own(self, call: Expr, node: Node) -> None:
        """Refuse an aggregate of only the outer query's columns, which in SQL belongs to that query."""
        tables = {column.table for column in call.columns()}
        if tables and "" not in tables and refs([call]).isdisjoint(self._source.refs):
            raise refusal(node, "compute the aggregate in the query that has its columns")

    def _column(self, node: Node, clause: Clause) -> Expr | None:
        named = [
            selected for selected in self._items if selected.alias.lower() == node.name.lower()
        ]
        if node.table or not named:
            return self.scope.resolve(node)
        own = self.scope.own(node.name)
        value = named[-1].value
        if own is not None and (clause != "having" or own.value in self._groups):
            return own.value
        if clause == "rows" and self._needs_groups(value):
            raise UnsupportedSqlError(
                f"{node.name} is computed after this clause", hint="use HAVING or QUALIFY"
            )
        return value

    def _needs_groups(self, value: Expr) -> bool:
        """Whether it has an aggregate or a window function."""
        windows = {ref(column) for column, _ in self.windows.values()} | self.partitions.refs
        return bool(aggregates_in([value]) or refs([value]) & windows)

    def _term(self, node: Node) -> Expr:
        """Bind a term of ORDER BY or DISTINCT ON, where a name of the select list hides a column."""
        node = bare(node)
        if (index := position_in(self._items, node)) is not None:
            return self._items[index].value
        if isinstance(node, exp.Column) and not node.table:
            named = [
                selected for selected in self._items if selected.alias.lower() == node.name.lower()
            ]
            named = named[::-1] or [
                selected for selected in self._items if selected.name.lower() == node.name.lower()
            ]
            if named:
                return named[0].value
        return self.bind(node, "groups")

    # Clauses

    def _conditions(self, name: str, clause: Clause) -> list[Expr]:
        if (node := self._node.args.get(name)) is None:
            return []
        check_parts(node, "this")
        return self._parts(node.this, clause, may_join=name != "qualify")

    def _parts(self, condition: Node, clause: Clause, *, may_join: bool = True) -> list[Expr]:
        resolve = partial(self._resolve, clause)
        return [
            bind_condition(part, resolve, self.reader.functions)
            for part in subqueries.parts_of_and(condition)
            if not (may_join and subqueries.read_filter(self, part, clause))
        ]

    def _group_by(self) -> list[list[Expr]]:
        """The keys of each grouping set."""
        if (group := self._node.args.get("group")) is not None and group.args.get("all"):
            values = (selected.value for selected in self._items)
            plain = [
                value
                for value in values
                if not (self._needs_groups(value) or is_same_for_all(value))
            ]
            if any(columns & refs(plain) for _, columns in self._additions.values()):
                raise refusal(group, "beside a subquery, list the groups, as in GROUP BY 1, 2")
            return [plain]
        terms = {id(node): node for set_terms in self._set_terms for node in set_terms}
        keys = {node_id: self._key(node) for node_id, node in terms.items()}
        return [[keys[id(node)] for node in set_terms] for set_terms in self._set_terms]

    def _key(self, node: Node) -> Expr:
        index = position_in(self._items, node)
        value = self.bind(node, "rows") if index is None else self._items[index].value
        if self._needs_groups(value):
            raise refusal(node, "GROUP BY cannot have an aggregate or a window function")
        return value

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

    def _subqueries(self, clause: Clause) -> list[Addition]:
        return [addition for addition, (place, _) in self._additions.items() if place == clause]

    def _window_additions(self) -> list[Addition]:
        """The additions for all functions with OVER.

        The whole partitions come first, because a rank takes its limit only from right above it.
        """
        return [self.partitions.add, *(addition for _, addition in self.windows.values())]

    def _unnests_before_groups(self, early: Sequence[Expr], late: Sequence[Expr]) -> bool:
        """Whether GROUP BY reads the column of `unnest`. If not, it comes after all but DISTINCT and LIMIT."""
        if self._unnest is None:
            return False
        column, items = self._unnest
        is_early = ref(column) in refs(self._groups)
        additions = [*self._subqueries("groups"), *self._window_additions()]
        before = [*early, *self._read_by(self._subqueries("rows"), self._source)]
        if not is_early:
            before += [*late, *self._read_by(additions, self._source)]
        is_shown = ref(column) in refs(selected.value for selected in self._items)
        if ref(column) in refs(before) or not is_shown or (is_early and self._needs_groups(items)):
            raise refusal(self._node, _UNNEST_IN_FROM)
        return is_early

    def _unnested(self, plan: Plan, lift: Lift) -> Plan:
        if self._unnest is None:
            return plan
        column, items = self._unnest
        return Unnested(plan, column, lift(items), origin=self._node)

    def _move_before_groups(self, early: Sequence[Expr]) -> None:
        """Move before GROUP BY the subqueries of the select list that `early` reads by an alias."""
        read = refs(early)
        for addition, (clause, columns) in reversed(self._additions.items()):
            if clause == "rows" or columns & read:
                self._additions[addition] = "rows", columns
                values = self._read_by([addition], self._source)
                if any(map(self._needs_groups, values)):
                    raise refusal(self._node, "use HAVING or QUALIFY for what has an aggregate")
                read |= refs(values)

    def _read_by(self, additions: Sequence[Addition], plan: Plan) -> list[Expr]:
        """The expressions that these additions read, found by a trial run."""
        seen: list[Expr] = []

        def note(expr: Expr) -> Expr:
            seen.append(expr)
            return expr

        self._added(plan, additions, note)
        return seen

    def _added(self, plan: Plan, additions: Sequence[Addition], lift: Lift) -> Plan:
        for addition in additions:
            plan = addition(plan, lift)
        return plan

    def _grouped(self, plan: Plan, calls: Sequence[Call]) -> tuple[Plan, Lift]:
        group = self._node.args.get("group")
        is_grouped = group is not None and (self._groups or not group.args.get("all"))
        if not (calls or is_grouped or self._node.args.get("having")):
            return plan, _same
        folded = [call for call in calls if call.function != GROUPING]
        if self.has_sets:
            result, columns = grouped_by_sets(
                self.reader.namer, plan, self._sets, folded, self._node
            )
        else:
            result, columns = self._aggregate(plan, self._groups, folded)
        for call in calls:
            if call.function == GROUPING:
                columns[call] = grouping_value(
                    call, self._sets, columns.get(SET_NUMBER), self._node
                )
        return result, self._lift(columns, plan.refs - result.refs, "GROUP BY")

    def _calls(self, later: Sequence[Expr]) -> list[Call]:
        """The aggregates. `later`: the expressions of the clauses after GROUP BY."""
        additions = [*self._subqueries("groups"), *self._window_additions()]
        return aggregates_in([*later, *self._read_by(additions, self._source)])

    def _aggregate(
        self, plan: Plan, groups: Sequence[Expr], calls: Sequence[Expr]
    ) -> tuple[Plan, dict[Expr, Expr]]:
        """An `Aggregate`, and its column for each group and call.

        A plain column keeps its `Ref`, so that a later subquery can read it.
        """
        output = self.reader.namer.output
        keys = tuple((key, key) if isinstance(key, Column) else output(key) for key in groups)
        result = Aggregate(plan, keys, tuple(map(output, calls)), origin=self._node)
        return result, {expr: column for column, expr in (*result.groups, *result.aggregates)}

    def _lift(self, columns: dict[Expr, Expr], gone: Set[Ref], clause: str) -> Lift:
        def lift(expr: Expr) -> Expr:
            lifted = expr.substitute(columns)
            for column in lifted.columns():
                if ref(column) in gone:
                    raise UnsupportedSqlError(
                        f"{self.scope.name_of(column, lifted)} is not in {clause}",
                        hint="add it there, or use an aggregate such as min()",
                        node=self._node,
                    )
            return lifted

        return lift


def _same(expr: Expr) -> Expr:
    return expr
