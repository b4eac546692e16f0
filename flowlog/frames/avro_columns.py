"""SQL and dataframes: reads Avro records as Arrow columns, with flowlog's C extension.

Enums and logical types are converted even if no column needs them, because they may be invalid.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from typing import Any, Final

import pyarrow as pa
from fastavro.read import LOGICAL_READERS

from flowlog.records.shapes import Column, Kind, Shape
from flowlog.registry.types.avro import Parsed
from flowlog.schema.avro import LOGICAL_TYPES
from flowlog.schema.model import EXPANDED_MAX

from .stored_arrays import (
    NOTHING,
    SECONDS,
    ArrayReader,
    checked,
    list_reader,
    map_reader,
    record_reader,
    scalar_reader,
)
from .value_arrays import column_type, text_array

_KINDS: Final = {
    "boolean": Kind.BOOL,
    "int": Kind.INT,
    "long": Kind.INT,
    "double": Kind.FLOAT,
    "string": Kind.TEXT,
    "bytes": Kind.BYTES,
    "fixed": Kind.BYTES,
}
_DAY_S: Final = 86_400


def avro_reader(schema: Parsed, names: Collection[str]) -> ArrayReader:
    """A reader for the fields with these names. Raises ValueError unless the schema is a record."""
    own = schema.definition(schema.schema)
    if isinstance(own, list) or "fields" not in own:
        raise ValueError("the schema is no record")
    return record_reader(_Readers(schema).fields(own, names))


class _Readers:
    """A builder of readers for one Avro schema.

    The reader for each part of the schema turns its values into an Arrow array.
    """

    def __init__(self, schema: Parsed) -> None:
        self._definition = schema.definition
        self._enclosing: list[str] = []
        self._record_count = 0

    def fields(self, record: Any, names: Collection[str] | None) -> list[ArrayReader]:
        """A reader for each field of a record. The fields with these names are needed, or all."""
        self._record_count += 1
        self._enclosing.append(record["name"])
        fields = [
            self._reader(field["type"], names is None or field["name"] in names).shaped(
                name=field["name"]
            )
            for field in record["fields"]
        ]
        self._enclosing.pop()
        return fields

    def _reader(self, schema: Any, is_needed: bool) -> ArrayReader:
        if isinstance(own := self._definition(schema), list):
            return self._union(own, is_needed)
        if own.get("name") in self._enclosing or own.get("size") == 0:
            return NOTHING
        size = own["size"] if own["type"] == "fixed" else 0
        if f"{own['type']}-{own.get('logicalType')}" in LOGICAL_READERS:
            return _logical(own).shaped(number=size)
        match own["type"]:
            case "null":
                return NOTHING.shaped(is_optional=True, is_kept=is_needed)
            case "float":
                return scalar_reader(Kind.WORD, is_needed).viewed(pa.float32(), pa.float64())
            case "enum":
                return scalar_reader(Kind.INT).then(pa.array(own["symbols"], pa.string()).take)
            case "array":
                return list_reader(self._reader(own["items"], is_needed))
            case "map":
                keys = scalar_reader(Kind.TEXT, is_needed)
                return map_reader(keys, self._reader(own["values"], is_needed))
            case "record" | "error" if self._record_count < EXPANDED_MAX:
                return record_reader(self.fields(own, None if is_needed else ()), is_needed)
            case kind if kind in _KINDS:
                return scalar_reader(_KINDS[kind], is_needed).shaped(number=size)
        return NOTHING

    def _union(self, branches: list[Any], is_needed: bool) -> ArrayReader:
        """The reader for a union. If it is needed, it may have only one type besides null."""
        is_mixed = is_needed and len(branches) - branches.count("null") > 1
        readers = [
            NOTHING if is_mixed and branch != "null" else self._reader(branch, is_needed)
            for branch in branches
        ]

        def to_array(column: Column) -> Any:
            pairs = zip(readers, column.parts, strict=True)
            arrays = [reader.to_array(part) for reader, part in pairs if part]
            return min(arrays, key=lambda array: array.null_count)

        shape = Shape.around(Kind.UNION, [reader.shape for reader in readers])
        return ArrayReader(shape, to_array) if readers else NOTHING


def _logical(schema: Any) -> ArrayReader:
    if (described := LOGICAL_TYPES.get(name := schema["logicalType"])) is None:
        return NOTHING
    if name == "decimal":
        return scalar_reader(Kind.DECIMAL).then(partial(_decimals, schema))
    if name == "uuid":
        texts = scalar_reader(Kind.TEXT).then(partial(text_array, described))
        return texts if schema["type"] == "string" else NOTHING
    return scalar_reader(Kind.INT).then(_dates if name == "date" else partial(_times, name))


def _decimals(schema: Any, stored: Any) -> Any:
    decimals = stored.view(pa.decimal128(schema.get("precision"), schema.get("scale", 0)))
    decimals.validate(full=True)  # fastavro rounds a number with more digits than its precision.
    return decimals


def _dates(days: Any) -> Any:
    checked(days, SECONDS.start // _DAY_S, SECONDS.stop // _DAY_S)
    return days.cast(pa.int32()).view(pa.date32())


def _times(name: str, numbers: Any) -> Any:
    described = LOGICAL_TYPES[name]
    unit, per_second = ("ms", 10**3) if name.endswith("millis") else ("us", 10**6)
    seconds = range(_DAY_S) if described.kind == "time" else SECONDS
    checked(numbers, seconds.start * per_second, seconds.stop * per_second)
    return numbers.view(pa.duration(unit)).cast(pa.duration("us")).view(column_type(described))
