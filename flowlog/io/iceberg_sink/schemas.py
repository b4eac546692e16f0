"""Iceberg sink: the schema of a new table, and whether that of an existing one takes a sink's columns."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import count
from typing import Any, Final

import pyarrow as pa
from pyiceberg import types
from pyiceberg.schema import Schema

from flowlog.io.writing.arrow import schema_of
from flowlog.io.writing.arrow_options import Decimals
from flowlog.io.writing.columns import Column
from flowlog.streams.connectors.protocols import ConnectorError

_TYPES: Final = {
    pa.int32(): types.IntegerType(),
    pa.int64(): types.LongType(),
    pa.float64(): types.DoubleType(),
    pa.string(): types.StringType(),
    pa.bool_(): types.BooleanType(),
    pa.binary(): types.BinaryType(),
    pa.date32(): types.DateType(),
    pa.time64("us"): types.TimeType(),
    pa.timestamp("us"): types.TimestampType(),
    pa.timestamp("us", "UTC"): types.TimestamptzType(),
    pa.uuid(): types.UUIDType(),
}
_ALTERNATIVES: Final = {
    pa.int64(): pa.int32(),
    pa.timestamp("us"): pa.timestamp("us", "UTC"),
    pa.timestamp("us", "UTC"): pa.timestamp("us"),
}


def new_schema(columns: Sequence[Column], decimals: Decimals, key_count: int) -> Any:
    """The first `key_count` columns identify a row. The others are optional."""
    ids = count(len(columns) + 1)
    fields = [
        types.NestedField(
            index + 1, field.name, _iceberg_type(field.type, ids), required=index < key_count
        )
        for index, field in enumerate(schema_of(columns, decimals, "iceberg"))
    ]
    return Schema(*fields, identifier_field_ids=list(range(1, key_count + 1)))


def _iceberg_type(arrow_type: Any, ids: Iterator[int]) -> Any:
    """Iceberg's name for an Arrow type. Nested fields take their numbers from `ids`."""
    if pa.types.is_struct(arrow_type):
        fields = (
            types.NestedField(next(ids), field.name, _iceberg_type(field.type, ids))
            for field in arrow_type
        )
        return types.StructType(*fields)
    if pa.types.is_map(arrow_type):
        key = _iceberg_type(arrow_type.key_type, ids)
        item = _iceberg_type(arrow_type.item_type, ids)
        return types.MapType(next(ids), key, next(ids), item, value_required=False)
    if pa.types.is_list(arrow_type):
        return types.ListType(
            next(ids), _iceberg_type(arrow_type.value_type, ids), element_required=False
        )
    if pa.types.is_decimal(arrow_type):
        return types.DecimalType(arrow_type.precision, arrow_type.scale)
    return _TYPES[arrow_type]


def arrow_schema(name: str, stored: Any, columns: Sequence[Column], key_count: int) -> Any:
    """The Arrow schema in which the table `name`, whose schema is `stored`, takes the columns.

    Raises:
        ConnectorError: it does not take them.
    """
    fields = []
    problems = []
    rest = {field.name: field for field in stored.fields}
    usual = schema_of(columns, {}, "iceberg")
    for index, (column, field) in enumerate(zip(columns, usual, strict=True)):
        stored_field = rest.pop(column.name, None)
        own_type = field.type if column.kind == "json" else column.kind
        if stored_field is None:
            problems.append(f"it has no column {column.name!r} ({own_type})")
            continue
        is_json = column.plain().kind == "json" and stored_field.field_type == types.StringType()
        try:
            arrow_type = (
                pa.string() if is_json else _stored_type(field.type, stored_field.field_type)
            )
            fields.append(
                pa.field(column.name, arrow_type, not stored_field.required and index >= key_count)
            )
        except TypeError:
            problems.append(
                f"{column.name!r} is {stored_field.field_type} there, but {own_type} here"
            )
    problems += [
        f"it requires the column {extra.name!r}" for extra in rest.values() if extra.required
    ]
    if problems:
        lacks_one = len(stored.fields) - len(rest) < len(columns)
        rename = "if a field was renamed, rename its column too; otherwise " if lacks_one else ""
        raise ConnectorError(
            f"table {name} does not fit the rows: {'; '.join(problems)}",
            hint=f"{rename}change the table's schema, or write to another table",
        )
    return pa.schema(fields)


def _stored_type(usual: Any, stored: Any) -> Any:
    """The Arrow type in which a stored type takes values of the usual one. Raises TypeError."""
    match stored:
        case types.DecimalType() if pa.types.is_decimal(usual):
            return pa.decimal128(stored.precision, stored.scale)
        case types.ListType(element_required=False) if pa.types.is_list(usual):
            return pa.list_(_stored_type(usual.value_type, stored.element_type))
        case types.MapType(value_required=False) if pa.types.is_map(usual):
            key = _stored_type(usual.key_type, stored.key_type)
            return pa.map_(key, _stored_type(usual.item_type, stored.value_type))
        case types.StructType() if pa.types.is_struct(usual):
            if not any(field.required for field in stored.fields):
                parts = {field.name: field.field_type for field in stored.fields}
                return pa.struct(
                    [
                        (field.name, _stored_type(field.type, parts.get(field.name)))
                        for field in usual
                    ]
                )
    for arrow_type in usual, _ALTERNATIVES.get(usual):
        if arrow_type in _TYPES and _TYPES[arrow_type] == stored:
            return arrow_type
    raise TypeError(stored)
