"""Translates PostgreSQL's casts to DuckDB's SQL, and finds the common type of several values."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from decimal import Decimal
from typing import Final

from ..errors import PgError, SqlState
from . import numbers
from .literals import NUMBER, typed_literal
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

_LADDERS: Final = ((*INTEGERS, "numeric", "float4", "float8"), ("date", "timestamp", "timestamptz"))
"""PostgreSQL converts a type to the later ones of its ladder without being asked."""
_ISO_DAY: Final = r"\d{4}-\d\d-\d\d"
_ISO_TIME: Final = rf"{_ISO_DAY}([ T]([01]\d|2[0-3]):\d\d(:\d\d(\.\d{{1,6}})?"
_OFFSET: Final = r"(Z|[-+]\d\d(:\d\d)?)?"


def _plain(kind: str, template: str = "@0") -> Callable[[Value], Value]:
    return lambda value: Value(f"{fill(template, value.sql)}::{duckdb_type(kind)}", kind)


def _parsed(kind: str, pattern: str, result: str = "") -> Callable[[Value], Value]:
    """DuckDB reads texts that PostgreSQL refuses or reads otherwise, such as 1.5 as an integer."""
    message = f"a text is no {type_name(kind)}, or its spelling is not supported"
    fails = f"not regexp_full_match(@0, ' *(?:{pattern}) *')"
    template = checked(result or f"@0::{duckdb_type(kind)}", fails, SqlState.BAD_PARAMETER, message)
    return lambda value: Value(fill(template, value.sql), kind)


def _text_to_numeric(value: Value) -> Value:
    pattern = rf"[-+]?(\d+\.?|\d*\.\d{{1,{numbers.SCALE_MAX}}})"
    parsed = _parsed("numeric", pattern, numbers.decimal("@0", numbers.SCALE_MAX).sql)(value)
    return Value(parsed.sql, "numeric", numbers.SCALE_MAX, has_varying_scale=True)


def _numeric_to_text(value: Value) -> Value:
    if value.has_varying_scale:
        raise unsupported("the text of a numeric without a fixed scale", "use round(x, 2) first")
    return Value(f"{numbers.decimal(value.sql, value.scale).sql}::varchar", "text")


_FLOAT_TEXT: Final = checked(
    r"regexp_replace(@0::varchar, '\.0$', '')",
    "not abs(@0) < 1e15",
    SqlState.NOT_SUPPORTED,
    "the text of a float of 1e15 or more is not supported",
)
CASTS: Final[dict[tuple[str, str], Callable[[Value], Value]]] = {
    **{
        (source, target): _plain(target)
        for sources, targets in (
            ((*INTEGERS, "numeric", "float4", "float8"), INTEGERS),
            ((*INTEGERS, "float4"), ["float8"]),
            (INTEGERS, ["float4"]),
            (["bool"], ["int4"]),
            (["int4"], ["bool"]),
            (_LADDERS[1], _LADDERS[1]),
            (["timestamp"], ["time"]),
            ((*INTEGERS, *_LADDERS[1], "bool", "uuid", "time", "json"), ["text"]),
        )
        for source in sources
        for target in targets
        if source != target
    },
    **{(integer, "numeric"): lambda value: numbers.from_units(value.sql) for integer in INTEGERS},
    **{("text", integer): _parsed(integer, r"[-+]?\d+") for integer in INTEGERS},
    ("float8", "numeric"): numbers.from_float,
    ("float8", "float4"): _plain("float4"),
    ("float8", "text"): _plain("text", _FLOAT_TEXT),
    ("numeric", "float8"): numbers.to_float,
    ("numeric", "float4"): _plain("float4", "@0::varchar"),
    ("numeric", "text"): _numeric_to_text,
    ("timestamptz", "time"): _plain("time", "@0::timestamp"),
    ("text", "numeric"): _text_to_numeric,
    ("text", "float8"): _parsed("float8", NUMBER.replace("{1,3}", "{1,2}")),
    ("text", "bool"): _parsed("bool", "(?i:true|false|t|f|1|0)", "trim(@0)::boolean"),
    ("text", "uuid"): _parsed("uuid", "[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){4}[0-9a-fA-F]{8}"),
    ("text", "date"): _parsed("date", f"{_ISO_TIME}{_OFFSET})?)?", "trim(@0)[:10]::date"),
    ("text", "timestamp"): _parsed(
        "timestamp",
        f"{_ISO_TIME}{_OFFSET})?)?",
        r"regexp_replace(trim(@0), '(:[\d.]+)[-+Z].*', '\1')::timestamp",
    ),
    ("text", "timestamptz"): _parsed(
        "timestamptz", f"{_ISO_TIME}{_OFFSET})?)?", "trim(@0)::timestamptz"
    ),
}


def convert(value: Value, kind: str) -> Value:
    """A cast. Raises `PgError`."""
    if value.type == kind:
        return value
    if value.resolve is not None:
        return value.resolve(kind)
    if value.constant is not None and value.type in (*INTEGERS, "text") and kind != "bool":
        return (
            typed_literal(value.constant, kind)
            if value.type == "text"
            else _cast_integer(value, kind)
        )
    return _cast(value, kind)


def _cast_integer(value: Value, kind: str) -> Value:
    """Cast an integer literal so that it stays a literal, which some functions need."""
    return replace(_cast(value, kind), constant=value.constant if kind != "text" else None)


def _cast(value: Value, kind: str) -> Value:
    if (cast := CASTS.get((value.type, kind))) is None:
        hint = "x #>> '{}' gives the text of a JSON value" if value.type == "json" else ""
        raise UnsupportedTypesError(
            f"a cast from {type_name(value.type)} to {type_name(kind)}", hint
        )
    return cast(value)


def to_precision(value: Value, precision: int, scale: int = 0) -> Value:
    """A cast to `numeric(precision, scale)`."""
    exact = convert(value, "numeric")
    return numbers.decimal(f"{exact.sql}::decimal({precision}, {scale})", scale)


def known(value: Value) -> Value:
    """Where nothing asks for another type, a literal or a parameter is text."""
    return convert(value, "text") if value.type == UNKNOWN else value


def widens(source: str, target: str) -> bool:
    return any(source in ladder and target in ladder[ladder.index(source) :] for ladder in _LADDERS)


def common_type(values: Sequence[Value], place: str) -> str:
    """Raises `PgError`."""
    kinds = list(dict.fromkeys(value.type for value in values if value.type != UNKNOWN)) or ["text"]
    for kind in kinds:
        if all(other == kind or widens(other, kind) for other in kinds):
            return kind
    names = " and ".join(map(type_name, kinds))
    raise PgError(SqlState.TYPE_MISMATCH, f"{place} cannot combine {names}", "add a cast")


def unify(values: Sequence[Value], place: str) -> list[Value]:
    """The values in one type of DuckDB, as for the branches of a CASE."""
    kind = common_type(values, place)
    converted = [convert(value, kind) for value in values]
    if kind.lstrip("_") != "numeric":
        return converted
    scales = {value.scale for value in converted if not value.sql.startswith("null::")} or {0}
    scale = max(scales)
    varies = len(scales) > 1 or any(value.has_varying_scale for value in converted)
    return [
        Value(f"{value.sql}::{duckdb_type(kind, scale)}", kind, scale, varies)
        for value in converted
    ]


def comparable(values: Sequence[Value], place: str) -> list[str]:
    """The SQL of values that are compared with each other.

    An exact number gets no needless cast, which would hide a condition on a column from `conditions`.
    """
    kind = common_type(values, place)
    if kind == "float4" and any(value.type not in (kind, UNKNOWN) for value in values):
        if len(values) > 2:  # There PostgreSQL rounds the others to real, or not.
            raise unsupported(f"{place} on a real and other numbers", "cast the real to float8")
        kind = "float8"
    if kind == "json" or kind.startswith("_") or kind == "timetz":
        hint = "->> gives the text of a field" if kind == "json" else ""
        raise unsupported(f"{place} on values of type {type_name(kind)}", hint)
    if kind not in (*INTEGERS, "numeric"):
        return [convert(value, kind).sql for value in values]
    exact = [convert(value, kind) if value.type == UNKNOWN else value for value in values]
    return [_at_scale(value, max(other.scale for other in exact)) for value in exact]


def _at_scale(value: Value, scale: int) -> str:
    """To compare wide decimals of different scales, DuckDB would round one."""
    if value.scale == scale:
        return value.sql
    if value.constant is not None:
        return typed_literal(f"{Decimal(value.constant):.{scale}f}", "numeric").sql
    return numbers.decimal(value.sql, scale).sql
