"""Incremental quantiles: a stored sorted list that is split at the quantile.

So a change reads only the values beside the split.

A store is read in one direction, so the lower part has its names with their bits inverted. A key has these
lists in `sorted_rows`:

    "<" | name      the lower part, with its greatest value first
    ">" | name      the upper part. The copies of one value may be in both.
    "%" | name      for each of these two, an entry whose count is its number of copies
"""

from __future__ import annotations

from typing import Final

from .sorted_rows import NAMED_COUNTED, Counted, SortedRows, inverted, list_of

_LOWER: Final = b"<"
_UPPER: Final = b">"


class SplitList:
    """One key's values, in a lower and an upper part. No value may be the beginning of another."""

    def __init__(self, lists: SortedRows, key: bytes, name: bytes) -> None:
        self._lists = lists
        self._sizes = list_of(key, b"%" + name)
        self._parts = {part: list_of(key, part + name) for part in (_LOWER, _UPPER)}

    def add(self, value: bytes, weight: int, time_ms: int) -> bool:
        """Add or take out one copy. Returns False if there is none to take out."""
        if weight > 0:
            greatest = self._first(_LOWER)
            part = _LOWER if greatest and value < greatest.row else _UPPER
        elif self._lists.get(self._parts[_UPPER], value):
            part = _UPPER
        elif self._lists.get(self._parts[_LOWER], inverted(value)):
            part = _LOWER
        else:
            return False
        self._add(part, value, weight, time_ms)
        return True

    @property
    def size(self) -> int:
        return self._size(_LOWER) + self._size(_UPPER)

    def split(self, lower_size: int, time_ms: int) -> list[Counted]:
        """Move the split. Returns the value on each side of it, with the size of that part as its count."""
        while lacking := lower_size - self._size(_LOWER):
            source, target = (_UPPER, _LOWER) if lacking > 0 else (_LOWER, _UPPER)
            first = self._first(source)
            assert first is not None, f"{lower_size} of {self.size} copies"
            count = min(first.count, abs(lacking))
            self._add(source, first.row, -count, time_ms)
            self._add(target, first.row, count, time_ms)
        return [
            Counted(self._size(part), entry.row)
            for part in self._parts
            if (entry := self._first(part))
        ]

    def _add(self, part: bytes, value: bytes, weight: int, time_ms: int) -> None:
        name = inverted(value) if part == _LOWER else value
        self._lists.add(self._parts[part], name, weight, time_ms, value)
        self._lists.add(self._sizes, part, weight, time_ms)

    def _first(self, part: bytes) -> Counted | None:
        first = self._lists.first(self._parts[part], 1)
        return first[0][NAMED_COUNTED] if first else None

    def _size(self, part: bytes) -> int:
        entry = self._lists.get(self._sizes, part)
        return 0 if entry is None else entry.count
