"""From a sink's rows to lines of text, and to the keys by which a table's lines are sorted."""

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
    """What a sink's user has said about the text. `form`: "csv" or "jsonl"."""

    form: str
    has_bom: bool = False
    keeps_formulas: bool = False


class Shape(msgspec.Struct, frozen=True):
    """What all lines of a file have in common. It is stored. Only a table has `key_kinds`."""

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
    """The lines of one sink."""

    def __init__(self, layout: Layout, spelling: Spelling, *, is_table: bool) -> None:
        """Raises ConnectorError if a column cannot be written as JSON."""
        keys = layout.columns[: layout.key_count] if is_table else ()
        names = tuple(one.name for one in layout.columns)
        self.shape = Shape(spelling, names, tuple(one.kind for one in keys))
        self._tuple_of = layout.tuple_of
        self._converters = list(map(_converter, layout.columns))

    def lines(self, rows: Sequence[SinkRow]) -> list[bytes]:
        """Of a stream. Raises BadRowError."""
        return self._encode(rows)[1]

    def changes(self, rows: Sequence[SinkRow]) -> dict[bytes, bytes | None]:
        """Of a table: by sort key, its last line, or None to delete it. Raises BadRowError."""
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
                [None if one is None else convert(one) for one in column] if convert else column
                for column, convert in zip(columns, self._converters, strict=True)
            ]
            return _sort_keys(columns[:key_count], cells[:key_count]), self._lines_of(cells)
        except (ValueError, OverflowError) as error:
            raise BadRowError(str(error)) from None

    def _lines_of(self, cells: Sequence[Sequence[Any]]) -> list[bytes]:
        names, spelling = self.shape.names, self.shape.spelling
        if spelling.form == "jsonl":
            objects = (dict(zip(names, one, strict=True)) for one in zip(*cells, strict=True))
            return json_lines(objects).splitlines(keepends=True)
        texts = list(map(cell_texts, cells))
        return list(map(str.encode, csv_file_lines(texts, keeps_formulas=spelling.keeps_formulas)))


def _converter(column: Column) -> Callable[[Any], Any] | None:
    """To what msgspec writes as the wanted JSON."""
    if column.kind == "json":
        write = column.json_writer()
        return lambda value: msgspec.Raw(write(value).encode())
    if column.kind in ("float", "decimal"):
        return _number
    return str if column.kind == "text" else None


def _number(value: float | Decimal) -> Any:
    """msgspec would write a decimal as a string, and NaN as null."""
    if type(value) is float and isfinite(value):
        return value
    return msgspec.Raw(str(Decimal(value)).encode())


def _sort_keys(columns: Sequence[Sequence[Any]], cells: Sequence[Sequence[Any]]) -> list[bytes]:
    """They are stored. Each ends with its key's JSON, which keeps apart keys that sort as equal."""
    if not columns:
        return []
    spelled = json_lines(zip(*cells, strict=True)).splitlines()
    parts = zip(*(map(_sortable, one) for one in columns), spelled, strict=True)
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
