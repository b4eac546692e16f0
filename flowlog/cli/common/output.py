"""Results as a table, JSON, JSON lines or CSV, with the same stable field names in all of them.

A table has lower-case headers, no lines, numbers to the right. Only on a terminal numbers are
shortened (1.2k) and headers dimmed: a pipe gets plain digits.
"""

from __future__ import annotations

import csv
import io
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, TextIO

from flowlog.base.csv_lines import without_formula
from flowlog.base.logs import escaped

from .options import Options
from .text import cell, short_count, short_duration, short_size, to_json

Row = Mapping[str, Any]
_DIM: Final = "\x1b[2m"
_PLAIN: Final = "\x1b[0m"

_SHORT: Final[Mapping[str, Callable[[Any], str]]] = {
    "count": short_count,
    "bytes": short_size,
    "seconds": short_duration,
}


@dataclass(frozen=True, slots=True)
class Column:
    """A field of the rows: its stable name, and how a table shows it.

    `kind` is text, number (an id or offset: never shortened), count, bytes or seconds; a `wide`
    column is left out of `-o table`.
    """

    name: str
    kind: str = "text"
    wide: bool = False

    @property
    def is_numeric(self) -> bool:
        return self.kind != "text"

    def cell(self, value: Any, *, shorten: bool) -> str:
        """One value as text; None is a dash."""
        if value is None:
            return "-"
        if isinstance(value, bool):
            return "yes" if value else "no"
        if isinstance(value, list | tuple):
            return ",".join(map(cell, value)) or "-"
        if shorten and self.kind in _SHORT:
            return _SHORT[self.kind](value)
        if isinstance(value, float):
            return f"{value:.1f}"
        return cell(value) or "-"


def utf8_stdout() -> TextIO:
    """Standard output in UTF-8, whatever the locale: the records are in UTF-8 too."""
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.encoding != "utf-8":
        sys.stdout.reconfigure(encoding="utf-8", errors=sys.stdout.errors)
    return sys.stdout


def emit(options: Options, columns: Sequence[Column], rows: Iterable[Row]) -> None:
    """Print the rows in the chosen form."""
    utf8_stdout().write(render(options.output or "table", columns, rows, style=_style(options)))


class JsonList:
    """A printer of one JSON list, an item a line, as the items come."""

    def __init__(self) -> None:
        self._out = utf8_stdout()
        self._is_empty = True

    def add(self, item: Row) -> None:
        self._out.write(("[\n  " if self._is_empty else ",\n  ") + to_json(item))
        self._is_empty = False

    def close(self) -> None:
        self._out.write("[]\n" if self._is_empty else "\n]\n")


def emit_document(
    options: Options, document: Row, sections: Iterable[str], *, summary: Iterable[str] = ()
) -> None:
    """Print one thing: as JSON, or its prepared table sections with a blank line between.

    `summary` is the parts of a line before the tables, for people.
    """
    if options.output in ("json", "jsonl"):
        utf8_stdout().write(to_json(document, indented=options.output == "json") + "\n")
    elif options.output == "csv":
        utf8_stdout().write("\n".join(sections))
    else:
        first = [f"{'  '.join(map(cell, summary))}\n"] if summary else []
        utf8_stdout().write("\n".join([*first, *sections]))


@dataclass(frozen=True, slots=True)
class Style:
    """Table formatting for terminals."""

    dim_header: bool = False
    shorten: bool = False


def table_section(
    options: Options, title: str, columns: Sequence[Column], rows: Iterable[Row]
) -> str:
    """A titled table, for `emit_document`; in CSV without the title."""
    form = options.output or "table"
    body = render(form, columns, rows, style=_style(options))
    return body if form == "csv" else f"{title}\n{body}"


def render(
    form: str, columns: Sequence[Column], rows: Iterable[Row], *, style: Style | None = None
) -> str:
    """The rows as text that ends in a newline (JSON lines of no rows: nothing)."""
    if form == "json":
        document = [_picked(columns, row) for row in rows]
        return to_json(document, indented=True) + "\n"
    if form == "jsonl":
        return "".join(to_json(_picked(columns, row)) + "\n" for row in rows)
    if form == "csv":
        return _csv(columns, rows)
    shown = [column for column in columns if form == "wide" or not column.wide]
    return _table(shown, list(rows), style or Style())


def _style(options: Options) -> Style:
    return Style(dim_header=options.use_color(), shorten=sys.stdout.isatty())


def _picked(columns: Sequence[Column], row: Row) -> dict[str, Any]:
    return {column.name: row[column.name] for column in columns}


def _csv(columns: Sequence[Column], rows: Iterable[Row]) -> str:
    names = [column.name for column in columns]
    return csv_line(names) + "".join(csv_line(row[name] for name in names) for row in rows)


def csv_line(values: Iterable[Any], *, escape: bool = True) -> str:
    """One row of CSV. Text that a spreadsheet would run as a formula gets a leading apostrophe.

    Without `escape`, control characters are kept; that is for data which goes to a file.
    """
    text = io.StringIO()
    csv.writer(text).writerow([_csv_cell(value, escape=escape) for value in values])
    return text.getvalue().removesuffix("\r\n") + "\n"  # With CRLF, csv quotes both CR and LF.


def _csv_cell(value: Any, *, escape: bool) -> Any:
    if isinstance(value, bool):
        return "true" if value else "false"
    if value is None or isinstance(value, int | float):
        return value
    if isinstance(value, list | tuple) and not any(isinstance(item, dict) for item in value):
        text = " ".join(map(str, value))
    else:
        text = to_json(value) if isinstance(value, dict | list | tuple) else str(value)
    return without_formula(escaped(text) if escape else text)


def _table(columns: Sequence[Column], rows: Sequence[Row], style: Style) -> str:
    header = [column.name.replace("_", " ") for column in columns]
    body = [
        [column.cell(row[column.name], shorten=style.shorten) for column in columns] for row in rows
    ]
    widths = [max(len(line[i]) for line in [header, *body]) for i in range(len(columns))]
    first = _line(header, columns, widths)
    lines = [f"{_DIM}{first}{_PLAIN}" if style.dim_header else first]
    lines += [_line(cells, columns, widths) for cells in body]
    return "\n".join(lines) + "\n"


def _line(cells: Sequence[str], columns: Sequence[Column], widths: Sequence[int]) -> str:
    padded = [
        cell.rjust(width) if column.is_numeric else cell.ljust(width)
        for cell, column, width in zip(cells, columns, widths, strict=True)
    ]
    return "  ".join(padded).rstrip()
