"""The rows of a CSV, JSON Lines or Parquet file, each as JSON for the source's value type."""

from __future__ import annotations

import dataclasses
import gzip
import io
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from decimal import Decimal
from functools import partial
from typing import Any, BinaryIO, Final, Literal, NamedTuple

import msgspec
import msgspec.inspect

from flowlog.base.extras import require
from flowlog.base.text_files import lines_in
from flowlog.streams.connectors.protocols import ConnectorError
from flowlog.streams.serdes.numbers import encode_json
from flowlog.streams.serdes.typed_json import field_types

from .columns import Column, column_of
from .csv_columns import OMIT, CsvColumn, row_encoder, untyped_columns
from .csv_table import CsvOptions, CsvTable, places_of

Format = Literal["csv", "jsonl", "parquet"]

SUFFIXES: Final[dict[str, Format]] = {
    ".csv": "csv",
    ".tsv": "csv",
    ".jsonl": "jsonl",
    ".ndjson": "jsonl",
    ".json": "jsonl",
    ".parquet": "parquet",
}
GZIP_MAGIC: Final = b"\x1f\x8b"
_BLOCK_BYTES: Final = 2**16
_PARQUET_BATCH_ROWS: Final = 1024

FileRow = tuple[int, bytes, Callable[[], bytes] | None]
"""Its line or number; its bytes; and what gives its JSON or raises ValueError, unless they are JSON."""


def format_of(path: str) -> Format | None:
    """The format that a file's name gives."""
    return SUFFIXES.get(os.path.splitext(path.lower().removesuffix(".gz"))[1])


class _Field(NamedTuple):
    column: Column
    header: str
    has_default: bool
    is_typed: bool


class RowReader:
    """Reads files for one value type."""

    def __init__(
        self, value_type: Any, headers: Mapping[str, str | None], options: CsvOptions
    ) -> None:
        """`headers`: the columns of the fields that have another name; None for no column."""
        self._options = options
        defaults = _fields_with_defaults(value_type)
        self._fields = [
            _Field(
                column_of(name, str | None if declared is Any else declared),
                header,
                name in defaults,
                declared is not Any,
            )
            for name, declared in field_types(value_type).items()
            if (header := headers.get(name, name)) is not None
        ]

    def rows(self, file: BinaryIO, path: str, form: Format) -> Iterator[FileRow]:
        """All rows from the start.

        Raises:
            EOFError: a gzip or Parquet file lacks its end.
            FlowlogError: it cannot be read as a whole.
        """
        if form == "parquet":
            return self._parquet_rows(file, path)
        if form == "csv":
            return self._csv_rows(file, path)
        encoding = self._options.encoding
        lines = lines_in(
            content_blocks(file), path, encoding=encoding, keep_invalid=encoding is None
        )
        return ((number, line, None) for number, line in lines)

    def _csv_rows(self, file: BinaryIO, path: str) -> Iterator[FileRow]:
        expected = [field.header for field in self._fields]
        table = CsvTable(partial(content_blocks, file), path, self._options, expected)
        if not table.names:
            return
        columns = [
            CsvColumn(at, field.column.name, field.column.kind, _if_empty(field))
            for at, field in self._places(table.names, path)
        ]
        encode = row_encoder(table, columns if self._fields else untyped_columns(table, {}))
        for row in table.rows():
            yield row.line, row.text.rstrip("\r\n").encode(), partial(encode, row)

    def _parquet_rows(self, file: BinaryIO, path: str) -> Iterator[FileRow]:
        arrow = require("pyarrow", extra="parquet", needed_by=f"reading {path}")
        with ExitStack() as stack:
            if os.pread(file.fileno(), 2, 0) == GZIP_MAGIC:  # Parquet is read from its end.
                packed, file = file, stack.enter_context(tempfile.TemporaryFile())
                shutil.copyfileobj(_content(packed), file)
                file.flush()
            try:
                table = _parquet_file(file, path)
                places = self._places(names := table.schema_arrow.names, path)
                columns = [(names[at], field) for at, field in places]
                batches = table.iter_batches(_PARQUET_BATCH_ROWS, use_threads=False)
                rows = (row for batch in batches for row in _python_rows(arrow, batch))
                for number, row in enumerate(rows, start=1):
                    to_json = partial(_parquet_json, row, columns) if self._fields else None
                    yield number, encode_json(row), to_json
            except (arrow.ArrowException, OSError) as error:
                if getattr(error, "errno", None):  # The disk's errors are retried.
                    raise
                raise ConnectorError(f"{path} is damaged: {error}", hint="replace it") from None

    def _places(self, names: Sequence[str], path: str) -> list[tuple[int, _Field]]:
        """Each field's column. A field with a default may lack one, unless it may have been renamed."""
        places, missing = [], []
        for field in self._fields:
            found = places_of(field.header, names)
            if len(found) > 1:
                raise ConnectorError(f"{path} has {len(found)} columns for {field.header!r}")
            places += [(at, field) for at in found]
            missing += [] if found else [field]
        used = {at for at, _ in places}
        unused = [name for at, name in enumerate(names) if name and at not in used]
        for field in missing:
            if unused or not field.has_default:
                name = field.column.name
                other = (
                    f", or columns={{{name!r}: None}} for its default" if field.has_default else ""
                )
                raise ConnectorError(
                    f"{path} has no column {field.header!r}; it has {', '.join(map(repr, names))}",
                    hint=f"if it has another name, give columns={{{name!r}: 'that name'}}{other}",
                )
        return places


