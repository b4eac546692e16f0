"""From a sink's tuples to Arrow tables. A value is stored exactly, or its row is refused."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import date, datetime, time
from decimal import Context, Decimal, Inexact, InvalidOperation
from types import NoneType
from typing import Any, Final
from uuid import UUID

import pyarrow as pa

from flowlog.streams.connectors.protocols import BadRowError, ConnectorError

from .columns import Column, Kind

DEFAULT_DECIMAL: Final = 38, 18
"""Digits in all, and after the point. A `Decimal` annotation says neither."""

_TYPES: Final[Mapping[Kind, Any]] = {
    "int": pa.int64(),
    "float": pa.float64(),
    "text": pa.string(),
    "json": pa.string(),
    "bool": pa.bool_(),
    "bytes": pa.binary(),
    "date": pa.date32(),
    "time": pa.time64("us"),
    "datetime": pa.timestamp("us", "UTC"),
    "uuid": pa.uuid(),
}
_CLASSES: Final[Mapping[Kind, tuple[type, ...]]] = {
    "int": (int,),
    "float": (float, int),
    "text": (str,),
    "json": (str,),
    "bool": (bool,),
    "bytes": (bytes, bytearray),
    "decimal": (Decimal, int),
    "date": (date,),
    "time": (time,),
    "datetime": (datetime,),
    "uuid": (UUID,),
}
"""Arrow takes more than these, but changes it: 1.5 becomes the integer 1."""


def schema_of(columns: Sequence[Column], decimals: Mapping[str, tuple[int, int]]) -> Any:
    """An Arrow schema in which every field is nullable.

    Raises:
        ConnectorError: `decimals` names something that is not a decimal column.
    """
    names = [one.name for one in columns if one.kind == "decimal"]
    if unknown := sorted(decimals.keys() - names):
        raise ConnectorError(
            f"decimals= names {unknown[0]!r}, which is not a decimal column",
            hint=f"the decimal columns are: {', '.join(names) or 'none'}",
        )
    types = {name: pa.decimal128(*decimals.get(name, DEFAULT_DECIMAL)) for name in names}
    return pa.schema([(one.name, types.get(one.name) or _TYPES[one.kind]) for one in columns])


def table_of(columns: Sequence[Column], schema: Any, rows: Sequence[tuple[Any, ...]]) -> Any:
    """An Arrow table. `schema` has a field for each column, in their order.

    Raises:
        BadRowError: a value does not fit its field.
    """
    values = zip(*rows, strict=True) if rows else [()] * len(columns)
    arrays = [_array(*each) for each in zip(columns, schema, values, strict=True)]
    return pa.Table.from_arrays(arrays, schema=schema)


def _array(column: Column, field: Any, values: Sequence[Any]) -> Any:
    kind = column.kind
    problem = f"a value does not fit column {field.name!r}, which is {field.type}"
    for held in set(map(type, values)):
        if held is NoneType:
            if not field.nullable:
                raise BadRowError(f"column {field.name!r} needs a value")
        elif not issubclass(held, _CLASSES[kind]) or (kind, held) == ("date", datetime):
            raise BadRowError(f"{problem}: it is a {held.__name__}")
    if kind == "time" and any(one is not None and one.tzinfo for one in values):
        raise BadRowError(f"{problem}: it has a time zone")
    if kind == "uuid":
        values = [None if one is None else one.bytes for one in values]
    if kind == "decimal":
        values = _scaled(values, field.type, problem)
    try:
        return pa.array(values, field.type)
    except (ValueError, OverflowError) as error:
        raise BadRowError(f"{problem}: {error}") from None


def _scaled(values: Sequence[Any], decimal_type: Any, problem: str) -> list[Decimal | None]:
    """Arrow's own rescaling overflows for long numbers."""
    exact = Context(prec=decimal_type.precision, traps=[Inexact, InvalidOperation])
    unit = Decimal(1).scaleb(-decimal_type.scale)
    try:
        return [None if one is None else exact.quantize(one, unit) for one in values]
    except ArithmeticError:
        raise BadRowError(f"{problem}: it has too many digits; see decimals=") from None
