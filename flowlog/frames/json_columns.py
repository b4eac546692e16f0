"""SQL and dataframes: reads JSON objects as Arrow columns of given types, with flowlog's C extension."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from flowlog.records.shapes import Column, Kind
from flowlog.schema.model import DataType
from flowlog.schema.value_reading import fills_in, read_scalar

from .json_values import json_number
from .layout import ValueColumn
from .stored_arrays import (
    NOTHING,
    ArrayReader,
    list_reader,
    map_reader,
    record_reader,
    scalar_reader,
)

_KINDS: Final = {"bool": Kind.BOOL, "int": Kind.INT, "float": Kind.FLOAT}
"""JSON has all other scalars as text."""
_FLOATS: Final = scalar_reader(Kind.FLOAT)
_INFERRED_FLOAT: Final = DataType("float", is_inferred=True)


def json_reader(columns: Sequence[ValueColumn], known: Collection[str] | None) -> ArrayReader:
    """A reader for these columns of JSON objects.

    If `known` is given, the objects must have no other fields.
    """
    skipped = scalar_reader(Kind.ANY, is_kept=False)
    fields = {key: skipped.shaped(name=key) for key in known or ()}
    for column in columns:
        fields[column.key] = _nullable(column.type).shaped(
            name=column.key, is_required=column.has_default
        )
    return record_reader(list(fields.values())).shaped(is_closed=known is not None)


def _nullable(described: DataType) -> ArrayReader:
    return _reader(described).shaped(is_optional=True)


def _reader(described: DataType) -> ArrayReader:
    match described.kind:
        case "null" | "json":
            return NOTHING
        case "list":
            return list_reader(_nullable(described.items[0]))
        case "map":
            return map_reader(scalar_reader(Kind.TEXT), _nullable(described.items[1]))
        case "record":
            fields = [
                _nullable(field.type).shaped(
                    name=field.name, is_required=fills_in(described, field)
                )
                for field in described.fields
            ]
            return record_reader(fields).shaped(is_closed=True)
        case "float" if described.is_inferred:
            return _FLOATS._replace(to_array=_exact_doubles)
    return scalar_reader(_KINDS.get(described.kind, Kind.TEXT))


def _exact_doubles(column: Column) -> Any:
    """Raises one of `MISFITS` if a double has changed one of the numbers."""
    if column.data:
        texts = pc.ascii_split_whitespace(pa.array([column.data[:-1]], pa.string())).flatten()
        printed = texts.cast(pa.float64()).cast(pa.string())
        for number in texts.filter(pc.not_equal(texts, printed)).to_pylist():
            read_scalar(_INFERRED_FLOAT, json_number(number))
    return _FLOATS.to_array(column)
