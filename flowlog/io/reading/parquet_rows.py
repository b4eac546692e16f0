"""Source connectors: the rows of a Parquet file as JSON. This module needs pyarrow."""

from __future__ import annotations

import logging
import os
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from decimal import Decimal
from functools import partial
from math import isfinite
from typing import Any, BinaryIO, Final

import msgspec
import pyarrow as pa
import pyarrow.parquet

from flowlog.base.logs import RARELY
from flowlog.schema.arrow import record_of_arrow
from flowlog.schema.model import ANY_JSON, DataField, DataType
from flowlog.streams.connectors.protocols import ConnectorError
from flowlog.streams.serdes.numbers import encode_json

from .file_problems import DamagedFileError
from .file_rows import (
    GZIP_MAGIC,
    PARQUET_MAGIC,
    READ_BYTES,
    FindColumns,
    RowBlock,
    RowErrors,
    content_blocks,
    in_stored_form,
)
from .json_rows import is_json

log: Final = logging.getLogger("flowlog.io")

_BATCH_ROWS: Final = 1024


Fit = Callable[[Any], Any]
"""From a value that Arrow gives, which is not None, to what msgspec writes as the wanted JSON."""


def parquet_type(file: BinaryIO, path: str) -> DataType:
    """The type of the file's rows. Raises as `parquet_rows`."""
    with _opened(file, path) as table:
        return record_of_arrow(table.schema_arrow)


def present_type(file: BinaryIO, path: str) -> DataType:
    """Like `parquet_type`, but a column is optional only if it has a null. It reads all rows."""
    with _opened(file, path) as table:
        stored = record_of_arrow(table.schema_arrow)
        with_nulls = set[int]()
        for batch in table.iter_batches(use_threads=False):
            with_nulls.update(
                place for place, column in enumerate(batch.columns) if column.null_count
            )
    fields = (
        replace(field, type=field.type.optional(place in with_nulls))
        for place, field in enumerate(stored.fields)
    )
    return replace(stored, fields=tuple(fields))


def parquet_rows(file: BinaryIO, path: str, find_columns: FindColumns | None) -> Iterator[RowBlock]:
    """Without `find_columns`, a row has all columns, and its decimals are JSON numbers.

    Raises:
        EOFError: the file lacks its end.
        ConnectorError: it is damaged.
    """
    with _opened(file, path) as table:
        names = table.schema_arrow.names
        stored = record_of_arrow(table.schema_arrow).fields
        fields = find_columns(names) if find_columns else list(enumerate(stored))
        for name, count in Counter(field.stored_name for _, field in fields).items():
            if count > 1:
                raise ConnectorError(f"{path} has {count} columns named {name!r}")
        columns = [(place, field, _fit(stored[place].type, field.type)) for place, field in fields]
        first = 1
        for batch in table.iter_batches(_BATCH_ROWS, use_threads=False):
            rows = _PythonBatch(batch)
            yield RowBlock(
                range(first, first + len(batch)), rows.raws, partial(rows.to_json, columns)
            )
            first += len(batch)


@contextmanager
def _opened(file: BinaryIO, path: str) -> Iterator[Any]:
    with ExitStack() as stack:
        if os.pread(file.fileno(), 2, 0) == GZIP_MAGIC:  # Parquet is read from its end.
            packed = file
            file = stack.enter_context(tempfile.TemporaryFile())
            file.writelines(content_blocks(packed))
            file.flush()
        size = os.fstat(file.fileno()).st_size
        if not PARQUET_MAGIC.startswith(os.pread(file.fileno(), 4, 0)):
            raise DamagedFileError(f"{path} is not a Parquet file", hint="remove or replace it")
        if size < 8 or os.pread(file.fileno(), 4, size - 4) != PARQUET_MAGIC:
            raise EOFError("the Parquet file lacks its end")
        try:
            # In nanoseconds, a time of 96 bits overflows after the year 2262 without an error.
            yield pyarrow.parquet.ParquetFile(
                file,
                buffer_size=READ_BYTES,
                pre_buffer=False,
                page_checksum_verification=True,
                coerce_int96_timestamp_unit="us",
            )
        except (pa.ArrowException, OSError) as error:
            if getattr(error, "errno", None):  # The disk's errors are retried.
                raise
            raise DamagedFileError(f"{path} is damaged: {error}", hint="replace it") from None


class _PythonBatch:
    """A batch as Python's values. A value that Python lacks, such as the year 10000, spoils one row."""

    def __init__(self, batch: Any) -> None:
        self._names = batch.schema.names
        self._count = len(batch)
        self._errors: list[RowErrors] = [{} for _ in self._names]
        self._columns = list(map(self._values, self._names, batch.columns, self._errors))

    def _values(self, name: str, column: Any, errors: RowErrors) -> list[Any]:
        if (arrow_type := _in_microseconds(column.type)) != column.type:
            try:
                column = column.cast(arrow_type)
            except pa.ArrowInvalid:
                log.warning(
                    "the nanoseconds of the Parquet column %r are cut off", name, extra=RARELY
                )
                column = column.cast(arrow_type, safe=False)
        try:
            values: list[Any] = column.to_pylist()
        except ValueError, OverflowError, KeyError:
            values = _each(lambda scalar: scalar.as_py(), column, errors)
        return _each(dict, values, errors) if pa.types.is_map(arrow_type) else values

    def raws(self) -> list[bytes]:
        return [
            _raw(dict(zip(self._names, row, strict=True)))
            for row in zip(*self._columns, strict=True)
        ]

    def to_json(
        self, columns: Sequence[tuple[int, DataField, Fit | None]]
    ) -> tuple[list[bytes], RowErrors]:
        errors: RowErrors = {}
        rows: list[dict[str, Any]] = [{} for _ in range(self._count)]
        for place, field, fit in columns:
            own = dict(self._errors[place])
            name = field.stored_name
            values = self._columns[place] if fit is None else _each(fit, self._columns[place], own)
            keeps_null = field.is_required or field.type.is_optional
            for row, value in zip(rows, values, strict=True):
                if keeps_null or value is not None:
                    row[name] = value
            for index, error in own.items():
                errors.setdefault(index, ValueError(f"column {self._names[place]!r}: {error}"))
        return _each(msgspec.json.encode, rows, errors), errors


