"""Builds an SQL view's output rows: dicts with known column types, or objects of the user's class."""

from __future__ import annotations

import typing
from collections.abc import Callable, Sequence
from dataclasses import dataclass, is_dataclass, replace
from typing import Any

import msgspec

from flowlog.schema.annotations import describe
from flowlog.streams.serdes.numbers import json_decoder
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.typed_json import type_name
from flowlog.views.expressions import (
    DeclaredColumn,
    Expr,
    SqlType,
    UnsupportedSqlError,
    cast,
    columns_of,
    compile_row,
    python_type,
)
from flowlog.views.plan import Query


@dataclass(frozen=True, slots=True)
class RowType:
    """The type of a view's output rows, and how the values of the columns become such a row.

    into: `dict`, or a class that takes them as they are, by `names`.
    convert: makes the row from that dict, for any other class.
    """

    serde: Serde[Any]
    values: Sequence[Expr]
    names: Sequence[str]
    into: Any = dict
    convert: Callable[[Any], Any] | None = None

    @classmethod
    def of(cls, query: Query, declared: Any) -> RowType:
        """The row type for a query and the user's class, if any.

        Raises UnsupportedSqlError if the class does not fit the columns.
        """
        if declared is None:
            return cls(_dict_serde(query.names, query.columns), query.columns, query.names)
        serde = serde_for(declared)
        fields = _fields(query, declared)
        values = [_fitted(*pair) for pair in zip(query.columns, fields, strict=True)]
        if _takes_sql_values(declared):
            return cls(serde, values, [field.attribute for field in fields], declared)
        names = [field.name for field in fields]
        encode = _dict_serde(names, values).encode
        decode = serde.decode
        return cls(serde, values, names, convert=lambda row: decode(encode(row)))

    def make(self, values: Sequence[Expr], inputs: Any, **options: Any) -> Callable[..., Any]:
        """A `Make`, for `values` restated over the inputs."""
        function = compile_row(values, inputs, into=self.into, names=self.names, **options)
        if (convert := self.convert) is None:
            return function
        return lambda *given: None if (row := function(*given)) is None else convert(row)


def _dict_serde(names: Sequence[str], values: Sequence[Expr]) -> Serde[Any]:
    """The serde for rows that are dicts.

    The values have their declared types, so no row needs a check.
    """
    fields = {name: python_type(value.type) for name, value in zip(names, values, strict=True)}
    row = typing.TypedDict("row", fields)  # type: ignore[misc]  # made at run time
    # A sink's topic may still hold the rows of an earlier form of the view.
    decode = json_decoder(typing.TypedDict("typed", fields, total=False))  # type: ignore[operator]  # made at run time
    return replace(serde_for(dict[str, Any]), decode=decode, row_type=row, needs_check=False)


def _fields(query: Query, declared: Any) -> list[DeclaredColumn]:
    """For each column, the field of the class."""
    fields = {field.name.lower(): field for field in columns_of(declared) if field.attribute}
    names = [name.lower() for name in query.names]
    required = {
        field.stored_name.lower() for field in describe(declared).fields if not field.has_default
    }
    unmatched = [name for name in names if name not in fields]
    unmatched += sorted(required - set(names))
    if unmatched:
        raise UnsupportedSqlError(
            f"only one of the select list and {type_name(declared)} has {unmatched[0]}",
            hint="name each column like its field, with AS",
        )
    return [fields[name] for name in names]


def _fitted(value: Expr, field: DeclaredColumn) -> Expr:
    given = value.type
    wanted = field.type
    if given.nullable and not wanted.nullable:
        raise UnsupportedSqlError(
            f"{field.name} may be NULL, which its field does not allow",
            hint="declare the field with | None, or use coalesce()",
        )
    if given.text() == wanted.text() or given.kind == "null" or wanted.kind == "json":
        return value
    if given.kind == wanted.kind and not given.is_ordered:
        return value
    if not _holds(wanted, given):
        raise UnsupportedSqlError(
            f"{field.name} is {given.text()}, and its field is {wanted.text()}", hint="cast it"
        )
    return value if wanted.is_integer else cast(value, wanted)


def _holds(wanted: SqlType, given: SqlType) -> bool:
    """Whether a field takes such values without losing a digit that they declare."""
    if given.is_integer or wanted.kind == "double":
        return given.is_number and wanted.is_number
    if given.kind == wanted.kind == "decimal":
        return wanted.scale is None or (given.scale is not None and given.scale <= wanted.scale)
    return (given.kind, wanted.kind) == ("timestamp", "timestamptz")


def _takes_sql_values(declared: Any) -> bool:
    """Whether it is a class of plain fields, and its constructor cannot fail."""
    is_struct = isinstance(declared, type) and issubclass(declared, msgspec.Struct)
    if not (is_struct or is_dataclass(declared)) or hasattr(declared, "__post_init__"):
        return False
    is_plain = all(column.type.is_ordered for column in columns_of(declared))
    has_enums = any(field.type.symbols for field in describe(declared).fields)
    return is_plain and not has_enums and not hasattr(declared, "__pydantic_validator__")
