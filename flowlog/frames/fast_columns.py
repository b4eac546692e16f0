"""SQL and dataframes: the fast path from JSON, Avro or Protobuf values to Arrow columns.

It declines a batch that it might not read exactly as the slow path does, which decodes each value
in Python (`Formats` and `Layout`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from flowlog.records.shapes import Column, Encoding, read_columns
from flowlog.registry.schemas import HEAD_BYTES, is_framed
from flowlog.schema.value_reading import MISFITS

from .formats import READS_JSON, READS_SCHEMAS, Formats
from .json_columns import json_reader
from .layout import ValueColumn
from .stored_arrays import ArrayReader
from .value_arrays import fitted_array

_SCHEMAS_MAX: Final = 32
"""In one batch. Each takes a pass over it."""


def fast_columns(
    values: Any,
    form: str,
    formats: Formats,
    columns: Sequence[ValueColumn],
    known: Collection[str] | None,
) -> dict[str, Any] | None:
    """An array for each column; None unless every value is null or a record that fits them.

    Args:
        values: a `large_binary` array.
        form: their `Format`.
        formats: it has their schemas.
        columns: what to read.
        known: if given, the values must have no other fields than these.
    """
    try:
        if not is_framed(_first(values)):
            is_json = form in READS_JSON
            return (
                _read(values, "json", json_reader(columns, known), 0, columns) if is_json else None
            )
        if form not in READS_SCHEMAS:
            return None
        groups = list(_by_schema(values, formats, columns, known))
        if len(groups) == 1:
            return groups[0][1]
        order = pc.sort_indices(pa.concat_arrays([rows for rows, _ in groups]))
        return {
            name: pa.concat_arrays([arrays[name] for _, arrays in groups]).take(order)
            for name in groups[0][1]
        }
    except (*MISFITS, pa.ArrowException, RecursionError):
        return None


def _first(values: Any) -> bytes:
    return next((value.as_py() for value in values if value.is_valid), b"")


def _by_schema(
    values: Any, formats: Formats, columns: Sequence[ValueColumn], known: Collection[str] | None
) -> Iterator[tuple[Any, dict[str, Any]]]:
    """For each schema, the numbers of its rows and their arrays. The nulls go with the first."""
    rows = pc.indices_nonzero(pa.nulls(len(values)).is_null())
    for _ in range(_SCHEMAS_MAX):
        encoding, reader, start = _reader_of(first := _first(values), formats, columns, known)
        if known is not None and not {part.name for part in reader.shape.parts} <= set(known):
            raise ValueError("the schema has another field")
        is_own = pc.or_kleene(pc.starts_with(values, first[:start]), values.is_null())
        if not is_own.false_count:
            yield rows, _read(values, encoding, reader, start, columns)
            return
        yield rows.filter(is_own), _read(values.filter(is_own), encoding, reader, start, columns)
        rows, values = (array.filter(pc.invert(is_own)) for array in (rows, values))
    raise ValueError("the batch has too many schemas")


def _reader_of(
    value: bytes, formats: Formats, columns: Sequence[ValueColumn], known: Collection[str] | None
) -> tuple[Encoding, ArrayReader, int]:
    """A value's encoding, the reader for its schema, and the number of bytes that name that."""
    name, schema = formats.schema_of(value)
    keys = {column.key for column in columns}
    if name == "avro":
        from .avro_columns import avro_reader

        return "avro", avro_reader(schema, keys), HEAD_BYTES
    if name == "protobuf":
        from flowlog.registry.types.protobuf import read_indexes

        from .protobuf_columns import protobuf_reader

        indexes, start = read_indexes(value, HEAD_BYTES)
        return "protobuf", protobuf_reader(schema.message_at(indexes), keys), start
    return "json", json_reader(columns, known), HEAD_BYTES


def _read(
    values: Any, encoding: Encoding, reader: ArrayReader, start: int, columns: Sequence[ValueColumn]
) -> dict[str, Any]:
    buffers = (pa.concat_arrays([values]) if values.offset else values).buffers()
    validity, offsets, data = (buffer or b"" for buffer in buffers)
    shape = reader.shape._replace(is_kept=True)
    found = read_columns(encoding, shape, Column(len(values), validity, offsets, data), start)
    if found is None:
        raise ValueError("a value is invalid or unusual")
    records = reader.to_array(found)
    stored = dict(zip(records.type.names, records.flatten(), strict=True))
    if any(column.has_default and column.key not in stored for column in columns):
        raise ValueError("the schema lacks a field that has a default")
    return {
        column.field.name: fitted_array(column.type, stored.get(column.key, pa.nulls(len(values))))
        for column in columns
    }
