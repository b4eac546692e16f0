"""Translates an SQL view's scalar, EXISTS, IN, ANY and ALL subqueries into joins in its plan.

`rewrites.decorrelation` completes these joins.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from sqlglot import exp

from flowlog.views.expressions import (
    Expr,
    SqlValueError,
    UnsupportedSqlError,
    aggregate,
    call,
    cast,
    constant,
)
from flowlog.views.expressions.tree import Function
from flowlog.views.plan import (
    FEW_ROWS,
    Aggregate,
    Filter,
    How,
    Join,
    Plan,
    Project,
    Query,
    constant_rows,
    filtered,
    is_total,
    projected,
    reusable,
)
from flowlog.views.terms import Namer, by_ref, inlined, ref, title_of

from .ranks import count_in
from .syntax import Node, bare, check_parts, refusal

if TYPE_CHECKING:
    from .select import Clause, Lift, Select

_COMPARISONS: Final = {
    exp.EQ: ("=", "<>"),
    exp.NEQ: ("<>", "="),
    exp.LT: ("<", ">="),
    exp.LTE: ("<=", ">"),
    exp.GT: (">", "<="),
    exp.GTE: (">=", "<"),
}
"""Each comparison's operator, and its opposite."""


@dataclass(frozen=True, slots=True)
class _Test:
    """The subquery of an EXISTS, IN, ANY or ALL, and how its rows are tested.

    match: except for EXISTS, the comparison with each of them.
    unknown: if `match` may be NULL, two conditions: the tested value is NULL, and a row's value is.
    """

    rows: Plan
    match: Expr | None = None
    unknown: tuple[Expr, Expr] | None = None


def _only_row(value: Any, count: int) -> Any:
    if count > 1:
        raise SqlValueError(
            f"a subquery that is used as a value has {count} rows",
            hint="choose one, with an aggregate or with ORDER BY and LIMIT 1",
        )
    return value


_ONLY_ROW: Final = Function("only_row", _only_row, nulls="maybe", takes_nulls=True)


def parts_of_and(node: Node) -> Iterator[Node]:
    node = bare(node)
    if isinstance(node, exp.And):
        for part in node.flatten(unnest=False):
            yield from parts_of_and(part)
    else:
        yield node


def read_filter(select: Select, node: Node, clause: Clause) -> bool:
    """Add the join for a condition that is [NOT] EXISTS, IN, ANY or ALL. Returns whether it is one."""
    is_negated = False
    while isinstance(node, exp.Not):
        node = bare(node.this)
        is_negated = not is_negated
    if not _is_test(node):
        return False
    is_negated ^= _is_all(node)
    test = _test(select, node, clause, null_is_false=not is_negated)
    rows = test.rows
    match = test.match
    unknown = test.unknown if is_negated else None
    if match is not None and unknown and (rows.outer_refs or rows.most_rows <= FEW_ROWS):
        match = call("or", match, call("is null", match))
        unknown = None
    rows = reusable(rows, select.reader.namer) if unknown else rows
    how: How = "anti" if is_negated else "semi"

    def add(plan: Plan, lift: Lift) -> Plan:
        return Join(plan, rows, how, () if match is None else (lift(match),), origin=node)

    select.add(clause, add)
    if unknown:
        _leave_out_unknown(select, node, clause, rows, *unknown)
    return True


def _leave_out_unknown(
    select: Select, node: Node, clause: Clause, rows: Plan, value_is_null: Expr, is_null: Expr
) -> None:
    """Add an anti join that drops the rows for which NOT IN is NULL.

    NOT IN is not true if the subquery has a NULL, or if the value is NULL and the subquery has a
    row.
    """
    kind = select.reader.namer.output(is_null)
    kinds = Aggregate(rows, (kind,))
    unknown = call("or", value_is_null, kind[0])
    select.add(clause, lambda plan, lift: Join(plan, kinds, "anti", (lift(unknown),), origin=node))


def read_value(select: Select, node: Node, clause: Clause) -> Expr | None:
    """The value of a subquery within an expression; None if the node is no subquery."""
    if _is_test(node):
        has_match = _test_value(select, node, clause)
        return call("not", has_match) if _is_all(node) else has_match
    if not isinstance(node, exp.Query):
        return None
    query = _one_column(select, node)
    plan = query.plan
    if len(rows := constant_rows(plan)) == 1 and not plan.outer_refs:
        return cast(rows[0][ref(query.columns[0])], query.columns[0].type)
    if not is_total(plan):
        plan = _as_total(query, select.reader.namer)
    select.add(clause, lambda rows, _: Join(rows, plan, "scalar", origin=node), *plan.columns)
    return plan.columns[0]


def _as_total(query: Query, namer: Namer) -> Project:
    """One row, with the value of the subquery's only row. It is NULL without a row, and fails for several."""
    [column] = query.columns
    least = namer.output(aggregate("min", column, may_be_empty=True))
    count = namer.output(aggregate("count"))
    is_single = query.plan.most_rows == 1
    value = least[0] if is_single else _ONLY_ROW.of([least[0], count[0]], column.type)
    total = Aggregate(query.plan, (), (least, count))
    return Project(total, (namer.output(value, title_of(column)),))


