"""Converts the cells of a CSV file to JSON objects, a column at a time.

Most cells are spelled as JSON spells them, and are copied. `TextReader` reads each different one of the rest.

The typed readers of Arrow and DuckDB are not used. They are extras, so a file would load
differently without them, and they read `9.50` as a float, which loses its digits.

A *block* is a run of consecutive rows that are read together.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, lru_cache, partial
from typing import Any, Final, NamedTuple

import msgspec

from flowlog.base.logs import shortened
from flowlog.io.reading.file_rows import RowBlock, RowErrors
from flowlog.io.reading.json_rows import is_json, members_of
from flowlog.schema import spellings
from flowlog.schema.model import DataField, DataType
from flowlog.schema.spellings import ANY, DATE_ORDERS, MISSING, PLAIN, PlainForm
from flowlog.schema.text_reading import Option, TextReader, TwoMeaningsError

from .options import CsvError
from .table import CsvBlock, CsvTable
from .text_columns import TextColumn
from .times import IN_PARTS, IsoTimes, without_clocks

EVIDENCE_ROWS: Final = 100_000
"""So many rows are searched for cells that show a column's convention."""
SHOWN_CHARACTERS: Final = 60
_ALIKE_DIGITS: Final = str.maketrans("23456789", "11111111")
"""Numbers that differ only in these digits fit the same conventions."""
_KEEPS_ITS_LOOK: Final = {
    "number": re.compile(r"[-+]?\d*[.,]?\d*([eE][-+]?\d+)?|[-+]?[a-zA-Z]+"),
    **dict.fromkeys(("date", "datetime"), re.compile(r"\d{4}-\d\d-\d\d([T ]\d\d:[-+:.\dZ]+)?")),
    "time": re.compile(r"\d\d:[-+:.\dZ]+"),
}
"""The spellings that anyone recognises in their JSON."""
_GUARDED: Final = re.compile(r"'\s*[-=+@]")
"""Exports put an apostrophe before a cell that a spreadsheet would take for a formula."""


class CsvColumn(NamedTuple):
    """The rule by which one CSV column becomes a field of the JSON objects.

    kind: a `DataType.column_kind`, or "number", which keeps the digits as they are.
    if_empty: the JSON of an empty cell; None leaves out the field.
    has_empty_text: a cell of two quotes is empty text, whatever `if_empty` is.
    """

    at: int
    field: str
    kind: str
    if_empty: str | None
    has_empty_text: bool = False


def declared_kind(declared: DataType) -> str:
    """The `CsvColumn.kind` for a type. A field without a type gets the text."""
    kind = "text" if declared.annotation is Any else declared.column_kind
    return "number" if kind == "float" and declared.kind == "union" else kind


def declared_column(place: int, field: DataField) -> CsvColumn:
    """The column for a field of a class."""
    kind = declared_kind(field.type)
    if not field.type.is_optional and not field.is_required:
        return CsvColumn(place, field.stored_name, kind, None)
    is_text = kind in ("text", "bytes") and not field.type.is_optional
    return CsvColumn(place, field.stored_name, kind, '""' if is_text else "null")


def named_columns(
    table: CsvTable, kinds: Mapping[int, str], declared: Mapping[int, DataField] = {}
) -> list[CsvColumn]:
    """All columns, by their names in the header. They are text unless `kinds` has their place.

    The fields in `declared` say what an empty cell is.
    """
    columns = []
    for place, name in enumerate(table.names):
        kind = kinds.get(place, "text")
        if_empty = None if not name else '""' if kind == "text" else "null"
        has_empty_text = False
        if (field := declared.get(place)) and field.type.kind not in ("json", "union"):
            is_text = field.type.kind in ("text", "bytes")
            has_empty_text = is_text and field.type.is_optional
            if_empty = (
                '""' if is_text and not has_empty_text else declared_column(place, field).if_empty
            )
        columns.append(
            CsvColumn(place, name or f"column_{place + 1}", kind, if_empty, has_empty_text)
        )
    return columns


def shown_cell(table: CsvTable, place: int, text: str) -> str:
    """A cell and its column, for a message."""
    return f"{shortened(text, SHOWN_CHARACTERS)!r} in column {table.names[place] or place + 1!r}"


