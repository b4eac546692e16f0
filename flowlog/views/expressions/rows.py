"""Encodes the rows of SQL views as bytes: to store them, to group by them and to sort them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import nan
from types import GenericAlias
from typing import Any, Final

from flowlog.streams.serdes.packed import packer, unpacker
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.index_values import descending, encode_value
from flowlog.streams.topology.graph.nodes.changes import one_spelling

from .code import Inputs, compile_row, compile_value
from .declared import python_type
from .errors import UnsupportedSqlError
from .operators import infix
from .sql_types import BLOB, BOOLEAN, SqlType
from .tree import Expr, Function

OR_NULL: Final = Function("or null", "[{0}]", "[{0}]", nulls="never", takes_nulls=True)
"""A value in a list. As the key of a join, NULL then matches NULL."""

_NULL_FIRST: Final = b"\0"
_NULL_LAST: Final = b"\xff"
"""Every encoded value begins with a byte between these, in either direction."""


def row_serde(types: Sequence[SqlType]) -> Serde[tuple[Any, ...]]:
    """The serde for tuples of such values, as MessagePack arrays. Any value may be NULL."""
    row = GenericAlias(tuple, tuple(python_type(kind.or_null()) for kind in types))
    return Serde(
        f"sql row({', '.join(kind.text() for kind in types)})",
        row,
        packer(has_datetimes=False),  # They are in UTC or have no zone, which MessagePack keeps.
        unpacker(row),
        is_immutable=all(kind.is_ordered for kind in types),
    )


def key_of(expr: Expr) -> Expr:
    """The expression in a normal form, in which equal values have the same bytes."""
    spell = _speller(expr.type)
    return Function("key", spell, "{0}").of([expr], expr.type) if spell else expr


def same_group(left: Expr, right: Expr) -> Expr:
    """An equality of two values of one type, which holds if GROUP BY would put them together."""
    sides = [left, right]
    if left.type.nullable or right.type.nullable or left.type.is_floating:
        sides = [
            OR_NULL.of([key_of(side)], SqlType("list", item=side.type.or_null())) for side in sides
        ]
    return infix("=", "{0} == {1}").of(sides, BOOLEAN)


def _speller(kind: SqlType) -> Callable[[Any], Any] | None:
    """The function that puts a value into its normal form; None if the type needs none.

    Times are in UTC already, and a decimal with a scale has exactly its digits.
    """
    if kind.kind == "json":
        raise UnsupportedSqlError(
            "views cannot group or join by a value without a declared type",
            hint="declare the field's type in its class",
        )
    if kind.is_floating:
        return lambda value: value + 0.0 if value == value else nan
    if kind.item is not None and (item := _speller(kind.item)):
        return lambda items: [None if element is None else item(element) for element in items]
    if parts := {
        name: spell for name, field_type in kind.fields if (spell := _speller(field_type))
    }:
        return lambda struct: {
            name: parts[name](value) if name in parts and value is not None else value
            for name, value in struct.items()
        }
    return one_spelling if kind.text() == "decimal" else None


def compile_key(exprs: Sequence[Expr], inputs: Inputs, **options: Any) -> Callable[..., Any]:
    """Like `compile_row`, but equal rows have equal bytes in any serde."""
    return compile_row([key_of(expr) for expr in exprs], inputs, **options)


@dataclass(frozen=True, slots=True)
class SortKey:
    """A term of ORDER BY. In DuckDB, NULL is last in either direction unless the query says otherwise."""

    expr: Expr
    descending: bool = False
    nulls_first: bool = False

    def text(self) -> str:
        return self.expr.text() + " desc" * self.descending + " nulls first" * self.nulls_first


def order_of(keys: Sequence[SortKey]) -> Expr:
    """Bytes that sort as the rows do. No row's bytes are a prefix of another's."""
    for key in keys:
        if not key.expr.type.is_ordered:
            raise UnsupportedSqlError(
                f"views cannot sort values of type {key.expr.type.text()}",
                hint="sort by their parts",
            )
    ways = [(key.descending, _NULL_FIRST if key.nulls_first else _NULL_LAST) for key in keys]

    def encode(*values: Any) -> bytes:
        encoded = b""
        for value, (is_descending, null) in zip(values, ways, strict=True):
            if value is None:
                encoded += null
            else:
                encoded += descending(encode_value(value)) if is_descending else encode_value(value)
        return encoded

    function = Function(f"order {ways}", encode, nulls="never", takes_nulls=True)
    return function.of([key.expr for key in keys], BLOB)


def compile_order(
    keys: Sequence[SortKey], inputs: Inputs, *, as_pair: bool = False
) -> Callable[..., bytes]:
    """A function that gives the bytes by which a row sorts."""
    return compile_value(order_of(keys), inputs, as_pair=as_pair)
