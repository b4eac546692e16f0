"""Type conversion in SQL views: explicit casts, and implicit ones that bring values to one type."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import reduce
from typing import Any, Final

from flowlog.schema.model import DECIMAL_PRECISION

from . import numbers
from .code import TupleInput, compile_value, value_of
from .errors import SqlLimitError, SqlValueError, UnsupportedSqlError
from .sql_types import DECIMAL, DOUBLE, FLOAT, INTEGER_BITS, MOMENTS, NULL, VARCHAR, SqlType
from .tree import IMPLICIT_CAST, Column, Constant, Expr, Function

_DIGITS: Final = {"tinyint": 3, "smallint": 5, "integer": 10, "bigint": 19, "hugeint": 38}
_CODE: Final = {
    ("boolean", "int"): "int({0})",
    ("int", "int"): "{0}",
    ("decimal", "int"): "numbers.decimal_as_integer({0})",
    ("double", "int"): "numbers.float_as_integer({0})",
    ("varchar", "int"): "numbers.parse_integer({0})",
    **{(kind, "decimal"): "{0}" for kind in ("boolean", "int", "decimal")},
    ("double", "decimal"): "numbers.float_as_decimal({0}, SCALE)",
    ("varchar", "decimal"): "numbers.parse_decimal({0})",
    **{(kind, "double"): "float({0})" for kind in ("boolean", "int", "decimal")},
    ("varchar", "double"): "numbers.parse_float({0})",
    **{(kind, "boolean"): "{0} != 0" for kind in ("int", "decimal", "double")},
    ("varchar", "boolean"): "texts.parse_boolean({0})",
    ("boolean", "varchar"): "'true' if {0} else 'false'",
    **{(kind, "varchar"): "str({0})" for kind in ("int", "double", "uuid", "date")},
    ("decimal", "varchar"): "format({0}, 'f')",
    **{(kind, "varchar"): "times.as_text({0})" for kind in ("time", "timestamp", "timestamptz")},
    ("varchar", "uuid"): "texts.parse_uuid({0})",
    ("varchar", "date"): "times.parse_moment({0}).date()",
    ("varchar", "time"): "times.parse_time({0})",
    ("varchar", "timestamp"): "times.parse_moment({0}).replace(tzinfo=None)",
    ("varchar", "timestamptz"): "times.parse_moment({0}).astimezone(UTC)",
    ("date", "timestamp"): "datetime({0}.year, {0}.month, {0}.day)",
    ("date", "timestamptz"): "datetime({0}.year, {0}.month, {0}.day, tzinfo=UTC)",
    ("timestamp", "timestamptz"): "{0}.replace(tzinfo=UTC)",
    ("timestamptz", "timestamp"): "{0}.replace(tzinfo=None)",
    **{(kind, "date"): "{0}.date()" for kind in ("timestamp", "timestamptz")},
    ("timestamp", "time"): "{0}.time()",
    **{(kind, "float"): "numbers.exact_as_single({0})" for kind in ("boolean", "int", "decimal")},
    ("double", "float"): "numbers.double_as_single({0})",
    ("varchar", "float"): "numbers.parse_single({0})",
    ("float", "boolean"): "{0} != 0",
    ("float", "int"): "numbers.float_as_integer({0})",
    ("float", "decimal"): "numbers.float_as_decimal({0}, SCALE)",
    ("float", "double"): "{0}",
    ("float", "varchar"): "numbers.single_as_text({0})",
}
"""The code of each cast, by source and target. A number's range is checked afterwards."""


def cast(expr: Expr, target: SqlType, *, or_null: bool = False) -> Expr:
    """CAST, or with `or_null` TRY_CAST."""
    name = "try_cast" if or_null else "cast"
    spelled = target.text().replace("{", "{{").replace("}", "}}")
    function = _converter(expr.type, target, name, f"{name}({{0}} as {spelled})")
    if or_null:
        value = Column("value", expr.type.or_null(False))
        convert = compile_value(function.of([value], target), TupleInput([value], is_bare=True))
        function = replace(function, code=_or_null(convert), nulls="maybe")
    result = function.of([expr], target)
    return _tried(result) if is_text_literal(expr) else result


def implicit(expr: Expr, target: SqlType) -> Expr:
    """A cast that the query does not write, and that its text does not show."""
    if expr.type.text() == target.text():
        return expr
    result = _converter(expr.type, target, IMPLICIT_CAST, "{0}").of([expr], target)
    return _tried(result) if is_text_literal(expr) else result


def _tried(literal: Expr) -> Expr:
    try:
        value_of(literal)
    except SqlValueError as error:
        raise UnsupportedSqlError(str(error), hint="correct the literal") from None
    return literal


def _or_null(convert: Callable[[Any], Any]) -> Callable[[Any], Any]:
    def attempt(value: Any) -> Any:
        try:
            return convert(value)
        except SqlLimitError:
            raise
        except SqlValueError:
            return None

    return attempt