def _if_empty(field: _Field) -> Any:
    if field.column.is_nullable:
        return None
    if field.has_default:
        return OMIT
    return "" if field.column.kind == "text" else None


def _fields_with_defaults(value_type: Any) -> set[str]:
    """By their names in JSON."""
    if hasattr(value_type, "model_fields"):
        fields = value_type.model_fields.items()
        return {one.serialization_alias or name for name, one in fields if not one.is_required()}
    if dataclasses.is_dataclass(value_type):  # Its fields may be pydantic models.
        absent = dataclasses.MISSING
        return {
            one.name
            for one in dataclasses.fields(value_type)
            if one.default is not absent or one.default_factory is not absent
        }
    described = getattr(msgspec.inspect.type_info(value_type), "fields", ())
    return {one.encode_name for one in described if not one.required}


class _OwnPosition(io.RawIOBase):
    """Reads an open file from its start, whatever other readers of it do."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._position = 0

    def read(self, size: int = -1, /) -> bytes:
        data = os.pread(self._file.fileno(), size if size >= 0 else _BLOCK_BYTES, self._position)
        self._position += len(data)
        return data


def _content(file: BinaryIO) -> gzip.GzipFile | _OwnPosition:
    is_packed = os.pread(file.fileno(), 2, 0) == GZIP_MAGIC
    return gzip.GzipFile(fileobj=_OwnPosition(file), mode="rb") if is_packed else _OwnPosition(file)


def content_blocks(file: BinaryIO) -> Iterator[bytes]:
    """The bytes from the start, unpacked if they are gzip."""
    return iter(partial(_content(file).read, _BLOCK_BYTES), b"")


def _parquet_file(file: BinaryIO, path: str) -> Any:
    parquet = require("pyarrow.parquet", extra="parquet", needed_by=f"reading {path}")
    size = os.fstat(file.fileno()).st_size
    if not b"PAR1".startswith(os.pread(file.fileno(), 4, 0)):
        raise ConnectorError(f"{path} is not a Parquet file", hint="remove or replace it")
    if size < 8 or os.pread(file.fileno(), 4, size - 4) != b"PAR1":
        raise EOFError
    # In nanoseconds, a time of 96 bits overflows after the year 2262 without an error.
    return parquet.ParquetFile(
        file, buffer_size=_BLOCK_BYTES, pre_buffer=False, coerce_int96_timestamp_unit="us"
    )


def _python_rows(arrow: Any, batch: Any) -> Iterator[dict[str, Any]]:
    """Python's times end at microseconds."""
    columns = []
    for column in batch.columns:
        if arrow.types.is_timestamp(column.type):
            column = column.cast(arrow.timestamp("us", column.type.tz), safe=False)
        elif column.type == arrow.duration("ns"):
            column = column.cast(arrow.duration("us"), safe=False)
        is_map = arrow.types.is_map(column.type)
        values = column.to_pylist()
        columns.append([one if one is None else dict(one) for one in values] if is_map else values)
    names = batch.schema.names
    return (dict(zip(names, values, strict=True)) for values in zip(*columns, strict=True))


def _parquet_json(row: dict[str, Any], columns: Sequence[tuple[str, _Field]]) -> bytes:
    fields = {}
    for name, field in columns:
        value, kind = row[name], field.column.kind
        if value is None and field.has_default and not field.column.is_nullable:
            continue
        if type(value) is Decimal and kind in ("int", "float"):
            value = msgspec.Raw(format(value, "f"))
        elif type(value) is bytes and kind == "text" and field.is_typed:
            value = value.decode()  # JSON would have it in base 64.
        elif kind == "json" and type(value) is str and value.startswith(("{", "[")):
            value = msgspec.json.decode(value, type=msgspec.Raw)  # as a sink writes a list or class
        fields[field.column.name] = value
    return encode_json(fields)
