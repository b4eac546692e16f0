"""File source: reads CSV, JSON, Parquet or text as rows, and maps columns to the value class's fields."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, BinaryIO, Final, Literal

import msgspec
import msgspec.inspect

from flowlog.base.extras import require
from flowlog.errors import ConfigError
from flowlog.io.reading.csv.column_types import CsvKinds
from flowlog.io.reading.csv.options import CsvOptions
from flowlog.io.reading.csv.rows import CsvConverter, declared_column, named_columns
from flowlog.io.reading.csv.table import CsvTable, places_of
from flowlog.io.reading.file_problems import log
from flowlog.io.reading.file_rows import RowBlock, RowErrors, content_blocks, in_stored_form
from flowlog.io.reading.json_rows import array_rows, holds_array, line_rows, members_of
from flowlog.io.reading.quoted_values import QuotedValues
from flowlog.io.reading.text_rows import text_rows
from flowlog.schema.annotations import describe
from flowlog.schema.model import DataField, DataType, refined
from flowlog.streams.connectors.protocols import ConnectorError
from flowlog.streams.serdes.typed_json import models_in, type_name

Format = Literal["csv", "jsonl", "json", "parquet", "lines"]
"""A file in the format "json" holds one array, or JSON Lines."""

SUFFIXES: Final[dict[str, Format]] = {
    ".csv": "csv",
    ".tsv": "csv",
    ".jsonl": "jsonl",
    ".ndjson": "jsonl",
    ".json": "jsonl",
    ".parquet": "parquet",
}
_UNTYPED: Final = describe(Any)
_TEXT_IN_JSON: Final = ("decimal", "bytes", "duration")
"""As text, these do not compare as their values do."""


def format_of(path: str) -> Format | None:
    """The format that a file's name gives."""
    return SUFFIXES.get(os.path.splitext(path.lower().removesuffix(".gz"))[1])


def class_hint(path: str) -> str:
    """What to do about a file of rows that is read as text."""
    return f'give value= the class that flowlog infer {shlex.quote(path)} prints, or format="lines"'


