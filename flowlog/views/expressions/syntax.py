"""Binds an SQL view's expressions: turns SQLGlot's syntax nodes into typed `Expr` trees.

A node, or a part of one, that is not named here is refused.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from datetime import timedelta
from decimal import Decimal
from math import isfinite, pi
from typing import Any, Final

from flowlog.schema.model import DECIMAL_PRECISION

from . import lists, times
from .casts import cast, implicit, is_text_literal
from .clock import CLOCK_KINDS, clock_value
from .errors import UnsupportedSqlError
from .functions import call, part_of_age
from .json_fields import json_field
from .operators import condition
from .python_functions import call_python
from .sql_types import BIGINT, SqlType
from .text_formats import formatted
from .tree import Constant, Expr, constant

Node = Any
Resolve = Callable[[Node], Expr | None]
Functions = Mapping[str, Callable[..., Any]]

_TWO: Final = "this expression"
_CALLS: Final[dict[str, tuple[str, str]]] = {
    # By the class of the node: our name, and the parts that are its arguments.
    **{node: (name, _TWO) for node, name in {
        "Add": "+", "Sub": "-", "Mul": "*", "Div": "/", "IntDiv": "//", "Mod": "%", "Pow": "power",
        "BitwiseAnd": "&", "BitwiseOr": "|", "DPipe": "||", "EQ": "=", "NEQ": "<>", "LT": "<",
        "LTE": "<=", "GT": ">", "GTE": ">=", "NullSafeEQ": "is not distinct from",
        "NullSafeNEQ": "is distinct from", "Nullif": "nullif", "StartsWith": "starts_with",
        "EndsWith": "ends_with", "Contains": "contains", "Left": "left", "Right": "right",
        "Split": "string_split", "ArrayContains": "list_contains", "StructExtract": "struct_extract",
        "Atan2": "atan2", "DateAdd": "+", "ArrayToString": "array_to_string",
    }.items()},
    **{node: (name, "this") for node, name in {
        "Not": "not", "Abs": "abs", "Sign": "sign", "Floor": "floor", "Ceil": "ceil", "Trunc": "trunc",
        "Sqrt": "sqrt", "Exp": "exp", "Ln": "ln", "IsNan": "isnan", "IsInf": "isinf", "Lower": "lower",
        "Upper": "upper", "Length": "length", "ArraySize": "length", "MD5": "md5", "Year": "year",
        "Quarter": "quarter", "Month": "month", "Week": "week", "WeekOfYear": "week", "Day": "day",
        "DayOfMonth": "day", "DayOfWeek": "dayofweek", "DayOfWeekIso": "isodow",
        "DayOfYear": "dayofyear", "Hour": "hour", "Minute": "minute", "Second": "second",
        "TimeToUnix": "epoch", "LastDay": "last_day", "Dayname": "dayname", "Monthname": "monthname",
        "Sin": "sin", "Cos": "cos", "Tan": "tan", "Asin": "asin", "Acos": "acos", "Atan": "atan",
        "Radians": "radians", "Degrees": "degrees", "Ascii": "ascii", "Reverse": "reverse",
    }.items()},
    "If": ("case", "this true false"),
    "Coalesce": ("coalesce", "this expressions"),
    "Greatest": ("greatest", "this expressions"),
    "Least": ("least", "this expressions"),
    "In": ("in", "this expressions"),
    "Round": ("round", "this decimals"),
    "Concat": ("concat", "expressions"),
    "ConcatWs": ("concat_ws", "expressions"),
    "Substring": ("substring", "this start length"),
    "SplitPart": ("split_part", "this delimiter part_index"),
    "Replace": ("replace", "this expression replacement"),
    "RegexpSplit": ("regexp_split_to_array", _TWO),
    "Repeat": ("repeat", "this times"),
    "Translate": ("translate", "this from_ to"),
    "StrPosition": ("strpos", "this substr"),
    "RegexpLike": ("regexp_matches", "this expression flag"),
    "RegexpFullMatch": ("regexp_full_match", "this expression options"),
    "RegexpExtract": ("regexp_extract", "this expression group parameters"),
    "RegexpReplace": ("regexp_replace", "this expression replacement modifiers"),
    "Bracket": ("list_extract", "this expressions"),
    "Extract": ("date_part", _TWO),
    "DateTrunc": ("date_trunc", "unit this"),
    "TimestampTrunc": ("date_trunc", "unit this"),
    "DateDiff": ("date_diff", "unit expression this"),
    "DateBin": ("time_bucket", "this expression unit"),
    "TimeToStr": ("strftime", "this format"),
    "StrToTime": ("strptime", "this format"),
    "AtTimeZone": ("timezone", "zone this"),
    "DateFromParts": ("make_date", "year month day"),
}  # fmt: skip
_MARKS: Final = frozenset((
    "typed", "safe", "coalesce", "ignore_nulls", "null_if_pos_overflow", "single_replace", "zero_based",
    "date_part_boundary", "source_offset", "big_int", "nested", "is_string",
))  # fmt: skip
"""With these, SQLGlot notes what DuckDB's dialect means. No query sets them."""
_TYPES: Final = {
    "BOOLEAN": "boolean",
    "TINYINT": "tinyint",
    "SMALLINT": "smallint",
    "INT": "integer",
    "BIGINT": "bigint",
    "INT128": "hugeint",
    "FLOAT": "float",
    "DOUBLE": "double",
    "TEXT": "varchar",
    "VARCHAR": "varchar",
    "VARBINARY": "blob",
    "UUID": "uuid",
    "DATE": "date",
    "TIME": "time",
    "TIMESTAMP": "timestamp",
    "TIMESTAMPNTZ": "timestamp",
    "TIMESTAMPTZ": "timestamptz",
    "INTERVAL": "interval",
}
_CHANGING: Final = frozenset((
    "currenttime", "localtime", "rand", "uuid", "random", "uuidv4", "uuidv7", "gen_random_uuid", "nextval",
))  # fmt: skip
_JSON_NAME: Final = re.compile(r"(?!\d+$)[\w@][\w@:. -]*")
_SPAN: Final = re.compile(r"\s*(-?\d{1,18}(?:\.\d{1,6})?)\s*([a-zA-Z]+)\s*", re.ASCII)


