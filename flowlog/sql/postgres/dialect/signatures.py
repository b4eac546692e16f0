"""PostgreSQL's supported functions and operators, each with its translation to DuckDB's SQL.

`choose` resolves overloads as PostgreSQL does.

Where PostgreSQL has a form that is missing here, a wider one must not take its place: that would
change the result's type. Such forms are listed as refused.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, Literal

from ..errors import PgError, SqlState
from . import numbers, patterns, texts, times
from .conversions import comparable, convert, known, unify, widens
from .numbers import finite
from .values import (
    INTEGERS,
    UNKNOWN,
    UnsupportedTypesError,
    Value,
    checked,
    duckdb_type,
    fill,
    type_name,
    unsupported,
)

Role = Literal["scalar", "aggregate", "ordered", "window", "rows"]
"""An ordered aggregate has WITHIN GROUP. A function of rows returns a list of them."""
Aggregate = Callable[[str, str], str]
"""Writes a call of DuckDB's function on these arguments, with the clauses of PostgreSQL's call."""

_INT: Final = "|".join(INTEGERS)
_MOMENT: Final = "timestamp|timestamptz"
_ORDERED: Final = f"{_INT}|numeric|float4|float8|text|date|time|{_MOMENT}|interval"
_PREFERRED: Final = ("float8", "timestamptz", "text")


@dataclass(frozen=True, slots=True, eq=False)
class Signature:
    """One form of a function or an operator.

    `parameters` are types, "any", "array", or "..." for more of any type.

    `build` takes the converted arguments, after an `Aggregate` if the role has one. None refuses.
    """

    name: str
    parameters: tuple[str, ...]
    role: Role
    build: Callable[..., Value] | None


SIGNATURES: Final[dict[str, list[Signature]]] = defaultdict(list)


def _add(
    names: str, parameters: str, build: Callable[..., Value] | None, role: Role = "scalar"
) -> None:
    """`a|b` stands for a signature with each type, which T then repeats."""
    choices = next((parameter for parameter in parameters.split() if "|" in parameter), "T")
    for name in names.split(", "):
        for kind in choices.split("|"):
            kinds = tuple(
                kind if parameter in (choices, "T") else parameter
                for parameter in parameters.split()
            )
            SIGNATURES[name].append(Signature(name, kinds, role, build))


def _result(sql: str, result: str, values: Sequence[Value]) -> Value:
    """T is the type of the first argument."""
    return (
        values[0].with_sql(sql) if result == "T" else Value(f"{sql}::{duckdb_type(result)}", result)
    )


def _scalar(names: str, parameters: str, result: str, template: str) -> None:
    def build(*values: Value) -> Value:
        return _result(fill(template, *(value.sql for value in values)), result, values)

    _add(names, parameters, build)


def _over_rows(
    name: str, parameters: str, result: str, role: Role = "aggregate", function: str = ""
) -> None:
    def build(call: Aggregate, *values: Value) -> Value:
        return _result(
            call(function or name, ", ".join(value.sql for value in values)), result, values
        )

    _add(name, parameters, build, role)


# Numbers. DuckDB's integers fail on an overflow and on a division by zero, as PostgreSQL's do.

for _operator in "+-*":
    _scalar(_operator, f"{_INT} T", "T", f"@0 {_operator} @1")
_scalar("/", f"{_INT} T", "T", "@0 // @1")
_scalar("%, mod", f"{_INT} T", "T", "@0 % @1")
_add("+, -, *, /", "float4 float4", None)
_scalar("-", f"{_INT}|numeric|float4|float8|interval", "T", "- @0")
_scalar("abs", f"{_INT}|numeric|float4|float8", "T", "abs(@0)")
for _operator in "+-":
    _add(_operator, "numeric numeric", partial(numbers.add, _operator))
    _scalar(_operator, "float8 float8", "T", finite(f"@0 {_operator} @1"))
_add("*", "numeric numeric", numbers.multiply)
_add("/", "numeric numeric", numbers.divide)
_add("%, mod", "numeric numeric", numbers.remainder)
_scalar("*", "float8 float8", "T", finite("@0 * @1"))
_scalar(
    "/",
    "float8 float8",
    "T",
    checked(
        finite("@0 / @1"),
        "@1 = 0 and @0 is not null",
        SqlState.DIVISION_BY_ZERO,
        "division by zero",
    ),
)
_add("floor", "numeric", numbers.floor)
_scalar("ceil, ceiling", "numeric", "numeric", "ceil(@0)")
_scalar("sign", "numeric", "numeric", "sign(@0)")
for _name in "round", "trunc":
    _add(_name, "numeric", partial(numbers.to_places, _name))
    _add(_name, "numeric int4", partial(numbers.to_places, _name))
_scalar("round", "float8", "T", "round_even(@0, 0)")
for _name in "floor", "ceil", "ceiling", "trunc", "sign", "sin", "cos", "radians", "degrees":
    _scalar(_name, "float8", "float8", f"{_name}(@0)")
for _name in "sqrt", "ln", "log", "log10", "exp":
    _scalar(_name, "float8", "T", finite(f"{_name}(@0)"))
    _add(_name, "numeric", None)
_scalar("^, power, pow", "float8 float8", "T", finite("pow(@0, @1)"))
_add("^, power, pow", "numeric numeric", None)
_scalar("pi", "", "float8", "pi()")
_BAD_BUCKETS: Final = (
    SqlState.NOT_SUPPORTED,
    "width_bucket needs rising bounds and a positive count",
)
_scalar(
    "width_bucket",
    "float8 float8 float8 int4",
    "int4",
    checked(
        "case when @0 + @1 + @2 + @3 is null then null when @0 < @1 then 0 when @0 >= @2 then @3 + 1"
        " else floor(@3 * (@0 - @1) / (@2 - @1)) + 1 end",
        "@1 >= @2 or @3 <= 0 or isnan(@0)",
        *_BAD_BUCKETS,
    ),
)


def _numeric_bucket(value: Value, low: Value, high: Value, count: Value) -> Value:
    share = numbers.multiply(numbers.add("-", value, low), convert(count, "numeric"))
    bucket = numbers.floor(numbers.divide(share, numbers.add("-", high, low)))
    template = checked(
        "case when @0 < 0 then 0 when @0 >= @1 then @1 + 1 else @0 + 1 end::int",
        "@2 or @1 <= 0",
        *_BAD_BUCKETS,
    )
    return Value(
        fill(
            template,
            bucket.sql,
            count.sql,
            f"({' >= '.join(comparable([low, high], 'width_bucket'))})",
        ),
        "int4",
    )


_add("width_bucket", "numeric numeric numeric int4", _numeric_bucket)

# Text. It is ordered by code points, as in the locale C.UTF-8.

_scalar("||", "text text", "T", "@0 || @1")
_scalar("lower", "text", "T", "lower(@0)")
_scalar("upper", "text", "T", "array_to_string([upper(one) for one in string_split(@0, 'ß')], 'ß')")
_scalar(
    "initcap",
    "text",
    "T",
    "array_to_string([if(one[1] = 'ß', 'ß', upper(one[1])) || lower(one[2:])"
    r" for one in regexp_extract_all(@0, '(?s)[\pL\p{Nd}]+|.')] || if(@0 = '', [''], []), '')",
)
_add("pg_size_pretty", "int8|numeric", texts.pretty_size)
_scalar("length, char_length", "text", "int4", "length(@0)")
_scalar("octet_length", "text", "int4", "strlen(@0)")
for _name, _function in ("btrim", "trim"), ("ltrim", "ltrim"), ("rtrim", "rtrim"):
    _scalar(_name, "text", "T", f"{_function}(@0, ' ')")
    _scalar(_name, "text text", "T", f"{_function}(@0, @1)")
for _name in "lpad", "rpad":
    _scalar(_name, "text int4", "T", f"{_name}(@0, @1, ' ')")
    _scalar(_name, "text int4 text", "T", f"{_name}(@0, @1, @2)")
for _name in "left", "right", "repeat":
    _scalar(_name, "text int4", "T", f"{_name}(@0, @1)")
_scalar("md5", "text", "T", "md5(@0)")
_scalar("replace", "text text text", "T", "replace(@0, @1, @2)")
_scalar("strpos", "text text", "int4", "strpos(@0, @1)")
_scalar("starts_with", "text text", "bool", "starts_with(@0, @1)")
_scalar(
    "split_part",
    "text text int4",
    "T",
    checked(
        "case when @0 || @1 || @2 is not null"
        " then coalesce(if(@1 = '', [@0], string_split(@0, @1))[@2], '') end",
        "@2 = 0",
        SqlState.BAD_SETTING,
        "the position of a field must not be zero",
    ),
)
_scalar("substr, substring", "text int4", "T", "substr(@0, if(@1 < 1, 1, @1))")
_scalar(
    "substr, substring",
    "text int4 int4",
    "T",
    checked(
        "substr(@0, if(@1 < 1, 1, @1), if(@1 < 1, if(@1 + @2 < 1, 0, @1 + @2 - 1), @2))",
        "@2 < 0",
        SqlState.BAD_DATA,
        "the length of a substring must not be negative",
    ),
)
_add("substring", "text text", patterns.first_match)
_add("regexp_replace", "text text text", patterns.replace)
_add("regexp_replace", "text text text text", patterns.replace)
for _name in "like", "ilike":
    _add(_name.upper(), "text text", partial(patterns.like, _name))
    _add(_name.upper(), "text text text", partial(patterns.like, _name))
_add("SIMILAR TO", "text text", patterns.similar)
_add("~", "text text", partial(patterns.matches, ""))
_add("~*", "text text", partial(patterns.matches, "i"))
_add("concat", "any ...", texts.concat)
_add("concat_ws", "text any ...", texts.concat_ws)
_add("format", "text ...", texts.format_text)

# Dates and times.

_scalar("now", "", "timestamptz", "now()")
for _operator in "+-":
    _scalar(_operator, "timestamp|interval interval", "T", f"@0 {_operator} @1")
    _add(_operator, "timestamptz interval", partial(times.shifted, _operator))
    _scalar(_operator, "date int4", "T", f"@0 {_operator} @1")
    _scalar(_operator, "date interval", "timestamp", f"@0::timestamp {_operator} @1")
_add("+", f"interval {_MOMENT}", lambda span, moment: times.shifted("+", moment, span))
_add("+", "interval date", None)
_scalar("-", "date date", "int4", "@0 - @1")
_add("-", f"{_MOMENT} T", times.difference)
_scalar("*", "interval float8", "T", "@0 * @1")
_scalar("*", "float8 interval", "interval", "@1 * @0")
_scalar(
    "/",
    "interval float8",
    "T",
    checked("@0 / @1", "@1 = 0 and @0 is not null", SqlState.DIVISION_BY_ZERO, "division by zero"),
)
_add("extract", f"text date|time|{_MOMENT}|interval", times.extract)
_add("date_part", f"text time|{_MOMENT}|interval", times.date_part)
_add("date_part", "text date", lambda field, day: times.date_part(field, convert(day, "timestamp")))
_add("date_trunc", f"text {_MOMENT}", times.date_trunc)
_add("date_trunc", "text timestamptz text", times.date_trunc)
_add("date_bin", f"interval {_MOMENT} T", times.date_bin)
_add("timezone", f"text {_MOMENT}", times.at_time_zone)
_add("to_char", f"{_MOMENT} text", times.to_char)
_add("to_date", "text text", partial(times.read_time, "date"))
_add("to_timestamp", "text text", partial(times.read_time, "timestamptz"))
_scalar(  # PostgreSQL counts from the year 2000, and rounds there.
    "to_timestamp",
    "float8",
    "timestamptz",
    "make_timestamptz(((@0 - 946684800) * 1000000)::bigint + 946684800000000)",
)
_scalar(
    "make_date", "int4 int4 int4", "date", "make_date(if(@0 > 0, @0, ('year ' || @0)::int), @1, @2)"
)
_add("date", f"date|{_MOMENT}|text", lambda value: convert(value, "date"))

# Choices, arrays and JSON.


def _choice(name: str, *values: Value) -> Value:
    same = unify(values, name.upper())
    if name != "coalesce":
        comparable(same, name.upper())
    return same[0].with_sql(f"{name}({', '.join(value.sql for value in same)})")


def _null_if(value: Value, other: Value) -> Value:
    """The result has the type that PostgreSQL's `=` gives its first operand."""
    operands = comparable([value, other], "NULLIF")
    kinds = {value.type, other.type}
    keeps_type = kinds <= {*INTEGERS} or kinds <= {"date", "timestamp", "timestamptz"}
    if "float4" in kinds:
        raise unsupported("NULLIF on values of type real")
    kept = value if keeps_type else convert(value, unify([value, other], "NULLIF")[0].type)
    return kept.with_sql(f"case when {' = '.join(operands)} then null else {kept.sql} end")


