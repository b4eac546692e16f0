"""Guesses the separator of a CSV file, and refuses where two would fit."""

from __future__ import annotations

import re
from typing import Final

from .cells import LONE_ROW_CELLS_MAX, CsvRow, filled_count, parse, usual_width
from .options import CsvError, CsvOptions

_SEPARATORS: Final = ",;\t|"
_SEPARATOR_LINE: Final = re.compile(r'"?sep=(.)"?[,;\t]*\s*', re.IGNORECASE)

Parsed = dict[str, list[CsvRow]]
"""The first rows of a file, as each separator splits them."""


def parse_each_way(sample: list[str], given: str | None) -> Parsed:
    """Parse the sample with each possible separator.

    That is the given one, else that of a first line `sep=;`, else all the usual ones.
    """
    stated = _SEPARATOR_LINE.fullmatch(sample[0]) if sample else None
    separators = given or (stated[1] if stated else _SEPARATORS)
    return {
        separator: list(parse(sample, separator, False))[bool(stated) :] for separator in separators
    }


def likely_separator(parsed: Parsed, file: str, options: CsvOptions) -> str:
    """The separator that gives most rows the same number of cells."""
    scores = {}
    for separator, rows in parsed.items():
        width, count = usual_width(rows)
        scores[separator] = (count, width) if width > 1 else (0, int(separator == ","))
        if count == 1 and width > LONE_ROW_CELLS_MAX:
            scores[separator] = (0, width)  # It wins only if no other separator splits a row.
    best = [separator for separator, score in scores.items() if score == max(scores.values())]
    if len(best) > 1:
        raise _unclear(best, file, options)
    return best[0]


def refuse_other_reading(
    parsed: Parsed, separator: str, header: CsvRow, file: str, options: CsvOptions
) -> None:
    """Raises CsvError if another separator splits the header or a title further, and a row too."""
    counts = {row.line: filled_count(row.cells) for row in parsed[separator]}
    for other, rows in parsed.items():
        split = [row for row in rows if filled_count(row.cells) > 1]
        for row in split[:-1]:
            if row.line <= header.line and filled_count(row.cells) > counts.get(row.line, 0):
                raise _unclear([separator, other], f"{file} in line {row.line}", options)


def _unclear(separators: list[str], place: str, options: CsvOptions) -> CsvError:
    return CsvError(
        f"the separator of {place} may be {' or '.join(map(repr, separators))}",
        hint=f"give {options.spelled('separator', *separators)}",
    )
