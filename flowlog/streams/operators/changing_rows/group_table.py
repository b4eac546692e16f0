"""A fold of changing rows that knows more about each group than its state can hold.

A second store has these lists in `sorted_rows` for a group:

    "#"                     one entry, whose count is the group's number of rows
    "!"                     the identities of the rows that could not be added, and so are not subtracted
    "=" | column … | 0      the values of a `SortedColumn`
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from flowlog.streams.operators.fold import Fold
from flowlog.streams.operators.rows import LEFT, OnFailure, Row
from flowlog.streams.operators.tables.keyed_table import KeyedTable
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.store import Store

from .row_changes import report_unknown_row
from .sorted_rows import Counted, SortedRows, list_of


@dataclass(frozen=True, slots=True)
class SortedColumn:
    """A field of an aggregation's state that is read from a sorted list.

    entry_of: from a row and its identity to the name and the bytes of its entry; None if it has none.
    value_of: makes the field from the first `size` entries. Without it, the field counts the entries.
    """

    name: str
    field: str
    entry_of: Callable[[Any, bytes], tuple[bytes, bytes] | None]
    value_of: Callable[[list[Counted]], Any] | None = None
    size: int = 1


class GroupTable(KeyedTable):
    """One partition of such a fold. It takes `RowChange`s."""

    def __init__(
        self,
        store: Store,
        serde: Serde[Any],
        fold: Fold,
        *,
        lists: SortedRows,
        decode_row: Callable[[bytes], Any],
        columns: Sequence[SortedColumn],
        drops_empty: bool,
        on_failure: OnFailure,
        **options: Any,
    ) -> None:
        super().__init__(store, serde, fold, on_failure=_raise, **options)
        self._lists, self._decode_row, self._report = lists, decode_row, on_failure
        self._columns = [(one, b"=%b\0" % one.name.encode()) for one in columns]
        self._drops_empty = drops_empty

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        self._read_ahead(rows)
        lists, changed = self._lists, dict[bytes, None]()
        for row in rows:
            key, (old, new, identity, count), time_ms, _, _ = row
            if key is None:
                self.dropped_count += 1
                continue
            changed[key], failed = None, list_of(key, b"!")
            if old is not None:
                for _ in range(count - lists.add(failed, identity, -count, time_ms)):
                    self._apply(key, row, old, -1)
            for _ in range(0 if new is None else count):
                if not self._apply(key, row, new, 1):
                    lists.add(failed, identity, 1, time_ms)
        for key in changed if self._columns else ():
            self._read_columns(key)

    def _apply(self, key: bytes, row: Row, encoded: bytes, weight: int) -> bool:
        """Add or subtract one row. If that fails, it is reported and nothing has changed."""
        _, (_, _, identity, _), time_ms, message, now_ms = row
        try:
            value = self._decode_row(encoded)
            entries = [column.entry_of(value, identity) for column, _ in self._columns]
            change = (None, value) if weight > 0 else (value, None)
            super().process(((key, change, time_ms, message, now_ms),))
        except Exception as error:
            self._report(error, (key, (None, encoded, identity, 1), time_ms, message, now_ms))
            return False
        group = self._young[key]
        for (column, name), entry in zip(self._columns, entries, strict=True):
            if entry is None:
                continue
            count = self._lists.add(list_of(key, name), entry[0], weight, time_ms, entry[1])
            if count + weight < 0:
                report_unknown_row(self._fold.name)
            elif column.value_of is None and 0 in (count, count + weight):
                setattr(group.value, column.field, getattr(group.value, column.field) + weight)
        if self._drops_empty:
            count = self._lists.add(list_of(key, b"#"), b"", weight, time_ms)
            if count + weight < 0:
                report_unknown_row(self._fold.name)
            if count + weight <= 0:
                group.value = UNSET
        return True

    def _read_columns(self, key: bytes) -> None:
        group = self._young.get(key)
        if group is None or group.value is UNSET or not group.is_dirty:
            return
        for column, name in self._columns:
            if column.value_of is not None:
                first = self._lists.first(list_of(key, name), column.size)
                setattr(group.value, column.field, column.value_of([one for _, one in first]))


def _raise(error: Exception, _row: Any) -> None:
    raise error
