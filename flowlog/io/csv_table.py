"""A CSV file as a header and rows of cells: its separator, where its table begins, and its bad rows."""

from __future__ import annotations

import csv
import re
import unicodedata
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo

from flowlog.base.text_files import LINE_MAX_BYTES, check_encoding, lines_with_ends
from flowlog.errors import ConfigError, FlowlogError

from .csv_cells import DAY_FIRST, MONTH_FIRST, date_readings, number_readings

_SEPARATORS: Final = ",;\t|"
_SAMPLE_LINES: Final = 200
_SAMPLE_CHARACTERS: Final = 2**20
_SEPARATOR_LINE: Final = re.compile(r'"?sep=(.)"?[,;\t]*\s*', re.IGNORECASE)
_TOTAL: Final = re.compile(r"(grand )?(totals?|sum|summe|gesamt):?", re.IGNORECASE)


class CsvError(FlowlogError):
    """The file cannot be read without a guess, or lacks a column."""

    def __init__(self, message: str, *, hint: str = "") -> None:
        super().__init__(message, code="INVALID_CSV", hint=hint)


@dataclass(frozen=True, slots=True, kw_only=True)
class CsvOptions:
    """What the user says of a file. None is found out from the file.

    tz: the time zone of times without one. If None, they stay without.
    as_flags: errors spell an option as on the command line.
    """

    separator: str | None = None
    encoding: str | None = None
    decimal: str | None = None
    dates: str | None = None
    tz: ZoneInfo | None = None
    header_line: int | None = None
    max_line_bytes: int = LINE_MAX_BYTES
    as_flags: bool = False

    def __post_init__(self) -> None:
        if self.encoding is not None:
            check_encoding(self.encoding)
        if self.separator is not None and (len(self.separator) != 1 or self.separator in '"\r\n'):
            raise ConfigError(f"{self.separator!r} is not a separator", hint="give one character")
        if self.decimal not in (None, ".", ","):
            raise ConfigError(f"{self.decimal!r} is not a decimal mark", hint='give "." or ","')
        if self.dates not in (None, DAY_FIRST, MONTH_FIRST) and "%" not in (self.dates or ""):
            raise ConfigError(
                f"{self.dates!r} does not say how dates are written",
                hint=f"give {DAY_FIRST}, {MONTH_FIRST}, or a format such as %d/%m/%y",
            )
        if self.header_line is not None and self.header_line < 1:
            raise ConfigError("the header's line is counted from 1")

    def spelled(self, name: str, *values: object) -> str:
        """An option with each of the values, as the user would write it."""
        start = f"--{name.replace('_', '-')} " if self.as_flags else f"{name}="
        return " or ".join(f"{start}{value!r}" for value in values)


class CsvRow(NamedTuple):
    """line: where it begins. text: as in the file. problem: why it is no row of the table."""

    line: int
    cells: list[str]
    text: str
    problem: str = ""


def places_of(name: str, names: Sequence[str]) -> list[int]:
    """The columns with this name, or else those whose name differs only in case and spacing."""
    exact = [at for at, one in enumerate(names) if one == name]
    return exact or [at for at, one in enumerate(names) if _folded(one) == _folded(name)]


def _folded(name: str) -> str:
    """A column's name without case, spaces and punctuation: `Order ID` is `order_id`."""
    return re.sub(r"[\s_.\-]", "", unicodedata.normalize("NFKC", name).casefold())


