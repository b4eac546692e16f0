"""CSV reader: guesses whether a row is the header, by comparing it with the rows below.

It also recognizes R's row names, and makes repeated column names unique.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import count, pairwise
from typing import Final

from flowlog.schema.spellings import MISSING, date_readings, number_readings

from .cells import CsvRow

Cells = Sequence[str]

_YEAR: Final = re.compile(r"(1[6-9]|2[01])\d\d")
_OTHER_VALUE: Final = re.compile(r"true|false|\d\d?:\d\d(:[\d.]+)?( ?[ap]m)?", re.IGNORECASE)


def is_value(cell: str) -> bool:
    return bool(number_readings(cell) or date_readings(cell))


def names_periods(row: Cells, below: Sequence[Cells]) -> bool:
    """Whether its only values are years or dates, above columns of something else."""
    places = [place for place, cell in enumerate(row) if is_value(cell)]
    if not below or not all(_period(row[place]) for place in places):
        return False
    if is_run_of_years(row) and len(places) > 2 and not is_run_of_years(below[0]):
        return True
    columns = {place: list(map(_period, _column(below, place))) for place in places}
    return any(columns.values()) and not any(
        "date" in periods
        if _period(row[place]) == "date"
        else periods.count("year") * 2 > len(periods)
        for place, periods in columns.items()
    )


def is_run_of_years(row: Cells) -> bool:
    """Whether its values are several years at equal steps."""
    values = [cell.strip() for cell in row if is_value(cell)]
    if not all(map(_YEAR.fullmatch, values)):
        return False
    steps = {int(second) - int(first) for first, second in pairwise(values)}
    return len(steps) == 1 and steps <= {-10, -5, -1, 1, 5, 10}


def is_like_data(row: Cells, below: Sequence[Cells]) -> bool:
    """Whether it has numbers and dates where the next row has."""
    shapes = [
        [(bool(number_readings(cell)), bool(date_readings(cell))) for cell in cells]
        for cells in (row, *below[:1])
    ]
    values = [cell.strip() for cell in row if is_value(cell)]
    is_numbering = values[1:] and values == list(map(str, range(len(values))))  # as pandas writes
    are_years = all(map(_YEAR.fullmatch, values))
    return shapes[0] == shapes[-1] and not is_numbering and bool(below or not are_years)


def has_words_above_values(row: Cells, below: Sequence[Cells]) -> bool:
    """Whether a column shows that the row is no data."""

    def is_typed(cell: str) -> bool:
        return bool(_OTHER_VALUE.fullmatch(cell.strip())) or is_value(cell)

    for place, name in enumerate(row):
        if name.strip() not in MISSING and any(map(str.isalpha, name)) and not is_typed(name):
            cells = _column(below, place)
            if sum(map(is_typed, cells)) * 2 > len(cells):
                return True
    return False


def lacks_one_name(rows: Sequence[CsvRow]) -> bool:
    """Whether all rows below the first have one cell more, and not only a separator at their end."""
    below = [row for row in rows[1:] if not row.problem]
    has_last_cells = any(row.cells[-1].strip() for row in below)
    return has_last_cells and all(len(row.cells) == len(rows[0].cells) + 1 for row in below)


def has_row_names(rows: Sequence[CsvRow], separator: str) -> bool:
    """Whether the rows are as R's `write.table` writes them: the header lacks the first column.

    R quotes the names of columns and rows, and each row has another name. Between commas only row
    numbers count, because a decimal comma would also make one cell more.
    """
    if not lacks_one_name(rows) or len(rows[0].cells) < 2:  # A single cell may be a title.
        return False
    quoted_header = separator.join(f'"{name}"' for name in rows[0].cells)
    if rows[0].text.strip() != quoted_header or not all(row.text.startswith('"') for row in rows):
        return False
    names = [row.cells[0] for row in rows[1:] if not row.problem]
    if all(map(str.isdecimal, names)):
        return len(set(names)) == len(names)
    # Without a value in it, the second row may be the header, below a title.
    has_value = any(map(is_value, rows[1].cells))
    return separator != "," and has_value and len(set(names)) == len(names)


def unique_names(names: Cells) -> list[str]:
    """The second `price` is `price_2`. A column without a name keeps "", and reserves `column_N`."""
    unique = []
    taken = {f"column_{place + 1}" for place, name in enumerate(names) if not name}
    written = set(names)
    next_numbers: dict[str, Iterator[int]] = {}
    for name in names:
        if name and name in taken:
            numbers = next_numbers.setdefault(name, count(2))
            numbered = (f"{name}_{number}" for number in numbers)
            name = next(
                candidate
                for candidate in numbered
                if candidate not in taken and candidate not in written
            )
        taken.add(name)
        unique.append(name)
    return unique


def _period(cell: str) -> str:
    if _YEAR.fullmatch(cell.strip()):
        return "year"
    return "date" if date_readings(cell) and not number_readings(cell) else ""


def _column(rows: Sequence[Cells], place: int) -> list[str]:
    return [row[place] for row in rows if place < len(row) and row[place].strip() not in MISSING]
