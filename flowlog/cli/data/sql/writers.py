"""`flowlog sql`: the results of a statement as a table, CSV, JSON or Parquet, a batch at a time."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import IO, Any, ClassVar, Final

import pyarrow as pa
import pyarrow.compute as pc

from flowlog.base.csv_lines import csv_lines
from flowlog.base.logs import escaped, shortened
from flowlog.cli.data.row_files import write_parquet
from flowlog.errors import FlowlogError
from flowlog.sql.result_cells import Cells
from flowlog.sql.session import Result

CELL_MAX: Final = 60
"""The most characters that a table's cell shows on a terminal."""
_MEASURED_ROWS: Final = 10_000
_NUMBER: Final = re.compile(r"U?(TINY|SMALL|BIG|HUGE)INT|U?INTEGER|FLOAT|DOUBLE|DECIMAL\(.*\)")
_NOT_FINITE: Final = re.compile(r'("(?:[^"\\]|\\.)*+")|-?(?:NaN|Infinity)')
"""DuckDB writes these bare, which is not JSON. The group passes over a string."""


@dataclass(frozen=True, slots=True)
class Style:
    """The formatting options of a `Writer`.

    `is_shown`: the output is a terminal, so control characters are escaped.
    """

    is_shown: bool
    cuts_cells: bool
    dims_header: bool
    keeps_formulas: bool


class Writer:
    """The base class of the output formats. It writes one result; or several, as parts of one."""

    cells: ClassVar[Cells] = "text"

    def __init__(self, out: IO[bytes], style: Style) -> None:
        self.row_count = 0
        self._out = out
        self._style = style
        self._names: list[str] = []

    def write(self, result: Result) -> None:
        if (names := _unique(result.names)) != self._names:
            self._begin(names, result)
            self._names = names
        for batch in result.batches():
            if len(batch):
                self._add(batch)
                self.row_count += len(batch)
        self._out.flush()

    def close(self) -> None:
        """End the output after the last result. It is not called after an error."""

    def _begin(self, names: list[str], result: Result) -> None:
        """Write the header. It is called again if the columns change."""

    def _add(self, batch: Any) -> None:
        raise NotImplementedError


def _unique(names: Sequence[str]) -> list[str]:
    """The names, with a number after each repeat: a join may give two columns one name."""
    unique: list[str] = []
    for name in names:
        candidate = name
        count = 0
        while candidate in unique or (count and candidate in names):
            count += 1
            candidate = f"{name}_{count}"
        unique.append(candidate)
    return unique


class TableWriter(Writer):
    """A writer of results as a text table.

    The widths are those of the first rows, and grow with later ones.
    """

    def _begin(self, names: list[str], result: Result) -> None:
        self._is_number = [bool(_NUMBER.fullmatch(kind)) for kind in result.types]
        self._is_cut = self._style.cuts_cells and len(names) > 1
        header = list(map(self._cell, names))
        self._widths = list(map(_width, header))
        left = _MEASURED_ROWS
        for batch in result.held:
            self._widen(batch[:left])
            if (left := left - len(batch)) <= 0:
                break
        line = self._line(header)
        line = f"\x1b[2m{line}\x1b[0m" if self._style.dims_header else line
        self._out.write(f"{line}\n".encode())

    def _add(self, batch: Any) -> None:
        rows = zip(*self._widen(batch), strict=True)
        self._out.write("".join(f"{self._line(row)}\n" for row in rows).encode())

    def _widen(self, batch: Any) -> list[list[str]]:
        columns = [list(map(self._cell, column.to_pylist())) for column in batch.columns]
        for at, cells in enumerate(columns):
            self._widths[at] = max(self._widths[at], *map(_width, cells), 0)
        return columns

    def _cell(self, text: str | None) -> str:
        if text is None:
            return "NULL"
        return escaped(shortened(text, CELL_MAX) if self._is_cut else text)

    def _line(self, cells: Sequence[str]) -> str:
        parts = []
        for cell, width, is_number in zip(cells, self._widths, self._is_number, strict=True):
            padding = " " * (min(width, 2 * CELL_MAX) - _width(cell))
            parts.append(padding + cell if is_number else cell + padding)
        return "  ".join(parts).rstrip()


def _width(text: str) -> int:
    if text.isascii():
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)


class CsvWriter(Writer):
    """A writer of results as CSV. Nested values are JSON."""

    cells = "flat"

    def _begin(self, names: list[str], result: Result) -> None:
        if self._names:
            message = "the result has new columns, which the CSV's header lacks"
            raise FlowlogError(message, code="COLUMNS_CHANGED", hint="name them, or use -o jsonl")
        self._add(pa.record_batch([[name] for name in names], names))

    def _add(self, batch: Any) -> None:
        columns = [column.to_pylist() for column in batch.columns]
        lines = csv_lines(columns, keeps_formulas=self._style.keeps_formulas)
        lines = list(map(escaped, lines)) if self._style.is_shown else lines
        self._out.write("\n".join([*lines, ""]).encode())


class JsonLinesWriter(Writer):
    """A writer of results as JSON Lines: each row is an object on a line of its own."""

    cells = "json"

    def _add(self, batch: Any) -> None:
        self._out.write("".join(f"{row}\n" for row in self._objects(batch)).encode())

    def _objects(self, batch: Any) -> list[str]:
        parts: list[Any] = []
        for name, column in zip(self._names, batch.columns, strict=True):
            parts += [("," if parts else "{") + json.dumps(name, ensure_ascii=False) + ":", column]
        rows = pc.binary_join_element_wise(*parts, "}", "")
        # In JSON that is passed through, a line break can only be white space.
        objects: list[str] = pc.replace_substring_regex(rows, "[\r\n]", " ").to_pylist()
        if pc.any(pc.match_substring_regex(rows, "NaN|Infinity")).as_py():
            objects = [_NOT_FINITE.sub(lambda m: m[1] or f'"{m[0]}"', row) for row in objects]
        return list(map(_printable_json, objects)) if self._style.is_shown else objects


def _printable_json(text: str) -> str:
    if text.isprintable():
        return text
    return "".join(
        character if character.isprintable() or character == "\t" else json.dumps(character)[1:-1]
        for character in text
    )


class JsonWriter(JsonLinesWriter):
    """A writer of all rows as one JSON list."""

    def _add(self, batch: Any) -> None:
        start = ",\n  " if self.row_count else "[\n  "
        self._out.write((start + ",\n  ".join(self._objects(batch))).encode())

    def close(self) -> None:
        self._out.write(b"\n]\n" if self.row_count else b"[]\n")


class ParquetWriter(Writer):
    """A writer of one result as a Parquet file."""

    cells = "typed"

    def write(self, result: Result) -> None:
        names = _unique(result.names)
        schema = pa.schema(zip(names, result.schema.types, strict=True))
        batches = (batch.rename_columns(names) for batch in result.batches())
        self.row_count = write_parquet(self._out, schema, batches)


WRITERS: Final[dict[str, type[Writer]]] = {
    "table": TableWriter,
    "wide": TableWriter,
    "csv": CsvWriter,
    "jsonl": JsonLinesWriter,
    "json": JsonWriter,
    "parquet": ParquetWriter,
}
