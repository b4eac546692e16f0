"""CSV reader: finds a file's separator and header, reads its rows in blocks, and marks malformed ones."""

from __future__ import annotations

import csv
import re
import unicodedata
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final, NamedTuple

from flowlog.base.logs import shortened
from flowlog.base.text_files import has_mark, line_blocks
from flowlog.schema.spellings import number_readings

from . import header as csv_header
from .cells import LONE_ROW_CELLS_MAX, CsvRow, RowParser, filled_count, lines_of, parse, usual_width
from .options import CsvError, CsvOptions
from .separator import Parsed, likely_separator, parse_each_way, refuse_other_reading
from .text_columns import TextColumn

BLOCK_BYTES: Final = 2**20
_LAST_BLOCK_BYTES_MIN: Final = 2**14
"""Only a full block is worth loading Arrow. After that, it is faster from this size on."""
_SHOWN_CHARACTERS: Final = 60
_NAME_CHARACTERS_MAX: Final = 10_000
_SAMPLE_LINES: Final = 200
_SAMPLE_CHARACTERS: Final = 2**20
_OUTLIER_CHARACTERS: Final = 2**23
"""A line of this length ends the sample, so that it is not split with every separator."""
_ONLY_LINE_CELLS_MAX: Final = 10_000
_TOTAL: Final = re.compile(r"(grand )?(totals?|sum|summe|gesamt):?", re.IGNORECASE)


class CsvBlock(NamedTuple):
    """Consecutive rows, as columns.

    lines: where each row begins. raws: each row as in the file, without its line end.
    problems: see `CsvRow.problem`, by the row's index. The cells of such a row are empty.
    """

    lines: Sequence[int]
    columns: Sequence[TextColumn]
    raws: Callable[[], list[bytes]]
    problems: Mapping[int, str]

    def line_of(self, place: int, cell: str) -> int:
        """The first line that has the cell in the column at this place."""
        return self.lines[self.columns[place].texts().index(cell)]


def places_of(name: str, names: Sequence[str]) -> list[int]:
    """The columns with this name, or else those whose name differs only in case and spacing."""
    exact = [place for place, column in enumerate(names) if column == name]
    return exact or column_finder(names)(name)


def column_finder(names: Sequence[str]) -> Callable[[str], list[int]]:
    """`places_of` for many searches among the same columns."""
    exact: dict[str, list[int]] = {}
    alike: dict[str, list[int]] = {}
    for place, name in enumerate(names):
        exact.setdefault(name, []).append(place)
        alike.setdefault(_folded(name), []).append(place)
    return lambda name: exact.get(name) or alike.get(_folded(name), [])


def _folded(name: str) -> str:
    """A column's name without case, spaces and punctuation: `Order ID` is `order_id`."""
    return re.sub(r"[\s_.\-]", "", unicodedata.normalize("NFKC", name).casefold())


