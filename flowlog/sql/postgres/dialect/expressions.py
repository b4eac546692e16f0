"""Translates a PostgreSQL expression to DuckDB's SQL, with PostgreSQL's type and column name."""

from __future__ import annotations

import re
from typing import Any, Final, Protocol

from sqlglot import exp

from .. import forms
from ..errors import PgError, SqlState
from . import literals, texts
from .conversions import comparable, convert, known, to_precision, unify
from .parsing import name_of, shown
from .scopes import Rows, Scope, find_column, missing_column
from .signatures import choose
from .values import DIGITS_MAX, INTEGERS, UNKNOWN, Value, checked, fill, type_name, unsupported

_COMPARISONS: Final = {
    exp.EQ: "=",
    exp.NEQ: "<>",
    exp.LT: "<",
    exp.LTE: "<=",
    exp.GT: ">",
    exp.GTE: ">=",
    exp.NullSafeEQ: "is not distinct from",
    exp.NullSafeNEQ: "is distinct from",
}
_OPERATORS: Final = {
    exp.Add: "+",
    exp.Sub: "-",
    exp.Mul: "*",
    exp.Div: "/",
    exp.Mod: "%",
    exp.Pow: "^",
    exp.Like: "LIKE",
    exp.ILike: "ILIKE",
    exp.SimilarTo: "SIMILAR TO",
    exp.RegexpLike: "~",
    exp.RegexpILike: "~*",
    exp.ArrayContainsAll: "@>",
    exp.ArrayOverlaps: "&&",
}
_TYPES: Final = {
    "SMALLINT": "int2",
    "INT": "int4",
    "BIGINT": "int8",
    "DECIMAL": "numeric",
    "FLOAT": "float4",
    "DOUBLE": "float8",
    "BOOLEAN": "bool",
    "VARCHAR": "text",
    "VARBINARY": "bytea",
    **{
        name.upper(): name
        for name in ("text", "date", "time", "timestamp", "timestamptz", "interval", "uuid", "json")
    },
}
_NAMES: Final = {
    exp.Array: "array",
    exp.Exists: "exists",
    exp.Extract: "extract",
    exp.Substring: "substring",
    exp.StrPosition: "position",
    exp.AtTimeZone: "timezone",
    exp.CurrentDate: "current_date",
    exp.CurrentTimestamp: "current_timestamp",
    exp.Localtimestamp: "localtimestamp",
}
_TRIMS: Final = {"LEADING": "ltrim", "TRAILING": "rtrim"}


class Statement(Protocol):
    """An expression's interface to the statement around it."""

    reads_outer_name: bool

    def query(self, node: Any, outer: Scope) -> Rows: ...

    def parameter(self, number: int) -> Value: ...


