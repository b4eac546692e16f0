"""Joins two tables of the same keys into a third: a result per key, computed when either changes."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from flowlog.streams.operators.operator import Table
from flowlog.streams.operators.rows import LEFT, RIGHT, ROW_KEY, How, Lookup, OnFailure
from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import (
    CACHE_ENTRIES,
    TIMESTAMP_BYTES,
    Flushed,
    StoreCache,
    pack_value,
)
from flowlog.streams.state.store import Store


def joined_row(join: Callable[[Any, Any], Any], how: How, left: Any, right: Any) -> Any:
    """The result for the rows that two tables have for a key. None stands for no row."""
    if left is None and (right is None or how != "outer"):
        return None
    if right is None and how == "inner":
        return None
    result = join(left, right)
    return None if result is Tombstone else result


class TableJoin(Table):
    """One partition of a table-table join.

    Results are computed once per commit and changed key, from both tables as they are then. One
    that is the same as before, byte for byte, is not emitted again.
    """

    def __init__(
        self,
        store: Store,
        serde: Serde[Any],
        join: Callable[[Any, Any], Any],
        left: Lookup,
        right: Lookup,
        *,
        how: How = "inner",
        on_failure: OnFailure,
        is_excused: Callable[[int, Any, int], bool] = lambda side, row, time_ms: False,
        cache_entries: int = CACHE_ENTRIES,
    ) -> None:
        """`join` gives the result; None or `Tombstone`: there is none.

        `is_excused` says whether a side's row counts as absent if `join` fails with it.
        """
        super().__init__(cache_entries)
        self._is_excused = is_excused
        self._results = StoreCache(store)
        self._serde = serde
        self._join = join
        self._left = left
        self._right = right
        self._how = how
        self._on_failure = on_failure
        self._changed: dict[bytes, None] = {}

    def process(self, rows: Iterable[tuple[Any, ...]], side: int = LEFT) -> None:
        """Note which keys changed, in either table: the first field of each row."""
        changed = self._changed
        for row in rows:
            changed[row[ROW_KEY]] = None

    def value_of(self, key: bytes) -> tuple[Any, int]:
        """The result for a key as both tables are now, and its timestamp; see `Lookup`."""
        left, left_ms = self._left(key)
        right, right_ms = self._right(key)
        try:
            result = joined_row(self._join, self._how, left, right)
        except Exception:
            lacks_left = left is not None and self._is_excused(LEFT, left, left_ms)
            lacks_right = right is not None and self._is_excused(RIGHT, right, right_ms)
            if not (lacks_left or lacks_right):
                raise
            result = joined_row(
                self._join, self._how, None if lacks_left else left, None if lacks_right else right
            )
        return result, max(left_ms, right_ms)

    def dirty_count(self) -> int:
        return len(self._changed)

    def flush(self) -> Flushed:
        """Compute the results of the changed keys; a key whose function raises stays as it was."""
        flushed = Flushed()
        for key in self._changed:
            try:
                result, timestamp_ms = self.value_of(key)
                encoded = None if result is None else self._serde.encode(result)
            except Exception as error:
                rows = None
                with suppress(Exception):  # The function of a joined input may be what raised.
                    rows = self._left(key)[0], self._right(key)[0]
                self._on_failure(error, (key, rows, -1, None, -1))
                continue
            before = self._results.get(key)
            emitted_before = None if before is None else before[TIMESTAMP_BYTES:]
            if encoded == emitted_before:
                continue
            stored = None if encoded is None else pack_value(timestamp_ms, encoded)
            self._results.put(key, stored)
            flushed.changes.append((key, stored))
            flushed.changelog.append((key, encoded, timestamp_ms))
            update = Tombstone if encoded is None else result
            flushed.updates.append((key, update, timestamp_ms, encoded, emitted_before))
        self._changed.clear()
        return flushed

    def cached_count(self) -> int:
        return len(self._results)

    def written(self, stream_time_ms: int) -> None:
        self._results.written(self.cache_entries)
