"""Keeps earlier versions of a table's rows, so that delayed records join the version of their time.

It is for records still in flight within the app; see `topology.analysis.loops`.

The versions are all in memory, because the store cannot find them by their key. In the store, and the same in the changelog:

    replaced at ms, int64 | key …  ->  whether there was a row, uint8 | row …
"""

from __future__ import annotations

import heapq
import sys
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable, Iterator
from operator import itemgetter
from typing import Any, Final

from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.rows import ROW_KEY, ROW_TIMESTAMP, Lookup, Row
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import (
    Flushed,
    PendingWrites,
    pack_value,
    unpack_value,
    without_timestamp,
)
from flowlog.streams.state.store import Store

_NO_ROW: Final = b"\0"
_ROW: Final = b"\1"
_ROW_BYTES: Final = 400  # a row's objects, and its places in the list, the dictionary and the heap
_replaced_ms = itemgetter(0)


class TableHistory(Operator):
    """The operator that keeps the replaced rows of one partition of a table."""

    def __init__(
        self,
        store: Store,
        serde: Serde[Any],
        current: Lookup,
        is_needed: Callable[[], bool] = lambda: True,
    ) -> None:
        """`is_needed`: whether records for the table may still be in flight."""
        super().__init__()
        self._is_needed = is_needed
        self._serde = serde
        self._current = current
        self._rows: dict[bytes, list[tuple[int, bytes]]] = {}
        """By key, when each row was replaced and the row; the oldest first."""
        self._oldest: list[tuple[int, bytes]] = []
        """A heap of these times, with their keys."""
        self._size_bytes = 0
        self._writes = PendingWrites()
        for stored_key, stored in store.scan(b"", None):
            self._add(*unpack_value(stored_key), without_timestamp(stored))

    def watch(self, rows: Iterable[Row]) -> Iterable[Row]:
        """Pass the rows on, and save what each replaces. This is one of the table's `watchers`."""
        return self._keeping(rows) if self._is_needed() else rows

    def _keeping(self, rows: Iterable[Row]) -> Iterator[Row]:
        for row in rows:
            if row[ROW_KEY] is not None:
                self.keep(row[ROW_KEY], row[ROW_TIMESTAMP])
            yield row

    def keep(self, key: bytes, timestamp_ms: int) -> None:
        """Save the key's row before a record with this timestamp changes it."""
        rows = self._rows.get(key)
        if timestamp_ms <= (_replaced_ms(rows[-1]) if rows else 0):
            return
        try:
            value = self._current(key)[0]
            row = _NO_ROW if value is None else _ROW + self._serde.encode(value)
        except Exception:
            return  # A row that cannot be read must not keep a good one from replacing it.
        self._add(timestamp_ms, key, row)
        self._writes.put(pack_value(timestamp_ms, key), row, timestamp_ms, is_new=True)

    def value_at(self, key: bytes | None, timestamp_ms: int) -> Any:
        """The key's value as of a time; None if it had none."""
        if key is None:
            return None
        rows = self._rows.get(key)
        if not rows or _replaced_ms(rows[-1]) <= timestamp_ms:
            return self._current(key)[0]
        _, row = rows[bisect_right(rows, timestamp_ms, key=_replaced_ms)]
        return None if row == _NO_ROW else self._serde.decode(row[1:])

    def advance(self, stream_time_ms: int) -> None:
        self.forget(stream_time_ms if self._is_needed() else sys.maxsize)

    def forget(self, until_ms: int) -> None:
        """Drop rows replaced by `until_ms`: no earlier record is still in flight."""
        oldest = self._oldest
        while oldest and oldest[0][0] <= until_ms:
            replaced_ms, key = heapq.heappop(oldest)
            self._size_bytes -= _size_bytes(key, self._rows[key].pop(0)[1])
            if not self._rows[key]:
                del self._rows[key]
            self._writes.delete(pack_value(replaced_ms, key), replaced_ms)

    def erase(self, row_keys: Collection[bytes], time_ms: int) -> bool:
        for row_key in row_keys:
            key = without_timestamp(row_key)
            self._size_bytes -= sum(_size_bytes(key, row) for _, row in self._rows.pop(key, ()))
            self._writes.delete(row_key, time_ms)
        self._oldest = sorted(version for version in self._oldest if version[1] in self._rows)
        return True

    def cached_count(self) -> int:
        return 0

    def pinned_bytes(self) -> int:
        return self._size_bytes

    def dirty_count(self) -> int:
        return len(self._writes)

    def flush(self) -> Flushed:
        return self._writes.flush()

    def _add(self, replaced_ms: int, key: bytes, row: bytes) -> None:
        self._rows.setdefault(key, []).append((replaced_ms, row))
        heapq.heappush(self._oldest, (replaced_ms, key))
        self._size_bytes += _size_bytes(key, row)


def _size_bytes(key: bytes, row: bytes) -> int:
    return _ROW_BYTES + len(key) + len(row)
