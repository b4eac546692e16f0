"""Fast aggregation: holds a batch of records as columns, and groups them by key and pane.

A pane is a span of time whose records all belong to the same windows.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import compress
from math import gcd
from typing import Any, Final

from flowlog.records.native import codec
from flowlog.streams.column_functions import ColumnFunction, Fields
from flowlog.streams.windows.kinds import HoppingWindow, TumblingWindow, WindowKind

from .rows import Row

Group = tuple[Any, ...]
"""Key, start of the pane, latest time, number of records; then each column's values except None."""

GROUP_KEY: Final = 0
GROUP_START: Final = 1
GROUP_LATEST_TIME: Final = 2
GROUP_COUNT: Final = 3
GROUP_COLUMNS: Final = 4
_KEY_AND_START: Final = slice(GROUP_LATEST_TIME)


@dataclass(frozen=True, slots=True)
class ColumnBatch:
    """A batch of records as columns. Each sequence has an item for each record.

    values: still encoded. They are known to fit their type.
    clocks: the stream time that decides whether the record is late.
    """

    messages: Sequence[Any]
    keys: list[Any]
    values: list[bytes]
    times: list[int]
    clocks: list[int]
    fields: Fields
    decode: Callable[[bytes], Any]

    def __len__(self) -> int:
        return len(self.keys)

    def column(self, function: ColumnFunction) -> list[Any]:
        """The function's result for each record."""
        return function.call(self.fields, len(self))

    def only(self, places: Sequence[int]) -> ColumnBatch:
        """The records at these indexes."""
        return self._with(lambda column: [column[index] for index in places])

    def where(self, conditions: Sequence[Any]) -> ColumnBatch:
        """The records whose condition is true."""
        return (
            self
            if all(conditions)
            else self._with(lambda column: list(compress(column, conditions)))
        )

    def _with(self, pick: Callable[[Sequence[Any]], list[Any]]) -> ColumnBatch:
        fields = {name: pick(column) for name, column in self.fields.items()}
        records = pick(self.messages), pick(self.keys), pick(self.values)
        return ColumnBatch(*records, pick(self.times), pick(self.clocks), fields, self.decode)

    def without_keys(self, keys: Collection[bytes]) -> ColumnBatch:
        """The batch with None in place of these keys, so that their records are in no group."""
        if not keys:
            return self
        return replace(self, keys=[None if key in keys else key for key in self.keys])

    def without(self, places: Iterable[int]) -> ColumnBatch:
        """The batch with None in place of the keys at these indexes."""
        keys = self.keys.copy()
        for index in places:
            keys[index] = None
        return replace(self, keys=keys)

    def row(self, index: int, *, has_value: bool) -> Row:
        """One record, as generated code gives it to a table."""
        value = self.decode(self.values[index]) if has_value else None
        return self.keys[index], value, self.times[index], self.messages[index], self.clocks[index]

    def groups(
        self, window: WindowKind | None, *columns: Sequence[Any]
    ) -> tuple[Sequence[Group], list[int]]:
        """Group the records by key and pane.

        Also returns the indexes of the records that have no key, or are late for one of their
        windows.
        """
        grid = 0, 0, 0, 0
        if window is not None:
            assert isinstance(window, TumblingWindow | HoppingWindow), window
            size_ms = window.size_ms
            every_ms = window.every_ms
            grid = gcd(size_ms, every_ms), size_ms, every_ms, window.wait_ms
        groups, rest = codec.group_rows(self.keys, self.times, self.clocks, grid, columns)
        return list(groups), rest

    def places_of(self, window: WindowKind | None, chosen_groups: Sequence[Group]) -> list[int]:
        """The indexes of the records in some of its groups."""
        wanted = {group[_KEY_AND_START] for group in chosen_groups}
        groups, _ = self.groups(window, range(len(self)))
        return [
            index
            for group in groups
            if group[_KEY_AND_START] in wanted
            for index in group[GROUP_COLUMNS]
        ]