class Expressions:
    """A translator of the expressions of one scope. The methods raise `PgError`."""

    def __init__(self, statement: Statement, scope: Scope) -> None:
        self._statement = statement
        self._scope = scope
        self._subquery_names: dict[int, str] = {}

    def value(self, node: Any) -> Value:
        if (operator := _COMPARISONS.get(type(node))) is not None:
            return self._comparison(operator, node)
        if type(node) in _OPERATORS:
            return self._operator(node)
        match node:
            case exp.Paren():
                return self.value(node.this)
            case exp.Column():
                return self._column(node)
            case exp.Literal():
                read = literals.quoted_literal if node.is_string else literals.number_literal
                return read(node.this)
            case exp.Neg() if isinstance(node.this, exp.Literal) and not node.this.is_string:
                return literals.number_literal(f"-{node.this.this}")
            case exp.Neg():
                return self._apply("-", node.this)
            case exp.Null():
                return literals.null()
            case exp.Boolean():
                return Value(f"{node.this}::boolean", "bool")
            case exp.Parameter() if node.name.isdecimal():
                return self._statement.parameter(int(node.name))
            case exp.Cast():
                return self._cast(node)
            case exp.Collate():
                return self._collated(node)
            case exp.Case():
                return self._case(node)
            case exp.Subquery():
                rows = self._subquery(node)
                return known(rows.columns[0].value).with_sql(f"({rows.sql})")
            case exp.Anonymous() | exp.Filter() | exp.WithinGroup() | exp.Window():
                return self._call(node)
            case exp.Escape() if isinstance(node.this, exp.Like | exp.ILike):
                return self._operator(node.this, node.expression)
            case exp.DPipe():
                return self._concatenation(node)
            case exp.Array() if node.expressions:
                items = unify([self.value(element) for element in node.expressions], "ARRAY")
                if not items[0].type.startswith("_"):
                    sql = f"[{', '.join(element.sql for element in items)}]"
                    return items[0].with_sql(sql, f"_{items[0].type}")
            case exp.Bracket() if len(node.expressions) == 1:
                return self._element(node)
            case (
                exp.JSONExtract()
                | exp.JSONExtractScalar()
                | exp.JSONBExtract()
                | exp.JSONBExtractScalar()
            ):
                return self._json_field(node)
        if (value := self._special_call(node) or self._predicate(node)) is None:
            raise unsupported(f"{shown(node)} at this place")
        return value

    def condition(self, node: Any) -> str:
        if (value := self.value(node)).type not in ("bool", UNKNOWN):
            message = f"{shown(node)} is of type {type_name(value.type)}, and not a condition"
            raise PgError(SqlState.TYPE_MISMATCH, message)
        return convert(value, "bool").sql

    def rows_of(self, node: Any) -> Value:
        """A call in FROM or in the select list, where a function may return rows."""
        return self._call(node, allows_rows=True)

    def column_name(self, node: Any) -> str:
        """The name that PostgreSQL gives an expression's column. Call it after `value`."""
        if name := self._own_name(node):
            return name
        node = node.unnest() if isinstance(node, exp.Paren) else node
        if isinstance(node, exp.Cast):
            element = node.to.expressions[0] if node.to.this.name == "ARRAY" else node.to
            return "varchar" if element.this.name == "VARCHAR" else _type_of(element)
        return "case" if isinstance(node, exp.Case) else "?column?"

    def _own_name(self, node: Any) -> str | None:
        match node:
            case exp.Column():
                return name_of(node.this)
            case exp.Anonymous():
                return name_of(node)
            case exp.Subquery():
                return self._subquery_names[id(node)]
            case exp.Trim():
                return _TRIMS.get(node.args.get("position") or "", "btrim")
            case exp.Case():
                return self._own_name(node.args.get("default"))
            case exp.Paren() | exp.Cast() | exp.Bracket():
                return self._own_name(node.this)
            case exp.Window() | exp.Filter() | exp.WithinGroup():
                return self._own_name(node.this)
        return _NAMES.get(type(node))

    def _column(self, node: Any) -> Value:
        if node.is_star:
            raise unsupported(f"{shown(node)} within an expression")
        name = name_of(node.this)
        if table := node.args.get("table"):
            columns = self._scope.table(name_of(table))
            if (value := find_column(columns, name)) is None:
                raise missing_column(columns, name)
            return value
        if name in ("user", "current_role") and not node.this.quoted:
            raise unsupported(name.upper(), f'a column of this name needs quotes: "{name}"')
        for scope in self._scope.outwards():
            if (value := find_column(scope.columns, name)) is not None:
                self._statement.reads_outer_name |= scope is not self._scope
                return value
        if name in self._scope.tables:
            call = node.parent.parent if isinstance(node.parent, exp.Order) else node.parent
            if isinstance(call, exp.Anonymous) and "json" in name_of(call):
                return self._row_as_json(name, node)
            raise unsupported(f"the whole row {name} as a value")
        raise missing_column(self._scope.columns, name)

    def _row_as_json(self, name: str, node: Any) -> Value:
        """An outer join's missing row would be null, and not an object of nulls."""
        if any(join.side for join in node.parent_select.args.get("joins") or ()):
            raise unsupported(f"the whole row {name} of an outer join")
        return texts.json_object(self._scope.tables[name])

    def _apply(self, name: str, *operands: Any) -> Value:
        """An operator, or a function that has its own syntax. Operands are nodes or values."""
        values = [
            operand if isinstance(operand, Value) else self.value(operand)
            for operand in operands
            if operand is not None
        ]
        signature, arguments = choose(name, values)
        assert signature.build is not None
        return signature.build(*arguments)

    def _operator(self, node: Any, escape: Any = None) -> Value:
        value = self._apply(_OPERATORS[type(node)], node.this, node.expression, escape)
        return Value(f"(not {value.sql})", "bool") if node.args.get("negate") else value

    def _concatenation(self, node: Any) -> Value:
        operands = [known(self.value(operand)) for operand in (node.this, node.expression)]
        if any(operand.type == "text" for operand in operands):
            operands = [convert(operand, "text") for operand in operands]
        return self._apply("||", *operands)

    def _special_call(self, node: Any) -> Value | None:
        part = node.args.get
        match node:
            case exp.Extract() if isinstance(node.this, exp.Var | exp.Literal):
                field = literals.quoted_literal(node.this.name)
                return self._apply("extract", field, node.expression)
            case exp.Substring():
                start = part("start") or literals.number_literal("1")
                return self._apply("substring", node.this, start, part("length"))
            case exp.Trim():
                return self._apply(self.column_name(node), node.this, node.expression)
            case exp.StrPosition():
                return self._apply("strpos", node.this, part("substr"))
            case exp.AtTimeZone():
                return self._apply("timezone", part("zone"), node.this)
            case exp.CurrentTimestamp():
                return self._apply("now")
            case exp.CurrentDate():
                return convert(self._apply("now"), "date")
            case exp.Localtimestamp():
                return convert(self._apply("now"), "timestamp")
        return None

    def _predicate(self, node: Any) -> Value | None:
        match node:
            case exp.And() | exp.Or():
                sql = f" {node.key} ".join(map(self.condition, node.flatten(unnest=False)))
            case exp.Not():
                sql = f"not {self.condition(node.this)}"
            case exp.Is() if isinstance(node.expression, exp.Null | exp.Boolean):
                is_null = isinstance(node.expression, exp.Null)
                operand = known(self.value(node.this)).sql if is_null else self.condition(node.this)
                sql = (
                    f"{operand} is {'not ' * bool(node.args.get('negate'))}{node.expression.sql()}"
                )
            case exp.Between():
                value, low, high = (self.value(node.args[side]) for side in ("this", "low", "high"))
                sql = " and ".join(
                    operator.join(comparable([value, end], "BETWEEN"))
                    for operator, end in ((" >= ", low), (" <= ", high))
                )
            case exp.In() if node.args.get("query"):
                sql = self._with_rows("=", "any", self.value(node.this), node.args["query"])
            case exp.In() if node.expressions:
                values = [self.value(member) for member in (node.this, *node.expressions)]
                first, *others = comparable(values, "IN")
                sql = f"{first} in ({', '.join(others)})"
            case exp.Exists():
                sql = f"exists ({self._statement.query(node.this, self._scope).sql})"
            case _:
                return None
        return Value(f"({sql})", "bool")

    def _comparison(self, operator: str, node: Any) -> Value:
        left = self.value(node.this)
        right = node.expression
        if isinstance(right, exp.Any | exp.All):
            quantifier = right.key
            operand = right.this
        elif isinstance(right, exp.Anonymous) and name_of(right) == "all" and right.expressions:
            quantifier = "all"
            operand = right.expressions[0]
        else:
            operands = comparable([left, self.value(right)], operator.upper())
            return Value(f"({f' {operator} '.join(operands)})", "bool")
        if isinstance(operand, exp.Query):
            return Value(f"({self._with_rows(operator, quantifier, left, operand)})", "bool")
        left = known(left)
        array = self.value(operand)
        if array.type == UNKNOWN and not left.type.startswith("_"):
            array = convert(array, f"_{left.type}")
        if not array.type.startswith("_"):
            raise PgError(SqlState.TYPE_MISMATCH, f"{quantifier.upper()} needs an array or a query")
        first, item = comparable([left, array.with_sql("_item", array.type[1:])], operator)
        items = f"select {item} from (select unnest({array.sql}) _item)"
        test = f"{first} {operator} {quantifier} ({items})"
        return Value(f"(case when {array.sql} is not null then {test} end)", "bool")

    def _with_rows(self, operator: str, quantifier: str, left: Value, query: Any) -> str:
        rows = self._subquery(query)
        first, item = comparable([left, known(rows.columns[0].value).with_sql("_c1")], operator)
        return f"{first} {operator} {quantifier} (select {item} from ({rows.sql}))"

    def _subquery(self, node: Any) -> Rows:
        rows = self._statement.query(node, self._scope)
        if len(rows.columns) != 1:
            raise PgError(SqlState.SYNTAX, "this subquery must have one column")
        self._subquery_names[id(node)] = rows.columns[0].name
        return rows

    def _case(self, node: Any) -> Value:
        branches = node.args["ifs"]
        default = node.args.get("default")
        if node.this is None:
            conditions = [self.condition(branch.this) for branch in branches]
        else:
            subject = known(self.value(node.this))
            pairs = [comparable([subject, self.value(branch.this)], "CASE") for branch in branches]
            conditions = [" = ".join(pair) for pair in pairs]
        results = [self.value(branch.args["true"]) for branch in branches]
        *results, last = unify([*results, self.value(default or exp.Null())], "CASE")
        whens = (f"when {a} then {b.sql}" for a, b in zip(conditions, results, strict=True))
        return last.with_sql(f"(case {' '.join(whens)} else {last.sql} end)")

    def _cast(self, node: Any) -> Value:
        kind = _type_of(node.to)
        value = self.value(node.this)
        sizes = [
            parameter.name
            for parameter in node.to.expressions
            if isinstance(parameter, exp.DataTypeParam)
        ]
        if not sizes:
            return convert(value, kind)
        if all(map(str.isdecimal, sizes)):
            size, *scale = map(int, sizes)
            if kind == "numeric" and len(scale) <= 1 and max([1, *scale]) <= size <= DIGITS_MAX:
                return to_precision(value, size, *scale)
            if kind == "text" and size and not scale:
                return Value(f"left({convert(value, kind).sql}, {size})", kind)
        raise unsupported(f"the type {shown(node.to)}")

    def _collated(self, node: Any) -> Value:
        """Texts are always compared and sorted as in "C". Elsewhere, it would change what a letter is."""
        place = node.parent
        name = node.expression.sql("postgres")
        while isinstance(place, exp.Paren):
            place = place.parent
        is_compared = isinstance(place, (*_COMPARISONS, exp.In, exp.Between, exp.Ordered))
        if name != '"C"' or not is_compared:
            raise unsupported(f"COLLATE {name} at this place", 'a comparison may have COLLATE "C"')
        if (value := self.value(node.this)).type not in ("text", UNKNOWN):
            raise PgError(SqlState.TYPE_MISMATCH, f"{type_name(value.type)} has no collation")
        return value

    def _element(self, node: Any) -> Value:
        array = self.value(node.this)
        index = self.value(node.expressions[0])
        if not array.type.startswith("_") or index.type not in INTEGERS:
            raise unsupported(f"the subscript in {shown(node)}")
        sql = fill("case when @1 > 0 then @0[@1] end", f"({array.sql})", index.sql)
        return array.with_sql(sql, array.type[1:])

    def _json_field(self, node: Any) -> Value:
        value = self.value(node.this)
        key = node.expression
        if value.type != "json":
            message = f"{shown(node.this)} is of type {type_name(value.type)}, and not json"
            raise PgError(SqlState.NO_FUNCTION, message)
        as_text = isinstance(node, exp.JSONExtractScalar | exp.JSONBExtractScalar)
        takes_path = isinstance(node, exp.JSONBExtract | exp.JSONBExtractScalar)
        if takes_path and isinstance(key.this if isinstance(key, exp.Cast) else key, exp.Array):
            return texts.json_at_keys(value, convert(self.value(key), "_text"), as_text=as_text)
        path: list[Any]
        if isinstance(key, exp.JSONPath):
            path = [step.this for step in key.expressions[1:]]
        elif takes_path and key.is_string:
            try:
                path = list[Any](forms.read_array(key.name))
            except ValueError:
                path = [None]
            if any(step is None or re.fullmatch(r"[-+]?\d+", step) for step in path):
                raise unsupported(f"the path {key.name}", "use -> for a place in an array")
        else:
            raise unsupported(f"the JSON key {shown(key)}", "write it as a plain literal")
        return texts.json_at(value, path, as_text=as_text)

    def _call(self, node: Any, *, allows_rows: bool = False) -> Value:
        whole = node
        over = ""
        only = ""
        order = ""
        ordered = None
        if isinstance(node, exp.Window):
            over = f" over ({self._window(node)})"
            node = node.this
        if isinstance(node, exp.Filter):
            only = f" filter (where {self.condition(node.expression.this)})"
            node = node.this
        if isinstance(node, exp.WithinGroup):
            ordered = node.expression.expressions
            node = node.this
        if not isinstance(node, exp.Anonymous):
            raise unsupported(shown(whole))
        name = name_of(node)
        operands = list(node.expressions)
        if operands and isinstance(last := operands[-1], exp.Order):
            order = f" order by {self._order(last)}"
            operands[-1] = last.this
        if is_distinct := bool(operands) and isinstance(operands[0], exp.Distinct):
            operands[:1] = operands[0].expressions
        if name == "count" and not operands:
            raise PgError(SqlState.SYNTAX, "count needs an argument, or *")
        if name == "count" and [type(operand) for operand in operands] == [exp.Star]:
            operands = []
        values = [
            self.value(operand) for operand in [*operands, *(term.this for term in ordered or ())]
        ]
        signature, arguments = choose(name, values)
        assert signature.build is not None
        if is_distinct:  # Sums of intervals and JSON are made of other values than their arguments.
            comparable(arguments[:1], "DISTINCT")
            if name == "json_agg" or (name != "count" and arguments[0].type == "interval"):
                raise unsupported(f"DISTINCT in {shown(whole)}")
        has_clauses = bool(is_distinct or order or only)
        if not {
            "scalar": not (has_clauses or over or ordered),
            "rows": allows_rows and not (has_clauses or over or ordered),
            "aggregate": not ordered and not (over and (is_distinct or order)),
            "ordered": ordered
            and not (over or order or is_distinct or ordered[0].args.get("desc")),
            "window": over and not (has_clauses or ordered),
        }[signature.role]:
            raise unsupported(f"{shown(whole)} in this form or at this place")
        if signature.role == "scalar":
            return signature.build(*arguments)
        if signature.role == "rows":
            items = signature.build(*arguments)
            return items.with_sql(f"unnest({items.sql})")

        def aggregate(function: str, inner: str) -> str:
            return f"({function}({'distinct ' * is_distinct}{inner}{order}){only}{over})"

        return signature.build(aggregate, *arguments)

    def _order(self, node: Any) -> str:
        return ", ".join(
            order_term(sort_key(self.value(term.this)), term) for term in node.expressions
        )

    def _window(self, node: Any) -> str:
        parts = dict(node.args)
        if base := parts.get("alias"):
            if (named := self._scope.windows.get(name_of(base))) is None:
                raise PgError(SqlState.NO_SETTING, f"there is no window {name_of(base)!r}")
            if named.args.get("alias"):
                raise unsupported("a named window that builds on another")
            parts = named.args | {name: part for name, part in parts.items() if part}
        clauses = []
        if keys := parts.get("partition_by"):
            clauses.append("partition by " + ", ".join(sort_key(self.value(key)) for key in keys))
        if order := parts.get("order"):
            clauses.append(f"order by {self._order(order)}")
        if frame := parts.get("spec"):
            start, end = (self._frame_end(frame, side) for side in ("start", "end"))
            clauses.append(f"{frame.args['kind']} between {start} and {end}")
        return " ".join(clauses)

    def _frame_end(self, frame: Any, side: str) -> str:
        place = frame.args.get(side) or "current row"
        if not isinstance(place, str):
            offset = self.value(place)
            if offset.type == UNKNOWN and frame.args["kind"].lower() == "range":
                offset = convert(offset, "interval")
            if offset.type not in (*INTEGERS, "interval") or "-" in (offset.constant or "-"):
                raise unsupported(f"the offset {shown(place)} of a frame")
            place = offset.sql
        return f"{place} {frame.args.get(f'{side}_side') or ''}"

    def row_count(self, node: Any) -> str:
        """The SQL of the count in LIMIT or OFFSET."""
        count = convert(self.value(node), "int8")
        message = "LIMIT and OFFSET must not be negative"
        if (count.constant or "-").isdecimal():
            return str(count.constant)
        return fill(checked("@0", "@0 < 0", SqlState.BAD_DATA, message), count.sql)


def sort_key(value: Value) -> str:
    """The SQL of a value by which rows are sorted or grouped."""
    return comparable([value], "sorting or grouping")[0]


def order_term(key: str, node: Any) -> str:
    """SQLGlot has filled in PostgreSQL's place for nulls."""
    direction = "desc" if node.args.get("desc") else "asc"
    return f"{key} {direction} nulls {'first' if node.args.get('nulls_first') else 'last'}"


def _type_of(node: Any) -> str:
    name = getattr(node.this, "name", "")
    if name == "ARRAY" and node.expressions and not node.expressions[0].expressions:
        return f"_{_type_of(node.expressions[0])}"
    if name not in _TYPES:
        raise unsupported(f"the type {shown(node)}")
    return _TYPES[name]