for _name in "coalesce", "greatest", "least":
    _add(_name, "untyped ...", partial(_choice, _name))
_add("nullif", "untyped untyped", _null_if)
_scalar(
    "@>",
    "_text|_int4|_int8 T",
    "bool",
    "case when list_count(@1) < len(@1) and @0 is not null then false else list_has_all(@0, @1) end",
)
_scalar("&&", "_text|_int4|_int8 T", "bool", "list_has_any(@0, @1)")
_scalar("cardinality", "array", "int4", "len(@0)")
_scalar("array_length", "array int4", "int4", "case when @1 = 1 then nullif(len(@0), 0) end")
_scalar(
    "array_to_string",
    "_text|_int4|_int8 text",
    "text",
    "case when @0 is not null and @1 is not null then"
    " coalesce(list_reduce([one::varchar for one in @0 if one is not null] || if(list_count(@0) = 0, [''], []),"
    " lambda a, b: a || @1 || b), '') end",
)
_add("to_json, row_to_json", "any", lambda value: Value(f"{texts.json_text(value)}::json", "json"))
_add("json_build_object", "any ...", texts.build_object)
_scalar(
    "json_array_length",
    "json",
    "int4",
    checked(
        "json_array_length(@0)",
        "json_type(@0) != 'ARRAY'",
        SqlState.BAD_SETTING,
        "the JSON is no array",
    ),
)

