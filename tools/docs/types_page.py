"""docs/reference/types.md, from the type model and its table for each format."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import make_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated, Any, Final, Literal
from uuid import UUID

import msgspec
import pyarrow as pa

from flowlog.errors import ConfigError
from flowlog.schema.annotations import describe
from flowlog.schema.arrow import ArrowUse, arrow_type
from flowlog.schema.avro import avro_schema
from flowlog.schema.declarations import for_columns
from flowlog.schema.declared_finder import finder_for
from flowlog.schema.json_schema import json_schema
from flowlog.schema.model import DataType
from flowlog.schema.sql import (
    MYSQL_HOLDERS,
    POSTGRES_HOLDERS,
    mysql_type,
    postgres_type,
    sqlite_type,
)

from .markdown import code, table

_SCALARS: Final = (bool, int, float, Decimal, str, bytes, UUID, date, time, timedelta, datetime)
_EXAMPLES: Final[dict[str, Any]] = {
    **{code(one.__name__): one for one in _SCALARS},
    "a naive `datetime`": Annotated[datetime, msgspec.Meta(tz=False)],
    "an enum or `Literal` of text": Literal["a", "b"],
    "a class": make_dataclass("Row", [("x", int)]),
    **{code(str(one)): one for one in (list[int], set[int], dict[str, int], tuple[str, int])},
    "a union of `int` and `float`": int | float,
    "another union": int | str,
    "`Any`": Any,
}


def blocks() -> Iterator[str]:
    types = {name: describe(one) for name, one in _EXAMPLES.items()}
    yield "# Types"
    yield (
        "A field has the same type in a dataclass, a Struct, a pydantic model, a `TypedDict`, a"
        " `NamedTuple` and an attrs class. Type variables are filled in, `X | None` allows null, and"
        " an enum is its value. A value that its column would round or cut follows"
        " [`on_error`](../guide/errors.md)."
    )
    yield "## Frames, Parquet and Iceberg"
    uses: tuple[ArrowUse, ...] = "frame", "file", "iceberg"
    yield table(
        ("Python", "frames", "Parquet", "Iceberg"),
        ((name, *(_arrow(one, use) for use in uses)) for name, one in types.items()),
    )
    yield (
        "The names are Arrow's. In Parquet and Iceberg, a pydantic `Decimal` with `decimal_places` has the digits that it"
        " declares, and a list or a class within a key is JSON text."
    )
    yield "## SQL and exports"
    yield table(
        ("Python", "`flowlog sql` and `flowlog export`"),
        ((name, _queried(one)) for name, one in types.items()),
    )
    yield (
        "These are the [declared types](../guide/sql.md#declared-types), by Arrow's names. A decimal gets more digits"
        " if its values need them, and a `datetime` has no zone if its values have"
        " none. A tuple is a list. A union of classes has the fields of all."
    )
    yield "## SQL tables"
    yield table(
        ("Python", "new in PostgreSQL", "accepted in PostgreSQL", "SQLite"),
        (
            (name, code(postgres_type(one).lower()), _accepted(one), code(sqlite_type(one)))
            for name, one in types.items()
        ),
    )
    yield table(
        ("Python", "new in MySQL and MariaDB", "accepted in MySQL and MariaDB"),
        (
            (
                name,
                code(mysql_type(one).lower()),
                ", ".join(map(code, MYSQL_HOLDERS[one.column_kind])),
            )
            for name, one in types.items()
        ),
    )
    yield (
        "A domain counts as its base type."
        " In SQLite, MySQL, MariaDB and Iceberg, a `timedelta` is a count of"
        " microseconds. **SQLite sorts a `Decimal` as text**, which keeps all its digits. To sort by"
        " it, declare at most 15 digits or at most 4 decimal places, with pydantic's `max_digits` and"
        " `decimal_places` or a view's cast. The column is then `NUMERIC`. A value of more than 15 digits"
        " is [stored as text](../connectors/sql.md#columns), unless it is a whole number of 64 bits."
    )
    yield "## Topic formats"
    yield table(
        ("Python", "Avro", "JSON Schema"),
        ((name, _avro(one), _json_schema(one)) for name, one in types.items()),
    )
    yield "## Times without a zone"
    yield (
        "A time without a zone keeps its clock reading, whatever the worker's zone is. A plain"
        " `datetime` field may hold times with a zone too, so its new column is in UTC: 12:00 becomes"
        " 12:00 UTC. Avro refuses such a value. For a column without a zone, declare the field as naive:"
        " `Annotated[datetime, msgspec.Meta(tz=False)]`, or pydantic's `NaiveDatetime`. A time with a"
        " zone is stored in UTC, so write `datetime.now(UTC)` for an instant."
    )
    yield (
        "[`ts=`](../guide/time.md) takes a time without a zone for the worker's local time. So do"
        " [targets that `02b56778` has written](../upgrading-earlier.md#types-and-files)."
    )


def _arrow(described: DataType, use: ArrowUse) -> str:
    held = arrow_type(described, use)
    if described.column_kind == "json" and not pa.types.is_nested(held):
        return "JSON text"
    name = str(held)
    return code("uuid" if "uuid" in name else re.sub(r"large_|item: ", "", name))


def _queried(described: DataType) -> str:
    found = finder_for(for_columns(described)).data_type()
    return "inferred" if found.kind == "null" else _arrow(found, "query")


def _accepted(described: DataType) -> str:
    arrays = ["an array"] if described.kind in ("list", "set") else []
    return ", ".join([*map(code, POSTGRES_HOLDERS[described.column_kind]), *arrays])


def _avro(described: DataType) -> str:
    try:
        schema = avro_schema(described, "Row")
    except ConfigError:
        return "refused"
    if isinstance(schema, list):
        return "a union"
    return code(schema if isinstance(schema, str) else schema.get("logicalType", schema["type"]))


def _json_schema(described: DataType) -> str:
    schema = json_schema(described)
    words = [schema[key] for key in ("type", "format", "contentEncoding") if key in schema]
    return ", ".join(map(code, words or schema.keys() & {"enum", "anyOf"})) or "anything"
