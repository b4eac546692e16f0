"""From the cells of a CSV row to JSON: each column has a kind, and a convention for numbers or dates."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from datetime import date, datetime, time
from functools import lru_cache
from itertools import islice
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from flowlog.base.logs import shortened
from flowlog.streams.serdes.numbers import encode_json

from . import csv_cells as cells
from .csv_cells import ANY, MISSING
from .csv_table import CsvError, CsvRow, CsvTable

T = TypeVar("T")

EVIDENCE_ROWS: Final = 100_000
"""So many rows are searched for cells that show a column's convention."""
OMIT: Final[Any] = msgspec.UNSET

_SHOWN_CHARACTERS: Final = 60
_PLAIN_INT: Final = re.compile(r"-?[1-9][0-9]{0,14}|0")
_PLAIN_NUMBER: Final = re.compile(r"-?(?:[1-9][0-9]{0,14}|0)(?:\.[0-9]+)?")
_NOT_FINITE: Final = re.compile(r"[-+]?(nan|inf|infinity)", re.IGNORECASE)
_IDENTIFIER: Final = re.compile(
    r"\+.*|\D?0\d.*|\D?\d{16,}|\d+[eE]\d+|[\d ]+ \d+|(\d{1,3}\.){3}\d{1,3}|\d+-"
)
"""What may be read as a number, but is more often a phone number, a code, an id or an address."""


class CsvColumn(NamedTuple):
    """A column that is read.

    kind: one of `columns.Kind`, or "number", which keeps the digits as they are.
    if_empty: the value of an empty cell; `OMIT` leaves out the field.
    """

    at: int
    field: str
    kind: str
    if_empty: Any


def row_encoder(table: CsvTable, columns: Sequence[CsvColumn]) -> Callable[[CsvRow], bytes]:
    """A function from a row to a JSON object.

    It raises ValueError for a bad row, and CsvError for a cell with two meanings.
    """
    readers = [
        (one.at, one.field, _CellReader(table, one.at).of_kind(one.kind), one.if_empty)
        for one in columns
    ]

    def encode(row: CsvRow) -> bytes:
        if row.problem:
            raise ValueError(row.problem)
        fields, texts = {}, row.cells
        for at, field, read, if_empty in readers:
            text = texts[at]
            try:
                if read is None:
                    value = text or if_empty
                else:
                    value = if_empty if text.strip() in MISSING else read(text)
            except ValueError as error:
                raise ValueError(f"{_shown(table, at, text)} {error}") from None
            except CsvError as error:
                place = f"{table.name}, line {row.line}: {_shown(table, at, text)}"
                raise CsvError(f"{place} {error}", hint=error.hint) from None
            if value is not OMIT:
                fields[field] = value
        return encode_json(fields)

    return encode


def untyped_columns(table: CsvTable, kinds: Mapping[int, str]) -> list[CsvColumn]:
    """All columns, by their names in the header. They are text unless `kinds` has their place.

    Raises:
        CsvError: two have one name.
    """
    columns = []
    for at, name in enumerate(table.names):
        kind = kinds.get(at, "text")
        if_empty = OMIT if not name else "" if kind == "text" else None
        columns.append(CsvColumn(at, name or f"column_{at + 1}", kind, if_empty))
    for name, count in Counter(one.field for one in columns).items():
        if count > 1:
            raise CsvError(f"{table.name} has {count} columns named {name!r}", hint="rename one")
    return columns


def find_kinds(
    table: CsvTable, known: Collection[int], warn: Callable[[str], None]
) -> dict[int, str]:
    """The kind that fits all cells of a column, by its place, unless that is `known`. It reads the whole file."""
    counts: list[Counter[str]] = [Counter() for _ in table.names]
    firsts: list[dict[str, CsvRow]] = [{} for _ in table.names]
    kind_of = lru_cache(4096)(lambda text: _kind_of(text, table.options.dates))
    for row in table.rows():
        for at, text in enumerate(() if row.problem else row.cells):
            if (text := text.strip()) not in MISSING and at not in known:
                kind = kind_of(text) if len(text) < _SHOWN_CHARACTERS else "text"
                counts[at][kind] += 1
                firsts[at].setdefault(kind, row)
    kinds = {}
    for at, found in enumerate(counts):
        if found.keys() == {"date", "datetime"}:
            kinds[at] = "datetime"
        elif found.keys() <= {"number", "identifier"} and "identifier" in found:
            kinds[at] = "text"
        elif len(found) == 1:
            (kinds[at],) = found
        elif found and (usual := found.most_common(1)[0][0]) not in ("text", "identifier"):
            row = next(row for kind, row in firsts[at].items() if kind != usual)
            option = table.options.spelled("column", f"{table.names[at] or '*'}={usual}")
            warn(
                f"line {row.line}: {_shown(table, at, row.cells[at])} is no {usual}, so the column"
                f" is text; with {option}, such a row is a bad row"
            )
    return kinds


