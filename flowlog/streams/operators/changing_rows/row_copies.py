"""Numbers duplicate rows in a stream of additions and retractions, to tell them apart.

Each copy gets its own identity: the bytes that say which row a change is about.

A key has one list in `sorted_rows`, with the count of each identity. The rows are not stored.
"""

from __future__ import annotations

from collections.abc import Iterable

from flowlog.streams.operators.rows import LEFT, Row
from flowlog.streams.state.entry import Flushed
from flowlog.streams.state.store import Store

from .row_changes import NO_ROW, NetChanges, pack
from .sorted_rows import SortedRows, list_of


class RowCopies(SortedRows):
    """One partition of the step that numbers copies.

    The copy that was added last is the first to be retracted.
    """

    def __init__(self, store: Store, cache_entries: int) -> None:
        super().__init__(store, cache_entries)
        self._results = NetChanges()

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        for key, (old, new, identity, count), time_ms, _, _ in rows:
            if key is None:
                self.dropped_count += 1
                continue
            weight = count * ((new is not None) - (old is not None))
            end = self.add(list_of(key), identity, weight, time_ms) + max(0, weight)
            old_copy, new_copy = (NO_ROW if row is None else (row, 1) for row in (old, new))
            for copy in range(max(0, end - count), end):
                self._results.note(key, pack((key, copy, identity)), old_copy, new_copy, time_ms)

    def flush(self) -> Flushed:
        flushed = super().flush()
        flushed.updates = self._results.take()
        return flushed
