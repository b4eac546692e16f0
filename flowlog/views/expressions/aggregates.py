"""Type-checks an SQL view's aggregates, and compiles them to one `fl.agg` and expressions over it.

The same plan serves a stream and changing rows. Decimals and squares are summed as integers, so that
taking a row back leaves nothing behind.

*Changing rows* are the additions and retractions of rows that steps exchange, as in SQL views.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from decimal import Decimal
from functools import partial
from math import isfinite, nan, sqrt
from typing import Any, Final

import msgspec

from flowlog.schema.model import DECIMAL_PRECISION
from flowlog.streams.aggregates import aggregation as fl
from flowlog.streams.aggregates.columns.count import Count
from flowlog.streams.aggregates.columns.distinct import ExactDistinct
from flowlog.streams.aggregates.columns.single_values import Max, Min
from flowlog.streams.aggregates.columns.summary import Summary
from flowlog.streams.aggregates.columns.sums import Sum
from flowlog.streams.state.index_values import encode_value
from flowlog.streams.topology.graph.nodes.changes import one_spelling

from . import numbers, summaries, times
from .casts import implicit
from .code import ClassInput, Input, compile_value
from .declared import columns_of, python_type
from .errors import SqlValueError, UnsupportedSqlError
from .functions import call
from .operators import fixed
from .rows import OR_NULL, SortKey, key_of, order_of, row_serde
from .sql_types import BIGINT, BLOB, BOOLEAN, DECIMAL, DOUBLE, HUGEINT, VARCHAR, SqlType
from .syntax import Functions, Node, Resolve, bind, bind_condition, parts_of
from .tree import Call, Column, Constant, Expr, Function, constant

_NAMES: Final = {
    "Count": "count",
    "Sum": "sum",
    "Avg": "avg",
    "Min": "min",
    "Max": "max",
    "LogicalAnd": "bool_and",
    "LogicalOr": "bool_or",
    "CountIf": "count_if",
    "Stddev": "stddev_samp",
    "StddevSamp": "stddev_samp",
    "StddevPop": "stddev_pop",
    "Variance": "var_samp",
    "VariancePop": "var_pop",
    "ArgMin": "arg_min",
    "ArgMax": "arg_max",
    "AnyValue": "any_value",
    "Median": "median",
    "PercentileCont": "quantile_cont",
    "PercentileDisc": "quantile_disc",
    "Quantile": "quantile_disc",
    "ApproxQuantile": "quantile_disc",
    "ApproxDistinct": "approx_count_distinct",
    "GroupConcat": "string_agg",
    "ArrayAgg": "list",
    "First": "first",
    "Last": "last",
    "Mode": "mode",
    "Corr": "corr",
    "CovarPop": "covar_pop",
    "CovarSamp": "covar_samp",
    "RegrSlope": "regr_slope",
}
"""The aggregates' names, by the class of SQLGlot's node."""
_OTHER_NAMES: Final = {"mean": "avg", "count_star": "count"}
_PARTS: Final = {
    **dict.fromkeys(("ArgMin", "ArgMax", "PercentileCont", "PercentileDisc"), "this expression"),
    **dict.fromkeys(("Corr", "CovarPop", "CovarSamp", "RegrSlope"), "this expression"),
    "Anonymous": "this expressions",
    **dict.fromkeys(("Quantile", "ApproxQuantile"), "this quantile"),
    "GroupConcat": "this separator",
}
"""The parts of the nodes that have more than "this"."""
_DISTINCT: Final = "count distinct"
_IN_ORDER: Final = "string_agg", "list", "first", "last"
"""The aggregates whose results depend on an order."""
_OF_PAIRS: Final = "corr", "covar_pop", "covar_samp", "regr_slope"
_FLOAT_UNIT: Final = 2**1074
"""Every double times this is an integer."""


def is_aggregate(node: Node) -> bool:
    """Whether it is the call of an aggregate, also of one that views lack."""
    node = node.this if type(node).__name__ == "Filter" else node
    node = node.this if type(node).__name__ == "WithinGroup" else node
    if type(node).__name__ == "IgnoreNulls":  # SQLGlot puts that around any_value().
        return type(node.this).__name__ == "AnyValue"
    return bool(_name_of(node)) or any(base.__name__ == "AggFunc" for base in type(node).__mro__)


def _name_of(node: Node) -> str | None:
    kind = type(node).__name__
    return _OTHER_NAMES.get(node.name.lower()) if kind == "Anonymous" else _NAMES.get(kind)


def bind_aggregate(
    node: Node, resolve: Resolve, functions: Functions, *, may_be_empty: bool = False
) -> Call:
    """The call of an aggregate. A FILTER becomes a CASE in its first argument.

    Args:
        resolve: for the arguments. It refuses the aggregates among them, except under OVER.
        may_be_empty: there is a result for no rows too, as without GROUP BY.
    """
    try:
        inner = node
        where = None
        if type(node).__name__ == "Filter":
            inner, clause = parts_of(node, "this expression")
            where = bind_condition(clause.this, resolve, functions)
        name, parts, terms = _name_and_arguments(inner)
        args = [bind(part, resolve, functions) for part in parts]
        order = [
            SortKey(
                bind(term.this, resolve, functions),
                bool(term.args.get("desc")),
                bool(term.args.get("nulls_first")),
            )
            for term in terms
        ]
        if name == "approx_count_distinct":
            name = _DISTINCT
        if name.startswith(("string_agg", "list")) and not (order or _implies_order(node)):
            order = [SortKey(args[0])]
        if name == _DISTINCT and len(args) > 1:  # A row that has a NULL counts too.
            args = [order_of([SortKey(key_of(arg)) for arg in args])]
        if name.endswith("distinct") and any(key.expr != args[0] for key in order):
            raise UnsupportedSqlError(
                "with DISTINCT, ORDER BY must be by the value", hint="repeat the value there"
            )
        if name.startswith(("list", "first", "last")):  # They do not pass over NULL.
            args[0] = OR_NULL.of(args[:1], SqlType("list", item=args[0].type))
        if where is not None:
            args[:1] = [call("case", where, args[0] if args else constant(True))]
        if name.startswith(_IN_ORDER):
            return _in_order(name, args, order, "maybe" if may_be_empty else "any")
        return aggregate(name, *args, may_be_empty=may_be_empty)
    except UnsupportedSqlError as error:
        raise error.at(node) from None


def _implies_order(call: Node) -> bool:
    """Whether its OVER or a sorted subquery may give the order, which DuckDB would then keep."""
    ancestors = []
    while call is not None:
        ancestors.append(call)
        call = call.parent
    windows = (node for node in ancestors[1:2] if type(node).__name__ == "Window")
    if any(window.args.get("order") or window.args.get("alias") for window in windows):
        return True
    queries = (node for node in ancestors[-1].walk() if node.key in ("select", "union", "subquery"))
    return any(
        query.args.get("order") and all(query is not ancestor for ancestor in ancestors)
        for query in queries
    )


def _name_and_arguments(node: Node) -> tuple[str, list[Node], list[Node]]:
    """An aggregate's name, its arguments, and the terms of its ORDER BY."""
    if type(node).__name__ == "IgnoreNulls":
        return _name_and_arguments(node.this)
    if type(node).__name__ == "WithinGroup":
        return _within_group(node)
    if (name := _name_of(node)) is None:
        known = ", ".join(dict.fromkeys(_NAMES.values()))
        shown = node.sql(dialect="duckdb").partition("(")[0].lower()
        raise UnsupportedSqlError(
            f"views have no aggregate {shown}", hint=f"use {known}, or app.table with fl.agg"
        )
    kind = type(node).__name__
    order = []
    parts = parts_of(node, _PARTS.get(kind, "this"))[kind == "Anonymous" :]
    if name in _IN_ORDER and parts and type(parts[0]).__name__ == "Order":
        parts[0], *order = parts_of(parts[0], "this expressions")
    first = type(parts[0]).__name__ if parts else ""
    if first == "Star" and name == "count":
        return name, parts_of(parts[0], ""), order
    if first != "Distinct":
        return name, parts, order
    values = parts_of(parts[0], "expressions")
    is_row = any(type(value).__name__ == "Tuple" for value in values)
    if is_row and name == "count" and len(values) == 1:
        return _DISTINCT, parts_of(values[0], "expressions"), order
    counts_once = name in ("count", "sum", "avg", "string_agg", "list")
    is_same = name in ("min", "max", "bool_and", "bool_or", "any_value")
    if is_row or (name == "count" and len(values) > 1) or not (counts_once or is_same):
        raise UnsupportedSqlError(
            f"views have no {name}(distinct {'(..., ...)' if is_row else '...'})",
            hint="aggregate a subquery with SELECT DISTINCT",
        )
    return f"{name} distinct" if counts_once else name, [*values, *parts[1:]], order