def bind(node: Node, resolve: Resolve, functions: Functions) -> Expr:
    """The expression of a node that SQLGlot has read in DuckDB's dialect.

    Args:
        resolve: is asked first for every node. It gives None for those that it leaves to us. For a
            column of several parts that it leaves, the last part is taken to be a struct's field.
        functions: the app's, by name.

    Raises:
        UnsupportedSqlError: with the position of the node that views cannot run.
    """
    return _Binder(resolve, functions).bind(node)


def bind_condition(node: Node, resolve: Resolve, functions: Functions) -> Expr:
    """Like `bind`, for what must be a boolean."""
    try:
        return condition(bind(node, resolve, functions))
    except UnsupportedSqlError as error:
        raise error.at(node) from None


def parts_of(node: Node, names: str) -> list[Node]:
    """The parts with these names, of which the last may be missing. Any other part is refused."""
    known = names.split()
    given = {key: part for key, part in node.args.items() if part not in (None, False, [])}
    present = [key for key in known if key in given]
    if given.keys() - _MARKS - {*known} or present != known[: len(present)]:
        raise UnsupportedSqlError(f"views cannot run this form of {_shown(node)}", node=node)
    part_lists = [given[key] if isinstance(given[key], list) else [given[key]] for key in present]
    return [part for parts in part_lists for part in parts]


def _shown(node: Node) -> str:
    text: str = node.sql(dialect="duckdb", comments=False)
    return text if len(text) <= 60 else f"{text[:57]}..."


def _class_of(node: Node) -> str:
    return type(node).__name__