# Aggregates.


def _sum(call: Aggregate, value: Value) -> Value:
    if value.type == "interval":
        months, days, micros = (
            call("sum", fill(part, value.sql)) for part in (times.MONTHS, times.DAYS, times.MICROS)
        )
        sql = f"to_months({months}::int) + to_days({days}::int) + to_microseconds({micros}::bigint)"
        return value.with_sql(f"({sql})")
    total = call("sum", value.sql)
    if value.type in INTEGERS:
        return numbers.from_units(total)
    return numbers.decimal(total, value.scale, is_varying=value.has_varying_scale)


def _average(call: Aggregate, value: Value) -> Value:
    total = _sum(call, value)
    count = f"nullif({call('count', value.sql)}, 0)"
    if value.type == "interval":
        return value.with_sql(f"({total.sql} / {count}::double)")
    return numbers.divide(total, numbers.from_units(count))


def _correlation(call: Aggregate, first: Value, second: Value) -> Value:
    """Translate `corr`. The result is null where DuckDB gives NaN, as for a single row."""
    return first.with_sql(f"nullif({call('corr', f'{first.sql}, {second.sql}')}, 'nan'::double)")


def _array_agg(call: Aggregate, value: Value) -> Value:
    if value.type.startswith("_"):
        raise unsupported("array_agg of arrays")
    return value.with_sql(call("array_agg", value.sql), f"_{value.type}")