def _within_group(node: Node) -> tuple[str, list[Node], list[Node]]:
    """Read `percentile_cont(0.5) within group (order by x)` as `quantile_cont(x, 0.5)`."""
    function, order = parts_of(node, "this expression")
    name, parts, _ = _name_and_arguments(function)
    term, *more = order.expressions
    if not name.startswith(("quantile", "mode")) or more or term.args.get("desc"):
        raise UnsupportedSqlError(
            "WITHIN GROUP is for a percentile, in the ascending order of one value",
            hint="write quantile_cont(x, 0.9), or string_agg(x, ',' order by x)",
        )
    return name, [term.this, *parts], []


def _in_order(name: str, args: list[Expr], order: list[SortKey], nulls: Any) -> Call:
    plain = name.removesuffix(" distinct")
    is_distinct = name.endswith("distinct")
    if not order:
        given = "name, ', '" if plain == "string_agg" else "name"
        raise UnsupportedSqlError(
            f"{plain} needs an order, as a table has none",
            hint=f"write {plain}({given} order by name)" + ", or min(name)" * (plain == "first"),
        )
    order_of(order)  # It refuses what has no order.
    if plain == "list":
        return summaries.listed(args[0], order, is_distinct=is_distinct, nulls=nulls)
    if plain == "last":
        order = [SortKey(key.expr, not key.descending, not key.nulls_first) for key in order]
    if plain != "string_agg":
        return summaries.first(args[0], order, nulls)
    separator = fixed(implicit(args[1], VARCHAR), "the separator") if len(args) > 1 else ","
    return summaries.joined_text(
        implicit(args[0], VARCHAR),
        separator,
        order,
        is_distinct=is_distinct,
        nulls=nulls,
    )


