"""CSV reader: infers each column's type, and warns where one that looks like numbers or dates stays text.

A *block* is a run of consecutive rows that are read together.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from itertools import islice
from typing import Final

from flowlog.schema import spellings
from flowlog.schema.inference import TypeFinder
from flowlog.schema.model import DataField
from flowlog.schema.spellings import ANY, MISSING

from .rows import number_form, shown_cell
from .table import CsvBlock, CsvTable
from .text_columns import TextColumn
from .times import IN_PARTS, without_clocks

_OTHERS_MAX: Final = 100
"""With more different cells than this outside a pattern, another pattern is looked for."""
_DECLARED_KINDS: Final = {
    **dict.fromkeys(("int", "float"), "number"),
    **dict.fromkeys(("list", "set", "tuple", "map", "record"), "json"),
    **{kind: kind for kind in ("text", "bytes", "uuid", "duration")},
    **{kind: kind for kind in ("bool", "time", "date", "datetime")},
}
"""An app reads the other kinds as they are inferred."""
_PARSERS: Final[dict[str, Callable[[str], object]]] = {
    "bool": spellings.boolean_of,
    "time": spellings.time_of,
    "date": lambda cell: spellings.date_readings(str(int(cell)))[ANY],
}
"""The parsers for columns of a declared kind.