class _Binder:
    """The translator that turns SQLGlot's nodes into typed expressions; see `bind`."""

    def __init__(self, resolve: Resolve, functions: Functions) -> None:
        self._resolve = resolve
        self._functions = {name.lower(): function for name, function in functions.items()}

    def bind(self, node: Node) -> Expr:
        try:
            resolved = self._resolve(node)
            return self._bind(node) if resolved is None else resolved
        except UnsupportedSqlError as error:
            raise error.at(node) from None

    def _args(self, node: Node, names: str) -> list[Expr]:
        return [self.bind(part) for part in parts_of(node, names)]

    def _bind(self, node: Node) -> Expr:
        kind = _class_of(node)
        if kind == "Anonymous" and node.name.lower() in self._functions:
            args = [self.bind(part) for part in parts_of(node, "this expressions")[1:]]
            return call_python(node.name.lower(), self._functions[node.name.lower()], args)
        called = (node.name if kind == "Anonymous" else kind).lower()
        if called in CLOCK_KINDS:
            self._check_not_hidden(node)
            parts_of(node, "this" if kind == "Anonymous" else "")
            return clock_value(CLOCK_KINDS[called], node)
        if called in _CHANGING:
            raise UnsupportedSqlError(
                f"{_shown(node)} changes from call to call, so a row could not be taken back",
                hint="put the value into the record, in a step before the view",
            )
        self._check_not_hidden(node)
        if (
            expr := self._in_list(kind, node)
            or self._list(kind, node)
            or self._part_of_age(kind, node)
        ):
            return expr
        if kind in _CALLS:
            name, parts = _CALLS[kind]
            args = self._args(node, parts)
            if name in ("=", "<>", "<", "<=", ">", ">=") and args[0].type.kind == "interval":
                args[1] = (
                    _cast(args[1], args[0].type, or_null=False)
                    if is_text_literal(args[1])
                    else args[1]
                )
            return call(name, *args)
        expr = self._literal(kind, node) or self._operator(kind, node) or self._function(kind, node)
        if expr is None:
            raise UnsupportedSqlError(f"views cannot run {_shown(node)} here")
        return expr

    def _check_not_hidden(self, node: Node) -> None:
        """Refuse a call whose name is both one of the app's functions and one of SQL's.

        SQLGlot gives its own node for a function that it knows, whatever the app means by the name.
        """
        is_call = hasattr(node, "sql_names") and _class_of(node) != "Anonymous"
        names = {*node.sql_names(), _CALLS.get(_class_of(node), ("",))[0]} if is_call else ()
        if hidden := sorted(self._functions.keys() & {name.lower() for name in names}):
            raise UnsupportedSqlError(
                f"{hidden[0]} is a function of SQL", hint="give the Python function another name"
            )

    def _in_list(self, kind: str, node: Node) -> Expr | None:
        """Bind `x = any(array[1, 2])` as IN; return None for any other node."""
        if kind != "EQ" or _class_of(node.expression) != "Any":
            return None
        if _class_of(items := node.expression.this.unnest()) != "Array":
            return None
        return call("in", self.bind(node.this), *map(self.bind, items.expressions))

    def _list(self, kind: str, node: Node) -> Expr | None:
        match kind:
            case "Array" if node.expressions:
                return lists.list_of([self.bind(element) for element in node.expressions])
            case "GenerateSeries":
                defaults = {"start": 0, "end": 0, "step": 1}
                start, end, step = (
                    self.bind(node.args[name]) if node.args.get(name) else constant(default)
                    for name, default in defaults.items()
                )
                if is_text_literal(step):
                    step = _cast(step, SqlType("interval"), or_null=False)
                return lists.series(
                    start, end, step, is_exclusive=bool(node.args.get("is_end_exclusive"))
                )
            case "Bracket" if [*map(_class_of, node.expressions)] == ["Slice"]:
                [ends] = node.expressions
                if not ends.args.get("step"):
                    first = self.bind(ends.this) if ends.this else constant(1)
                    last = self.bind(ends.expression) if ends.expression else constant(-1)
                    return lists.sliced(self.bind(node.this), first, last)
            case "Cast" if node.to.this.name == "ARRAY" and not node.to.args.get("values"):
                return lists.with_items_cast(self.bind(node.this), _type(node.to.expressions[0]))
        return None

    def _part_of_age(self, kind: str, node: Node) -> Expr | None:
        """`extract(year from age(a, b))`, however it is spelled. `age(b)` is up to today."""
        if kind in ("Year", "Month"):
            part = kind
            age = node.this
        elif kind == "Extract":
            part = node.name
            age = node.expression
        elif (
            kind == "Anonymous" and node.name.lower() == "date_part" and len(node.expressions) == 2
        ):
            part = node.expressions[0].is_string and node.expressions[0].name
            age = node.expressions[1]
        else:
            return None
        is_age = _class_of(age) == "Anonymous" and age.name.lower() == "age"
        unit = times.unit_named(part or "")
        if not is_age or "age" in self._functions or unit not in ("year", "month"):
            return None
        ends = [self.bind(arg) for arg in age.expressions]
        ends = [clock_value("date", age), *ends] if len(ends) == 1 else ends
        return part_of_age(unit, *ends) if len(ends) == 2 else None

    def _literal(self, kind: str, node: Node) -> Expr | None:
        match kind:
            case "Null":
                return constant(None)
            case "Boolean":
                return constant(bool(node.this))
            case "Literal" if not node.is_string:
                return _number(node.this)
            case "Literal" | "RawString":
                return constant(node.this)
            case "Var" if _class_of(node.parent) == "DateBin":  # SQLGlot takes it for a unit.
                raise UnsupportedSqlError(
                    "the third argument of time_bucket must be a time, such as date '2025-01-01'",
                    hint="for local days, bucket t at time zone 'Europe/Berlin', and leave out grace=."
                    ' Local windows that close need Python: fl.calendar("day", tz="Europe/Berlin")',
                )
            case "Var" if node.arg_key == "unit" or _class_of(node.parent) == "Extract":
                return constant(node.name)
            case "Interval":
                amount, *unit = parts_of(node, "this unit")
                count = self.bind(amount)
                if isinstance(count, Constant) and is_text_literal(count):
                    return _interval(" ".join([count.value, *(word.name for word in unit)]))
                if unit and count.type.is_integer:
                    return call("*", _interval(f"1 {unit[0].name}"), implicit(count, BIGINT))
        return None

    def _operator(self, kind: str, node: Node) -> Expr | None:
        match kind:
            case "Paren":
                return self._args(node, "this")[0]
            case "And" | "Or":  # A long chain would be too deep for recursion.
                return call(kind.lower(), *map(self.bind, node.flatten(unnest=False)))
            case "Neg":
                [value] = self._args(node, "this")
                if isinstance(value, Constant) and value.type.is_integer:
                    return Constant(-value.value, value.type)
                return call("negate", value)
            case "Is" if _class_of(node.expression) in ("Null", "Boolean"):
                value, tested, *_ = parts_of(node, "this expression negate")
                return _negated(node, call(f"is {tested.sql().lower()}", self.bind(value)))
            case "Between":
                value, low, high = self._args(node, "this low high")
                return call("and", call(">=", value, low), call("<=", value, high))
            case "Like" | "ILike":
                return self._like(node)
            case "Escape" if _class_of(node.this) in ("Like", "ILike"):
                like, escape = parts_of(node, _TWO)
                return self._like(like, self.bind(escape))
            case "Case":
                return self._case(node)
            case "Cast" | "TryCast":
                value, target = parts_of(node, "this to")
                inner = value.unnest() if _class_of(value) == "Paren" else value
                to = _type(target)
                if _class_of(inner) == "JSONExtract" and (to.is_integer or to.kind == "double"):
                    return cast(self._json_field(inner, [], to), to, or_null=kind == "TryCast")
                return _cast(self.bind(value), to, or_null=kind == "TryCast")
            case "Dot" if _class_of(node.expression) == "Identifier":
                return call("struct_extract", self.bind(node.this), constant(node.expression.name))
            case "Column":
                return self._field_of_column(node)
        return None

    def _function(self, kind: str, node: Node) -> Expr | None:
        match kind:
            case "Pi":
                return constant(pi)
            case "Format":
                args = [self.bind(arg) for arg in (node.this, *node.expressions)]
                return formatted("format" if node.args.get("is_fmt") else "printf", args)
            case "ToDays":
                return call("*", _interval("1 day"), *self._args(node, "this"))
            case "Anonymous":
                return call(
                    node.name.lower(), *map(self.bind, parts_of(node, "this expressions")[1:])
                )
            case "Trim":
                side = {"LEADING": "l", "TRAILING": "r"}.get(node.args.get("position"), "")
                parts = [node.this, node.expression]
                return call(f"{side}trim", *(self.bind(part) for part in parts if part is not None))
            case "Pad":
                parts = parts_of(node, "this expression fill_pattern is_left")[:3]
                return call("lpad" if node.args["is_left"] else "rpad", *map(self.bind, parts))
            case "Log":
                *base, value = self._args(node, _TWO)
                if base in ([], [constant(10)], [constant(2)]):
                    return call("log2" if base == [constant(2)] else "log10", value)
            case "UnixToTime":
                value, *scale = self._args(node, "this scale")
                if scale in ([], [constant(3)]):
                    return call("epoch_ms" if scale else "to_timestamp", value)
            case "Date" if node.this is not None:
                return cast(self._args(node, "this")[0], SqlType("date"))
            case "JSONExtractScalar":
                return self._json_field(node, [])
            case "JSONExtract":
                raise UnsupportedSqlError(
                    "views have no values of type JSON",
                    hint="end the path with ->>, which gives text",
                )
        return None

    def _json_field(
        self, node: Node, later: list[str | int], number: SqlType | None = None
    ) -> Expr:
        """Bind a chain such as `a -> 'b' ->> 'c'` as one path."""
        document, path = parts_of(node, _TWO)
        steps = [*_json_path(path), *later]
        while _class_of(document) == "Paren":
            document = document.this
        if _class_of(document) == "JSONExtract":
            return self._json_field(document, steps, number)
        is_cast = _class_of(document) == "Cast" and document.to.this.name == "JSON"
        return json_field(self.bind(document.this if is_cast else document), steps, number)

    def _like(self, node: Node, *escape: Expr) -> Expr:
        args = map(self.bind, parts_of(node, "this expression negate")[:2])
        return _negated(node, call(_class_of(node).lower(), *args, *escape))

    def _case(self, node: Node) -> Expr:
        args: list[Expr] = []
        subject: Expr | None = None
        for branch in node.args["ifs"]:
            test, result = self._args(branch, "this true")
            if node.this is not None:
                # Stored plans have the subject's subqueries once for each branch.
                if subject is None or _adds_to_plan(node.this):
                    subject = self.bind(node.this)
                test = call("=", subject, test)
            args += [test, result]
        default = node.args.get("default")
        return call("case", *args, *([] if default is None else [self.bind(default)]))

    def _field_of_column(self, node: Node) -> Expr:
        *owner, field = node.parts
        if not owner or _class_of(field) != "Identifier":
            raise UnsupportedSqlError(f"there is no column {_shown(node)}", hint="check its name")
        keys = ("this", "table", "db")
        shorter = type(node)(
            **{key: part.copy() for key, part in zip(keys, owner[::-1], strict=False)}
        )
        shorter.parent = node.parent
        try:
            struct = self.bind(shorter)
        except UnsupportedSqlError as error:
            if len(owner) > 1:
                raise
            raise UnsupportedSqlError(
                f"there is no column {_shown(node)}", hint=error.hint
            ) from None
        return call("struct_extract", struct, constant(field.name))


