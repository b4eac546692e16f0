"""`fl.io.files`: its arguments, and how a row becomes a record."""

from __future__ import annotations

import os
import sys
import typing
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from operator import attrgetter
from typing import Any, Literal, TypedDict, Unpack, overload

from flowlog.base.extras import require
from flowlog.base.text_values import parse_duration
from flowlog.errors import ConfigError
from flowlog.io.reading.csv.options import CsvOptions
from flowlog.io.reading.decimals import finite_decoder
from flowlog.io.reading.file_pattern import FilePattern, path_text
from flowlog.io.reading.text_rows import with_lines
from flowlog.schema.annotations import describe, field_annotations
from flowlog.schema.model import DataType
from flowlog.streams.connectors.corrections import SourceChange
from flowlog.streams.connectors.protocols import Chunk, Diagnosis, Source, SourceInfo, SourceRun
from flowlog.streams.functions.result_types import source_key_type
from flowlog.streams.records import Rec
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.typed_json import is_dict, json_serde, type_name
from flowlog.streams.windows.calendar import time_zone

from .formats import Format, RowReader, class_hint, format_of
from .open_file import Reading
from .positions import unread_files
from .reading import OPEN_LINE_FACTOR, FolderReader


class FileOptions(TypedDict, total=False):
    """The options of `files`."""

    format: Format | None
    columns: Mapping[str, str | None]
    settle: str | timedelta
    on_change: Literal["stop", "read_again"]
    encoding: str | None
    separator: str | None
    decimal: Literal[".", ","] | None
    dates: str | None
    tz: str | None
    ambiguous: Literal["first", "second"] | None
    nonexistent: Literal["shift_forward", "shift_backward"] | None
    header_line: int | None
    header: bool | Sequence[str]


@overload
def files(
    pattern: str | os.PathLike[str],
    *,
    key: None = None,
    **options: Unpack[FileOptions],
) -> Source[str, str]: ...
@overload
def files[V](
    pattern: str | os.PathLike[str],
    *,
    value: type[V] | Serde[V],
    key: None = None,
    **options: Unpack[FileOptions],
) -> Source[str, V]: ...
@overload
def files[V](
    pattern: str | os.PathLike[str],
    *,
    value: type[V] | Serde[V],
    key: str,
    **options: Unpack[FileOptions],
) -> Source[Any, V]: ...
@overload
def files[V, K](
    pattern: str | os.PathLike[str],
    *,
    value: type[V] | Serde[V],
    key: Callable[[V], K],
    **options: Unpack[FileOptions],
) -> Source[K, V]: ...
def files(
    pattern: str | os.PathLike[str],
    *,
    value: Any = None,
    key: str | Callable[[Any], Any] | None = None,
    **options: Unpack[FileOptions],
) -> Source[Any, Any]:
    """A source of the rows of CSV, JSON, Parquet and text files, also gzipped. Each is read exactly once.

    It keeps looking for new files. The one worker that reads it must see them.

    Args:
        pattern: a file, a folder, or a pattern such as `incoming/**/*.csv`.
        value: a class with a field for each column that is wanted. With `dict`, CSV cells are text.
            `str`, the default, and `bytes` read the lines of files whose names give no format.
        key: a field's name, or a function of the value. Annotate its result unless that is `str`.
        options: `format` if the files' names do not give it. `columns` maps fields to other column
            names. `settle` is how long a file must be unchanged before it is read ("2s").
            A rewritten file replaces its earlier rows in a table, and under `flowlog dev` and
            `flowlog run`; elsewhere it stops the worker. `on_change="stop"` always stops it, and
            `on_change="read_again"` takes the file for a new delivery, whose rows are all added.
            `encoding`, `decimal`, `dates`, and for CSV `separator` and `header_line`, say what a file
            does not show. `tz`, such as "Europe/Berlin", is the zone of times without one, except
            those that JSON has in ISO 8601.
            `ambiguous` and `nonexistent` are for its times that a change of the clocks repeats or skips.
            For CSV without a header, `header=False` takes the fields in their order, and a list
            names the columns.

    Raises:
        ConfigError: the arguments do not fit each other.
    """
    if unknown := options.keys() - FileOptions.__optional_keys__:
        raise ConfigError(
            f"fl.io.files has no option {min(unknown)!r}",
            hint=f"it has {', '.join(sorted(FileOptions.__optional_keys__))}",
        )
    if (
        value is None
        and (options.get("format") or format_of(os.fspath(pattern)) or "lines") != "lines"
    ):
        raise ConfigError(
            "fl.io.files needs value= for files of rows", hint=class_hint(os.fspath(pattern))
        )
    code_file = sys._getframe(1).f_globals.get("__file__") or ""  # A notebook has none.
    code_folder = path_text(os.path.realpath(os.path.dirname(code_file)))
    return _FileSource(FilePattern(pattern), value or str, key, options, code_folder)


