"""`flowlog produce` of CSV, JSON and Parquet: each row becomes a JSON value."""

from __future__ import annotations

import gzip
import itertools
import json
import os
import shutil
import sys
import tempfile
import zlib
from collections import deque
from collections.abc import Callable, Generator, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, BinaryIO, Final

import click
import msgspec

from flowlog.base.extras import require
from flowlog.base.text_files import shown_path, user_path
from flowlog.cli.common import options
from flowlog.cli.common.progress import progress
from flowlog.cli.common.record_text import unescape
from flowlog.cli.common.text import plural
from flowlog.client.cluster import Cluster
from flowlog.client.records import OutgoingRecord
from flowlog.errors import FlowlogError
from flowlog.io.reading.csv.column_types import CsvKinds
from flowlog.io.reading.csv.options import CsvOptions
from flowlog.io.reading.csv.rows import CsvConverter, named_columns
from flowlog.io.reading.csv.table import CsvTable, places_of
from flowlog.io.reading.file_rows import RowBlock, content_blocks
from flowlog.io.reading.json_rows import (
    array_rows,
    check_json,
    holds_array,
    is_json,
    line_rows,
    members_of,
)
from flowlog.schema.model import DataField, DataType
from flowlog.streams.connectors.protocols import ConnectorError
from flowlog.streams.windows.calendar import time_zone

from .produce_lines import RecordList
from .produce_options import COLUMN_KINDS
from .produce_writer import too_large

_AS_TEXT: Final = {"bytes": "base 64", "duration": "ISO 8601"}
_CSV_KINDS: Final = {
    **dict.fromkeys(("int", "float", "decimal"), "number"),
    **dict.fromkeys(("text", "uuid", "bytes"), "text"),
    **dict.fromkeys(("list", "set", "tuple", "map", "record"), "json"),
    "bool": "bool",
}
"""The CSV kind for each kind of field in a schema.

Dates and times are left out: they may also be given as numbers, so their cells decide.
"""
SPOOL_BYTES_MAX: Final = 512 << 20
"""Checked records wait in a temporary file up to this size. Beyond it, the file is converted twice."""