def _test_value(select: Select, node: Node, clause: Clause) -> Expr:
    test = _test(select, node, clause)
    namer = select.reader.namer
    rows = test.rows if test.unknown is None else reusable(test.rows, namer)
    match = test.match
    count = namer.output(aggregate("count"))
    has_match = namer.output(call(">", count[0], constant(0)))

    def add(plan: Plan, lift: Lift) -> Plan:
        matches = filtered(rows, [] if match is None else [lift(match)])
        return Join(
            plan, Project(Aggregate(matches, (), (count,)), (has_match,)), "scalar", origin=node
        )

    select.add(clause, add, has_match[0])
    if test.unknown is None:
        return has_match[0]
    # It is NULL without a row, and else says whether one is NULL.
    value_is_null, is_null = test.unknown
    any_null = namer.output(aggregate("bool_or", is_null, may_be_empty=True))
    has_null = namer.output(any_null[0])
    nulls = Project(Aggregate(rows, (), (any_null,)), (has_null,))
    select.add(clause, lambda plan, _: Join(plan, nulls, "scalar", origin=node), has_null[0])
    has_rows = call("not", call("is null", has_null[0]))
    unknown = call("or", has_null[0], call("and", has_rows, value_is_null))
    return call("case", has_match[0], constant(True), unknown, constant(None), constant(False))


def _is_test(node: Node) -> bool:
    if type(node) in _COMPARISONS and isinstance(node.expression, exp.Any | exp.All):
        return isinstance(node.expression.this, exp.Query)
    return isinstance(node, exp.Exists) or (
        isinstance(node, exp.In) and bool(node.args.get("query"))
    )


def _is_all(test: Node) -> bool:
    """Whether it is a comparison with ALL, whose `_Test` finds the rows that make it false."""
    return isinstance(test.expression, exp.All)


def _test(select: Select, node: Node, clause: Clause, *, null_is_false: bool = False) -> _Test:
    if isinstance(node, exp.Exists):
        check_parts(node, "this")
        return _Test(projected(select.reader.query(_unlimited(node.this), select.scope).plan, ()))
    check_parts(node, "this query expression")
    if isinstance(node.this, exp.Tuple):
        return _row_test(select, node, clause, null_is_false=null_is_false)
    name = "=" if isinstance(node, exp.In) else _COMPARISONS[type(node)][_is_all(node)]
    value = select.bind(node.this, clause)
    query = _one_column(select, node.args.get("query") or node.expression.this)
    try:
        query = query if name in ("=", "<>") else _extremes(query, name, select.reader.namer)
        [column] = query.columns
        match = call(name, value, column)
    except UnsupportedSqlError as error:
        raise error.at(node) from None
    value_may = value.type.nullable or (select.has_sets and clause != "rows")
    column_may = column.type.nullable and not _excludes_null(query.plan, column)
    if not (value_may or column_may):
        return _Test(query.plan, match)
    value_is_null = call("is null", value) if value_may else constant(False)
    is_null = call("is null", column) if column_may else constant(False)
    return _Test(query.plan, match, (value_is_null, is_null))


def _extremes(query: Query, comparison: str, namer: Namer) -> Query:
    """The value that is most likely to meet the comparison, and a NULL if the query has one."""
    [column] = query.columns
    extreme = namer.output(aggregate("min" if ">" in comparison else "max", column))
    plan = Aggregate(query.plan, (namer.output(call("is null", column)),), (extreme,))
    return Query(projected(plan, [(extreme[0], extreme[0])]), query.names, (extreme[0],))


def _row_test(select: Select, node: Node, clause: Clause, *, null_is_false: bool) -> _Test:
    """Read `(a, b) IN (SELECT ...)`."""
    advice = "use EXISTS, with an equality for each column"
    if not isinstance(node, exp.In):
        raise refusal(node, advice)
    values = [select.bind(term, clause) for term in node.this.expressions]
    query = select.reader.query(node.args["query"], select.scope)
    if len(query.columns) != len(values):
        raise refusal(node, f"the subquery must have {len(values)} columns")
    has_nulls = select.has_sets or any(expr.type.nullable for expr in (*values, *query.columns))
    if has_nulls and not null_is_false:
        raise refusal(node, advice)
    try:
        equalities = [call("=", *pair) for pair in zip(values, query.columns, strict=True)]
    except UnsupportedSqlError as error:
        raise error.at(node) from None
    return _Test(query.plan, call("and", *equalities))


def _unlimited(query: Node) -> Node:
    """The query without a LIMIT that makes no difference to EXISTS."""
    limit = query.args.get("limit")
    if limit is None or query.args.get("order") or query.args.get("offset") or not count_in(limit):
        return query
    query = query.copy()
    query.set("limit", None)
    return query


def _excludes_null(plan: Plan, value: Expr) -> bool:
    """Whether its WHERE says that the value IS NOT NULL."""
    if isinstance(plan, Project):
        return _excludes_null(plan.input, inlined(value, by_ref(plan.outputs)))
    if isinstance(plan, Aggregate) and plan.groups:
        return _excludes_null(plan.input, inlined(value, by_ref(plan.groups)))
    return isinstance(plan, Filter) and call("not", call("is null", value)) in plan.conditions


def _one_column(select: Select, node: Node) -> Query:
    query = select.reader.query(node, select.scope)
    if len(query.columns) != 1:
        raise refusal(node, "the subquery must have one column")
    return query