class CsvTable:
    """Reads the start of a file to find its header. `rows` can be called again, also while it runs.

    Raises:
        FlowlogError: INVALID_CSV, TEXT_ENCODING, LINE_TOO_LONG; also from `rows`.
    """

    def __init__(
        self,
        read: Callable[[], Iterator[bytes]],
        name: str,
        options: CsvOptions,
        expected: Collection[str] = (),
    ) -> None:
        """`read` gives the bytes from the start. The header is the row with most `expected` names."""
        self.name = name
        self.options = options
        self._read = read
        # The limit is the process's, and 128 KiB at first.
        csv.field_size_limit(max(csv.field_size_limit(), min(options.max_line_bytes, 2**31 - 1)))
        sample = self._sample()
        stated = _SEPARATOR_LINE.fullmatch(sample[0]) if sample else None
        separators = options.separator or (stated[1] if stated else _SEPARATORS)
        self._skips_spaces = False
        parsed = {one: list(_parse(sample, one, False))[bool(stated) :] for one in separators}
        self.separator, header = self._find_header(parsed, set(map(_folded, expected)))
        self.header_line = header.line
        self.title_lines = [row.line for row in parsed[self.separator] if row.line < header.line]
        """The lines with text above the header."""
        if len(header.cells) > 1 and all(cell.startswith(" ") for cell in header.cells[1:]):
            self._skips_spaces = True
            header = next(_parse([header.text], self.separator, True))
        self._header = header.cells
        self.names = [cell.strip() for cell in header.cells]
        """Empty for a file without text. A column without a name has ""."""

    def rows(self) -> Iterator[CsvRow]:
        """The rows below the header, without empty ones. A good one has a cell for each name."""
        width, last = len(self.names), None
        for row in _parse(self._lines(), self.separator, self._skips_spaces):
            # Files that were joined with `cat` repeat their header.
            if row.line <= self.header_line or (row.cells == self._header and width > 1):
                continue
            if last is not None:
                yield last
            last = row if len(row.cells) == width or row.problem else self._fitted(row)
        if last is not None:
            is_total = _is_total(last.cells)
            yield last._replace(problem="the last row looks like totals") if is_total else last

    def _lines(self) -> Iterator[str]:
        encoding, max_bytes = self.options.encoding, self.options.max_line_bytes
        return lines_with_ends(self._read(), self.name, encoding=encoding, max_bytes=max_bytes)

    def _sample(self) -> list[str]:
        lines, size = [], 0
        for line in islice(self._lines(), _SAMPLE_LINES + (self.options.header_line or 0)):
            lines.append(line)
            if (size := size + len(line)) > _SAMPLE_CHARACTERS:
                break
        return lines

    def _fitted(self, row: CsvRow) -> CsvRow:
        """Separators at the end of the header or of a row make no column."""
        width, count = len(self.names), len(row.cells)
        if any(self.names[count:]) or _filled(row.cells[width:]):
            return row._replace(problem=f"the row has {count} cells, and the header has {width}")
        return row._replace(cells=(row.cells + [""] * width)[:width])

    def _find_header(self, parsed: dict[str, list[CsvRow]], names: set[str]) -> tuple[str, CsvRow]:
        if not any(parsed.values()):
            return ",", CsvRow(0, [], "")
        if line := self.options.header_line:
            parsed = {
                one: [row for row in rows if row.line >= line] for one, rows in parsed.items()
            }
            if not any(rows and rows[0].line == line for rows in parsed.values()):
                raise CsvError(f"{self.name} has no header in line {line}")
        matches = [
            (len(names.intersection(_folded(cell.strip(' "')) for cell in row.cells)), one, row)
            for one, rows in parsed.items()
            for row in (rows[:1] if line else rows)
        ]
        count, separator, header = max(matches, key=lambda match: match[0])
        if count:
            return separator, header
        separator = self._likely_separator(parsed)
        rows = parsed[separator]
        header = rows[0] if line or names else self._likely_header(rows)
        self._refuse_other_reading(parsed, separator, header)
        return separator, header

    def _likely_separator(self, parsed: dict[str, list[CsvRow]]) -> str:
        """The one that gives most rows the same number of cells."""
        scores = {}
        for separator, rows in parsed.items():
            width, count = _usual_width(rows)
            scores[separator] = (count, width) if width > 1 else (0, int(separator == ","))
        best = [one for one, score in scores.items() if score == max(scores.values())]
        if len(best) > 1:
            raise self._unclear_separator(best)
        return best[0]

    def _refuse_other_reading(
        self, parsed: dict[str, list[CsvRow]], separator: str, header: CsvRow
    ) -> None:
        """Raises CsvError if another separator splits the header or a title further, and a row too."""
        counts = {row.line: _filled(row.cells) for row in parsed[separator]}
        for other, rows in parsed.items():
            split = [row for row in rows if _filled(row.cells) > 1]
            for row in split[:-1]:
                if row.line <= header.line and _filled(row.cells) > counts.get(row.line, 0):
                    raise self._unclear_separator([separator, other], f" in line {row.line}")

    def _unclear_separator(self, separators: list[str], place: str = "") -> CsvError:
        return CsvError(
            f"the separator of {self.name}{place} may be {' or '.join(map(repr, separators))}",
            hint=f"give {self.options.spelled('separator', *separators)}",
        )

    def _likely_header(self, rows: list[CsvRow]) -> CsvRow:
        """The first row that is as full as the data. A column of row numbers may have no name."""
        width, _ = _usual_width(rows)
        full = max(_filled(row.cells) for row in rows if len(row.cells) == width)
        for row in rows:
            count = _filled(row.cells)
            if count + bool(row.cells and not row.cells[0].strip()) >= full:
                break
            if count * 2 > full:
                raise self._unclear_header(row, "may be the header, but does not name all columns")
        if value := next(filter(_is_value, row.cells), None):
            raise self._unclear_header(row, f"should name the columns, but has {value!r}")
        return row

    def _unclear_header(self, row: CsvRow, problem: str) -> CsvError:
        return CsvError(
            f"{self.name}, line {row.line} {problem}",
            hint=f"add a header, or give its line, as in {self.options.spelled('header_line', row.line)}",
        )


def _parse(lines: Iterable[str], separator: str, skips_spaces: bool) -> Iterator[CsvRow]:
    """The rows that are not empty. A stray quote spoils only its line: the next ones are read again."""
    source = iter(lines)
    taken: list[str] = []
    again: deque[str] = deque()

    def feed() -> Iterator[str]:
        while (text := again.popleft() if again else next(source, None)) is not None:
            taken.append(text)
            yield text

    line = 1
    while True:
        reader = csv.reader(feed(), delimiter=separator, skipinitialspace=skips_spaces, strict=True)
        try:
            for cells in reader:
                if "".join(cells).strip():
                    yield CsvRow(line, cells, "".join(taken))
                line += len(taken)
                taken.clear()
            return
        except csv.Error as error:
            yield CsvRow(line, [], taken[0], f"the quotes do not match ({error})")
            again.extendleft(reversed(taken[1:]))
            line += 1
            taken.clear()


def _usual_width(rows: list[CsvRow]) -> tuple[int, int]:
    """The most common number of cells, and how many rows have it. Titles are narrower."""
    counts = Counter(len(row.cells) for row in rows)
    return max(counts.items(), key=lambda item: (item[1], item[0]), default=(0, 0))


def _filled(cells: list[str]) -> int:
    return sum(1 for cell in cells if cell.strip())


def _is_value(cell: str) -> bool:
    return bool(number_readings(cell) or date_readings(cell))


def _is_total(cells: list[str]) -> bool:
    """A word such as Total, then only numbers, and some empty cell."""
    label, *others = [cell.strip() for cell in cells if cell.strip()] or [""]
    has_gaps = 0 < len(others) < len(cells) - 1
    return has_gaps and bool(_TOTAL.fullmatch(label)) and all(map(number_readings, others))