def _adds_to_plan(node: Node) -> bool:
    return any(
        _class_of(part) in ("Select", "Subquery", "Values", "Window") for part in node.walk()
    )


def _negated(node: Node, expr: Expr) -> Expr:
    return call("not", expr) if node.args.get("negate") else expr


def _json_path(path: Node) -> list[str | int]:
    """The names and indexes of a constant JSON path.

    A name of digits or with a wildcard means different things in different places of DuckDB.
    """
    root, *parts = path.expressions if _class_of(path) == "JSONPath" else [path]
    steps = [
        part.this
        for part in parts
        if (_class_of(part) == "JSONPathSubscript" and type(part.this) is int and part.this >= 0)
        or (
            _class_of(part) == "JSONPathKey"
            and type(part.this) is str
            and _JSON_NAME.fullmatch(part.this)
        )
    ]
    if _class_of(root) != "JSONPathRoot" or len(steps) < len(parts):
        raise UnsupportedSqlError(
            f"views cannot read the path {_shown(path)}",
            hint="write a constant with names and indexes, as in '$.items[0].price'",
        )
    return steps


def _number(text: str) -> Expr:
    if "e" not in text.lower():
        return constant(Decimal(text) if "." in text else int(text))
    if not isfinite(value := float(text)):
        raise UnsupportedSqlError(f"{text} is too large for a double", hint="'inf'::double")
    return constant(value)


