"""`flowlog sql --listen`: binds the parameters of a PostgreSQL client's prepared statement.

Each `$n` reads a variable of DuckDB, to which the value is bound. So no value is ever part of a
statement's text, and yet the plan has constants, from which `needs` narrows what is read.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Mapping, Sequence
from typing import Any, Final

import duckdb

from ..session import Query
from .errors import PgError, SqlState
from .inference import inferred_types
from .tokens import tokens
from .types import BY_OID, FLOAT8, NUMERIC, PgType

_UNKNOWN_OIDS: Final = (0, 705)
_NANOSECONDS: Final = re.compile(rb":\d\d\.\d{6}0*[1-9]")
_DIGITS_MAX: Final = 38
_BY_NAME: Final = {name: kind for kind in BY_OID.values() for name in (kind.sql_name, kind.name)}
_BY_NAME.update(float=FLOAT8, decimal=NUMERIC, int=_BY_NAME["int4"])
_CAST: Final = re.compile(r"(?i)\s*::\s*(\w++)(\[\])?+(?!\s*(?:[(\[]|with|varying))")


def _variable(number: int) -> str:
    return f"getvariable('${number}')"


class BoundParameters:
    """The parameters of one statement, by their numbers from 1. The methods raise `PgError`."""

    def __init__(self, connection: Any, text: str, oids: Sequence[int]) -> None:
        self._connection = connection
        self._numbers = range(1, len(oids) + 1)
        self._types: dict[int, PgType] = {}
        self._bound: set[int] = set()
        self._exact: set[int] = set()
        """The parameters that the statement casts to NUMERIC without a scale."""
        for number, oid in enumerate(oids, 1):
            if oid in BY_OID:
                self._types[number] = BY_OID[oid]
            elif oid not in _UNKNOWN_OIDS:
                message = f"the type of parameter ${number} (OID {oid}) is not supported"
                raise PgError(SqlState.NOT_SUPPORTED, message, "send the value as text")
        parts = list[str]()
        position = 0
        for token in tokens(text):
            if token["parameter"]:
                replacement, end = self._replacement(token)
                parts += text[position : token.start()], replacement
                position = end
        self.text = "".join([*parts, text[position:]])
        """The statement, with variables in place of parameters."""

    @property
    def oids(self) -> list[int]:
        return [self._types[number].oid for number in self._numbers]

    @property
    def variables(self) -> dict[int, str | None]:
        """The expression for each parameter, or None if it is not bound yet."""
        return {
            number: _variable(number) if number in self._bound else None for number in self._numbers
        }

    def set_types(self, types: Mapping[int, PgType]) -> None:
        self._types |= types

    def _replacement(self, token: re.Match[str]) -> tuple[str, int]:
        """In DuckDB, NUMERIC has three decimals and FLOAT is REAL, so these casts would round."""
        if (number := int(token["parameter"])) not in self._numbers:
            raise PgError(SqlState.SYNTAX, f"there is no parameter ${number}")
        cast = _CAST.match(token.string, token.end())
        if cast is None or (named := _BY_NAME.get(cast[1].lower())) is None:
            return _variable(number), token.end()
        kind = BY_OID.get(named.array_oid, named) if cast[2] else named
        given = self._types.setdefault(number, kind)
        if named is NUMERIC:
            self._exact.add(number)
        if given is kind or named is NUMERIC:
            return _variable(number), cast.end()
        return f"{_variable(number)}::{kind.duckdb_name}", cast.end()

    def bind(self, values: Sequence[tuple[bytes | None, bool]] | None) -> None:
        """Set the variables whose types are known by now. Without values, they get examples."""
        for number, kind in self._types.items():
            if number in self._bound:
                continue
            self._bound.add(number)
            target = kind
            if number in self._exact:
                target = BY_OID[NUMERIC.array_oid] if kind.element else NUMERIC
            try:
                value = target.example if values is None else _read(kind, *values[number - 1])
                self._set(number, target, value)
            except ValueError, ArithmeticError, LookupError, struct.error, duckdb.Error:
                message = f"parameter ${number} is not a value of type {target.sql_name}, or is too large or too precise"
                raise PgError(SqlState.BAD_PARAMETER, message) from None

    def _set(self, number: int, kind: PgType, value: Any) -> None:
        name = kind.duckdb_name
        if NUMERIC in (kind, kind.element):
            name = name.replace("decimal", _decimal_type(value or [] if kind.element else [value]))
        self._connection.execute(f'set variable "${number}" = ?::{name}', [value])

    def infer_types(self, query: Query) -> None:
        """Give each open parameter the type that its place asks for, or else text."""
        if unknown := [number for number in self._numbers if number not in self._types]:
            self.set_types(inferred_types(self._connection, query, unknown))


def _read(kind: PgType, data: bytes | None, is_binary: bool) -> Any:
    if data is None:
        return None
    if is_binary:
        return kind.read_binary(data)
    is_instant = kind.duckdb_name.startswith("timestamp")  # Those of records are cut too.
    if (
        not is_instant
        and kind.duckdb_name.startswith(("time", "interval"))
        and _NANOSECONDS.search(data)
    ):
        raise OverflowError  # DuckDB would drop them.
    return kind.read_text(data.decode())


def _decimal_type(texts: Sequence[str | None]) -> str:
    """A type that holds all these numbers exactly."""
    parts = [
        NUMERIC.read_text(text).lstrip("-0").partition(".") for text in texts if text is not None
    ]
    scale = max((len(fraction) for _, _, fraction in parts), default=0)
    digits = scale + max((len(whole) for whole, _, _ in parts), default=0)
    if digits > _DIGITS_MAX:
        raise OverflowError
    return f"decimal({min(digits + 1, _DIGITS_MAX)}, {scale})"
