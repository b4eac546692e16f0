"""`flowlog log dump`: chooses the files to show, and prints them as tables, CSV or JSON.

A *section* is the content of one file, or a data directory's list of partitions, as rows.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Final

from flowlog.broker.storage.files.file_system import ReadableFiles
from flowlog.broker.storage.inspect.directory_facts import is_data_directory
from flowlog.cli.common.options import Options
from flowlog.cli.common.output import Column, JsonList, Style, csv_line, render, utf8_stdout
from flowlog.cli.common.text import printable, to_json
from flowlog.errors import ConfigError

from .records import Decoder, record_line
from .rows import Row, Section, file_section, folder_paths
from .verify import directory_sections

_BLOCK: Final = 1000
"""Rows of a table that are held at once; each block has its own header."""
_RECORD_FIELDS: Final = (
    "file",
    "kind",
    "offset",
    "sequence",
    "timestamp_ms",
    "key",
    "value",
    "headers",
    "key_base64",
    "value_base64",
)
"""The CSV columns of a record. Its other fields share a last column, as JSON."""


def sections(
    files: ReadableFiles, path: str, *, with_records: bool, decoder: Decoder | None
) -> Iterator[Section]:
    """The sections to show for an absolute path.

    Raises:
        ConfigError: the file type cannot be told from the name.
    """
    if os.path.isdir(path):
        if is_data_directory(files, path):
            yield from directory_sections(files, path)
            return
        for inner in folder_paths(files, path):
            found = file_section(files, inner, with_records=with_records, decoder=decoder)
            if found is not None:
                yield found
        return
    section = file_section(files, path, with_records=with_records, decoder=decoder)
    if section is None:
        raise ConfigError(
            f"cannot tell the file type of {path} from its name",
            hint="as in 00000000000000000000.log, .index, .timeindex, .snapshot, .txnindex",
        )
    yield section


class LinesPrinter:
    """A printer of each row as a line of JSON, with its file and kind."""

    def section(self, section: Section) -> None:
        """Print the rows as they are read; read errors propagate."""
        for row in section.rows:
            self._row({"file": section.path, "kind": section.kind, **row})

    def _row(self, row: Row) -> None:
        utf8_stdout().write(to_json(row) + "\n")

    def close(self) -> None:
        """End the output. Lines need no ending."""


class JsonPrinter(LinesPrinter):
    """A printer of the rows as one JSON list, as they come."""

    def __init__(self) -> None:
        self._list = JsonList()

    def _row(self, row: Row) -> None:
        self._list.add(row)

    def close(self) -> None:
        self._list.close()


class TablePrinter(LinesPrinter):
    """A printer of each file's name, and of its rows as a table.

    Records are lines below their batch.
    """

    def __init__(self, form: str, style: Style) -> None:
        self._form = form
        self._style = style
        self._is_first = True

    def section(self, section: Section) -> None:
        utf8_stdout().write(f"{'' if self._is_first else chr(10)}{printable(section.path)}\n")
        self._is_first = False
        block: list[Row] = []
        try:
            for row in section.rows:
                if row.get("kind") == "record":
                    self._batch_line(section.columns, block)
                    utf8_stdout().write(record_line(row) + "\n")
                else:
                    block.append(row)
                if len(block) == _BLOCK:
                    self._block(section.columns, block)
        finally:
            self._block(section.columns, block)

    def _batch_line(self, columns: tuple[Column, ...], block: list[Row]) -> None:
        """The batch that the records belong to, in one line."""
        for row in block:
            shown = (
                f"{column.name}={column.cell(row[column.name], shorten=False)}"
                for column in columns
                if not column.wide
            )
            utf8_stdout().write(f"batch  {'  '.join(shown)}\n")
        block.clear()

    def _block(self, columns: tuple[Column, ...], block: list[Row]) -> None:
        if block:
            utf8_stdout().write(render(self._form, columns, block, style=self._style))
            block.clear()


class CsvPrinter(LinesPrinter):
    """A printer of the rows as CSV.

    A row with other fields begins a new table, after a blank line.
    """

    def __init__(self, *, with_records: bool) -> None:
        self._with_records = with_records
        self._names: list[str] = []

    def _row(self, row: Row) -> None:
        if self._with_records and row["kind"] == "batch" and row["crc_ok"]:
            return  # It would interrupt the table of records.
        if row["kind"] == "record":
            other = {name: value for name, value in row.items() if name not in _RECORD_FIELDS}
            row = {**{name: row.get(name) for name in _RECORD_FIELDS}, "other": other or None}
        if list(row) != self._names:
            utf8_stdout().write(("\n" if self._names else "") + csv_line(row))
            self._names = list(row)
        utf8_stdout().write(csv_line(row.values()))


def section_printer(chosen: Options, *, with_records: bool) -> LinesPrinter:
    """The printer for the chosen output."""
    if chosen.output == "csv":
        return CsvPrinter(with_records=with_records)
    if chosen.output == "json":
        return JsonPrinter()
    if chosen.output == "jsonl":
        return LinesPrinter()
    return TablePrinter(chosen.output or "table", Style(dim_header=chosen.use_color()))
