"""The buffer in which `MergedInput` sorts a repartition topic's records by timestamp.

The C extension has the same class, for whole milliseconds.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from operator import itemgetter
from typing import Any, Final

Row = tuple[Any, int, int, Any]
"""The time that a message is sorted by, its offset, its writer, and the message."""

SORTED_TIME: Final = 0
SORTED_OFFSET: Final = 1
SORTED_WRITER: Final = 2
SORTED_MESSAGE: Final = 3
SORTED_PLACE_END: Final = 2
"""The fields before it, the time and the offset, order the rows."""


class SortedRows:
    """A buffer of records, sorted by time and offset.

    New ones stay at the end, as they were added, until `merge`.
    """

    def __init__(self) -> None:
        self._rows: list[Row] = []
        self._begin = self._sorted_end = 0

    def __len__(self) -> int:
        return len(self._rows) - self._begin

    def __getitem__(self, at: int) -> Row:
        return self._rows[at if at < 0 else self._begin + at]

    def add(self, *row: Any) -> None:
        """Add the fields of a `Row`."""
        self._rows.append(row)

    def add_run(self, messages: Sequence[Any], at: int, signature: bytes) -> int:
        """Return the index of the first message from `at` on that the caller has to add.

        The native class adds those that have a key and the signature, which it strips. They get the
        writer of the last row, and a time that is not before that of the row before them.
        """
        return at

    def merge(self) -> None:
        """Sort the new rows in; only the part that they overlap is sorted again."""
        rows = self._rows
        new = sorted(rows[self._sorted_end :])
        del rows[self._sorted_end :], rows[: self._begin]
        if new:
            overlap = slice(bisect_left(rows, new[0]), bisect_left(rows, new[-1]))
            rows[overlap] = sorted(rows[overlap] + new)
        self._sorted_end = len(rows)
        self._begin = 0

    def count_before(self, time_ms: float, offset: int = -1) -> int:
        """How many of the sorted rows are earlier."""
        begin = self._begin
        return bisect_left(self._rows, (time_ms, offset), begin, self._sorted_end) - begin

    def take(self, count: int) -> tuple[list[Any], dict[int, int]]:
        """Remove the first sorted rows; return their messages, and each writer's last offset."""
        rows = self._rows[self._begin : min(self._begin + count, self._sorted_end)]
        self._begin += len(rows)
        return list(map(itemgetter(SORTED_MESSAGE), rows)), dict(
            map(itemgetter(SORTED_WRITER, SORTED_OFFSET), rows)
        )

    def lowest_offset(self) -> int:
        """The least offset of any row. There must be a row."""
        return int(min(map(itemgetter(SORTED_OFFSET), self._rows[self._begin :])))