def _json_agg(call: Aggregate, value: Value) -> Value:
    members = call("array_agg", texts.json_member(value))
    return Value(f"('[' || array_to_string({members}, ', ') || ']')::json", "json")


def _string_agg(call: Aggregate, value: Value, separator: Value) -> Value:
    separator.text_of_constant("a separator of string_agg")
    return value.with_sql(call("string_agg", f"{value.sql}, {separator.sql}"))


def _percentile(name: str, call: Aggregate, fraction: Value, value: Value) -> Value:
    template = checked(
        "@0", "@0 not between 0 and 1", SqlState.OUT_OF_RANGE, "a percentile is not between 0 and 1"
    )
    share = fill(template, fraction.sql)
    if name == "quantile_cont":
        return value.with_sql(call(name, f"{value.sql}, {share}"))
    # Where the product is a rounding error above a whole number, DuckDB's own picks another row.
    place = fill("if(@0 < 1, 1, ceil(@0))::bigint", f"({share} * {call('count', value.sql)})")
    return value.with_sql(
        f"list_sort({call('array_agg', value.sql)}, 'asc', 'nulls last')[{place}]"
    )


_over_rows("count", "", "int8")
_over_rows("count", "any", "int8")
_over_rows("sum", "int2|int4", "int8")
_over_rows("sum", "float8", "T")
_add("sum", "float4", None)
_add("sum", "int8|numeric|interval", _sum, "aggregate")
_over_rows("avg", "float4|float8", "float8")
_add("avg", f"{_INT}|numeric|interval", _average, "aggregate")
for _name in "min", "max":
    _over_rows(_name, _ORDERED, "T")
for _name in "bool_and", "bool_or":
    _over_rows(_name, "bool", "T")
for _name in "stddev", "stddev_samp", "stddev_pop", "variance", "var_samp", "var_pop":
    _over_rows(_name, "float8", "T")
    _add(_name, f"{_INT}|numeric", None)
_add("corr", "float8 float8", _correlation, "aggregate")
_add("array_agg", "any", _array_agg, "aggregate")
_add("json_agg", "any", _json_agg, "aggregate")
_add("string_agg", "text text", _string_agg, "aggregate")
_add("percentile_cont", "float8 float8", partial(_percentile, "quantile_cont"), "ordered")
_add("percentile_disc", f"float8 {_ORDERED}", partial(_percentile, "quantile_disc"), "ordered")

