"""Converts between flowlog's `DataType` and Arrow's types, for Parquet, Iceberg and data frames.

This module needs pyarrow.
"""

from __future__ import annotations

import typing
from collections.abc import Iterable
from typing import Any, Final, Literal

import pyarrow as pa

from .model import ANY_JSON, DECIMAL_PRECISION, DECIMAL_SCALE, NULL, DataField, DataType, Kind

ArrowUse = Literal["file", "iceberg", "frame", "query"]
"""A "query" is SQL or an export."""

_TYPES: Final[dict[Kind, Any]] = {
    "bool": pa.bool_(),
    "int": pa.int64(),
    "float": pa.float64(),
    "text": pa.string(),
    "bytes": pa.binary(),
    "uuid": pa.uuid(),
    "date": pa.date32(),
    "time": pa.time64("us"),
    "datetime": pa.timestamp("us", "UTC"),
    "duration": pa.duration("us"),
    "json": pa.string(),
}
_EXCEPTIONS: Final[dict[ArrowUse, dict[Kind, Any]]] = {
    "file": {},
    "query": {},
    "iceberg": {"duration": pa.int64()},  # in microseconds
    "frame": {
        **dict.fromkeys(("text", "uuid", "json"), pa.large_string()),
        "bytes": pa.large_binary(),
        # Polars rounds a quotient to the scale of its operands.
        "decimal": pa.decimal128(DECIMAL_PRECISION, DECIMAL_SCALE),
    },
}
_KINDS: Final[dict[Kind, tuple[str, ...]]] = {
    "bool": ("boolean",),
    "text": ("string", "large_string", "string_view"),
    "bytes": ("binary", "large_binary", "binary_view", "fixed_size_binary"),
    "date": ("date",),
    "time": ("time",),
    "duration": ("duration",),
    "list": ("list", "large_list", "fixed_size_list", "list_view", "large_list_view"),
}
"""The names of the tests in `pyarrow.types`."""


def arrow_type(described: DataType, use: ArrowUse = "file") -> Any:
    """The type of a column for such values. A type that Arrow lacks is JSON text."""
    if described.fields:
        return pa.struct([(field.name, arrow_type(field.type, use)) for field in described.fields])
    if described.kind in ("list", "set", "map") and _has_own_type(described, use):
        parts = [arrow_type(part, use) for part in described.items]
        if use != "frame":
            return pa.map_(*parts) if described.kind == "map" else pa.list_(*parts)
        if described.kind == "map":
            parts = [pa.struct(zip(("key", "value"), parts, strict=True))]
        return pa.large_list(*parts)
    kind = described.column_kind
    if kind in _EXCEPTIONS[use]:
        return _EXCEPTIONS[use][kind]
    if kind == "decimal":
        return _decimal_type(described, use)
    if described.is_unsigned and described.bits == 64:
        return pa.decimal128(20, 0) if use == "iceberg" else pa.uint64()
    return (
        pa.timestamp("us") if kind == "datetime" and described.has_zone is False else _TYPES[kind]
    )


def _has_own_type(collection: DataType, use: ArrowUse) -> bool:
    """Whether a list, set or map gets an Arrow type of its own, instead of JSON text.

    Steps on frames are written for sets, tuples and dicts as JSON text; Polars has no maps.
    """
    if use == "frame":
        is_bare = list in (collection.annotation, *typing.get_args(collection.annotation))
        is_bare &= collection.items[0].kind == "json"
        is_list = collection.kind == "list" and collection.cls in (list, None) and not is_bare
        return is_list or bool(collection.name)
    return use == "query" or all(part.kind != "json" for part in collection.items)


def _decimal_type(described: DataType, use: ArrowUse) -> Any:
    precision = described.precision or DECIMAL_PRECISION
    scale = described.scale
    if scale is None or not 0 <= scale <= precision <= (76 if use == "file" else DECIMAL_PRECISION):
        precision = DECIMAL_PRECISION
        scale = DECIMAL_SCALE
    return (pa.decimal128 if precision <= DECIMAL_PRECISION else pa.decimal256)(precision, scale)


def record_of_arrow(fields: Iterable[Any]) -> DataType:
    """The type of the rows of a schema, or of a struct."""
    return DataType(
        "record", fields=tuple(DataField(field.name, _of_field(field)) for field in fields)
    )


def type_of_arrow(held: Any) -> DataType:
    """The type of the values in a column."""
    types = pa.types
    if held == pa.uuid():
        return DataType("uuid")
    if isinstance(held, pa.BaseExtensionType):
        return type_of_arrow(held.storage_type)
    if types.is_dictionary(held):
        return type_of_arrow(held.value_type)
    if types.is_integer(held):
        return DataType("int", bits=held.bit_width, is_unsigned=types.is_unsigned_integer(held))
    if types.is_floating(held):
        return DataType("float", bits=None if held == pa.float64() else held.bit_width)
    if types.is_decimal(held):
        return DataType("decimal", precision=held.precision, scale=held.scale)
    if types.is_timestamp(held):
        return DataType("datetime", has_zone=held.tz is not None)
    if types.is_struct(held):
        return record_of_arrow(held)
    if types.is_map(held):
        return DataType("map", items=(_of_field(held.key_field), _of_field(held.item_field)))
    for kind, names in _KINDS.items():
        if any(getattr(types, f"is_{name}")(held) for name in names):
            return DataType(kind, items=(_of_field(held.value_field),) if kind == "list" else ())
    return NULL if types.is_null(held) else ANY_JSON


def _of_field(field: Any) -> DataType:
    return type_of_arrow(field.type).optional(field.nullable)