def aggregate(name: str, *args: Expr, may_be_empty: bool = False) -> Call:
    """Build the typed call of an aggregate, as `call` does for a function."""
    nulls: Any = "maybe" if may_be_empty or name.endswith("_samp") else "any"
    if name == "mode" and len(args) == 1 and args[0].type.is_ordered:
        return summaries.mode(args[0], nulls)
    if name in _OF_PAIRS and len(args) == 2 and all(arg.type.is_number for arg in args):
        return Function(name, nulls=nulls, is_aggregate=True).of(args, DOUBLE)
    if (name, len(args)) in (("median", 1), ("quantile_cont", 2), ("quantile_disc", 2)):
        return summaries.quantile(name, args[0], args[1] if args[1:] else None, nulls)
    plain = name if name == _DISTINCT else name.removesuffix(" distinct")
    if (kind := _result_type(plain, [arg.type for arg in args])) is None:
        types = ", ".join(arg.type.text() for arg in args)
        hint = "cast the argument, or take epoch() of a time or an interval, which gives seconds"
        raise UnsupportedSqlError(f"views have no {name} for ({types})", hint=hint)
    if plain != name and kind.kind == "interval":
        raise UnsupportedSqlError("views have no avg(distinct) of intervals", hint="take epoch()")
    if plain != name:
        return summaries.distinct_total(plain, args[0], kind, nulls)
    spelling = "count(distinct {0})" if name == _DISTINCT else "" if args else "count(*)"
    nulls = "never" if name in ("count", _DISTINCT) else nulls
    return Function(name, "", spelling, nulls=nulls, is_aggregate=True).of(args, kind)


def keeps_values(called: Expr) -> bool:
    """Whether an aggregate keeps the distinct values even of a stream."""
    assert isinstance(called, Call), called
    return called.name == _DISTINCT or isinstance(called.function.bound, summaries.Summary)


