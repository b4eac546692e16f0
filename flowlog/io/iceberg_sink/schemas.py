"""The schema of a new table, and whether that of an existing one takes a sink's columns."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import pyarrow as pa
from pyiceberg import types
from pyiceberg.schema import Schema

from flowlog.io.arrow import schema_of
from flowlog.io.arrow_options import Decimals
from flowlog.io.columns import Column, Kind
from flowlog.streams.connectors.protocols import ConnectorError

_TYPES: Final[Mapping[Kind, Any]] = {
    "int": types.LongType,
    "float": types.DoubleType,
    "text": types.StringType,
    "json": types.StringType,
    "bool": types.BooleanType,
    "bytes": types.BinaryType,
    "decimal": types.DecimalType,
    "date": types.DateType,
    "time": types.TimeType,
    "datetime": types.TimestamptzType,
    "uuid": types.UUIDType,
}


def new_schema(columns: Sequence[Column], decimals: Decimals, key_count: int) -> Any:
    """The first `key_count` columns identify a row. The others are optional."""
    fields = []
    for at, (column, held) in enumerate(zip(columns, schema_of(columns, decimals), strict=True)):
        digits = (held.type.precision, held.type.scale) if column.kind == "decimal" else ()
        field_type = _TYPES[column.kind](*digits)
        fields.append(types.NestedField(at + 1, column.name, field_type, required=at < key_count))
    return Schema(*fields, identifier_field_ids=list(range(1, key_count + 1)))


def arrow_schema(name: str, stored: Any, columns: Sequence[Column], key_count: int) -> Any:
    """The Arrow schema in which the table `name`, whose schema is `stored`, takes the columns.

    Raises:
        ConnectorError: it does not take them.
    """
    fields, problems = [], []
    rest = {field.name: field for field in stored.fields}
    for at, (column, field) in enumerate(zip(columns, schema_of(columns, {}), strict=True)):
        found = rest.pop(column.name, None)
        if found is None:
            problems.append(f"it has no column {column.name!r} ({column.kind})")
        elif (held := _arrow_type(column.kind, field.type, found.field_type)) is None:
            problems.append(f"{column.name!r} is {found.field_type} there, but {column.kind} here")
        else:
            fields.append(pa.field(column.name, held, not found.required and at >= key_count))
    problems += [f"it requires the column {one.name!r}" for one in rest.values() if one.required]
    if problems:
        lacks_one = len(stored.fields) - len(rest) < len(columns)
        rename = "if a field was renamed, rename its column too; otherwise " if lacks_one else ""
        raise ConnectorError(
            f"table {name} does not fit the rows: {'; '.join(problems)}",
            hint=f"{rename}change the table's schema, or write to another table",
        )
    return pa.schema(fields)


def _arrow_type(kind: Kind, usual: Any, stored: Any) -> Any:
    if kind == "int" and isinstance(stored, types.IntegerType):
        return pa.int32()
    if not isinstance(stored, _TYPES[kind]):
        return None
    return pa.decimal128(stored.precision, stored.scale) if kind == "decimal" else usual
