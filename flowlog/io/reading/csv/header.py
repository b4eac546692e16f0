"""Whether a row of a CSV file names the columns, going by the rows below it."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import count, pairwise
from typing import Final

from flowlog.schema.spellings import MISSING, date_readings, number_readings

Cells = Sequence[str]

_YEAR: Final = re.compile(r"(1[6-9]|2[01])\d\d")
_OTHER_VALUE: Final = re.compile(r"true|false|\d\d?:\d\d(:[\d.]+)?( ?[ap]m)?", re.IGNORECASE)


def is_value(cell: str) -> bool:
    return bool(number_readings(cell) or date_readings(cell))


def names_periods(row: Cells, below: Sequence[Cells]) -> bool:
    """Whether its only values are years or dates, above columns of something else."""
    places = [at for at, cell in enumerate(row) if is_value(cell)]
    if not below or not all(_period(row[at]) for at in places):
        return False
    if is_run_of_years(row) and len(places) > 2 and not is_run_of_years(below[0]):
        return True
    columns = {at: list(map(_period, _column(below, at))) for at in places}
    return any(columns.values()) and not any(
        "date" in periods
        if _period(row[at]) == "date"
        else periods.count("year") * 2 > len(periods)
        for at, periods in columns.items()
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
        [(bool(number_readings(cell)), bool(date_readings(cell))) for cell in one]
        for one in (row, *below[:1])
    ]
    values = [cell.strip() for cell in row if is_value(cell)]
    is_numbering = values[1:] and values == list(map(str, range(len(values))))  # as pandas writes
    are_years = all(map(_YEAR.fullmatch, values))
    return shapes[0] == shapes[-1] and not is_numbering and bool(below or not are_years)


def has_words_above_values(row: Cells, below: Sequence[Cells]) -> bool:
    """Whether a column shows that the row is no data."""

    def is_typed(cell: str) -> bool:
        return bool(_OTHER_VALUE.fullmatch(cell.strip())) or is_value(cell)

    for at, name in enumerate(row):
        if name.strip() not in MISSING and any(map(str.isalpha, name)) and not is_typed(name):
            cells = _column(below, at)
            if sum(map(is_typed, cells)) * 2 > len(cells):
                return True
    return False


def unique_names(names: Cells) -> list[str]:
    """The second `price` is `price_2`. A column without a name keeps "", and reserves `column_N`."""
    unique, taken = [], {f"column_{at + 1}" for at, name in enumerate(names) if not name}
    written = set(names)
    for name in names:
        if name and name in taken:
            numbered = (f"{name}_{number}" for number in count(2))
            name = next(one for one in numbered if one not in taken and one not in written)
        taken.add(name)
        unique.append(name)
    return unique


def _period(cell: str) -> str:
    if _YEAR.fullmatch(cell.strip()):
        return "year"
    return "date" if date_readings(cell) and not number_readings(cell) else ""


def _column(rows: Sequence[Cells], at: int) -> list[str]:
    return [row[at] for row in rows if at < len(row) and row[at].strip() not in MISSING]
