"""Materializes a stream of row additions and retractions, as from an SQL view, as a table.

A row's identity is the bytes by which a retraction names it.

A row that has moved to another partition of an earlier step has another identity, and may get here before
its retraction. So a key may have several rows for a moment, and the table shows the one that came last.
A second store has an entry in `sorted_rows` for each key, whose note lists them in that order:

    [[identity, count, row], …, [identity, count, null]]        the last row is the table's
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from flowlog.streams.operators.operator import Table
from flowlog.streams.operators.rows import LEFT, ROW_KEY, Row
from flowlog.streams.operators.tables.keyed_table import READ_AHEAD_MIN
from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import Flushed, StoreCache, pack_value, unpack_value
from flowlog.streams.state.store import Store

from .sorted_rows import Counted, SortedRows, list_of


class RowTable(Table):
    """One partition of a table that is made of added and retracted rows.

    It reads no retracted row, and ignores an unknown identity.
    """

    def __init__(
        self,
        store: Store,
        serde: Serde[Any],
        identities: SortedRows,
        *,
        window_bytes: int = 0,
        cache_entries: int,
    ) -> None:
        """`window_bytes`: the table's key is the record's, followed by so many last bytes of the identity."""
        super().__init__(cache_entries)
        self._stored = StoreCache(store)
        self._decode = serde.decode
        self._identities = identities
        self._window_bytes = window_bytes
        self._latest: dict[bytes, tuple[bytes | None, int]] = {}

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        self._read_ahead(rows)
        for key, (old, new, identity, count), time_ms, _, _ in rows:
            if key is None:
                self.dropped_count += 1
                continue
            prefix = list_of(key)
            window = identity[len(identity) - self._window_bytes :]
            entry = self._identities.get(prefix, window)
            before = [] if entry is None else entry.note
            shown, shown_ms = self._row_of(key + window) if before else (None, -1)
            if old is not None and new is not None and before == [[identity, count, None]]:
                if new != shown:  # Most changes replace a key's only row.
                    self._latest[key + window] = new, max(time_ms, shown_ms)
                continue
            by_identity = {
                name: (copies, shown if row is None else row) for name, copies, row in before
            }
            had_count, row = by_identity.get(identity, (0, None))
            left_count = had_count if old is None else max(0, had_count - count)
            if new is not None:
                by_identity.pop(identity, None)
                by_identity[identity] = left_count + count, new
            elif left_count:
                by_identity[identity] = left_count, row
            else:
                by_identity.pop(identity, None)
            after = [[name, copies, row] for name, (copies, row) in by_identity.items()]
            row = None
            if after:
                last_name, last_copies, row = after[-1]
                after[-1] = [last_name, last_copies, None]
            if row != shown:
                self._latest[key + window] = row, max(time_ms, shown_ms)
            if after != before:
                noted = Counted(len(after), b"", after, time_ms)
                self._identities.put(prefix, window, noted, is_new=entry is None)

    def _read_ahead(self, rows: Iterable[Row]) -> None:
        """Read the keys of these rows from both stores at once, unless they are cached."""
        if isinstance(rows, list) and len(rows) >= READ_AHEAD_MIN and not self._window_bytes:
            keys = {row[ROW_KEY] for row in rows if row[ROW_KEY] is not None}
            self._identities.read_ahead(map(list_of, keys))
            self._stored.read_ahead(keys)

    def value_of(self, key: bytes) -> tuple[Any, int]:
        row, time_ms = self._row_of(key)
        return None if row is None else self._decode(row), time_ms

    def dirty_count(self) -> int:
        return len(self._latest)

    def flush(self) -> Flushed:
        """A row that is the same as at the last flush is not emitted."""
        flushed = Flushed()
        for key, (row, time_ms) in self._latest.items():
            if row == (old := self._stored_row(key)[0]):
                continue
            stored = None if row is None else pack_value(time_ms, row)
            self._stored.put(key, stored)
            flushed.changes.append((key, stored))
            flushed.changelog.append((key, row, time_ms))
            value = Tombstone if row is None else self._decode(row)
            flushed.updates.append((key, value, time_ms, row, old))
        self._latest = {}
        return flushed

    def cached_count(self) -> int:
        return len(self._stored)

    def written(self, stream_time_ms: int) -> None:
        self._stored.written(self.cache_entries)

    def _row_of(self, key: bytes) -> tuple[bytes | None, int]:
        return self._latest.get(key) or self._stored_row(key)

    def _stored_row(self, key: bytes) -> tuple[bytes | None, int]:
        if (stored := self._stored.get(key)) is None:
            return None, -1
        time_ms, row = unpack_value(stored)
        return row, time_ms