class _FileSource:
    """The source that `fl.io.files` returns."""

    def __init__(
        self, pattern: FilePattern, value: Any, key: Any, options: FileOptions, code_folder: str
    ) -> None:
        value_type = value.type if isinstance(value, Serde) else value
        decode = finite_decoder(json_serde(value_type))
        key_type, key_of = _key_reader(key, value_type)
        form = options.get("format")
        on_change = options.get("on_change")
        if form not in (None, *typing.get_args(Format)):
            raise ConfigError(
                f"{form!r} is not a format", hint="give csv, jsonl, json, parquet or lines"
            )
        is_text = value_type in (str, bytes)
        if form == "lines" and not is_text:
            raise ConfigError(
                "lines are str or bytes", hint='for lines of JSON, give format="jsonl"'
            )
        if on_change not in (None, "stop", "read_again"):
            raise ConfigError(f"on_change is {on_change!r}", hint='give "stop" or "read_again"')
        if (form or format_of(pattern.text)) == "parquet":
            require("pyarrow", extra="parquet", needed_by="fl.io.files")
        if isinstance(header := options.get("header", True), str) or not isinstance(
            header, bool | Sequence
        ):
            raise ConfigError(f"header is {header!r}", hint='give False, or names: ["id", "price"]')
        csv = CsvOptions(
            separator=options.get("separator"),
            encoding=options.get("encoding"),
            decimal=options.get("decimal"),
            dates=options.get("dates"),
            tz=None if (tz := options.get("tz")) is None else time_zone(tz),
            ambiguous=options.get("ambiguous"),
            nonexistent=options.get("nonexistent"),
            header_line=options.get("header_line"),
            header=header if isinstance(header, bool) else tuple(header),
        )
        self._value_type = value_type
        self._rows = RowReader(value_type, options.get("columns", {}), csv, follows_names=not form)

        def keyed(data: bytes) -> Rec[Any, Any]:
            row = decode(data)
            return Rec(row, key_of(row), None, None)

        self.info = SourceInfo(
            description=pattern.text,
            value=value,
            key=key_type,
            checks_values=not callable(key),
            keyed_by=key or "",
            can_reread=True,
            has_backlog=True,
        )
        record_of = decode if key is None else keyed
        self._reading = Reading(
            pattern=pattern,
            format=form or ("lines" if is_text else None),
            rows=self._rows.rows,
            record_of=with_lines(record_of, key_of) if is_text else record_of,
            settle_s=_seconds(options.get("settle", "2s")),
            on_change=on_change,
            code_folder=code_folder,
            value_type=value_type,
        )

    def read(self, run: SourceRun) -> Generator[Chunk[Any, Any]]:
        return FolderReader(self._reading, run).chunks()

    @property
    def delay_s(self) -> float:
        return self._reading.settle_s * OPEN_LINE_FACTOR

    def unread(self, positions: Mapping[str, Any]) -> list[str]:
        return unread_files(self._reading.pattern, positions)

    def changes(self, run: SourceRun) -> list[SourceChange]:
        return FolderReader.changes(self._reading, run)

    def diagnose(self, run: SourceRun) -> Iterator[Diagnosis]:
        return FolderReader(self._reading, run).diagnose()

    def data_type(self) -> DataType:
        """The type of the rows; see `DescribedSource`.

        Only Parquet declares types, and only files that agree on them count.
        """
        file_types = set()
        for path in self._reading.pattern.find({}):
            if (self._reading.format or format_of(path)) != "parquet":
                return describe(self._value_type)
            with suppress(OSError, EOFError), open(path, "rb") as file:
                file_types.add(self._rows.parquet_type(file, path))
        return file_types.pop() if len(file_types) == 1 else describe(self._value_type)


def _seconds(duration: str | timedelta) -> float:
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    return parse_duration(str(duration)) / 1000


def _key_reader(key: Any, value_type: Any) -> tuple[Any, Callable[[Any], Any]]:
    """The key's type, and what takes it from a value."""
    if not isinstance(key, str):
        return source_key_type(key), key
    fields = field_annotations(value_type)
    if key in fields:
        return fields[key], (lambda row: row.get(key)) if is_dict(value_type) else attrgetter(key)
    if fields or not is_dict(value_type):
        raise ConfigError(
            f"key={key!r} is not a field of {type_name(value_type)}",
            hint=f"it has {', '.join(fields) or 'none'}",
        )
    return str, lambda row: None if row[key] is None else str(row[key])