def _result_type(name: str, types: list[SqlType]) -> SqlType | None:
    if name.startswith("quantile"):  # It lacks its level.
        return None
    if name == "count":
        return BIGINT if len(types) < 2 else None
    if len(types) != 1 + name.startswith("arg_") or not types[-1].is_ordered:
        return None
    kind = types[0]
    if name in (_DISTINCT, "min", "max", "any_value", "arg_min", "arg_max"):
        return BIGINT if name == _DISTINCT else kind
    if (name, kind.kind) == ("avg", "interval"):
        return kind
    if kind.kind == "boolean":
        return {"bool_and": BOOLEAN, "bool_or": BOOLEAN, "count_if": HUGEINT, "sum": HUGEINT}.get(
            name
        )
    if not kind.is_number or name in ("bool_and", "bool_or", "count_if"):
        return None
    if name != "sum" or kind.is_floating:
        return DOUBLE
    if kind.is_integer:
        return HUGEINT
    return DECIMAL if kind.scale is None else replace(kind, precision=DECIMAL_PRECISION)


@dataclass(frozen=True, slots=True)
class AggregatePlan:
    """The plan for computing SQL aggregates: one `fl.agg`, and expressions over its results.

    agg: takes the rows of the input. Its results are objects of the class `output.declared`.
    output: reads those results.
    results: for each call, its value as an expression over `output`.
    empty: the result of `agg` for no rows.
    text: what `agg` keeps, for stored plans.
    """

    agg: fl.Aggregation[Any]
    output: ClassInput
    results: Mapping[Expr, Expr]
    empty: Any
    text: str


def plan_aggregates(
    calls: Iterable[Expr], source: Input, *, table: str = "aggregates"
) -> AggregatePlan:
    """Plan the results of `bind_aggregate` over one input. Without calls, it counts the rows."""
    planner = _Planner(source, table)
    results = {called: planner.result(called) for called in calls}
    if not planner.kept:
        planner.count(None)
    columns = {held.name: column for held, column in planner.kept.values()}
    fields = [
        (held.name, python_type(held.type), None if held.type.nullable else 0)
        for held, _ in planner.kept.values()
    ]
    into = msgspec.defstruct("Aggregates", fields, frozen=True, gc=False)
    text = ", ".join(f"{kind}({of.text() if of else '*'})" for kind, of in planner.kept)
    return AggregatePlan(fl.agg(into, **columns), ClassInput(into, table), results, into(), text)


def _computed(name: str, code: Callable[..., Any] | str, kind: SqlType, *args: Expr) -> Expr:
    return Function(name, code).of(args, kind)


