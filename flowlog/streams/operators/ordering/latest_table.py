"""A table of each key's latest value by event time, in whatever order the records come."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from flowlog.streams.operators.rows import LEFT, ROW_VALUE, Row
from flowlog.streams.operators.tables.keyed_table import KeyedTable
from flowlog.streams.operators.tables.source_table import SourceTable
from flowlog.streams.records import UNSET

from .sorter import Rank


class LatestTable(KeyedTable):
    """One partition of a table of latest values.

    It ends with the rows that a `Sorter` before a plain table would leave.
    """

    def __init__(
        self, *arguments: Any, deletes: SourceTable, rank: Rank | None, **options: Any
    ) -> None:
        """`deletes` has the time of each deleted key, so that no older record brings it back."""
        super().__init__(*arguments, **options)
        self._deletes = deletes
        self.rank = rank

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        self._read_ahead(rows)
        super().process(self._latest(rows))

    def _latest(self, rows: Iterable[Row]) -> Iterator[Row]:
        """The rows that replace what their key has. Each is folded in before the next is taken."""
        for row in rows:
            key, value, timestamp_ms, _, _ = row
            if key is None:
                yield row
                continue
            entry = self._young.get(key) or self._load(key)
            held = entry.value
            held_ms = entry.timestamp_ms
            was_deleted = None
            if held is UNSET:
                held = None
                was_deleted, held_ms = self._deletes.value_of(key)
                held_ms = -1 if was_deleted is None else held_ms
            if timestamp_ms < held_ms or (timestamp_ms == held_ms and not self._wins(row, held)):
                continue
            if held is None:
                entry.timestamp_ms = held_ms  # The cache may know the time of an erased row.
            yield row
            if value is None:
                self._deletes.process([(key, b"", timestamp_ms, None, timestamp_ms)])
            elif was_deleted is not None and entry.value is not UNSET:
                self._deletes.process([(key, None, timestamp_ms, None, timestamp_ms)])

    def _wins(self, row: Row, held: Any) -> bool:
        try:
            return self.rank is None or self.rank(row[ROW_VALUE]) > self.rank(held)
        except Exception as error:
            self._on_failure(error, row)
            return False
