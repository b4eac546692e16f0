"""The building blocks for translating PostgreSQL's SQL to DuckDB's: typed expressions and templates."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from ..errors import PgError, SqlState
from ..types import BY_NAME

UNKNOWN: Final = "unknown"
INTEGERS: Final = ("int2", "int4", "int8")
DIGITS_MAX: Final = 38
FAILED_CHECK: Final = re.compile(r"<<(\w{5}) ([^<>]*)>>")
"""Finds the state and the message of `checked` in DuckDB's error."""
_PLACE: Final = re.compile(r"@(\d)")
_REPEATED_MAX: Final = 200  # characters


@dataclass(frozen=True, slots=True)
class Value:
    """An expression in DuckDB's SQL, with its PostgreSQL type.

    `sql` can be the operand of any operator.

    type: the name in `pg_type`. That of an array starts with an underscore.
    scale: the decimals of a numeric, or of an array's numerics, in DuckDB.
    has_varying_scale: in PostgreSQL each of the values has its own scale.
    constant: the text of a literal.
    resolve: gives an expression of the type `UNKNOWN` the type that its place asks for.
    units: a cheap form of a numeric without its point, as an integer.
    ratio: the operands, if this is a quotient of numerics.
    """

    sql: str
    type: str
    scale: int = 0
    has_varying_scale: bool = False
    constant: str | None = None
    resolve: Callable[[str], Value] | None = None
    units: str | None = None
    ratio: tuple[Value, Value] | None = None

    def with_sql(self, sql: str, kind: str | None = None) -> Value:
        """Another expression, whose numerics have the same scale."""
        return Value(sql, kind or self.type, self.scale, self.has_varying_scale)

    def text_of_constant(self, role: str) -> str:
        if self.constant is None:
            raise unsupported(f"{role} that is not a literal")
        return self.constant


def unsupported(what: str, hint: str = "") -> PgError:
    return PgError(SqlState.NOT_SUPPORTED, f"{what} is not supported", hint)


class UnsupportedTypesError(PgError):
    """The error raised when a function or a cast is not supported for the given types.

    They may be inferred from only some of a topic's records, so reading more may help.
    """

    def __init__(self, what: str, hint: str) -> None:
        super().__init__(SqlState.NOT_SUPPORTED, f"{what} is not supported", hint)


def type_name(kind: str) -> str:
    return BY_NAME[kind].sql_name if kind in BY_NAME else kind


def duckdb_type(kind: str, scale: int = 0) -> str:
    return BY_NAME[kind].duckdb_name.replace("decimal", f"decimal({DIGITS_MAX}, {scale})")


def string(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def fill(template: str, *arguments: str) -> str:
    """The template in parentheses, with the arguments for @0, @1 and so on.

    A long argument is written once, or else nested calls would grow exponentially.
    """
    places = _PLACE.findall(template)
    if any(
        len(argument) > _REPEATED_MAX and places.count(str(n)) > 1
        for n, argument in enumerate(arguments)
    ):
        return bound(template, *arguments)
    return "(" + _PLACE.sub(lambda place: arguments[int(place[1])], template) + ")"


def bound(template: str, *arguments: str) -> str:
    """As `fill`, but each argument is always computed once."""
    fields = ", ".join(f"a{n}: {argument}" for n, argument in enumerate(arguments))
    body = _PLACE.sub(r"_v.a\1", template)
    return f"(list_transform([{{{fields}}}], lambda _v: {body})[1])"


def checked(result: str, fails: str, state: SqlState, message: str) -> str:
    """`result`, or an error where the condition `fails` holds.

    The error comes from a cast. With `error()`, DuckDB would not fold a constant expression, and
    a condition on `_timestamp` would not narrow what is read.
    """
    error = f"'<<{state} {message}>>'::varchar::boolean"
    return f"case when (case when {fails} then {error} else true end) then {result} end"