def _converter(source: SqlType, target: SqlType, name: str, spelling: str) -> Function:
    if source.kind == "null" or source.text() == target.text():
        return Function(name, "{0}", spelling)
    kinds = ["int" if side.is_integer else side.kind for side in (source, target)]
    if (code := _CODE.get((kinds[0], kinds[1]))) is None:
        raise UnsupportedSqlError(f"views cannot cast {source.text()} to {target.text()}")
    if source.text() == "decimal" and target.kind == "varchar":
        raise UnsupportedSqlError(
            "a decimal without a declared scale has no fixed text",
            hint="give it a scale first, as in price::decimal(18, 2)",
        )
    if source.scale and source.scale == source.precision and target.kind == "varchar":
        code += ".replace('0.', '.')"
    if target.is_integer and INTEGER_BITS.get(source.kind, 256) > INTEGER_BITS[target.kind]:
        code = checked(code, target)
    if target.kind == "decimal" and (source.kind, target.scale) != ("decimal", None):
        code = "{k}(" + code.replace("SCALE", str(target.scale)) + ")"
        return Function(name, code, spelling, numbers.to_decimal(target))
    return Function(name, code, spelling)


def checked(code: str, kind: SqlType) -> str:
    """A template that fails if its integer or decimal is out of the type's range."""
    if kind.is_integer:
        fits = f"{kind.integers.start} <= ({{t}} := {code}) < {kind.integers.stop}"
    else:
        digits = (kind.precision or DECIMAL_PRECISION) - (kind.scale or 0)
        fits = f"({{t}} := {code}).adjusted() < {digits}"
    return f"{{t}} if {fits} else numbers.overflow({{t}}, {kind.text()!r})"


def is_text_literal(expr: Expr) -> bool:
    """Whether it is a text literal, which takes the type that its place needs."""
    return isinstance(expr, Constant) and expr.type.kind == "varchar"


def widens(expr: Expr, target: SqlType) -> bool:
    """Whether a function that takes the target type takes this argument."""
    source = expr.type
    if source.kind in ("null", target.kind):
        return True
    if source.is_integer and target.is_integer:
        return INTEGER_BITS[source.kind] < INTEGER_BITS[target.kind]
    if source.kind in MOMENTS and target.kind in MOMENTS:
        return MOMENTS.index(source.kind) < MOMENTS.index(target.kind)
    return source.is_number and target.kind == "double"


def digits_of(kind: SqlType) -> tuple[int, int]:
    """The digits before and after the point, for an integer or a decimal with a scale."""
    scale = kind.scale or 0
    return (kind.precision or _DIGITS[kind.kind]) - scale, scale


def unified(exprs: Sequence[Expr], *, to_compare: bool = False) -> list[Expr]:
    """The expressions, cast to one type, as for CASE or UNION. No digit is lost `to_compare` them."""
    target = common_type(exprs)
    if to_compare and not target.is_ordered:
        raise UnsupportedSqlError(
            f"views cannot compare values of type {target.text()}", hint="compare their parts"
        )
    if to_compare and target.kind == "decimal" and len({expr.type.text() for expr in exprs}) > 1:
        target = DECIMAL
    return [implicit(expr, target) for expr in exprs]


def common_type(exprs: Sequence[Expr]) -> SqlType:
    """The type that holds the values of all."""
    typed = [expr for expr in exprs if not is_text_literal(expr) and expr.type.kind != "null"]
    if not typed:
        return VARCHAR if any(map(is_text_literal, exprs)) else NULL
    literals = {expr for expr in typed if isinstance(expr, Constant) and type(expr.value) is int}
    if others := [expr.type for expr in typed if expr not in literals]:
        narrow = reduce(_wider, others)
        if narrow.is_integer and all(literal.value in narrow.integers for literal in literals):
            return narrow
    return reduce(_wider, [expr.type for expr in typed])


def _wider(a: SqlType, b: SqlType) -> SqlType:
    if a.text() == b.text():
        return _with_nulls_of(a, b)
    if a.is_integer and b.is_integer:
        return max(a, b, key=lambda integer: INTEGER_BITS[integer.kind])
    if a.is_exact and b.is_exact:
        if "decimal" in (a.text(), b.text()):
            return DECIMAL
        whole, scale = map(max, digits_of(a), digits_of(b))
        if a.kind == b.kind:  # DuckDB gives up digits after the point.
            scale = min(scale, DECIMAL_PRECISION - whole)
        return SqlType("decimal", precision=min(whole + scale, DECIMAL_PRECISION), scale=scale)
    if a.is_number and b.is_number:
        return DOUBLE if "double" in (a.kind, b.kind) else FLOAT
    if a.kind in MOMENTS and b.kind in MOMENTS:
        return max(a, b, key=lambda moment: MOMENTS.index(moment.kind))
    raise UnsupportedSqlError(
        f"{a.text()} and {b.text()} have no common type", hint="cast one of them, as in x::varchar"
    )


def _with_nulls_of(a: SqlType, b: SqlType) -> SqlType:
    """Merge two types that differ only in where they allow NULL."""
    pairs = zip(a.fields, b.fields, strict=True)
    return replace(
        a.or_null(a.nullable or b.nullable),
        item=a.item and b.item and _with_nulls_of(a.item, b.item),
        fields=tuple((name, _with_nulls_of(in_a, in_b)) for (name, in_a), (_, in_b) in pairs),
    )