_Checked = tuple[RecordList, list[str]]
"""Records, and the problems of the rows that were skipped."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordRules:
    """The rules that turn a row into a record of the topic.

    key: of every record. encode: for another format than JSON. limit_bytes: of a key and its value.
    value_type: of the schema that `encode` writes. declared: see `PublishedTypes.json_fields`.
    """

    topic: str
    key: bytes | None
    encode: Callable[[OutgoingRecord], OutgoingRecord] | None
    value_type: DataType | None
    declared: Mapping[str, DataField]
    limit_bytes: int | None


class CheckedRows:
    """The rows of a file, as records.

    Making one checks the whole file, so that a bad file writes no record.

    Raises:
        FlowlogError: the file cannot be read, or has a bad row.
    """

    def __init__(
        self, path: str, form: str, given: Mapping[str, Any], csv: CsvOptions, rules: RecordRules
    ) -> None:
        self.row_count = 0
        self._rules = rules
        self._file_type: DataType | None = None
        self._skips = given["skip_bad_rows"]
        self._key_column = given["key_column"]
        self._file = _seekable(path)
        self._name = shown_path(path)
        self._is_csv = form == "csv"
        self._unit = "line"
        self._key_at = 0
        self._blocks: Callable[[], Iterator[RowBlock]]
        try:
            with progress("checking", lambda: self.row_count, None):
                if form == "csv":
                    self._check_csv(csv, given["column"])
                else:
                    self._blocks = (
                        self._json_blocks(csv) if form == "json" else self._parquet_blocks()
                    )
                    self._check(self._blocks())
        except (EOFError, gzip.BadGzipFile, zlib.error) as error:
            raise self._invalid(f"{self._name} is damaged: {error}") from None
        except ConnectorError as error:
            raise self._invalid(str(error), error.hint) from None
        if not self.row_count:
            _warn(f"{self._name} has no rows")

    def publish_type(self, cluster: Cluster) -> None:
        """Give SQL and exports the types of a Parquet file. A failure is a warning."""
        if self._file_type is None or self._rules.value_type is not None:
            return
        from flowlog.streams.control.logs.type_log import publish_loaded_type
        from flowlog.streams.transports.direct.transport import admin_of

        try:
            publish_loaded_type(admin_of(cluster), self._rules.topic, self._file_type)
        except (FlowlogError, ValueError) as error:
            _warn(
                f"the file's types are not published, so SQL and exports will infer them: {error}"
            )

    def records(self, *, repeat: bool) -> Generator[RecordList]:
        """The file's records, a list at a time. With `repeat`, they start again at the end."""
        for turn in itertools.count():
            is_kept = self._spool.is_complete
            for records, skipped in (
                self._spool.read() if is_kept else map(self._checked, self._blocks())
            ):
                if turn == 0:
                    for problem in skipped:
                        _warn(f"skipped {problem}")
                yield records
            if not (repeat and self.row_count):
                return

    def _json_blocks(self, options: CsvOptions) -> Callable[[], Iterator[RowBlock]]:
        source = self._file, self._name, options.encoding, options.max_line_bytes
        if holds_array(self._file, options.encoding, of_objects=False):
            self._unit = "row"
            return partial(array_rows, *source)
        return lambda: map(_validated, line_rows(*source, keep_invalid=False))

    def _parquet_blocks(self) -> Callable[[], Iterator[RowBlock]]:
        require("pyarrow", extra="parquet", needed_by=f"reading {self._name}")
        from flowlog.io.reading.parquet_rows import parquet_rows, parquet_type

        self._unit = "row"
        self._file_type = parquet_type(self._file, self._name)
        for field in self._file_type.fields:
            for kind in sorted({nested.kind for nested in field.type.walk()} & _AS_TEXT.keys()):
                _warn(
                    f"JSON has no {kind} type, so column {field.name!r} is text in {_AS_TEXT[kind]}"
                )
        return partial(parquet_rows, self._file, self._name, None)

    def _check_csv(self, options: CsvOptions, pairs: tuple[str, ...]) -> None:
        """Find the kinds of a CSV file's columns, and check its rows.

        Rows are converted by the kinds of the first block, and again only if later blocks change
        them.
        """
        self._table = table = CsvTable(partial(content_blocks, self._file), self._name, options)
        if table.title_lines:
            _warn(f"the header is line {table.header_line}; the text above it is left out")
        if table.lacks_header and options.header is None:
            _warn(
                f"line {table.header_line + 1} looks like data, so the columns are column_1, column_2"
                f" and so on; name them with --names, or give --header-line {table.header_line + 1}"
            )
        if self._key_column is not None:
            self._key_at = _place(table, self._key_column)
        given = self._schema_kinds() | named_kinds(table, pairs)
        fields = self._rules.declared
        knows_names = bool(given and "*" not in (pair.rpartition("=")[0] for pair in pairs))
        knows_names |= self._key_column is not None or not fields.keys().isdisjoint(table.names)
        for warning in table.warnings(knows_names=knows_names):
            _warn(warning)
        declared = {
            at: field
            for at, name in enumerate(table.names)
            if at not in given and (field := fields.get(name) or fields.get("*"))
        }
        csv_kinds = CsvKinds(table, given, declared)
        blocks = map(csv_kinds.add, table.blocks())
        first = list(itertools.islice(blocks, 1))
        guess = csv_kinds.kinds()
        is_right = True
        converter = CsvConverter(table, named_columns(table, guess, declared))
        self._spool = _Spool()
        for block in itertools.chain(first, blocks):
            try:
                if is_right := is_right and csv_kinds.kinds() == guess:
                    self._keep(converter.rows(block))
            except FlowlogError:  # With the final kinds, the row may be good.
                is_right = False
        for warning in csv_kinds.warnings():
            _warn(warning)
        self._blocks = lambda: map(converter.rows, table.blocks())
        if not is_right:
            converter = CsvConverter(table, named_columns(table, csv_kinds.kinds(), declared))
            self._spool.discard()
            self._check(self._blocks())
        for warning in converter.warnings(csv_kinds.guessed()):
            _warn(warning)

    def _check(self, blocks: Iterator[RowBlock]) -> None:
        self._spool = _Spool()
        self.row_count = 0
        for block in blocks:
            self._keep(block)

    def _keep(self, block: RowBlock) -> None:
        checked = self._checked(block)
        self._spool.add(checked)
        self.row_count += len(checked[0].values)

    def _checked(self, block: RowBlock) -> _Checked:
        rules = self._rules
        values, errors = block.to_json()
        keys = [rules.key] * len(values)
        if self._key_column is not None and block.cells is not None:
            keys = [cell.encode() or None for cell in block.cells(self._key_at)]
        finds_keys = self._key_column is not None and block.cells is None
        if finds_keys or rules.encode:
            for at in range(len(values)):
                try:
                    if at not in errors and finds_keys:
                        keys[at] = _key_in(values[at], self._key_column)
                    if at not in errors and rules.encode:
                        record = rules.encode(OutgoingRecord(keys[at], values[at]))
                        keys[at] = record.key
                        values[at] = record.value or b""
                except (ValueError, FlowlogError) as error:
                    errors[at] = error
        for at in errors:
            values[at] = b""
        records = RecordList(block.numbers, keys, values)
        for at, size in records.larger_than(rules.limit_bytes or sys.maxsize).items():
            errors[at] = ValueError(too_large(size, rules.topic))
        if not errors:
            return records, []
        problems = [
            f"{self._name}, {self._unit} {block.numbers[at]}: {errors[at]}" for at in sorted(errors)
        ]
        if not self._skips:
            if isinstance(first := errors[min(errors)], FlowlogError):  # from `rules.encode`
                raise FlowlogError(problems[0], code="INVALID_RECORD", hint=first.hint)
            raise self._invalid(problems[0], f"correct the {self._unit}, or give --skip-bad-rows")
        return records.part([at for at in range(len(values)) if at not in errors]), problems

    def _invalid(self, message: str, hint: str = "") -> FlowlogError:
        return FlowlogError(
            message, code="INVALID_CSV" if self._is_csv else "INVALID_RECORD", hint=hint
        )

    def _schema_kinds(self) -> dict[int, str]:
        """The kinds that the values' schema gives the columns, by their place.

        An enum of names may be given as a name or a number, so its cells decide.
        """
        fields = self._rules.value_type.fields if self._rules.value_type else ()
        kinds = {
            field.name: _CSV_KINDS.get(field.type.kind)
            for field in fields
            if not (
                field.type.symbols and all(str(name).isidentifier() for name in field.type.symbols)
            )
        }
        return {at: kind for at, name in enumerate(self._table.names) if (kind := kinds.get(name))}