They accept cells that inference does not, such as `yes`, `9:30` and `20260325`.
"""
_DATES: Final = "date", "datetime"
_ISO_DAY: Final = re.compile(r"\d{4}-\d\d-\d\d(?! )")


class CsvKinds:
    """The inference of each column's *kind* from the blocks so far.

    A kind is, for example, "number", "date" or "text".
    """

    def __init__(
        self, table: CsvTable, given: Mapping[int, str], declared: Mapping[int, DataField] = {}
    ) -> None:
        """Start with no cells seen.

        `given`: the kinds that the user has named, by the column's place.

        `declared`: the fields as which an app reads the columns.
        """
        self._declared = {
            place: kind
            for place, field in declared.items()
            if (kind := _DECLARED_KINDS.get(field.type.kind))
        }
        self._may_be_text = {
            place for place, field in declared.items() if _takes_times_as_text(field)
        }
        self._parsed = {place for place, kind in self._declared.items() if kind in _PARSERS}
        """The columns whose cells all fit their entry in `_PARSERS`."""
        self._with_clocks: set[int] = set()
        self._not_iso: set[int] = set()
        self._table = table
        self._given = given
        self._finders = {
            place: TypeFinder(table.options, has_commas=table.separator == ",")
            for place in range(len(table.names))
            if place not in given
        }
        marks = table.options.decimal or ("." if table.separator == "," else ".,")
        self._patterns = [
            number_form(table, table.options.decimal).pattern,
            spellings.plain_number(marks, with_three_places=True).pattern,
            *(spellings.PLAIN[kind].pattern for kind in ("date", "datetime", "time")),
        ]
        """All cells that match one are of one kind. The converter uses them too, at no more cost."""
        if table.options.date_format:  # It may take any spelling, such as 20260325.
            self._patterns = []
        self._plain: dict[int, tuple[str, str]] = {}
        """By column: a pattern, and a cell that stands for all cells that match it."""

    def share_finders(self, finders: dict[str, TypeFinder], names: Mapping[int, str]) -> None:
        """Before the first block: let the columns of these names in other files count too."""
        for place in names.keys() & self._finders.keys():
            self._finders[place] = finders.setdefault(names[place], self._finders[place])

    def add(self, block: CsvBlock) -> CsvBlock:
        """Learn from a block, and return it."""
        for place, finder in self._finders.items():
            if finder.is_text_for_good and place not in self._parsed:
                continue
            cells = self._alike_cells(place, block.columns[place])
            pattern, example = self._plain.get(place, (spellings.NO_FORM.pattern, ""))
            others = cells.unmatched(pattern)
            counts = {example: len(block.lines) - sum(others.values()), **others}
            finder.add_cells(counts, partial(_line_and_cell, block, place, cells))
            if place in self._may_be_text and not all(map(_ISO_DAY.match, filter(None, counts))):
                self._not_iso.add(place)
            if place in self._parsed and (
                finder.data_type().kind == self._declared[place] != "bool"
                or not _all_fit(_PARSERS[self._declared[place]], counts)
            ):
                self._parsed.remove(place)  # Inference finds the kind, or the cells do not fit it.
        return block

    def _alike_cells(self, place: int, cells: TextColumn) -> TextColumn:
        """Cells of the same kinds, of which few different ones lie outside the column's pattern."""
        pattern, _ = self._plain.get(place, (spellings.NO_FORM.pattern, ""))
        if place not in self._with_clocks and len(others := cells.unmatched(pattern)) > _OTHERS_MAX:
            if best := self._best_pattern(others):
                pattern, _ = self._plain[place] = best
            elif self._patterns and any(map(re.compile(IN_PARTS).fullmatch, islice(others, 10))):
                self._with_clocks.add(place)
        return without_clocks(cells, unless=pattern) if place in self._with_clocks else cells

    def _best_pattern(self, cells: Iterable[str]) -> tuple[str, str] | None:
        sample = list(islice(cells, _OTHERS_MAX))
        matching = {
            pattern: list(filter(re.compile(pattern).fullmatch, sample))
            for pattern in self._patterns
        }
        best = max(matching, key=lambda pattern: len(matching[pattern]), default="")
        return (best, matching[best][0]) if matching.get(best) else None

    def kinds(self) -> dict[int, str]:
        """The kind of each column, by its place."""
        names = {"decimal": "number", "null": "text"}
        kinds = {
            place: self._declared_kind(place) or finder.data_type().kind
            for place, finder in self._finders.items()
        }
        return {place: names.get(kind, kind) for place, kind in kinds.items()} | dict(self._given)

    def guessed(self) -> list[int]:
        """The places of the columns whose kind neither an option nor a declaration confirms."""
        options = self._table.options
        told = {"number": options.decimal, "date": options.dates, "datetime": options.dates}
        return [
            place
            for place, kind in self.kinds().items()
            if place in self._finders and (place in self._may_be_text or not told.get(kind))
            if kind != self._declared.get(place)
        ]

    def _declared_kind(self, place: int) -> str | None:
        """The declared kind of a column, if it is to be used.

        A declaration does not make a file fail to load: if the cells do not fit it, they decide.
        """
        kind = self._declared.get(place)
        finder = self._finders[place]
        inferred = finder.data_type().kind
        if place in self._may_be_text and inferred in (*_DATES, "time"):
            return None if inferred in _DATES and self._is_meant_by_options(place) else "text"
        if kind == "number":
            return kind if finder.has_only_numbers else None
        if kind in (*_PARSERS, "datetime"):
            return kind if place in self._parsed else None
        return kind

    def _is_meant_by_options(self, place: int) -> bool:
        """Whether `dates` or `tz` is meant for this column.

        `dates` and `tz` apply to fields of text only if no other column has a use for them.
        """
        options = self._table.options
        kinds = _DATES if options.dates else ("datetime",) if options.tz else ()
        meant = {
            place for place, finder in self._finders.items() if finder.data_type().kind in kinds
        }
        meant.update(place for place, kind in self._given.items() if kind in kinds)
        return place in meant and meant <= self._may_be_text

    def warnings(self) -> Iterator[str]:
        """Why columns that look like numbers or times are text."""
        table = self._table
        spelled = self._table.options.spelled
        for place, finder in self._finders.items():
            name = table.names[place] or "*"
            inferred = finder.data_type().kind
            if (
                inferred in _DATES
                and self._declared_kind(place) == "text"
                and place in self._not_iso
            ):
                yield (
                    f"column {name!r} looks like dates, but is declared as text, so it stays as it"
                    f" is written; for ISO 8601, give {spelled('column', f'{name}={inferred}')}"
                )
            if self._declared_kind(place):
                continue
            for doubt in finder.doubts():
                typed = spelled("column", f"{name}={doubt.looks_like}")
                if doubt.option:
                    advice = f"to read it as a {doubt.looks_like}, give {spelled(*doubt.option)}"
                elif doubt.reason.startswith("may be"):
                    advice = f"to read it as a {doubt.looks_like}, give {typed}"
                else:
                    advice = f"with {typed}, such a row is a bad row"
                line, cell = doubt.place
                yield (
                    f"line {line}: {shown_cell(table, place, cell)} {doubt.reason}, so the"
                    f" column is text; {advice}"
                )


def _takes_times_as_text(field: DataField) -> bool:
    """Whether it is a `str`, or a union such as `str | int`."""
    kinds = {
        member.kind for member in (field.type.items if field.type.kind == "union" else [field.type])
    }
    return "text" in kinds and kinds.isdisjoint((*_DATES, "time"))


def _line_and_cell(block: CsvBlock, place: int, alike: TextColumn, text: str) -> tuple[int, str]:
    """The line and the content of the first cell for which the text stands."""
    index = alike.texts().index(text)
    return block.lines[index], block.columns[place].texts()[index]


def _all_fit(parse: Callable[[str], object], cells: Iterable[str]) -> bool:
    try:
        for cell in cells:
            if cell.strip() not in MISSING:
                parse(cell)
    except ValueError, KeyError:
        return False
    return True
