"""Rows as bytes: to store them, to group by them and to sort them."""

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
    """For tuples of such values, as MessagePack arrays. Any of them may be NULL."""
    row = GenericAlias(tuple, tuple(python_type(one.or_null()) for one in types))
    return Serde(
        f"sql row({', '.join(one.text() for one in types)})",
        row,
        packer(has_datetimes=False),  # They are in UTC or have no zone, which MessagePack keeps.
        unpacker(row),
        is_immutable=all(one.is_ordered for one in types),
    )


def key_of(expr: Expr) -> Expr:
    """An equal value, which has the same bytes as all that equal it."""
    spell = _speller(expr.type)
    return Function("key", spell, "{0}").of([expr], expr.type) if spell else expr


def same_group(one: Expr, other: Expr) -> Expr:
    """An equality of two values of one type, which holds if GROUP BY would put them together."""
    sides = [one, other]
    if one.type.nullable or other.type.nullable or one.type.is_floating:
        sides = [OR_NULL.of([key_of(x)], SqlType("list", item=x.type.or_null())) for x in sides]
    return infix("=", "{0} == {1}").of(sides, BOOLEAN)


def _speller(kind: SqlType) -> Callable[[Any], Any] | None:
    """Times are in UTC already, and a decimal with a scale has exactly its digits."""
    if kind.kind == "json":
        raise UnsupportedSqlError(
            "views cannot group or join by a value without a declared type",
            hint="declare the field's type in its class",
        )
    if kind.is_floating:
        return lambda value: value + 0.0 if value == value else nan
    if kind.item is not None and (item := _speller(kind.item)):
        return lambda items: [None if one is None else item(one) for one in items]
    if parts := {name: spell for name, one in kind.fields if (spell := _speller(one))}:
        return lambda struct: {
            name: parts[name](one) if name in parts and one is not None else one
            for name, one in struct.items()
        }
    return one_spelling if kind.text() == "decimal" else None


def compile_key(exprs: Sequence[Expr], inputs: Inputs, **options: Any) -> Callable[..., Any]:
    """Like `compile_row`, but equal rows have equal bytes in any serde."""
    return compile_row([key_of(one) for one in exprs], inputs, **options)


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
    ways = [(one.descending, _NULL_FIRST if one.nulls_first else _NULL_LAST) for one in keys]

    def encode(*values: Any) -> bytes:
        encoded = b""
        for value, (is_descending, null) in zip(values, ways, strict=True):
            if value is None:
                encoded += null
            else:
                encoded += descending(encode_value(value)) if is_descending else encode_value(value)
        return encoded

    function = Function(f"order {ways}", encode, nulls="never", takes_nulls=True)
    return function.of([one.expr for one in keys], BLOB)


def compile_order(
    keys: Sequence[SortKey], inputs: Inputs, *, as_pair: bool = False
) -> Callable[..., bytes]:
    """A function that gives the bytes by which a row sorts."""
    return compile_value(order_of(keys), inputs, as_pair=as_pair)
