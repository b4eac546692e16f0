"""Converts rows to Arrow tables, for the Parquet and Iceberg sinks.

A value is stored exactly, or its row is refused.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import pyarrow as pa

from flowlog.errors import ConfigError
from flowlog.schema.arrow import ArrowUse, arrow_type
from flowlog.schema.model import DataType
from flowlog.streams.connectors.protocols import BadRowError, ConnectorError
from flowlog.streams.frames.arrays import MISFITS, array_codec

from .columns import Column
from .target_rules import TargetRules


def schema_of(
    columns: Sequence[Column], decimals: Mapping[str, tuple[int, int]], use: ArrowUse = "file"
) -> Any:
    """An Arrow schema in which every field is nullable.

    Raises:
        ConnectorError: `decimals` names something that is not a decimal column, or the target has no
            type for a column.
    """
    names = [column.name for column in columns if column.kind == "decimal"]
    if unknown := sorted(decimals.keys() - names):
        raise ConnectorError(
            f"decimals= names {unknown[0]!r}, which is not a decimal column",
            hint=f"the decimal columns are: {', '.join(names) or 'none'}",
        )
    types = {column.name: _column_type(column, use) for column in columns}
    return pa.schema(types | {name: pa.decimal128(*digits) for name, digits in decimals.items()})


def _column_type(column: Column, use: ArrowUse) -> Any:
    held = arrow_type(column.type, use)
    try:
        array_codec(column.type, held)
    except ConfigError:
        # A pydantic model can write fields, such as a URL, that have no JSON alone.
        column.json_writer()
        return pa.string()
    return held


def table_of(
    columns: Sequence[Column],
    schema: Any,
    rows: Sequence[tuple[Any, ...]],
    rules: TargetRules,
) -> Any:
    """An Arrow table. `schema` has a field for each column, in their order.

    Raises:
        BadRowError: a value does not fit its field.
    """
    values = zip(*rows, strict=True) if rows else [()] * len(columns)
    arrays = [_array(*each, rules) for each in zip(columns, schema, values, strict=True)]
    return pa.Table.from_arrays(arrays, schema=schema)


def _array(column: Column, field: Any, values: Sequence[Any], rules: TargetRules) -> Any:
    if field.type == pa.string() and (rules.prefers_plain_columns or column.kind != "text"):
        column = column.plain()
    described = DataType("text") if column.is_json_text else column.type
    codec = array_codec(described, field.type, to_utc=rules.to_utc)
    try:
        array = codec.array(values)
    except MISFITS as error:
        advice = "; see decimals=" if column.kind == "decimal" else ""
        raise BadRowError(
            f"a value does not fit column {field.name!r}, which is {field.type}: {error}{advice}"
        ) from None
    if array.null_count and not field.nullable:
        raise BadRowError(f"column {field.name!r} needs a value")
    return array
