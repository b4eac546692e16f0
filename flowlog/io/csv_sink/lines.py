"""CSV and JSONL sinks: converts rows to lines of text, and to the sort keys of a table's lines."""

from __future__ import annotations

import codecs
import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from math import isfinite
from typing import Any, Final

import msgspec

from flowlog.base.csv_lines import csv_file_lines
from flowlog.base.json_cells import cell_texts, json_lines
from flowlog.io.writing.columns import Column, Layout
from flowlog.streams.connectors.protocols import BadRowError, SinkRow

_SIGN: Final = 1 << 63


class Spelling(msgspec.Struct, frozen=True):
    """The user's options for the text of a file. `form` is "csv" or "jsonl"."""

    form: str
    has_bom: bool = False
    keeps_formulas: bool = False


class Shape(msgspec.Struct, frozen=True):
    """The layout that all lines of a file share. It is stored. Only a table has `key_kinds`."""

    spelling: Spelling
    names: tuple[str, ...]
    key_kinds: tuple[str, ...]

    @property
    def header(self) -> bytes:
        if self.spelling.form != "csv":
            return b""
        columns = [[name] for name in self.names]
        [line] = csv_file_lines(columns, keeps_formulas=self.spelling.keeps_formulas)
        return (codecs.BOM_UTF8 if self.spelling.has_bom else b"") + line.encode()


class LineFormat:
    """A formatter that turns the rows of one sink into lines."""

    def __init__(self, layout: Layout, spelling: Spelling, *, is_table: bool) -> None:
        """Raises ConnectorError if a column cannot be written as JSON."""
        keys = layout.columns[: layout.key_count] if is_table else ()
        names = tuple(column.name for column in layout.columns)
        self.shape = Shape(spelling, names, tuple(column.kind for column in keys))
        self._tuple_of = layout.tuple_of
        self._converters = list(map(_converter, layout.columns))

    def lines(self, rows: Sequence[SinkRow]) -> list[bytes]:
        """Encode the rows of a stream. Raises BadRowError."""
        return self._encode(rows)[1]

    def changes(self, rows: Sequence[SinkRow]) -> dict[bytes, bytes | None]:
        """Encode a table's changes: by sort key, the last line, or None for a delete.

        Raises BadRowError.
        """
        keys, lines = self._encode(rows)
        changes = zip(keys, rows, lines, strict=True)
        return {key: None if row.value is None else line for key, row, line in changes}

    def _encode(self, rows: Sequence[SinkRow]) -> tuple[list[bytes], list[bytes]]:
        if not rows:
            return [], []
        columns = list(zip(*map(self._tuple_of, rows), strict=True))
        key_count = len(self.shape.key_kinds)
        try:
            cells = [
                [None if value is None else convert(value) for value in column]
                if convert
                else column
                for column, convert in zip(columns, self._converters, strict=True)
            ]
            return _sort_keys(columns[:key_count], cells[:key_count]), self._lines_of(cells)
        except (ValueError, OverflowError) as error:
            raise BadRowError(str(error)) from None

    def _lines_of(self, cells: Sequence[Sequence[Any]]) -> list[bytes]:
        names = self.shape.names
        spelling = self.shape.spelling
        if spelling.form == "jsonl":
            objects = (dict(zip(names, row, strict=True)) for row in zip(*cells, strict=True))
            return json_lines(objects).splitlines(keepends=True)
        texts = list(map(cell_texts, cells))
        return list(map(str.encode, csv_file_lines(texts, keeps_formulas=spelling.keeps_formulas)))


def _converter(column: Column) -> Callable[[Any], Any] | None:
    """The function that prepares a column's values for msgspec; None if they need none."""
    if column.kind == "json":
        write = column.json_writer()
        return lambda value: msgspec.Raw(write(value).encode())
    if column.kind in ("float", "decimal"):
        return _number
    return str if column.kind == "text" else None


def _number(value: float | Decimal) -> Any:
    """Make a number encode as a number. msgspec would write a decimal as a string, and NaN as null."""
    if type(value) is float and isfinite(value):
        return value
    return msgspec.Raw(str(Decimal(value)).encode())


def _sort_keys(columns: Sequence[Sequence[Any]], cells: Sequence[Sequence[Any]]) -> list[bytes]:
    """The sort key of each row, which is a stored format.

    Each ends with its key's JSON, which keeps apart keys that sort as equal.
    """
    if not columns:
        return []
    spelled = json_lines(zip(*cells, strict=True)).splitlines()
    parts = zip(*(map(_sortable, column) for column in columns), spelled, strict=True)
    return list(map(b"\0".join, parts))


def _sortable(value: Any) -> bytes:
    """Bytes in the order of the values: None, then numbers and instants, then all else as text."""
    if value is None:
        return b"0"
    if isinstance(value, datetime):
        value = value.replace(tzinfo=value.tzinfo or UTC).timestamp()
    elif isinstance(value, timedelta):
        value = value.total_seconds()
    if isinstance(value, int | float | Decimal):
        with suppress(OverflowError):
            bits = int.from_bytes(struct.pack(">d", float(value)))
            return b"1" + (bits ^ (2 * _SIGN - 1 if bits & _SIGN else _SIGN)).to_bytes(8)
    return b"2" + (value if isinstance(value, bytes) else str(value).encode())