# Window functions, and functions that return rows.


def _shifted(name: str, call: Aggregate, value: Value, offset: Value, default: Value) -> Value:
    value, default = unify([value, default], name)
    return value.with_sql(call(name, f"{value.sql}, {offset.sql}, {default.sql}"))


def _series(start: Value, stop: Value, step: Value | None = None) -> Value:
    size = "1" if step is None else step.sql
    zero = "interval '0 days'" if start.type.startswith("timestamp") else "0"
    template = checked(
        "generate_series(@0, @1, @2)", f"@2 = {zero}", SqlState.BAD_SETTING, "the step is zero"
    )
    sql = fill(template, start.sql, stop.sql, size)
    return Value(f"{sql}::{duckdb_type('_' + start.type)}", start.type)


for _name in "row_number", "rank", "dense_rank":
    _over_rows(_name, "", "int8", "window")
for _name in "percent_rank", "cume_dist":
    _over_rows(_name, "", "float8", "window")
_over_rows("ntile", "int4", "int4", "window")
for _name in "first_value", "last_value", "lag", "lead":
    _over_rows(_name, "any", "T", "window")
for _name in "lag", "lead":
    _over_rows(_name, "any int4", "T", "window")
    _add(_name, "any int4 untyped", partial(_shifted, _name), "window")
_add("generate_series", "int4|int8 T", _series, "rows")
_add("generate_series", "int4|int8 T T", _series, "rows")
_add("generate_series", f"{_MOMENT} T interval", _series, "rows")
_add("unnest", "array", lambda array: array.with_sql(array.sql, array.type[1:]), "rows")


def choose(name: str, values: Sequence[Value]) -> tuple[Signature, list[Value]]:
    """The signature, and the arguments in its types. Raises `PgError`."""
    if name not in SIGNATURES:
        raise unsupported(f"the function {name}")
    kinds = [argument.type for argument in values]
    if not name[0].isalpha() and kinds.count(UNKNOWN) == 1 and len(kinds) == 2:
        [other] = set(kinds) - {UNKNOWN}  # An operator first tries the type of the other operand.
        if any(signature.parameters == (other, other) for signature in SIGNATURES[name]):
            kinds = [other, other]
    if not name[0].isalpha() and len({*kinds}) == 2:  # A real and another type make a float8.
        kinds = ["float8" if given == "float4" else given for given in kinds]
    scores = {
        signature: score for signature in SIGNATURES[name] if (score := _score(signature, kinds))
    }
    best = [signature for signature, score in scores.items() if score == max(scores.values())]
    if len(best) != 1 or best[0].build is None:
        is_numeric = best and {"numeric", "float4", *INTEGERS} & {*kinds}
        call = f"{name}({', '.join(type_name(argument.type) for argument in values)})"
        if name == "round" and len(kinds) == 2:
            raise PgError(SqlState.NO_FUNCTION, f"there is no {call}", "cast the number to numeric")
        raise UnsupportedTypesError(
            call,
            "cast the argument to float8"
            if is_numeric
            else "check the types of its arguments with DESCRIBE",
        )
    return best[0], [
        _argument(value, kind)
        for value, kind in zip(values, _expanded(best[0], len(values)), strict=True)
    ]


def _expanded(signature: Signature, count: int) -> tuple[str, ...]:
    *fixed, last = signature.parameters or ("",)
    if last != "...":
        return signature.parameters
    return (*fixed, *["untyped" if fixed == ["untyped"] else "any"] * (count - len(fixed)))


def _argument(value: Value, kind: str) -> Value:
    if kind in ("untyped", "array"):
        return value
    return known(value) if kind == "any" else convert(value, kind)


def _score(signature: Signature, kinds: Sequence[str]) -> tuple[int, int] | None:
    """Exact types count first, and then conversions to the preferred type of their kind."""
    parameters = _expanded(signature, len(kinds))
    if len(parameters) != len(kinds):
        return None
    exact_count = preferred_count = 0
    for kind, wanted in zip(kinds, parameters, strict=True):
        if wanted in (kind, "any", "untyped") or (wanted == "array" and kind.startswith("_")):
            exact_count += 1
        elif (kind == UNKNOWN and wanted != "array") or widens(kind, wanted):
            preferred_count += wanted in _PREFERRED
        else:
            return None
    return exact_count, preferred_count
