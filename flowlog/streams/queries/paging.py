"""Table scans: merges the partitions' rows page by page, so that no table has to fit in memory.

Rows come in store order: by key; for windowed tables by start and key, or by end, start and key if
the records define the windows. With an index they come in the order of its entries.
The order does not depend on partition ownership, so a cursor is valid on every worker, even after tasks move.

A gathered view has one partition, and its cursors also name a snapshot. Once that is gone, the scan goes on
in a later answer, and says so.
"""

from __future__ import annotations

import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field
from heapq import merge
from typing import Self

from msgspec.structs import replace

from flowlog.errors import ConfigError
from flowlog.streams.errors import TableMovingError

from .query import Page, Query, Row
from .retention import expired_error


@dataclass(frozen=True, slots=True, order=True)
class Cursor:
    """A row's position in the merged order of all partitions."""

    at: bytes
    partition: int
    snapshot_id: str = field(default="", compare=False)

    def __str__(self) -> str:
        place = f"{self.partition}.{urlsafe_b64encode(self.at).decode().rstrip('=')}"
        return f"{place}.{self.snapshot_id}" if self.snapshot_id else place

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse the output of `str(cursor)`.

        Raises:
            ConfigError: the text is not a valid cursor.
        """
        partition, _, rest = text.partition(".")
        at, _, snapshot_id = rest.partition(".")
        if not re.fullmatch("[0-9a-f]{32}", snapshot_id):
            snapshot_id = ""
        try:
            cursor = cls(urlsafe_b64decode(at + "=" * (-len(at) % 4)), int(partition), snapshot_id)
        except ValueError:
            cursor = None
        if cursor is None or str(cursor) != text:
            raise ConfigError(
                f"{text!r} is not a valid cursor",
                hint="pass `next`, or the token of a write, unchanged",
            )
        return cursor


class Rows(Iterator[Row]):
    """An iterator that merges the rows that match a query from the pages of its partitions.

    `pages` shows where they came from: the last page of each partition, without its rows.
    """

    def __init__(
        self,
        read: Callable[[Query, int], Page],
        query: Query,
        partitions: Iterable[int],
        *,
        after: Cursor | None = None,
        first: Page | None = None,
    ) -> None:
        """Nothing is read yet.

        Args:
            read: queries one partition.
            after: skip rows up to and including this cursor.
            first: an already fetched page, if there is only one partition.
        """
        self.pages: dict[int, Page] = {}
        self.last: Cursor | None = after
        """The cursor of the last row returned."""
        self.check_empty: Callable[[Query, Collection[Page]], None] = lambda query, pages: None
        """Called if there are no rows at all; it may raise."""
        self.has_later_answer = False
        """Whether it goes on after a cursor of a gathered view, without that cursor's snapshot."""
        self._read = read
        self._query = query
        if first is not None:
            self.pages[first.partition] = replace(first, rows=[])
        pieces = (self._rows_of(partition, after, first) for partition in partitions)
        self.placed: Iterator[tuple[Cursor, Row]] = iter(
            merge(*pieces, key=lambda placed_row: placed_row[0], reverse=query.is_descending)
        )
        """The rows that are left, each with its cursor."""

    def __next__(self) -> Row:
        """The next row.

        Raises:
            StateError: WINDOWS_EXPIRED, there are none and the time range is past the retention.
            TableMovingError: the snapshot of an index or a gathered view was lost between two pages.
        """
        placed_row = next(self.placed, None)
        if placed_row is not None:
            self.last, row = placed_row
            return row
        if self.last is None and self._query.until_ms <= self.retained_since_ms():
            raise expired_error(self._query.table, self.retained_since_ms())
        if self.last is None:
            self.check_empty(self._query, self.pages.values())
        raise StopIteration

    @property
    def complete_since_ms(self) -> int | None:
        """From when no window is missing, if the query names an earlier start; else None."""
        since_ms = self.retained_since_ms()
        return since_ms if 0 < self._query.since_ms < since_ms else None

    def to_hand_out(self, cursor: Cursor) -> str:
        """The text of one of its cursors. With `Query.gives_cursor`, it names the snapshot."""
        if not self._query.gives_cursor:
            return str(cursor)
        [page] = self.pages.values()
        return str(Cursor(cursor.at, cursor.partition, page.snapshot_id))

    def retained_since_ms(self) -> int:
        """From when no window is missing in the partitions that have answered."""
        return max((page.complete_since_ms for page in self.pages.values()), default=0)

    def _rows_of(
        self, partition: int, after: Cursor | None, page: Page | None
    ) -> Iterator[tuple[Cursor, Row]]:
        begin = self._query.begin
        snapshot_id = ""
        if after is not None:  # two partitions may have the same key
            last_lower = after.partition - 1 if self._query.is_descending else after.partition
            begin = after.at + b"\0" * (partition <= last_lower)
        if after is not None and self._query.gives_cursor:
            page = self._resume(partition, begin, after.snapshot_id)
        while True:
            if page is None:
                query = replace(self._query, begin=begin, snapshot_id=snapshot_id)
                page = self._read(query, partition)
            if page.snapshot == "lost":
                kind = "search" if self._query.index else "scan"
                raise TableMovingError(
                    f"partition {partition} of table {self._query.table!r} no longer has the commit"
                    f" at which this {kind} began: its task has moved, or the loop was too slow",
                    hint=f"{kind} again, and collect the rows in a list before any slow work",
                )
            self.pages[partition] = replace(page, rows=[])
            for row in page.rows:
                yield Cursor(row.at, partition), row
            if page.next is None:
                return
            begin = page.next
            snapshot_id = page.snapshot_id
            page = None

    def _resume(self, partition: int, begin: bytes, snapshot_id: str) -> Page | None:
        """The next page of a cursor's snapshot; None if that is gone."""
        query = replace(self._query, begin=begin, snapshot_id=snapshot_id)
        page = self._read(query, partition) if snapshot_id else None
        self.has_later_answer = page is None or page.snapshot == "lost"
        return None if self.has_later_answer else page
