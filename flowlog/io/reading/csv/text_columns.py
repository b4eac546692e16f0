"""CSV reader: holds one column's cells as text, and matches or rewrites all of them at once.

Type inference and the conversion to JSON use these operations.

`TextColumn` is plain Python. `text_columns_arrow` has a faster subclass, which gives the same results.
Neither knows what a cell means.

A *block* is a run of consecutive rows that are read together.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from itertools import filterfalse, repeat
from operator import itemgetter
from typing import Any, NamedTuple

from flowlog.schema.spellings import NO_FORM, PlainForm


class Part(NamedTuple):
    """A rule that makes one part of a rewritten cell from the groups of a regular expression.

    groups: the groups of a pattern, whose texts are joined.
    convert: gets each different text. With None, the whole cell stays as it is.
    unless: the texts that need no conversion.
    """

    groups: tuple[str, ...]
    convert: Callable[[str], str | None]
    unless: str = NO_FORM.pattern


class TextColumn:
    """The text cells of one column of a block, with operations on all of them.

    Its patterns match whole cells, and mean the same in Python and in RE2.
    """

    def __init__(self, cells: Any) -> None:
        self._cells = cells
        self._unmatched: dict[str, Mapping[str, int]] = {}

    def texts(self) -> Sequence[str]:
        """All cells."""
        cells: Sequence[str] = self._cells
        return cells

    def unmatched(self, pattern: str) -> Mapping[str, int]:
        """How often each cell occurs that does not match, in the order of first occurrence."""
        if pattern in self._unmatched:
            return self._unmatched[pattern]
        if (counts := self._unmatched.get(NO_FORM.pattern)) is not None:  # It has every cell.
            others = filterfalse(re.compile(pattern).fullmatch, counts)
            self._unmatched[pattern] = {text: counts[text] for text in others}
        else:
            self._unmatched[pattern] = self._find_unmatched(pattern)
        return self._unmatched[pattern]

    def _find_unmatched(self, pattern: str) -> Mapping[str, int]:
        return Counter(filterfalse(re.compile(pattern).fullmatch, self._cells))

    def rewritten(self, pattern: str, parts: Sequence[Part], unless: str) -> TextColumn:
        """Each cell that matches the pattern, but not `unless`, is replaced with its parts."""
        matches = list(filter(None, map(re.compile(pattern).fullmatch, self.unmatched(unless))))
        columns = []
        for part in parts:
            groups = (map(itemgetter(name), matches) for name in part.groups)
            texts = list(map("".join, zip(*groups, strict=True)))
            new = {text: part.convert(text) for text in TextColumn(texts).unmatched(part.unless)}
            columns.append(map(new.get, texts, texts))
        rows: Any = zip(matches, zip(*columns, strict=True), strict=True)
        cells = {match.string: "".join(row) for match, row in rows if None not in row}
        return TextColumn(list(map(cells.get, self._cells, self._cells)))

    def pieces(self, start: str, form: PlainForm, others: Mapping[str, str]) -> list[Any]:
        """What `join` takes. A cell is its entry in `others`, or else `start` and its plain form."""
        cells = self._cells
        quote = form.quote
        if form.change:
            cells = list(map(str.replace, cells, repeat(form.change[0]), repeat(form.change[1])))
        if not others:
            return [start + quote, cells, quote]
        return [
            list(map(others.get, self._cells, (f"{start}{quote}{cell}{quote}" for cell in cells)))
        ]

    @staticmethod
    def join(pieces: Sequence[Any]) -> list[bytes]:
        """For each row, its pieces as UTF-8. A piece is a column, or a text that all rows share."""
        columns = [repeat(piece) if isinstance(piece, str) else piece for piece in pieces]
        return list(map(str.encode, map("".join, zip(*columns, strict=False))))
