"""Translates a PostgreSQL query to DuckDB's SQL: its tables, joins, groups, order and set operations.

Every table and column gets a new name, and every name is resolved here. So DuckDB's own rules,
which ignore case and let an alias stand anywhere, never decide what a name means.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from itertools import count
from typing import Any, NamedTuple

from sqlglot import exp

from ..errors import PgError, SqlState
from .conversions import comparable, known, unify
from .expressions import Expressions, order_term, sort_key
from .parsing import name_of, shown
from .scopes import NamedValue, Rows, Scope, find_column, missing_column
from .values import UNKNOWN, Value, duckdb_type, unsupported

TableName = tuple[str | None, str]
"""With its schema, if the query names one."""


class Table(NamedTuple):
    """A topic or table as the translator sees it: its SQL and its columns.

    In the SQL of its columns, `ALIAS.` stands for the table's alias.
    """

    sql: str
    columns: tuple[NamedValue, ...]


class Translator:
    """A translator of the queries of one statement. The methods raise `PgError`."""

    def __init__(
        self, find_table: Callable[[TableName], Table], parameters: Mapping[int, Value | None]
    ) -> None:
        """A parameter is None if the client has left its type open."""
        self.tables: dict[TableName, Table] = {}
        self.inferred_types: dict[int, str] = {}
        self.reads_outer_name = False
        """Whether a subquery has taken a name without a table for a column of an outer query."""
        self._find_table = find_table
        self._parameters = parameters
        self._numbers = count(1)

    def parameter(self, number: int) -> Value:
        def resolve(kind: str) -> Value:
            self.inferred_types.setdefault(number, kind)
            return Value(f"null::{duckdb_type(kind)}", kind)

        if number not in self._parameters:
            raise PgError(SqlState.SYNTAX, f"there is no parameter ${number}")
        return self._parameters[number] or Value("null", UNKNOWN, resolve=resolve)

    def query(self, node: Any, outer: Scope) -> Rows:
        """A column that is a bare literal keeps its open type, which a UNION may decide."""
        if isinstance(node, exp.Subquery) and not _has_joins(node.this):
            return self.query(node.this, outer)
        if isinstance(node, exp.Values):
            return self._values(node, outer)
        if not isinstance(node, exp.Select | exp.SetOperation):
            raise unsupported(f"{shown(node)} in place of a query")
        scope = Scope(outer)
        definitions = []
        for cte in node.ctes:
            rows = self.query(cte.this, scope)
            definitions.append(f"{(name := self._alias())} as ({rows.sql})")
            columns = _renamed(rows.columns, cte.args["alias"])
            scope.ctes[name_of(cte.args["alias"].this)] = Rows(name, columns)
        rows = (self._select if isinstance(node, exp.Select) else self._set_operation)(node, scope)
        start = f"with {', '.join(definitions)} " if definitions else ""
        return Rows(start + rows.sql + self._limits(node, outer), rows.columns)

    def _alias(self) -> str:
        return f"_t{next(self._numbers)}"

    def _values(self, node: Any, outer: Scope) -> Rows:
        expressions = Expressions(self, Scope(outer))
        rows = [[expressions.value(cell) for cell in row.expressions] for row in node.expressions]
        if len(set(map(len, rows))) != 1:
            raise PgError(SqlState.SYNTAX, "the rows of VALUES must have the same length")
        columns = [unify(column, "VALUES") for column in zip(*rows, strict=True)]
        texts = (f"({', '.join(cell.sql for cell in row)})" for row in zip(*columns, strict=True))
        names = ", ".join(f"_c{n}" for n in range(1, len(columns) + 1))
        return Rows(
            f"select * from (values {', '.join(texts)}) {self._alias()}({names})",
            [NamedValue(f"column{n}", column[0]) for n, column in enumerate(columns, 1)],
        )

    def _set_operation(self, node: Any, scope: Scope) -> Rows:
        sides = [self.query(operand, scope) for operand in (node.this, node.expression)]
        if len(sides[0].columns) != len(sides[1].columns):
            raise PgError(SqlState.SYNTAX, f"both sides of {node.key.upper()} need as many columns")
        is_distinct = node.args.get("distinct")
        pairs = [
            unify(
                [v if v.type == UNKNOWN else v.with_sql(f"_c{n}") for _, v in pair],
                node.key.upper(),
            )
            for n, pair in enumerate(zip(sides[0].columns, sides[1].columns, strict=True), 1)
        ]
        if is_distinct or node.key != "union":
            for first, _ in pairs:
                sort_key(first)
        sql = f" {node.key} {'' if is_distinct else 'all '}".join(
            f"(select {_select_list([pair[n] for pair in pairs])} from ({side.sql}))"
            for n, side in enumerate(sides)
        )
        columns = [
            NamedValue(name, pair[0].with_sql(f"_c{n}"))
            for n, ((name, _), pair) in enumerate(zip(sides[0].columns, pairs, strict=True), 1)
        ]
        return Rows(sql + _order_by(node, columns, None), columns)

    def _select(self, node: Any, scope: Scope) -> Rows:
        part = node.args.get
        expressions = Expressions(self, scope)
        clauses = ""
        if source := part("from_"):
            tables, scope.columns = self._joined(source.this, part("joins"), scope)
            clauses = f" from {tables}"
        scope.windows = {name_of(window.this): window for window in part("windows") or ()}
        if where := part("where"):
            clauses += f" where {expressions.condition(where.this)}"
        columns = [
            column for item in node.expressions for column in _outputs(item, scope, expressions)
        ]
        if not columns:
            raise unsupported("a query without columns")
        if group := part("group"):
            keys = [_grouping(term, scope, columns, expressions) for term in group.expressions]
            clauses += f" group by {', '.join(keys)}"
        if having := part("having"):
            clauses += f" having {expressions.condition(having.this)}"
        start = "select"
        if (distinct := part("distinct")) and (on := distinct.args.get("on")):
            keys = [_sort_key(term, columns, expressions) for term in on.expressions]
            start += f" distinct on ({', '.join(keys)})"
        elif distinct:
            start += " distinct"
            for column in columns:
                sort_key(column.value)
        clauses += _order_by(node, columns, expressions, only_outputs=start == "select distinct")
        return Rows(
            f"{start} {_select_list([column.value for column in columns])}{clauses}", columns
        )

    def _limits(self, node: Any, outer: Scope) -> str:
        expressions = Expressions(self, Scope(outer))
        sql = ""
        if isinstance(limit := node.args.get("limit"), exp.Fetch):
            sql = f" limit {expressions.row_count(limit.args.get('count') or exp.convert(1))}"
        elif limit and not (
            isinstance(limit.expression, exp.Var) and limit.expression.name == "ALL"
        ):
            sql = f" limit {expressions.row_count(limit.expression)}"
        if offset := node.args.get("offset"):
            sql += f" offset {expressions.row_count(offset.expression)}"
        return sql

    def _joined(self, first: Any, joins: Any, scope: Scope) -> tuple[str, list[NamedValue]]:
        """The SQL and the columns of FROM, or of a part of it in parentheses."""
        earlier = scope.columns
        sql, columns = self._from_item(first, scope)
        start = 0  # Of the columns since the last comma, which binds less than JOIN.
        for join in joins or ():
            if join.kind not in ("", "INNER", "OUTER", "CROSS"):
                raise unsupported(f"{join.kind} JOIN")
            scope.columns = earlier + columns  # A function or a LATERAL query may read them.
            item, right = self._from_item(join.this, scope)
            if join.args.get("using"):
                condition, columns[start:] = _using(join, columns[start:], right)
                sql += f" {join.side} join {item} on {condition}"
                continue
            if on := join.args.get("on"):
                scope.columns = columns[start:] + right
                sql += f" {join.side} join {item} on {Expressions(self, scope).condition(on)}"
            elif join.kind == "CROSS":
                sql += f" cross join {item}"
            elif join.side or join.kind:
                raise PgError(SqlState.SYNTAX, "syntax error: a join needs ON or USING")
            else:
                sql = f"{sql}, {item}"
                start = len(columns)
            columns += right
        return sql, columns

    def _from_item(self, node: Any, scope: Scope) -> tuple[str, list[NamedValue]]:
        """Its SQL and its columns. It also enters its name in the scope."""
        alias = node.args.get("alias")
        own = self._alias()
        name = ""
        if isinstance(node, exp.Subquery) and not alias and _has_joins(node.this):
            sql, columns = self._joined(node.this, node.this.args["joins"], scope)
            return f"({sql})", columns
        if isinstance(node, exp.Table) and isinstance(node.this, exp.Identifier):
            sql, columns = self._named_table(node, scope, own)
            name = name_of(node.this)
        else:
            if isinstance(node.this, exp.Anonymous):
                name = name_of(alias.this if alias else node.this)
                value = Expressions(self, scope).rows_of(node.this)
                rows = Rows(f"select {value.sql} as _c1", [NamedValue(name, value)])
            elif isinstance(node, exp.Lateral):
                alias = alias or node.this.args.get("alias")
                rows = self.query(node.this, scope)
            else:
                rows = self.query(node, Scope(scope.outer, scope.ctes))
            sql = f"({rows.sql})"
            columns = _columns_of(rows, own)
        if alias:
            name = name_of(alias.this)
            columns = _renamed(columns, alias)
        if name in scope.tables:
            raise PgError(SqlState.BAD_QUERY, f"FROM has two tables called {name!r}")
        scope.tables[name or own] = columns
        return f"{sql} as {own}", list(columns)

    def _named_table(self, node: Any, scope: Scope, alias: str) -> tuple[str, list[NamedValue]]:
        schema = node.args.get("db")
        name = name_of(node.this)
        for enclosing in () if schema else scope.outwards():
            if name in enclosing.ctes:
                return enclosing.ctes[name].sql, _columns_of(enclosing.ctes[name], alias)
        place = (name_of(schema) if schema else None), name
        if place not in self.tables:
            self.tables[place] = self._find_table(place)
        sql, columns = self.tables[place]
        return sql, [
            NamedValue(name, replace(value, sql=value.sql.replace('ALIAS."', f'{alias}."')))
            for name, value in columns
        ]


def _has_joins(node: Any) -> bool:
    return isinstance(node, exp.Table | exp.Subquery) and bool(node.args.get("joins"))


def _select_list(values: Sequence[Value]) -> str:
    return ", ".join(
        f"{value.sql}{'::varchar' * (value.type == UNKNOWN)} as _c{n}"
        for n, value in enumerate(values, 1)
    )


def _columns_of(rows: Rows, alias: str) -> list[NamedValue]:
    return [
        NamedValue(name, known(value).with_sql(f"{alias}._c{n}"))
        for n, (name, value) in enumerate(rows.columns, 1)
    ]


def _renamed(columns: list[NamedValue], alias: Any) -> list[NamedValue]:
    names = list(map(name_of, alias.columns))
    if len(names) > len(columns):
        raise PgError(SqlState.BAD_QUERY, f"{shown(alias)} names more columns than there are")
    renamed = [NamedValue(name, column.value) for name, column in zip(names, columns, strict=False)]
    return renamed + columns[len(names) :]


def _using(
    join: Any, left: list[NamedValue], right: list[NamedValue]
) -> tuple[str, list[NamedValue]]:
    """The condition, and the columns of the join."""
    names = list(map(name_of, join.args["using"]))
    conditions = []
    merged = []
    for name in names:
        pair = []
        for side in left, right:
            if (value := find_column(side, name)) is None:
                raise missing_column(side, name)
            pair.append(value)
        conditions.append(" = ".join(comparable(pair, "USING")))
        first, second = unify(pair, "USING")
        both = first.with_sql(f"coalesce({first.sql}, {second.sql})")
        merged.append(NamedValue(name, {"RIGHT": second, "FULL": both}.get(join.side, first)))
    return " and ".join(conditions), merged + [
        column for column in left + right if column.name not in names
    ]


def _outputs(node: Any, scope: Scope, expressions: Expressions) -> list[NamedValue]:
    if isinstance(node, exp.Star):
        return scope.columns
    if isinstance(node, exp.Column) and node.is_star:
        return scope.table(name_of(node.args["table"]))
    inner = node.unalias()
    is_call = isinstance(inner, exp.Anonymous)
    value = expressions.rows_of(inner) if is_call else expressions.value(inner)
    name = expressions.column_name(node) if inner is node else name_of(node.args["alias"])
    return [NamedValue(name, value)]


def _bare_name(node: Any) -> str | None:
    return name_of(node.this) if isinstance(node, exp.Column) and not node.table else None


def _position(node: Any, columns: list[NamedValue]) -> int | None:
    """From 1, if the node is the number or the name of an output."""
    node = node.unnest() if isinstance(node, exp.Paren) else node
    if node.is_string or node.is_number:
        if not node.sql().isdecimal() or not 0 < int(node.name) <= len(columns):
            raise PgError(SqlState.BAD_QUERY, f"{shown(node)} is not the position of a column")
        return int(node.name)
    found = {
        column.value.sql: n
        for n, column in enumerate(columns, 1)
        if column.name == _bare_name(node)
    }
    if len(found) > 1:
        raise PgError(SqlState.AMBIGUOUS_COLUMN, f"the column name {shown(node)} is ambiguous")
    return next(iter(found.values()), None)


def _sort_key(node: Any, columns: list[NamedValue], expressions: Expressions | None) -> str:
    """An output comes before an input of the same name."""
    if (position := _position(node, columns)) is None:
        if expressions is None:
            raise unsupported(f"ordering a set operation by {shown(node)}")
        return _position_or_sql(sort_key(expressions.value(node)), columns)
    sort_key(columns[position - 1].value)
    return str(position)


def _grouping(node: Any, scope: Scope, columns: list[NamedValue], expressions: Expressions) -> str:
    """An item of GROUP BY."""
    if isinstance(node, exp.Tuple) and node.expressions:
        return ", ".join(_grouping(part, scope, columns, expressions) for part in node.expressions)
    if isinstance(node, exp.Rollup) and node.expressions:
        keys = [_group_key(part, scope, columns, expressions) for part in node.expressions]
        return f"rollup ({', '.join(map(sort_key, keys))})"
    value = _group_key(node, scope, columns, expressions)
    key = _position_or_sql(sort_key(value), columns)
    return f"{key}, {value.units}" if value.units else key  # An output may be made of the units.


def _group_key(
    node: Any, scope: Scope, columns: list[NamedValue], expressions: Expressions
) -> Value:
    """An input comes before an output of the same name."""
    is_input = (name := _bare_name(node.unnest())) and find_column(scope.columns, name)
    position = None if is_input else _position(node, columns)
    return expressions.value(node) if position is None else columns[position - 1].value


def _position_or_sql(key: str, columns: list[NamedValue]) -> str:
    return next((str(n) for n, column in enumerate(columns, 1) if column.value.sql == key), key)


def _order_by(
    node: Any,
    columns: list[NamedValue],
    expressions: Expressions | None,
    *,
    only_outputs: bool = False,
) -> str:
    if not (order := node.args.get("order")):
        return ""
    keys = [_sort_key(term.this, columns, expressions) for term in order.expressions]
    if only_outputs and not all(map(str.isdecimal, keys)):
        raise PgError(SqlState.BAD_QUERY, "SELECT DISTINCT can only be ordered by its columns")
    return " order by " + ", ".join(map(order_term, keys, order.expressions))
