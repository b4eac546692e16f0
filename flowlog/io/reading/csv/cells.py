"""CSV reader: splits lines into rows of cells, given the separator."""

from __future__ import annotations

import csv
from collections import Counter, deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

LONE_ROW_CELLS_MAX: Final = 100_000
"""A wider row is taken for a mistake, unless other rows are as wide."""


class CsvRow(NamedTuple):
    """A row of a CSV file.

    line: where it begins.
    text: as in the file.
    problem: why it is no row of the table.
    """

    line: int
    cells: list[str]
    text: str
    problem: str = ""


def lines_of(text: bytes) -> list[str]:
    return [line.decode().removeprefix("\ufeff") for line in text.splitlines(keepends=True)]


def parse(lines: list[str], separator: str, skips_spaces: bool) -> Iterator[CsvRow]:
    return RowParser(separator, skips_spaces).rows(lines, iter(()))


@dataclass(slots=True)
class RowParser:
    """A parser that splits the lines of a CSV file into rows.

    `line` is the number of the next line.
    """

    separator: str
    skips_spaces: bool
    line: int = 1

    def rows(self, lines: list[str], more: Iterator[list[str]]) -> Iterator[CsvRow]:
        """The rows that are not empty. `more` is read only while a row is unfinished.

        A stray quote spoils only its line: the next ones are read again.
        """
        waiting = deque(lines)
        taken = list[str]()

        def feed() -> Iterator[str]:
            while True:
                if taken and not waiting:
                    waiting.extend(next(more, ()))
                if not waiting:
                    return
                taken.append(text := waiting.popleft())
                yield text

        while waiting:
            try:
                for cells in csv.reader(
                    feed(),
                    delimiter=self.separator,
                    skipinitialspace=self.skips_spaces,
                    strict=True,
                ):
                    if "".join(cells).strip():
                        yield CsvRow(self.line, cells, "".join(taken))
                    self.line += len(taken)
                    taken.clear()
            except csv.Error as error:
                yield CsvRow(self.line, [], taken[0], f"the quotes do not match ({error})")
                waiting.extendleft(reversed(taken[1:]))
                self.line += 1
                taken.clear()


def usual_width(rows: list[CsvRow]) -> tuple[int, int]:
    """The most common number of cells, and how many rows have it. Titles are narrower."""
    counts = Counter(len(row.cells) for row in rows)
    return max(counts.items(), key=lambda item: (item[1], item[0]), default=(0, 0))


def filled_count(cells: list[str]) -> int:
    return sum(1 for cell in cells if cell.strip())
