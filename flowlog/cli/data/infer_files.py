"""`flowlog infer` for files: finds the type of their rows, and the options that read them."""

from __future__ import annotations

import gzip
import os
import re
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial, reduce
from typing import Any, BinaryIO, Final

import click
import msgspec

from flowlog.base.extras import require
from flowlog.base.text_files import LINE_MAX_BYTES, EncodingError
from flowlog.cli.common import options
from flowlog.cli.common.progress import progress
from flowlog.errors import FlowlogError
from flowlog.frames.json_values import from_json
from flowlog.io.files_source.formats import format_of
from flowlog.io.reading.csv.column_types import CsvKinds
from flowlog.io.reading.csv.options import CsvError
from flowlog.io.reading.csv.rows import CsvConverter, named_columns
from flowlog.io.reading.csv.table import CsvTable, missing_name_hint, places_of
from flowlog.io.reading.file_pattern import FilePattern, path_text
from flowlog.io.reading.file_rows import RowBlock, content_blocks
from flowlog.io.reading.json_rows import array_rows, holds_array, line_rows
from flowlog.schema.class_finder import ClassFinder, common_type
from flowlog.schema.inference import TypeFinder
from flowlog.schema.model import DataField, DataType

from .produce_rows import named_kinds, reading_options

_OPTIONS: Final = (
    "encoding",
    "separator",
    "decimal",
    "dates",
    "ambiguous",
    "nonexistent",
    "header_line",
)
"""The fields of `CsvOptions` that `fl.io.files` takes unchanged."""
_FOUND_KINDS: Final = ("number", "json")
"""The kinds of CSV column whose exact type only the values show."""