def _raw(row: dict[str, Any]) -> bytes:
    try:
        return encode_json(row)
    except TypeError:  # as for a map whose keys are booleans
        return ascii(row).encode()


def _each(convert: Fit, values: Any, errors: RowErrors) -> list[Any]:
    converted = []
    for place, value in enumerate(values):
        try:
            converted.append(None if value is None else convert(value))
        except (TypeError, ValueError, OverflowError, KeyError) as error:
            converted.append(None)
            errors.setdefault(place, error)
    return converted


def _in_microseconds(arrow_type: Any) -> Any:
    """The type with microseconds in place of nanoseconds. Python's times have no nanoseconds."""
    types = pa.types
    if getattr(arrow_type, "unit", None) == "ns":
        if types.is_timestamp(arrow_type):
            return pa.timestamp("us", arrow_type.tz)
        return pa.time64("us") if types.is_time(arrow_type) else pa.duration("us")
    if "[ns" not in str(arrow_type):
        return arrow_type
    if types.is_struct(arrow_type):
        return pa.struct([field.with_type(_in_microseconds(field.type)) for field in arrow_type])
    if types.is_map(arrow_type):
        return pa.map_(
            _in_microseconds(arrow_type.key_type), _in_microseconds(arrow_type.item_type)
        )
    return (
        pa.large_list(_in_microseconds(arrow_type.value_type))
        if types.is_nested(arrow_type)
        else arrow_type
    )


def _fit(stored: DataType, wanted: DataType) -> Fit | None:
    """The conversion of stored values; None if they need none.

    `wanted` is the field's type, or `stored` itself.
    """
    if wanted.form == "root" and [field.name for field in stored.fields] != ["root"]:
        return _fit(stored, wanted.fields[0].type)
    match stored.kind, wanted.column_kind:
        case ("decimal" | "float", "int"):
            return _whole_number
        case "decimal", kind if kind == "float" or wanted is stored:
            return lambda value: msgspec.Raw(format(value, "f"))
        case "float", _:
            return lambda value: value if isfinite(value) else msgspec.Raw(encode_json(value))
        case "bytes", "text":  # JSON would have it in base 64.
            return bytes.decode
        case "bytes", "bytes" if wanted.spelling in ("utf8", "hex"):
            return bytes.hex if wanted.spelling == "hex" else bytes.decode
        case "text", "json" if wanted.annotation is not Any and wanted is not ANY_JSON:
            return _json_text
        case "list", _:
            item = _fit(stored.items[0], _part(wanted, 0, "list", "set"))
            return item and (lambda items: [_fitted(item, element) for element in items])
        case "map", _:
            return partial(
                _map, _fit(stored.items[1], _part(wanted, 1, "map")), wanted.kind == "map"
            )
        case "record", _:
            return _record_fit(stored, wanted)
    return None


def _part(wanted: DataType, place: int, *kinds: str) -> DataType:
    return wanted.items[place] if wanted.kind in kinds else ANY_JSON


def _fitted(fit: Fit | None, value: Any) -> Any:
    return value if value is None or fit is None else fit(value)


def _map(fit: Fit | None, as_object: bool, entries: Any) -> Any:
    is_dict = isinstance(entries, dict)
    pairs = [(key, _fitted(fit, value)) for key, value in (entries.items() if is_dict else entries)]
    return dict(pairs) if is_dict or as_object else pairs


def _record_fit(stored: DataType, wanted: DataType) -> Fit:
    """The conversion of a struct.

    A struct may have a field's name in Python, as a sink writes it, or its alias.
    """
    known = {field.name: field for field in wanted.fields} | {
        field.stored_name: field for field in wanted.fields
    }
    fields = {
        field.name: known.get(field.name, DataField(field.name, ANY_JSON))
        for field in stored.fields
    }
    fits = {field.name: _fit(field.type, fields[field.name].type) for field in stored.fields}

    def fit(struct: dict[str, Any]) -> Any:
        members = {
            field.stored_name: _fitted(fits[name], struct[name])
            for name, field in fields.items()
            if struct[name] is not None or field.is_required or field.type.is_optional
        }
        return in_stored_form(wanted, members)

    return fit


def _whole_number(value: Decimal | float) -> int:
    if not isfinite(value) or value != int(value):
        raise ValueError(f"{value} is not a whole number")
    return int(value)


def _json_text(text: str) -> Any:
    """A list or a class, as a sink writes one that Parquet has no type for."""
    return msgspec.Raw(text) if text.startswith(("{", "[")) and is_json(text.encode()) else text