class _Spool:
    """A buffer that keeps checked records in a temporary file.

    If they do not fit, it keeps none.
    """

    def __init__(self) -> None:
        self.is_complete = True
        self._sizes: list[int] = []
        self._file: BinaryIO | None = None

    def add(self, checked: _Checked) -> None:
        if not self.is_complete:
            return
        (_, keys, values), skipped = checked
        data = msgspec.msgpack.encode((keys, values, skipped))
        try:
            self._file = self._file or _temporary_file(buffering=0)
            fits = self._file.write(data) == len(data) and self._file.tell() <= SPOOL_BYTES_MAX
        except OSError:
            fits = False
        self._sizes.append(len(data))
        if not fits:
            self.discard()

    def discard(self) -> None:
        self.is_complete = False
        if self._file is not None:
            self._file.close()

    def read(self) -> Iterator[_Checked]:
        """Read the records back. They have passed all checks, so they need no line numbers."""
        position = 0
        for size in self._sizes:
            assert self._file is not None
            keys, values, skipped = msgspec.msgpack.decode(
                os.pread(self._file.fileno(), size, position)
            )
            position += size
            yield RecordList(range(len(values)), keys, values), skipped


def named_kinds(table: CsvTable, pairs: tuple[str, ...]) -> dict[int, str]:
    """The kinds that `--column` gives, by the column's place."""
    kinds: dict[int, str] = {}
    for name, _, kind in (pair.rpartition("=") for pair in pairs):
        if not name or kind not in COLUMN_KINDS:
            raise click.UsageError(
                f"--column takes NAME=TYPE, with one of {', '.join(COLUMN_KINDS)}"
            )
        if name == "*":
            kinds = dict.fromkeys(range(len(table.names)), kind) | kinds
        else:
            kinds[_place(table, name)] = kind
    return kinds


def _place(table: CsvTable, name: str) -> int:
    names = table.names
    if len(places := places_of(name, names)) != 1:
        raise FlowlogError(
            f"{table.name} has {plural(len(places), 'column')} named {name!r}",
            code="INVALID_CSV",
            hint=f"it has {', '.join(map(repr, names))}",
        )
    return places[0]


def reading_options(given: Mapping[str, Any], encoding: str | None, max_bytes: int) -> CsvOptions:
    """The `CsvOptions` that the flags give. Raises ConfigError for one that is not valid."""
    names = tuple(name.strip() for name in given["names"].split(",")) if given["names"] else None
    return CsvOptions(
        separator=given["separator"] and unescape(given["separator"]),
        encoding=encoding,
        decimal=given["decimal"],
        dates=given["dates"],
        tz=None if given["tz"] is None else time_zone(given["tz"]),
        ambiguous=given["ambiguous"],
        nonexistent=given["nonexistent"],
        header=names or (False if given["no_header"] else None),
        header_line=given["header_line"],
        max_line_bytes=max_bytes,
        as_flags=True,
    )


def _validated(lines: RowBlock) -> RowBlock:
    values, errors = lines.to_json()
    try:
        deque(map(check_json, values), maxlen=0)
    except msgspec.DecodeError, RecursionError:
        errors = {
            at: ValueError("it is not JSON") for at, line in enumerate(values) if not is_json(line)
        }
    return lines._replace(to_json=lambda: (values, errors))


def _key_in(row: bytes, name: str) -> bytes | None:
    """A row's field as a key: a string without its quotes, and any other value as JSON."""
    members = members_of(row)
    if name not in members:
        raise ValueError(f"it has no field {name!r}, but {', '.join(map(repr, members))}")
    key = bytes(members[name])
    return None if key == b"null" else json.loads(key).encode() if key[:1] == b'"' else key


def _temporary_file(buffering: int = -1) -> BinaryIO:
    file: Any = tempfile.TemporaryFile(buffering=buffering)  # noqa: SIM115  # click closes it
    kept: BinaryIO = click.get_current_context().with_resource(file)
    return kept


def _warn(text: str) -> None:
    options.current().note(f"warning: {text}")


def _seekable(path: str) -> BinaryIO:
    """The file, open until the command ends. A pipe is copied, because it is read more than once."""
    keep = click.get_current_context().with_resource
    stream = sys.stdin.buffer if path == "-" else keep(user_path(path).open("rb"))
    if path != "-" and stream.seekable():
        return stream
    copy = _temporary_file()
    shutil.copyfileobj(stream, copy)
    copy.flush()
    return copy