class _Planner:
    """The planner that chooses the columns of `fl.agg` that aggregates need.

    Calls share equal columns.
    """

    def __init__(self, source: Input, table: str) -> None:
        self.kept: dict[tuple[str, Expr | None], tuple[Column, fl.Column]] = {}
        self._source = source
        self._table = table
        self._readers: dict[Expr, fl.Of] = {}

    def result(self, called: Expr) -> Expr:
        assert isinstance(called, Call), called
        name = called.name
        kind = called.type
        args = called.args
        if name == "count":
            return self.count(args[0] if args else None)
        value = args[0]
        if name == _DISTINCT:
            is_floating = value.type.is_floating  # A set would hold each NaN.
            counted = _computed("sorted", encode_value, BLOB, value) if is_floating else value
            return self._keep(ExactDistinct, counted, BIGINT)
        if isinstance(summary := called.function.bound, summaries.Summary):
            result = self._summarized(called, summary)
        elif isinstance(summary, summaries.First):
            by = order_of(
                [SortKey(arg, *way) for arg, way in zip(args[1:], summary.ways, strict=True)]
            )
            result = call("list_extract", self._at_extreme(Min, value, by), constant(1))
        elif name in _OF_PAIRS:
            result = self._of_pairs(name, *args)
        elif name in ("min", "max", "any_value"):
            result = self._extreme(Max if name == "max" else Min, value)
        elif name.startswith("arg_"):
            result = self._at_extreme(Max if name == "arg_max" else Min, *args)
        else:
            result = self._of_sums(name, value, kind)
            if kind.nullable:
                enough = call(">", self.count(value), constant(int(name.endswith("_samp"))))
                result = call("case", enough, result)
        return (
            result
            if kind.nullable
            else Function("known", "{0}", "{0}", nulls="never").of([result], kind)
        )

    def count(self, value: Expr | None) -> Expr:
        """The number of rows in which it is not NULL."""
        if value is None or not (value.type.nullable or self._source.may_be_none):
            return self._keep(Count, None, BIGINT)
        if not value.type.is_ordered:
            value = _computed("present", "True", BOOLEAN, value)
        return self._keep(Count, value, BIGINT)

    def _count_if(self, condition: Expr) -> Expr:
        return self.count(call("case", condition, constant(True)))

    def _of_sums(self, name: str, value: Expr, kind: SqlType) -> Expr:
        """The result for a group that has values."""
        if name == "bool_and":
            return call("=", self._count_if(call("not", value)), constant(0))
        if name == "bool_or":
            return call(">", self._count_if(value), constant(0))
        if value.type.kind == "boolean":
            return _computed("hugeint", "{0}", HUGEINT, self._count_if(value))
        if value.type.kind == "interval":
            days = _computed("days", times.whole_days, HUGEINT, value)
            micros = _computed("microseconds", "{0} // times.MICROSECOND", HUGEINT, value)
            sums = (self._keep(Sum, part, HUGEINT) for part in (days, micros))
            return _computed(name, _mean_length, kind, self.count(value), *sums)
        if value.type.is_floating and name in ("sum", "avg"):
            total = _computed("double", float, DOUBLE, self._keep(Sum, value, DOUBLE))
            return total if name == "sum" else call("/", total, self.count(value))
        whole, unit = _as_integer(value)
        total = self._keep(Sum, whole, HUGEINT)
        if name == "sum":
            return total if value.type.is_integer else _as_decimal(total, kind)
        if name == "avg":
            return _computed(name, lambda s, n: s / (n * unit), DOUBLE, total, self.count(value))
        squares = self._keep(Sum, _computed("square", "{0} * {0}", HUGEINT, whole), HUGEINT)
        return _computed(name, _spread(name, unit), DOUBLE, self.count(value), total, squares)

    def _of_pairs(self, name: str, *values: Expr) -> Expr:
        """The result of an aggregate such as `corr`, over the rows that have both values."""
        (y, y_unit), (x, x_unit) = map(_as_integer, values)
        terms = [
            _computed(f"pair {code}", code.replace("y", "{0}").replace("x", "{1}"), HUGEINT, y, x)
            for code in ("y", "x", "y * y", "x * x", "y * x")
        ]
        count = self.count(terms[0])
        sums = (self._keep(Sum, term, HUGEINT) for term in terms)
        measure = _computed(name, partial(_related, name, y_unit, x_unit), DOUBLE, count, *sums)
        return call("case", call(">", count, constant(int(name.endswith("_samp")))), measure)

    def _extreme(self, column: type[Min | Max], value: Expr) -> Expr:
        """The result of `min` or `max`.

        `fl.min` and `fl.max` skip NaN, which is SQL's greatest double.
        """
        extreme = self._keep(column, value, value.type.or_null())
        if not value.type.is_floating:
            return extreme
        has_nan = call(">", self._count_if(call("isnan", value)), constant(0))
        if_nan = call("case", has_nan, Constant(nan, value.type.or_null(False)))
        return call("coalesce", *((if_nan, extreme) if column is Max else (extreme, if_nan)))

    def _at_extreme(self, column: type[Min | Max], value: Expr, by: Expr) -> Expr:
        pack, unpack = _entry_codec(value.type)
        entry = _computed("sorted", lambda x, by: pack(x, encode_value(by)), BLOB, value, by)
        return _computed("value", unpack, value.type, self._keep(column, entry, BLOB.or_null()))

    def _summarized(self, called: Call, summary: summaries.Summary) -> Expr:
        value = called.args[0]
        kind = called.type
        serde = row_serde([called.type])
        pack, unpack = _entry_codec(value.type)

        def summarize(entries: list[tuple[bytes, int]]) -> bytes | None:
            values = [unpack(packed) for packed, _ in entries]
            counts = [count for _, count in entries]
            return serde.encode((summary.compute(values, counts),)) if entries else None

        entry = _computed(
            called.name, pack, BLOB, key_of(value), order_of(summary.order(called.args))
        )
        kept = self._keep(
            Summary, entry, BLOB.or_null(), summarize=summarize, split_at=summary.split_at
        )
        result = _computed("value", lambda data: serde.decode(data)[0], kind, kept)
        return (
            _computed("decimal", _fitter(kind), kind, result) if kind.kind == "decimal" else result
        )

    def _keep(
        self, column: type[fl.Column], of: Expr | None, result: SqlType, **options: Any
    ) -> Expr:
        kind = column.kind
        if (kind, of) not in self.kept:
            held = Column(f"{kind}_{len(self.kept)}", result, self._table)
            self.kept[kind, of] = held, column(None if of is None else self._reader(of), **options)
        return self.kept[kind, of][0]

    def _reader(self, value: Expr) -> fl.Of:
        """The name of a field if it holds the SQL value, so that batches can be read by column."""
        source = self._source
        if isinstance(value, Column) and isinstance(source, ClassInput) and not source.may_be_none:
            field = next(
                column for column in columns_of(source.declared) if column.name == value.name
            )
            if field.attribute and not (field.convert or field.may_be_unset or field.by_key):
                return field.attribute
        if value not in self._readers:
            read = self._readers[value] = compile_value(value, source)
            read.__annotations__["return"] = python_type(value.type.or_null())
        return self._readers[value]