class CsvConverter:
    """A converter of one CSV file's rows to JSON objects, a block at a time."""

    def __init__(self, table: CsvTable, columns: Sequence[CsvColumn]) -> None:
        self._table = table
        self._writers = [
            _CellWriter(table, column, not place) for place, column in enumerate(columns)
        ]

    def rows(self, block: CsvBlock) -> RowBlock:
        """The block as rows. Its `to_json` raises CsvError for a cell with two meanings."""
        to_json = partial(self._to_json, block)
        return RowBlock(
            block.lines, block.raws, to_json, lambda place: block.columns[place].texts()
        )

    def warnings(self, guessed: Collection[int] = ()) -> Iterator[str]:
        """What was assumed so far. `guessed`: the places of the columns whose kind is a guess."""
        for writer in self._writers:
            if guarded := writer.guarded_text:
                yield (
                    f"{shown_cell(self._table, writer.column.at, guarded)} keeps its apostrophe; if"
                    " flowlog has added that for spreadsheets, export again with --keep-formulas"
                )
            if writer.rewrite and writer.column.at in guessed:
                text, value = writer.rewrite
                place = writer.column.at
                kind = writer.column.kind
                keep = self._table.options.spelled(
                    "column", f"{self._table.names[place] or '*'}=text"
                )
                yield (
                    f"{shown_cell(self._table, place, text)} is taken for a {kind}, and written as"
                    f" {value}; {keep} keeps the text"
                )
            if short := writer.reader.short_year:
                yield (
                    f"{shown_cell(self._table, writer.column.at, short)} has no century; such years"
                    " are read as 1969 to 2068"
                )

    def _to_json(self, block: CsvBlock) -> tuple[list[bytes], RowErrors]:
        errors: RowErrors = {
            index: ValueError(problem) for index, problem in block.problems.items()
        }
        if not self._writers:
            return [b"{}"] * len(block.lines), errors
        pieces = [piece for writer in self._writers for piece in writer.pieces(block, errors)]
        values = block.columns[0].join(["{", *pieces, "}"])
        if self._writers[0].column.if_empty is None:
            values = [b"{" + value[2:] if value.startswith(b"{,") else value for value in values]
        if columns := [writer.column for writer in self._writers if writer.column.has_empty_text]:
            for index, raw in enumerate(block.raws()):
                if b'""' in raw and index not in errors:
                    values[index] = self._with_empty_texts(values[index], raw.decode(), columns)
        return values, errors

    def _with_empty_texts(self, value: bytes, row: str, columns: Sequence[CsvColumn]) -> bytes:
        """Set the fields whose cell is two quotes to empty text.

        The CSV parsers do not say whether an empty cell had quotes.
        """
        mark = re.escape(self._table.separator)
        cells = re.findall(rf'( *"(?:[^"]|"")*+"|[^{mark}]*)(?:{mark}|$)', row)
        empty = {column.field: "" for column in columns if cells[column.at].strip() == '""'}
        return msgspec.json.encode({**members_of(value), **empty}) if empty else value


