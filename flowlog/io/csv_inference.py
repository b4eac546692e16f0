"""Feeds the columns of a CSV file to `TypeFinder`, and words its doubts."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from itertools import islice
from typing import Final

from flowlog.schema import spellings
from flowlog.schema.inference import TypeFinder
from flowlog.schema.model import DataField

from .csv_rows import number_form, shown_cell
from .csv_table import CsvBlock, CsvTable

_OTHERS_MAX: Final = 100
"""With more different cells than this outside a pattern, another pattern is looked for."""
_DECLARED_KINDS: Final = {
    **dict.fromkeys(("int", "float"), "number"),
    **dict.fromkeys(("list", "set", "tuple", "map", "record"), "json"),
    **{kind: kind for kind in ("text", "bytes", "uuid", "duration")},
}
"""An app reads the other kinds as they are inferred."""


class CsvKinds:
    """The kind of each column, as `CsvColumn` takes it, from the blocks so far."""

    def __init__(
        self, table: CsvTable, given: Mapping[int, str], declared: Mapping[int, DataField] = {}
    ) -> None:
        """`given`: the kinds that the user has named, by the column's place.

        `declared`: the fields as which an app reads the columns.
        """
        self._declared = {
            at: kind for at, one in declared.items() if (kind := _DECLARED_KINDS.get(one.type.kind))
        }
        self._table = table
        self._given = given
        self._finders = {
            at: TypeFinder(table.options, has_commas=table.separator == ",")
            for at in range(len(table.names))
            if at not in given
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

    def add(self, block: CsvBlock) -> CsvBlock:
        """Learn from a block, and return it."""
        for at, finder in self._finders.items():
            if finder.is_text_for_good:
                continue
            pattern, example = self._plain.get(at, (spellings.NO_FORM.pattern, ""))
            if len(others := block.columns[at].unmatched(pattern)) > _OTHERS_MAX:
                pattern, example = self._plain[at] = self._best_pattern(others) or (
                    pattern,
                    example,
                )
                others = block.columns[at].unmatched(pattern)
            plain_count = len(block.lines) - sum(others.values())
            finder.add_cells({example: plain_count, **others}, partial(block.line_of, at))
        return block

    def _best_pattern(self, cells: Iterable[str]) -> tuple[str, str] | None:
        sample = list(islice(cells, _OTHERS_MAX))
        found = {one: list(filter(re.compile(one).fullmatch, sample)) for one in self._patterns}
        best = max(found, key=lambda one: len(found[one]), default="")
        return (best, found[best][0]) if found.get(best) else None

    def kinds(self) -> dict[int, str]:
        """By the column's place."""
        names = {"decimal": "number", "null": "text"}
        found = {
            at: self._declared_kind(at) or one.data_type().kind for at, one in self._finders.items()
        }
        return {at: names.get(kind, kind) for at, kind in found.items()} | dict(self._given)

    def _declared_kind(self, at: int) -> str | None:
        """A declaration does not make a file fail to load, and a `str` gets dates in ISO 8601."""
        kind, finder = self._declared.get(at), self._finders[at]
        if kind == "number":
            return kind if finder.has_only_numbers else None
        return None if finder.data_type().kind in ("date", "datetime") else kind

    def warnings(self) -> Iterator[str]:
        """Why columns that look like numbers or times are text."""
        table, spelled = self._table, self._table.options.spelled
        for at, finder in self._finders.items():
            for doubt in () if self._declared_kind(at) else finder.doubts():
                name = table.names[at] or "*"
                typed = spelled("column", f"{name}={doubt.looks_like}")
                if doubt.option:
                    advice = f"to read it as a {doubt.looks_like}, give {spelled(*doubt.option)}"
                elif doubt.reason.startswith("may be"):
                    advice = f"to read it as a {doubt.looks_like}, give {typed}"
                else:
                    advice = f"with {typed}, such a row is a bad row"
                yield (
                    f"line {doubt.place}: {shown_cell(table, at, doubt.value)} {doubt.reason}, so the"
                    f" column is text; {advice}"
                )