def _kind_of(text: str, dates: str | None) -> str:
    if dates and "%" in dates:
        with suppress(ValueError):
            datetime.strptime(text, dates)
            return "datetime" if re.search("%[HIXc]", dates) else "date"
    if _PLAIN_NUMBER.fullmatch(text):
        return "number"
    if cells.number_readings(text):
        return "identifier" if _IDENTIFIER.fullmatch(text) else "number"
    if cells.date_readings(text):
        return "datetime" if ":" in text else "date"
    return "bool" if text.lower() in ("true", "false") else "text"


def _shown(table: CsvTable, at: int, text: str) -> str:
    return f"{shortened(text, _SHOWN_CHARACTERS)!r} in column {table.names[at] or at + 1!r}"


class _CellReader:
    """Reads the cells of one column. The other cells decide what one with two readings means."""

    def __init__(self, table: CsvTable, at: int) -> None:
        self._table = table
        self._at = at
        self._decimal = table.options.decimal
        self._dates = table.options.dates
        self._conventions: set[str] | None = None

    def of_kind(self, kind: str) -> Callable[[str], Any] | None:
        """None for text, which stays as it is."""
        readers: dict[str, Callable[[str], Any]] = {
            "int": self._int,
            "float": self._float,
            "decimal": self._number,
            "number": lambda text: msgspec.Raw(self._number(text)),
            "bool": cells.boolean_of,
            "date": lru_cache(1024)(self._date),
            "datetime": self._datetime if self._table.options.tz is None else self._zoned,
            "time": cells.time_of,
            "uuid": str.strip,
            "json": _json,
        }
        return readers.get(kind)

    def _int(self, text: str) -> int:
        return int(text) if _PLAIN_INT.fullmatch(text) else cells.int_of(self._number(text))

    def _float(self, text: str) -> float:
        if text[-1] > "9" and _NOT_FINITE.fullmatch(text.strip()):
            return float(text)
        return cells.float_of(self._number(text))

    def _number(self, text: str) -> str:
        if self._decimal != "," and text[-4:-3] != "." and _PLAIN_NUMBER.fullmatch(text):
            return text
        readings = cells.number_readings(text)
        mark = self._decimal
        if mark is None and len(readings) > 1:
            shown = self._shown_conventions(cells.number_readings)
            # Where commas separate the cells, a number without quotes has a decimal point.
            has_commas = self._table.separator == "," and len(self._table.names) > 1
            if has_commas and not shown and "," not in text:
                shown = {"."}
            mark = self._only(shown, "decimal", readings)
        return self._reading(readings, mark, "a number", "decimal")

    def _datetime(self, text: str) -> datetime:
        order = self._dates
        if order and "%" in order:
            with suppress(ValueError):
                return datetime.strptime(text.strip(), order)
            order = None
        readings = cells.date_readings(text)
        if not readings and self._dates is None:
            example = self._table.options.spelled("dates", "%d/%m/%y")
            raise ValueError(
                f"is not a date with a year of four digits; for other forms give {example}"
            )
        if order is None and len(readings) > 1:
            shown = self._shown_conventions(cells.date_readings)
            order = self._only(shown, "dates", {one: at.date() for one, at in readings.items()})
        return self._reading(readings, order, "a date", "dates")

    def _zoned(self, text: str) -> datetime:
        moment, zone = self._datetime(text), self._table.options.tz
        if moment.tzinfo is not None:
            return moment
        first, second = (moment.replace(tzinfo=zone, fold=fold) for fold in (0, 1))
        if first.utcoffset() != second.utcoffset():
            problem = "occurs twice" if first.timestamp() < second.timestamp() else "does not occur"
            raise ValueError(f"{problem} in {zone}, as the clocks change; add its UTC offset")
        return first

    def _date(self, text: str) -> date:
        moment = self._datetime(text)
        if moment.time() != time():
            raise ValueError("has a time of day")
        return moment.date()

    def _shown_conventions(self, readings_of: Callable[[str], Mapping[str, Any]]) -> set[str]:
        if self._conventions is None:
            self._conventions = set()
            for row in islice(self._table.rows(), EVIDENCE_ROWS):
                if not row.problem and len(readings := readings_of(row.cells[self._at])) == 1:
                    self._conventions |= readings.keys() - {ANY}
        return self._conventions

    def _only(self, shown: set[str], option: str, readings: Mapping[str, object]) -> str:
        if len(shown) == 1:
            return min(shown)
        raise CsvError(
            f"may be {' or '.join(map(str, readings.values()))}, and the column"
            f" {'has both forms' if shown else 'does not show which'}",
            hint=f"give {self._table.options.spelled(option, *readings)}",
        )

    def _reading(self, readings: dict[str, T], convention: str | None, what: str, option: str) -> T:
        for own, reading in readings.items():
            if convention is None or own in (ANY, convention):
                return reading
        given = f" with {self._table.options.spelled(option, convention)}" if readings else ""
        raise ValueError(f"is not {what}{given}")


def _json(text: str) -> Any:
    """A list or a class is JSON in its cell. Other text is left for the field's type to judge."""
    try:
        return msgspec.json.decode(text, type=msgspec.Raw)
    except msgspec.DecodeError:
        return text