class FileSurvey:
    """The type of the rows in some files, and the options that read them.

    Making one reads all the files.

    Raises:
        FlowlogError: there is no row, or a file cannot be read without another option.
    """

    def __init__(self, pattern: str, given: Mapping[str, Any]) -> None:
        self.name = _name_of(pattern)
        """A name for the source, which is also valid for a topic."""
        self._given = given
        self._row_count = 0
        self._csv = reading_options(given, given["encoding"], LINE_MAX_BYTES)
        self._names: list[str] = []
        """The columns seen so far. As in the reader, `Order ID` and `order_id` are the same."""
        self._warned: set[str] = set()
        self._has_arrays = False
        self._misfit: CsvError | None = None
        """The error to raise if no row of any CSV file fits its header."""
        self._lacks_header: set[bool] = set()
        by_format = self._by_format(pattern)
        with progress("reading", lambda: self._row_count, None):
            types = [
                *self._csv_types(by_format.get("csv", [])),
                *map(self._parquet_type, by_format.get("parquet", [])),
                *self._json_types([*by_format.get("json", []), *by_format.get("jsonl", [])]),
                *[DataType("text")] * ("lines" in by_format),
            ]
        if not types:
            hint = "if it is in another format than its name says, give --format"
            raise FlowlogError(f"{pattern} has no rows", code="INVALID_RECORD", hint=hint)
        self.type = reduce(common_type, types).optional(False)
        self.has_columns = by_format.keys() <= {"csv", "parquet"}
        """Whether `columns=` applies."""
        self.options = self._reader_options()

    def _reader_options(self) -> dict[str, Any]:
        csv = self._csv
        is_array_of_others = self._has_arrays and self.type.kind != "record"
        if len(self._lacks_header) > 1:
            hint = "give a narrower pattern, --header-line 1 or --no-header"
            raise FlowlogError(
                "only some of the files have a header", code="INVALID_CSV", hint=hint
            )
        arguments = {
            "format": "json" if is_array_of_others else self._given["form"],
            **{name: getattr(csv, name) for name in _OPTIONS},
            "tz": self._given["tz"],
            "header": (csv.header or False) if True in self._lacks_header else None,
        }
        return {name: value for name, value in arguments.items() if value is not None}

    def _by_format(self, pattern: str) -> dict[str, list[str]]:
        problems: dict[str, str] = {}
        listed = FilePattern(pattern, may_be_empty=True).find(problems)
        for path, reason in problems.items():
            self._warn(f"{path_text(path)} cannot be read: {reason}")
        if not listed:
            raise click.UsageError(f"no file matches {pattern!r}; for a topic, give --topic NAME")
        by_format: dict[str, list[str]] = {}
        for path in (path for path, status in listed.items() if status.st_size):
            by_format.setdefault(self._given["form"] or format_of(path) or "lines", []).append(path)
        if "lines" in by_format and not self._given["form"]:
            problem = f"the name of {path_text(by_format['lines'][0])} does not give its format"
            if len(by_format) > 1:
                raise click.UsageError(f"{problem}; give --format, or a narrower pattern")
            self._warn(f"{problem}, so it is read as lines of text; for rows, give --format")
        return by_format

    # CSV

    def _csv_types(self, paths: Sequence[str]) -> Iterator[DataType]:
        """The row type of each CSV file.

        The cells of all files decide a column's kind. Then they are converted, as an app would do.
        """
        finders: dict[str, TypeFinder] = {}
        kinds_by_path = {}
        for path in paths:
            with _opened(path) as file:
                table = self._table(file, path)
                given = named_kinds(table, self._given["column"])
                kinds_by_path[path] = kinds = CsvKinds(table, given)
                kinds.share_finders(finders, self._columns(table.names))
                for block in table.blocks():
                    kinds.add(block)
        orders = {finder.data_type().spelling for finder in finders.values()} - {""}
        if len(orders) == 1 and self._csv.dates is None:  # One file may not show it.
            self._csv = replace(self._csv, dates=orders.pop())
        for path, kinds in kinds_by_path.items():
            for warning in kinds.warnings():
                self._warn(warning)
            with _opened(path) as file:
                if (table := self._table(file, path)).names:
                    yield self._csv_type(table, kinds)
        if self._misfit and not self._row_count:
            raise self._misfit

    def _table(self, file: BinaryIO, path: str) -> CsvTable:
        return CsvTable(partial(content_blocks, file), path_text(path), self._csv)

    def _csv_type(self, table: CsvTable, csv_kinds: CsvKinds) -> DataType:
        kinds = csv_kinds.kinds()
        names = self._columns(table.names)
        self._lacks_header.add(table.lacks_header)
        for warning in table.warnings():
            self._warn(warning)
        if table.lacks_header and self._csv.header is None:
            self._warn(f"{table.name} seems to have no header; name its columns with --names")
        columns = [column for column in named_columns(table, kinds) if column.at in names]
        converter = CsvConverter(table, columns)
        finders = {at: ClassFinder(1) for at in names}
        unnamed = set[int]()
        for block in table.blocks():
            if block.problems and self._misfit is None:
                message = f"no row of {table.name} fits: {block.problems[min(block.problems)]}"
                self._misfit = CsvError(message, hint=missing_name_hint(table.separator))
            unnamed.update(
                at
                for at, cells in enumerate(block.columns)
                if at not in names and any(cells.texts())
            )
            rows = self._values(converter.rows(block), table.name)
            for column in columns:
                values: Any = [row[column.field] for row in rows]
                if column.kind != "json":
                    is_found = column.kind in _FOUND_KINDS
                    values = {
                        (type(value), value): value for value in values if is_found or value is None
                    }.values()
                for value in values:
                    finders[column.at].add(value)
        for at in sorted(unnamed):
            self._warn(f"column {at + 1} has no name, so it is left out")
        for warning in converter.warnings(csv_kinds.guessed()):
            self._warn(warning)
        fields = (
            DataField(name, _column_type(kinds[at], finders[at])) for at, name in names.items()
        )
        return DataType("record", fields=tuple(fields))

    def _columns(self, names: Sequence[str]) -> dict[int, str]:
        """By its place, the name under which each column of a file is known."""
        known = set(self._names)
        in_file = set(names)
        others = [name for name in self._names if name not in in_file]
        known_names = {}
        for at, name in enumerate(names):
            is_new = name and name not in known
            alike = [others[place] for place in places_of(name, others)] if is_new else []
            if len(alike) == 1 and places_of(alike[0], names) == [at]:
                known_names[at] = alike[0]
            elif name:
                known_names[at] = name
        self._names += [name for name in known_names.values() if name not in known]
        return known_names

    # Parquet and JSON

    def _parquet_type(self, path: str) -> DataType:
        """The row type of a Parquet file.

        Most writers declare every column as nullable, so the rows say which are.
        """
        require("pyarrow", extra="parquet", needed_by=f"reading {path_text(path)}")
        from flowlog.io.reading.parquet_rows import present_type

        with _opened(path) as file:
            stored = present_type(file, path_text(path))
        names = self._columns([field.name for field in stored.fields])
        fields = (replace(stored.fields[at], name=name) for at, name in names.items())
        return replace(stored, fields=tuple(fields))

    def _json_types(self, paths: Sequence[str]) -> Iterator[DataType]:
        finder = ClassFinder()
        form = self._given["form"]
        encoding = self._csv.encoding
        for path in paths:
            with _opened(path) as file:
                source = file, path_text(path), encoding, LINE_MAX_BYTES
                is_named_so = path.lower().removesuffix(".gz").endswith(".json")
                may_be_array = form == "json" or (is_named_so and not form)
                is_array = may_be_array and holds_array(file, encoding, of_objects=False)
                self._has_arrays |= is_array
                for block in (
                    array_rows(*source) if is_array else line_rows(*source, keep_invalid=False)
                ):
                    for value in self._values(block, path_text(path)):
                        finder.add(value)
        if (row_type := finder.class_type()).kind != "null":
            yield row_type

    def _values(self, block: RowBlock, name: str) -> list[Any]:
        """The values of a block's good rows. Each file's first bad row gets a warning."""
        rows, errors = block.to_json()
        values = []
        for at, row in enumerate(rows):
            try:
                if at not in errors:
                    values.append(from_json(row))
            except ValueError, ArithmeticError, msgspec.DecodeError, RecursionError:
                errors[at] = ValueError("it is not JSON")
        if errors and name not in self._warned:
            self._warned.add(name)
            first = min(errors)
            self._warn(
                f"{name}:{block.numbers[first]}: {errors[first]}; an app gets such rows as bad rows"
            )
        self._row_count += len(values)
        return values

    def _warn(self, text: str) -> None:
        if text not in self._warned:
            self._warned.add(text)
            options.current().note(f"warning: {text}")


def _column_type(kind: Any, finder: ClassFinder) -> DataType:
    value_type = finder.class_type()
    if kind in _FOUND_KINDS:
        return value_type
    return DataType(kind, finder.has_nulls)


@contextmanager
def _opened(path: str) -> Iterator[BinaryIO]:
    try:
        with open(path, "rb") as file:
            yield file
    except (EOFError, gzip.BadGzipFile, zlib.error) as error:
        raise FlowlogError(
            f"{path_text(path)} is damaged: {error}", code="INVALID_RECORD"
        ) from None
    except EncodingError as error:
        if error.__cause__ is None:
            raise
        raise EncodingError(str(error), hint="name the encoding, as in --encoding cp1252") from None


def _name_of(pattern: str) -> str:
    """A source's name, from the file or else its folder, without dates and wildcards."""
    for part in reversed(os.path.normpath(pattern).split(os.sep)):
        if words := re.findall("[a-z]{2,}", part.lower().partition(".")[0]):
            return "-".join(words[:4])[:40]
    return "rows"