class RowReader:
    """A reader that gives the rows of files in the form that the source's value type decodes."""

    def __init__(
        self,
        value_type: Any,
        headers: Mapping[str, str | None],
        options: CsvOptions,
        *,
        follows_names: bool = False,
    ) -> None:
        """Work out the column names that each field may have.

        Args:
            headers: the columns of the fields that have another name; None for no column.
            follows_names: the format "lines" is only for files whose names give no other.

        Raises:
            ConfigError: `headers` names no field.
        """
        self._type = describe(value_type)
        self._follows_names = follows_names
        self._fields: list[tuple[DataField, list[str]]] = []
        """Each field, with the names that its column may have."""
        unknown = set(headers)
        if self._type.form != "root":
            for field in self._type.fields:
                names = [*field.read_names, field.name]
                given = [headers[name] for name in names if name in headers]
                unknown -= set(names)
                if None not in given:
                    self._fields.append(
                        (field, [header for header in given if header is not None] or names)
                    )
        if unknown:
            raise ConfigError(f"columns=: {type_name(value_type)} has no field {min(unknown)!r}")
        self._expected = tuple(names[0] for _, names in self._fields)
        is_in_order = options.header is False and self._fields
        self._options = replace(options, header=self._expected) if is_in_order else options
        self._warned: set[str] = set()

    def rows(self, file: BinaryIO, path: str, form: Format) -> Iterator[RowBlock]:
        """All rows from the start.

        Raises:
            EOFError: a gzip file, a Parquet file or a JSON array lacks its end.
            FlowlogError: the file cannot be read as a whole.
        """
        if form == "lines" and self._follows_names:
            form = format_of(path) or form
        if form == "lines":
            text = self._options.encoding, self._options.max_line_bytes
            yield from text_rows(file, path, *text, keeps_bytes=self._type.kind == "bytes")
            return
        if form in ("json", "jsonl"):
            yield from self._json_rows(file, path, form)
            return
        if self._type.kind in ("text", "bytes"):
            raise ConnectorError(f"{path} has columns", hint=class_hint(path))
        for block in (
            self._csv_rows(file, path) if form == "csv" else self._parquet_rows(file, path)
        ):
            is_array = self._type.form == "array"
            yield block._replace(to_json=partial(self._as_arrays, block)) if is_array else block

    def parquet_type(self, file: BinaryIO, path: str) -> DataType:
        """The value type, with what the file declares beyond it. Raises as `rows`."""
        require("pyarrow", extra="parquet", needed_by=f"reading {path}")
        from flowlog.io.reading.parquet_rows import parquet_type

        stored = parquet_type(file, path)
        if self._fields:
            places = self._places([column.name for column in stored.fields], path)
            fields = (replace(field, type=stored.fields[index].type) for index, field in places)
            stored = replace(stored, fields=tuple(fields))
        return refined(self._type, stored)

    def _json_rows(self, file: BinaryIO, path: str, form: Format) -> Iterator[RowBlock]:
        blocks = partial(self._json_blocks, file, path, form)
        is_lax = bool(models_in(self._type.annotation))
        quoted = QuotedValues(self._type, self._options, blocks, is_lax=is_lax)
        for number, block in enumerate(blocks()):
            for warning in () if number else quoted.unused_options(block):
                log.warning("%s: %s", path, warning)
            yield block._replace(respelled=quoted.respelled)
        for warning in quoted.warnings():
            log.warning("%s: %s", path, warning)

    def _json_blocks(self, file: BinaryIO, path: str, form: Format) -> Iterator[RowBlock]:
        """Read JSON Lines or a JSON array.

        Unless the format says so, an array holds the rows only if a row cannot be an array.
        """
        encoding = self._options.encoding
        max_bytes = self._options.max_line_bytes
        members = self._type.items if self._type.kind == "union" else [self._type]
        takes_objects = all(
            member.kind in ("record", "map") and member.form == "object" for member in members
        )
        is_named_so = takes_objects and path.lower().removesuffix(".gz").endswith(".json")
        if (form == "json" or is_named_so) and holds_array(
            file, encoding, of_objects=form != "json"
        ):
            return array_rows(file, path, encoding, max_bytes)
        return line_rows(file, path, encoding, max_bytes, keep_invalid=encoding is None)

    def _csv_rows(self, file: BinaryIO, path: str) -> Iterator[RowBlock]:
        table = CsvTable(partial(content_blocks, file), path, self._options, self._expected)
        if not table.names:
            return
        # Columns of the same name are told apart only by a class that has `price_2` too.
        numbered = set(table.names) - set(table.written_names)
        is_numbered = all(places_of(name, self._expected) for name in numbered)
        names = table.names if is_numbered else table.written_names
        columns = [declared_column(*place) for place in self._places(names, path)]
        if table.has_row_names or not self._fields:
            for warning in table.warnings():
                if warning not in self._warned:
                    self._warned.add(warning)
                    log.warning("%s: %s", path, warning)
        converter = CsvConverter(table, columns if self._fields else named_columns(table, {}))
        for number, block in enumerate(table.blocks()):
            if not number and not self._fields:
                (csv_kinds := CsvKinds(table, {})).add(block)
                typed = [
                    table.names[index]
                    for index, kind in csv_kinds.kinds().items()
                    if kind != "text"
                ]
                self._warn_of_text(path, typed)
            yield converter.rows(block)
        for warning in converter.warnings():
            log.warning("%s: %s", path, warning)

    def _parquet_rows(self, file: BinaryIO, path: str) -> Iterator[RowBlock]:
        fields = self.parquet_type(file, path).fields
        from flowlog.io.reading.parquet_rows import parquet_rows

        if self._fields:
            return parquet_rows(file, path, partial(self._places, path=path))
        self._warn_of_text(
            path, [field.name for field in fields if field.type.kind in _TEXT_IN_JSON]
        )
        return parquet_rows(
            file,
            path,
            lambda names: [(index, DataField(name, _UNTYPED)) for index, name in enumerate(names)],
        )

    def _warn_of_text(self, path: str, names: list[str]) -> None:
        if new := [name for name in names if name not in self._warned]:
            self._warned.update(new)
            log.warning(
                "%s: steps get %s as text, because a dict declares no types; to compare or add"
                " such values, give value= a class with these fields, which flowlog infer %s prints",
                path,
                ", ".join(map(repr, new)),
                shlex.quote(path),
            )

    def _as_arrays(self, block: RowBlock) -> tuple[list[bytes], RowErrors]:
        values, errors = block.to_json()
        for index, value in enumerate(values):
            if index not in errors:
                values[index] = msgspec.json.encode(in_stored_form(self._type, members_of(value)))
        return values, errors

    def _places(self, names: Sequence[str], path: str) -> list[tuple[int, DataField]]:
        """Each field's column. A field with a default may lack one, unless it may have been renamed."""
        places = []
        missing = []
        for field, headers in self._fields:
            indexes = next(filter(None, (places_of(header, names) for header in headers)), [])
            if len(indexes) > 1:
                raise ConnectorError(f"{path} has {len(indexes)} columns for {headers[0]!r}")
            places += [(index, field) for index in indexes]
            if not indexes:
                missing.append((field, headers[0]))
        used = {index for index, _ in places}
        unused = [name for index, name in enumerate(names) if name and index not in used]
        for field, header in missing:
            if unused or field.is_required:
                name = field.stored_name
                other = (
                    f", or columns={{{name!r}: None}} for its default"
                    if not field.is_required
                    else ""
                )
                if not places and self._options.header is True and format_of(path) != "parquet":
                    other += "; if the file has no header, give header=False"
                raise ConnectorError(
                    f"{path} has no column {header!r}; it has {', '.join(map(repr, names))}",
                    hint=f"if it has another name, give columns={{{name!r}: 'that name'}}{other}",
                )
        return places