def _cast(expr: Expr, target: SqlType, *, or_null: bool) -> Expr:
    if target.kind == "interval" and isinstance(expr, Constant) and is_text_literal(expr):
        return _interval(expr.value)
    return cast(expr, target, or_null=or_null)


def _type(node: Node) -> SqlType:
    name = getattr(node.this, "name", "")
    if name == "DECIMAL":
        precision, scale, *_ = [int(parameter.name) for parameter in node.expressions] + [0, 0]
        if 0 <= scale <= precision <= DECIMAL_PRECISION and precision:
            return SqlType("decimal", precision=precision, scale=scale)
    elif name in _TYPES and not node.expressions:
        return SqlType(_TYPES[name])
    known = ", ".join(dict.fromkeys(_TYPES.values()))
    raise UnsupportedSqlError(f"views have no type {_shown(node)}", hint=f"use decimal, {known}")


def _interval(text: str) -> Expr:
    months = 0
    length = timedelta()
    refusal = UnsupportedSqlError(
        f"views cannot read the interval {text!r}",
        hint="write it like interval '1 day 2 hours', and add months and years on their own",
    )
    if not text or _SPAN.sub("", text):
        raise refusal
    for amount, name in _SPAN.findall(text):
        unit = times.unit_named(name)
        if "." in amount and unit != "second":  # DuckDB cuts some such numbers, and not others.
            raise refusal
        try:
            if unit in times.MONTHS:
                months += int(amount) * times.MONTHS[unit]
            else:
                micros = times.LENGTHS[unit] // times.MICROSECOND
                length += times.MICROSECOND * int(Decimal(amount) * micros)
        except KeyError, OverflowError:
            raise refusal from None
    if months and length:
        raise refusal
    return Constant(months, SqlType("months")) if months else constant(length)