class CsvTable:
    """A CSV file as column names and rows of text cells.

    It reads the start of the file to find the header. `blocks` can be called again, also while it runs.

    Raises:
        FlowlogError: INVALID_CSV, TEXT_ENCODING, LINE_TOO_LONG; also from `blocks`.
    """

    def __init__(
        self,
        read: Callable[[], Iterator[bytes]],
        name: str,
        options: CsvOptions,
        expected: Sequence[str] = (),
    ) -> None:
        """Find the separator and the header.

        `read` gives the bytes from the start. The header is the row with most `expected` names.
        """
        self.name = name
        self.options = options
        self._read = read
        # The limit is the process's, and 128 KiB at first.
        csv.field_size_limit(max(csv.field_size_limit(), min(options.max_line_bytes, 2**31 - 1)))
        sample = self._sample()
        self._skips_spaces = False
        parsed = parse_each_way(sample, options.separator)
        self.lacks_header = options.header not in (True, None)
        self._may_be_data = False
        self._refuse_endless_row(parsed)
        with_row_names = self._complete_headers_of_r(parsed)
        self.separator, header = self._find_header(parsed, set(map(_folded, expected)))
        self.header_line = header.line
        self.has_row_names = header in with_row_names
        """Whether the header's first name is taken for that of the second column."""
        self.title_lines = [row.line for row in parsed[self.separator] if row.line < header.line]
        """The lines with text above the header."""
        if len(header.cells) > 1 and all(cell.startswith(" ") for cell in header.cells[1:]):
            self._skips_spaces = True
            header = next(parse([header.text], self.separator, True))
        self._header = header.cells
        self.written_names = [cell.strip() for cell in header.cells]
        """The names as the header has them.

        Empty for a file without text. A column without a name has "".
        """
        if self.lacks_header and header.line:
            width = usual_width(parsed[self.separator])[0]
            given = options.header if isinstance(options.header, tuple) else ()
            self.written_names = list(given) or [f"column_{place + 1}" for place in range(width)]
            self._header = self.written_names
            self.header_line = header.line - 1
        self.names = csv_header.unique_names(self.written_names)

    def warnings(self, *, knows_names: bool = False) -> Iterator[str]:
        """What was assumed about the names. `knows_names`: the user has named one of the columns."""
        if self.has_row_names:
            yield (
                "the header has one name too few, so the first column is taken for R's row names;"
                " if another name is missing, add it"
            )
        if self._may_be_data and self.names and not knows_names:
            yield (
                f"line {self.header_line} is taken for the names of the columns"
                f" ({shortened(', '.join(self.written_names), _SHOWN_CHARACTERS)}); if it is data,"
                f" give {self._no_header}, and otherwise"
                f" {self.options.spelled('header_line', self.header_line)}"
            )
        for place, (written, name) in enumerate(zip(self.written_names, self.names, strict=True)):
            if name != written:
                yield f"the name {written!r} is repeated, so column {place + 1} is named {name!r}"

    @property
    def _no_header(self) -> str:
        return "--no-header" if self.options.as_flags else "header=False"

    def blocks(self) -> Iterator[CsvBlock]:
        """The rows below the header, without empty ones. A block has a column for each name."""
        texts = self._texts()
        line = 1
        rows = list[CsvRow]()
        arrow_bytes_min = BLOCK_BYTES
        for text, line_count in texts:
            suits_arrow = not rows and len(text) >= arrow_bytes_min
            if suits_arrow and (block := self._ordinary_block(text, line, line_count)):
                arrow_bytes_min = min(BLOCK_BYTES, _LAST_BLOCK_BYTES_MIN)
                yield block
                line += line_count
                continue
            parser = RowParser(self.separator, self._skips_spaces, line)
            size = 0
            for row in parser.rows(
                lines_of(text), (lines_of(later_text) for later_text, _ in texts)
            ):
                # Files that were joined with `cat` repeat their header.
                if row.line <= self.header_line or (row.cells == self._header and row.cells[1:]):
                    continue
                if rows and size > 2 * BLOCK_BYTES:
                    yield self._block_of(rows)
                    rows = []
                    size = 0
                fits = len(row.cells) == len(self.names) or row.problem
                rows.append(row if fits else self._fitted(row))
                size += len(row.text)
            line = parser.line
            # A row like totals waits until it is known whether it is the last.
            ready_count = len(rows) - bool(rows and _is_total(rows[-1].cells))
            if ready_count:
                yield self._block_of(rows[:ready_count])
            rows = rows[ready_count:]
        if rows:
            yield self._block_of([rows[0]._replace(problem="the last row looks like totals")])

    def _ordinary_block(self, text: bytes, line: int, line_count: int) -> CsvBlock | None:
        """The block as Arrow splits it, if that is installed and gives the same rows."""
        if line <= max(self.header_line, 1) or has_mark(text):
            return None
        if self._skips_spaces or not self.separator.isascii() or not self.names:
            return None
        try:
            from .text_columns_arrow import split_block
        except ImportError:
            return None
        last_start = max(text.rfind(b"\n", 0, -2), text.rfind(b"\r", 0, -2)) + 1
        last_rows = parse(lines_of(text[last_start:]), self.separator, False)
        if any(_is_total(row.cells) for row in last_rows):
            return None
        if (columns := split_block(text, self.separator, self._header)) is None:
            return None
        return CsvBlock(range(line, line + line_count), columns, text.splitlines, {})

    def _block_of(self, rows: list[CsvRow]) -> CsvBlock:
        empty = [""] * len(self.names)
        columns = zip(*(empty if row.problem else row.cells for row in rows), strict=True)
        return CsvBlock(
            [row.line for row in rows],
            list(map(TextColumn, columns)),
            lambda: [row.text.rstrip("\r\n").encode() for row in rows],
            {place: row.problem for place, row in enumerate(rows) if row.problem},
        )

    def _texts(self) -> Iterator[tuple[bytes, int]]:
        encoding = self.options.encoding
        max_bytes = self.options.max_line_bytes
        return line_blocks(
            self._read(), self.name, BLOCK_BYTES, encoding=encoding, max_bytes=max_bytes
        )

    def _sample(self) -> list[str]:
        lines: list[str] = []
        size = 0
        every_line = (line for text, _ in self._texts() for line in lines_of(text))
        for line in islice(every_line, _SAMPLE_LINES + (self.options.header_line or 0)):
            if len(line) > _OUTLIER_CHARACTERS and len(lines) > (self.options.header_line or 1):
                break
            lines.append(line)
            if (size := size + len(line)) > _SAMPLE_CHARACTERS:
                break
        return lines

    def _fitted(self, row: CsvRow) -> CsvRow:
        """Fit a row to the header's width, or give it a problem.

        Separators at the end of the header or of a row make no column.
        """
        width = len(self.names)
        count = len(row.cells)
        if any(self.names[count:]) or any(map(str.strip, row.cells[width:])):
            return row._replace(problem=f"the row has {count} cells, and the header has {width}")
        return row._replace(cells=(row.cells + [""] * width)[:width])

    def _refuse_endless_row(self, parsed: Parsed) -> None:
        """Raises CsvError if each separator that splits the first row gives too many cells."""
        first_rows = [rows[0] for rows in parsed.values() if rows]
        split = [row for row in first_rows if len(row.cells) > 1]
        problems = [self._lack_of_line_breaks(row) for row in split]
        if problems and all(problems):
            raise CsvError(
                f"{self.name}, line {split[0].line}: {problems[0]}",
                hint="write each row on a line of its own",
            )

    def _lack_of_line_breaks(self, first_row: CsvRow) -> str:
        """The problem of a file that would be a very long header without rows; "" for other files."""
        if self.lacks_header or len(first_row.cells) <= _ONLY_LINE_CELLS_MAX:
            return ""
        if not first_row.text.endswith(("\n", "\r")):
            return f"a file without line breaks has a limit of {_ONLY_LINE_CELLS_MAX:,} cells"
        if not any(map(str.strip, first_row.cells[LONE_ROW_CELLS_MAX:])):
            return ""
        every_line = (line for text, _ in self._texts() for line in lines_of(text))
        lines_below = islice(every_line, first_row.line, first_row.line + _SAMPLE_LINES)
        if any(len(line) >= LONE_ROW_CELLS_MAX for line in lines_below):
            return ""
        return f"a header that no row fits has a limit of {LONE_ROW_CELLS_MAX:,} cells"

    def _complete_headers_of_r(self, parsed: Parsed) -> list[CsvRow]:
        """Give a header above row names an empty first name, in place. Returns the changed rows."""
        changed = []
        for separator, rows in parsed.items():
            if not self.lacks_header and csv_header.has_row_names(rows, separator):
                rows[0] = rows[0]._replace(cells=["", *rows[0].cells])
                changed.append(rows[0])
        return changed

    def _find_header(self, parsed: Parsed, names: set[str]) -> tuple[str, CsvRow]:
        if not any(parsed.values()):
            return ",", CsvRow(0, [], "")
        if self.lacks_header:
            separator = likely_separator(parsed, self.name, self.options)
            return separator, parsed[separator][0]
        if line := self.options.header_line:
            parsed = {
                separator: [row for row in rows if row.line >= line]
                for separator, rows in parsed.items()
            }
            if not any(rows and rows[0].line == line for rows in parsed.values()):
                raise CsvError(f"{self.name} has no header in line {line}")
        matches = [
            (_count_of_names(row, names), separator, row)
            for separator, rows in parsed.items()
            for row in (rows[:1] if line else rows)
        ]
        count, separator, header = max(matches, key=lambda match: match[0])
        if count:
            return separator, header
        separator = likely_separator(parsed, self.name, self.options)
        rows = parsed[separator]
        try:
            header = rows[0] if line or names else self._likely_header(rows)
        except CsvError as error:
            if csv_header.lacks_one_name(rows):
                error.hint = f"{missing_name_hint(separator)}. Otherwise {error.hint}"
            raise
        refuse_other_reading(parsed, separator, header, self.name, self.options)
        return separator, header

    def _likely_header(self, rows: list[CsvRow]) -> CsvRow:
        """The first row that is as full as the data. A column of row numbers may have no name."""
        width, _ = usual_width(rows)
        full = max(filled_count(row.cells) for row in rows if len(row.cells) == width)
        for row in rows:
            count = filled_count(row.cells)
            if count + bool(row.cells and not row.cells[0].strip()) >= full:
                break
            if count * 2 > full:
                raise self._unclear_header(row, "may be the header, but does not name all columns")
        below = [other.cells for other in rows if other.line > row.line]
        value = next(filter(csv_header.is_value, row.cells), None)
        if value is None or csv_header.names_periods(row.cells, below):
            self._may_be_data = not (
                csv_header.is_run_of_years(row.cells)
                or csv_header.has_words_above_values(row.cells, below)
            )
            return row
        is_first = self.options.header is None and row is rows[0]
        if is_first and csv_header.is_like_data(row.cells, below):
            self.lacks_header = True
            return row
        raise self._unclear_header(row, f"should name the columns, but has {value!r}")

    def _unclear_header(self, row: CsvRow, problem: str) -> CsvError:
        return CsvError(
            f"{self.name}, line {row.line} {problem}",
            hint=f"give the header's line, as in {self.options.spelled('header_line', row.line)},"
            f" or {self._no_header} if there is no header",
        )


def missing_name_hint(separator: str) -> str:
    """What to do about a header that has fewer cells than its rows."""
    return f"if the first column has no name, put {separator!r} before the header"


def _count_of_names(row: CsvRow, folded_names: set[str]) -> int:
    """How many of the names a row has."""
    cells = {cell.strip(' "') for cell in row.cells if len(cell) <= _NAME_CHARACTERS_MAX}
    return len(folded_names.intersection(map(_folded, cells)))


def _is_total(cells: list[str]) -> bool:
    """Whether a row has a word such as Total, then only numbers, and some empty cell."""
    label, *others = [cell.strip() for cell in cells if cell.strip()] or [""]
    has_gaps = 0 < len(others) < len(cells) - 1
    return has_gaps and bool(_TOTAL.fullmatch(label)) and all(map(number_readings, others))