def _entry_codec(kind: SqlType) -> tuple[Callable[[Any, bytes], bytes], Callable[[bytes], Any]]:
    """The functions that pack a value into a sortable entry, and unpack it.

    An entry has the bytes by which it sorts, then those of its value, and their length.
    """
    serde = row_serde([kind])

    def pack(value: Any, order: bytes) -> bytes:
        packed = serde.encode((value,))
        return order + packed + len(packed).to_bytes(4)

    def unpack(entry: bytes) -> Any:
        return serde.decode(entry[-4 - int.from_bytes(entry[-4:]) : -4])[0]

    return pack, unpack


def _scale_of(kind: SqlType) -> int:
    return DECIMAL_PRECISION if kind.scale is None else kind.scale


def _as_integer(value: Expr) -> tuple[Expr, int]:
    """The number times a unit that makes it whole, and that unit."""
    if value.type.is_integer:
        return value, 1
    if value.type.is_floating:
        return _computed("units", _float_units, HUGEINT, value), _FLOAT_UNIT
    scale = _scale_of(value.type)
    scaleb = numbers.EXACT.scaleb
    return _computed("units", lambda x: int(scaleb(x, scale)), HUGEINT, value), 10**scale


def _float_units(value: float) -> int:
    if not isfinite(value):
        raise SqlValueError(f"a variance or a standard deviation cannot take {value}")
    numerator, denominator = value.as_integer_ratio()
    return numerator * (_FLOAT_UNIT // denominator)


def _fitter(kind: SqlType) -> Callable[[Decimal], Any]:
    return one_spelling if kind.scale is None else numbers.to_decimal(kind)


def _as_decimal(total: Expr, kind: SqlType) -> Expr:
    scale = _scale_of(kind)
    fit = _fitter(kind)
    return _computed(
        "decimal", lambda n: fit(Decimal(n).scaleb(-scale, numbers.EXACT)), kind, total
    )


def _spread(name: str, unit: int) -> Callable[[int, int, int], float]:
    def spread(count: int, total: int, squares: int) -> float:
        divisor = count * (count - name.endswith("_samp")) * unit * unit
        try:
            variance = (count * squares - total * total) / divisor
        except OverflowError:
            raise SqlValueError(f"{name} is out of range for double") from None
        return sqrt(variance) if name.startswith("stddev") else variance

    return spread


def _related(name: str, y_unit: int, x_unit: int, count: int, *sums: int) -> float:
    """A measure of how y goes with x, from the sums of y, x, their squares and their product."""
    y, x, yy, xx, yx = sums
    yy = count * yy - y * y
    xx = count * xx - x * x
    yx = count * yx - y * x
    try:
        if name == "corr":
            return sqrt(yx * yx / (yy * xx)) * (-1 if yx < 0 else 1) if yy and xx else nan
        if name == "regr_slope":
            return yx * x_unit / (xx * y_unit) if xx else nan
        return yx / (count * (count - name.endswith("_samp")) * y_unit * x_unit)
    except OverflowError:
        raise SqlValueError(f"{name} is out of range for double") from None


def _mean_length(count: int, days: int, micros: int) -> timedelta:
    """DuckDB divides the days and the rest apart, and adds the remainder of the rest undivided."""
    day = timedelta(days=1) // times.MICROSECOND
    rest = micros - days * day
    parts = numbers.quotient(days * day, count), numbers.quotient(rest, count)
    return times.MICROSECOND * (sum(parts) + numbers.remainder(rest, count))