class _CellWriter:
    """A writer of one column's cells as members of JSON objects."""

    def __init__(self, table: CsvTable, column: CsvColumn, is_first: bool) -> None:
        self.column = column
        self.guarded_text = ""
        """The first text that matches `_GUARDED`."""
        self.rewrite: tuple[str, str] | None = None
        """The first cell whose JSON looks different, with that JSON."""
        self._table = table
        self._start = f"{'' if is_first else ','}{_json(column.field)}:"
        # Where commas separate the cells, a number without quotes has a decimal point.
        has_commas = table.separator == "," and len(table.names) > 1
        self.reader = TextReader(table.options, cache(self._fitting), prefers_point=has_commas)
        self._write: Callable[[str], str | None] = self._cell_json
        if column.kind in ("date", "time"):
            self._write = lru_cache(spellings.REMEMBERED_TEXTS)(self._cell_json)
        self._times: IsoTimes | None = None

    def pieces(self, block: CsvBlock, errors: RowErrors) -> list[Any]:
        """This column's pieces of the rows; see `TextColumn.pieces`. Bad rows go to `errors`."""
        cells = block.columns[self.column.at]
        form = self._plain_form()
        cells = self._with_iso_times(cells, form)
        members = {}
        problems = {}
        for text in cells.unmatched(form.pattern):
            try:
                value = self._write(text)
                members[text] = "" if value is None else self._start + value
                self._note_rewrite(text, value)
            except ValueError as error:
                problems[text] = f"{shown_cell(self._table, self.column.at, text)} {error}"
            except TwoMeaningsError as error:
                place = f"{self._table.name}, line {block.line_of(self.column.at, text)}"
                cell = shown_cell(self._table, self.column.at, text)
                raise CsvError(f"{place}: {cell} {error}", hint=error.hint) from None
        for index, text in enumerate(cells.texts() if problems else ()):
            if text in problems:
                errors.setdefault(index, ValueError(problems[text]))
        return cells.pieces(self._start, form, members)

    def _with_iso_times(self, cells: TextColumn, form: PlainForm) -> TextColumn:
        if self.column.kind != "datetime" or form is spellings.NO_FORM:
            return cells
        if self._times is None or self.rewrite is None:
            text = next(filter(re.compile(IN_PARTS).fullmatch, cells.unmatched(form.pattern)), None)
            if text is None:
                return cells
            with suppress(ValueError, TwoMeaningsError):
                self._note_rewrite(text, self._write(text))
            self._times = self._times or IsoTimes(self.reader, self._table.options.tz)
        return self._times.rewritten(cells, unless=form.pattern)

    def _note_rewrite(self, text: str, value: str | None) -> None:
        usual = _KEEPS_ITS_LOOK.get(self.column.kind)
        if self.rewrite or not usual or value is None or value == self.column.if_empty:
            return
        if self.column.kind == "number":
            is_changed = "." not in value and bool(re.search(r"[.,]\d", text))  # 1,234 is 1234.
        else:
            is_changed = spellings.has_nanoseconds(text)
        if is_changed or not usual.fullmatch(text.strip()):
            self.rewrite = text, value

    def _plain_form(self) -> PlainForm:
        kind = self.column.kind
        options = self._table.options
        if kind in ("number", "float", "decimal"):
            form = number_form(self._table, self.reader.mark)
            return form._replace(quote='"') if kind == "decimal" else form
        if kind in ("date", "datetime") and options.date_format:
            return spellings.NO_FORM
        return PLAIN.get("aware" if kind == "datetime" and options.tz else kind, spellings.NO_FORM)

    def _cell_json(self, text: str) -> str | None:
        kind = self.column.kind
        reader = self.reader
        if _GUARDED.match(text):
            if kind in ("text", "bytes", "json"):
                self.guarded_text = self.guarded_text or text
            else:
                text = text[1:]
        if kind in ("text", "bytes"):
            return _json(text) if text else self.column.if_empty
        if text.strip() in MISSING:
            return self.column.if_empty
        if (value := typed_json(kind, text, reader)) is not None:
            return value
        # A list or a class is JSON in its cell. Other text is left for the field's type to judge.
        is_value = is_json(text.encode()) and not spellings.not_finite(text)
        return text.strip() if is_value else _json(text)

    def _fitting(self, option: Option) -> set[str]:
        """The conventions that fit the first cells of the column.

        The file is read a second time, so that no value depends on where a worker has restarted.
        """
        fitting = fitting_conventions(option, ())
        left = EVIDENCE_ROWS
        for block in self._table.blocks():
            cells = block.columns[self.column.at]
            texts = set((without_clocks(cells) if option == "dates" else cells).texts()[:left])
            fitting &= fitting_conventions(option, texts)
            if (left := left - len(block.lines)) <= 0:
                break
        return fitting


def typed_json(kind: str, text: str, reader: TextReader) -> str | None:
    """The JSON of a cell that is not empty; None if no parser is for it. Raises as `TextReader`."""
    match kind:
        case "int":
            return str(spellings.int_of(reader.number(text)))
        case "float":
            return spellings.not_finite(text) or repr(spellings.float_of(reader.number(text)))
        case "number":
            return spellings.not_finite(text) or reader.number(text)
        case "decimal":
            return _json(reader.number(text))
        case "bool":
            return _json(spellings.boolean_of(text))
        case "date":
            return _json(reader.day(text))
        case "datetime":
            return _json(reader.moment(text))
        case "time":
            return _json(spellings.time_of(text))
        case "uuid":
            return _json(text.strip())
        case "duration" if (span := spellings.duration_of(text)) is not None:
            return _json(span)
    return None


def fitting_conventions(option: Option, texts: Iterable[str]) -> set[str]:
    """The decimal marks, or the orders of dates, that fit all these cells."""
    is_date = option == "dates"
    readings_of = spellings.date_readings if is_date else spellings.number_readings
    fitting = set(DATE_ORDERS if is_date else ".,")
    for text in texts if is_date else {text.translate(_ALIKE_DIGITS) for text in texts}:
        if (readings := readings_of(text)) and ANY not in readings:
            fitting &= readings.keys()
    return fitting


def number_form(table: CsvTable, mark: str | None) -> PlainForm:
    """The plain numbers of a column. `mark` is its decimal mark, if that is known."""
    marks = mark or ("." if table.separator == "," else ".,")
    return spellings.plain_number(marks, with_three_places=mark is not None)


def _json(value: Any) -> str:
    return msgspec.json.encode(value).decode()
