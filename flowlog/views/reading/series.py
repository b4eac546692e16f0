"""Reads `generate_series` and `range` in FROM as VALUES, such as the months of a report."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sqlglot import exp

from flowlog.views.expressions import (
    Column,
    Constant,
    Expr,
    SqlType,
    bind,
    call,
    cast,
    constant,
    unified,
)
from flowlog.views.expressions.operators import fixed
from flowlog.views.expressions.sql_types import BIGINT
from flowlog.views.plan import FEW_ROWS, Query, Values

from .syntax import Node, check_parts, refusal

if TYPE_CHECKING:
    from .queries import Reader


def with_series_in_from(select: Node) -> Node:
    """`select unnest(range(3))` is `select range from range(3)`."""
    found = [x for term in select.expressions for x in term.find_all(exp.Explode)]
    if select.args.get("from_") or len(found) != 1 or found[0].parent_select is not select:
        return select
    series = found[0].this
    if found[0].expressions or not isinstance(series, exp.GenerateSeries):
        return select
    select, alias = select.copy(), exp.TableAlias(columns=[exp.to_identifier("unnest")])
    [unnest] = (x for term in select.expressions for x in term.find_all(exp.Explode))
    unnest.replace(exp.column("unnest"))
    return select.from_(exp.Table(this=series.copy(), alias=alias), copy=False)


def read_series(reader: Reader, node: Node) -> Query:
    """Raises UnsupportedSqlError unless it has a few constant values."""
    check_parts(node, "start end step is_end_exclusive")

    def no_column(part: Node) -> None:
        if part.key in ("column", "subquery"):
            raise refusal(node, "give it constants, or write its values to a table of the app")

    def part(name: str, default: int) -> Expr:
        given = node.args.get(name)
        return constant(default) if given is None else bind(given, no_column, reader.functions)

    ends, step = unified([part("start", 0), part("end", 0)]), part("step", 1)
    is_zoned = ends[0].type.kind == "timestamptz"
    kind = SqlType("timestamptz" if is_zoned else "timestamp")
    if step.type.is_integer:
        kind = BIGINT
    if not (
        ends[0].type.is_integer if kind.is_integer else step.type.kind in ("interval", "months")
    ):
        raise refusal(node, "give it whole numbers, or two times and an interval")
    value, end = (fixed(cast(one, kind), "each end of a series") for one in ends)
    is_exclusive = bool(node.args.get("is_end_exclusive"))
    values: list[Expr] = []
    while len(values) <= FEW_ROWS:
        following = fixed(call("+", Constant(value, kind), step), "the step of a series")
        if is_exclusive if value == end else (value > end) == (following > value):
            break
        values.append(Constant(value, kind))
        value = following
    if not 0 < len(values) <= FEW_ROWS:
        raise refusal(node, f"it may have 1 to {FEW_ROWS} values; write more to a table of the app")
    name = "range" if is_exclusive else "generate_series"
    column = reader.namer.output(Column(name, kind))[0]
    return Query(Values((column,), tuple((x,) for x in values), origin=node), (name,), (column,))
