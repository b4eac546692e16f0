"""Incremental GROUP BY over rows that are added and retracted, for aggregates such as min and max.

If the minimum is retracted, the next value takes its place, so all of a group's values are kept.

A second store has these lists in `sorted_rows` for a group:

    "#"                     one entry, whose count is the group's number of rows
    "!"                     the identities of the rows that could not be added, and so are not subtracted
    "=" | column … | 0      the values of a `SortedColumn`, unless it has a `SplitList`

A row's *identity* is the bytes by which its addition and its later retraction name it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from flowlog.streams.operators.fold import Fold
from flowlog.streams.operators.rows import LEFT, OnFailure, OnRetraction, Row
from flowlog.streams.operators.state_guard import StateGuard
from flowlog.streams.operators.tables.keyed_table import KeyedStates
from flowlog.streams.records import UNSET, Tombstone
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.typed_json import strict_form
from flowlog.streams.state.entry import Entry
from flowlog.streams.state.store import Store

from .row_changes import report_unknown_row
from .sorted_rows import Counted, SortedRows, list_of
from .split_list import SplitList


@dataclass(frozen=True, slots=True)
class SortedColumn:
    """A field of an aggregation's state that is read from a sorted list.

    entry_of: from a row and its identity to the name and the bytes of its entry; None if it has none.
    value_of: makes the field from the first `size` entries. Without it, the field counts the entries.
    split_at: from the number of values to the size of the lower part of a `SplitList`. `value_of` then gets
        the entries beside that split.
    """

    name: str
    field: str
    entry_of: Callable[[Any, bytes], tuple[bytes, bytes] | None]
    value_of: Callable[[list[Counted]], Any] | None = None
    size: int = 1
    split_at: Callable[[int], int] | None = None


class InPlace(NamedTuple):
    """The functions that add a row to a state and subtract it, in place.

    They call none of the user's code, and have changed nothing if they raise.
    """

    add: Callable[[Any, Any], object]
    subtract: Callable[[Any, Any], object]


@dataclass(slots=True)
class _Group:
    """The state and row count of one GROUP BY key during a batch.

    Its list "#" is written once, at the end.
    """

    entry: Entry
    size: int
    stored_size: int
    has_failed_rows: bool | None = None
    """None until a retraction has asked."""
    time_ms: int = 0


class GroupTable(KeyedStates):
    """The GROUP BY operator of one partition. It takes additions and retractions of rows (`RowChange`s)."""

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
        on_retraction: OnRetraction = lambda *_: None,
        in_place: InPlace | None = None,
        **options: Any,
    ) -> None:
        super().__init__(store, serde, fold, on_failure=on_failure, **options)
        if self._fold.needs_guard:
            self._guard = StateGuard(self._serde)
        self._lists = lists
        self._decode_row = decode_row
        self._columns = [(column, b"=%b\0" % column.name.encode()) for column in columns]
        self._drops_empty = drops_empty
        self._on_retraction = on_retraction
        self._in_place = None if columns or fold.needs_guard or fold.bind else in_place

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        self._read_ahead(rows)
        lists = self._lists
        groups = dict[bytes, _Group]()
        if self._in_place is not None:
            rows = self._apply_in_place(rows, groups, self._in_place)
        for row in rows:
            key, (old, new, identity, count), time_ms, _, _ = row
            if key is None:
                self.dropped_count += 1
                continue
            group = groups.get(key) or groups.setdefault(key, self._open(key))
            if old is not None:
                if group.has_failed_rows is None:
                    group.has_failed_rows = bool(lists.first(list_of(key, b"!"), 1))
                failed_count = 0
                if group.has_failed_rows:
                    failed_count = lists.add(list_of(key, b"!"), identity, -count, time_ms)
                if failed_count:
                    self._on_retraction(key, identity, count)
                for _ in range(count - failed_count):
                    self._apply(group, row, old, -1)
            for _ in range(0 if new is None else count):
                if not self._apply(group, row, new, 1):
                    lists.add(list_of(key, b"!"), identity, 1, time_ms)
                    group.has_failed_rows = True
        for key, group in groups.items():
            if group.size != group.stored_size:
                lists.add(list_of(key, b"#"), b"", group.size - group.stored_size, group.time_ms)
            if self._columns:
                self._read_columns(key, group.time_ms)

    def _apply_in_place(
        self, rows: Iterable[Row], groups: dict[bytes, _Group], in_place: InPlace
    ) -> Iterator[Row]:
        """Apply the changes that only move the sums of a changed group. It yields what is left to do."""
        add, subtract = in_place
        decode = strict_form(self._decode_row)
        size_step = int(self._drops_empty)
        changed: dict[bytes | None, _Group | None] = {}
        for row in rows:
            key, (old, new, identity, count), time_ms, message, now_ms = row
            group = changed.get(key)
            if group is not None and count == 1:
                entry = group.entry
                try:
                    if old is not None:
                        if group.has_failed_rows is not False or group.size == size_step == 1:
                            raise LookupError("the row may have failed, or is the group's last")
                        subtract(entry.value, decode(old))
                        group.size -= size_step
                        old = None
                        group.time_ms = time_ms
                    if new is not None:
                        add(entry.value, decode(new))
                        group.size += size_step
                        group.time_ms = time_ms
                except Exception:  # `_apply` tries what is left, and reports a failure.
                    row = key, (old, new, identity, count), time_ms, message, now_ms
                else:
                    if group.time_ms > entry.timestamp_ms:
                        entry.timestamp_ms = group.time_ms
                    continue
                entry.timestamp_ms = max(entry.timestamp_ms, group.time_ms)
            yield row
            group = None if key is None else groups[key]
            is_changed = (
                group is not None and group.entry.is_dirty and group.entry.value is not UNSET
            )
            changed[key] = group if is_changed else None

    def _open(self, key: bytes) -> _Group:
        counted = self._lists.get(list_of(key, b"#"), b"") if self._drops_empty else None
        size = 0 if counted is None else counted.count
        return _Group(self._young.get(key) or self._load(key), size, size)

    def _apply(self, group: _Group, row: Row, encoded: bytes, weight: int) -> bool:
        """Add or subtract one row. If that fails, it is reported and nothing has changed."""
        _, (_, _, identity, _), time_ms, message, now_ms = row
        entry = group.entry
        fold = self._fold
        guard = self._guard
        key = entry.key
        state = entry.value
        columns = self._columns
        try:
            value = self._decode_row(encoded)
            column_entries = (
                [column.entry_of(value, identity) for column, _ in columns] if columns else ()
            )
            if state is UNSET:
                state = fold.init()
            elif guard is not None:
                guard.save(entry)
            if fold.bind is not None:
                fold.bind(message, key, time_ms)
            if (
                state := fold.function(state, (None, value) if weight > 0 else (value, None))
            ) is None:
                fold.refuse_none()
            if guard is not None:  # The sorted columns of an aggregate change its state later.
                entry.encoded = guard.check(state) if fold.result is None else None
        except Exception as error:
            if guard is not None:
                guard.undo(entry)
            self._on_failure(error, (key, (None, encoded, identity, 1), time_ms, message, now_ms))
            return False
        entry.value = UNSET if state is Tombstone else state
        group.time_ms = time_ms
        if time_ms > entry.timestamp_ms:
            entry.timestamp_ms = time_ms
        if not entry.is_dirty:
            entry.is_dirty = True
            self._dirty.append(entry)
        if column_entries:
            self._sort_in(entry, column_entries, weight, time_ms)
        if self._drops_empty:
            if (size := group.size + weight) < 0:
                report_unknown_row(fold.name)
            if size <= 0:
                entry.value = UNSET
                size = 0
            group.size = size
        return True

    def _sort_in(
        self,
        group: Entry,
        column_entries: Sequence[tuple[bytes, bytes] | None],
        weight: int,
        time_ms: int,
    ) -> None:
        """Add or subtract a row's entries in the lists of the sorted columns."""
        for (column, name), entry in zip(self._columns, column_entries, strict=True):
            if entry is None:
                continue
            entry_name, row = entry
            if column.split_at is not None:
                if not SplitList(self._lists, group.key, name).add(entry_name, weight, time_ms):
                    report_unknown_row(self._fold.name)
                continue
            count = self._lists.add(list_of(group.key, name), entry_name, weight, time_ms, row)
            if count + weight < 0:
                report_unknown_row(self._fold.name)
            elif column.value_of is None and 0 in (count, count + weight):
                setattr(group.value, column.field, getattr(group.value, column.field) + weight)

    def _read_columns(self, key: bytes, time_ms: int) -> None:
        group = self._young.get(key)
        if group is None or group.value is UNSET or not group.is_dirty:
            return
        for column, name in self._columns:
            if column.value_of is None:
                continue
            if column.split_at is None:
                entries = [entry for _, entry in self._lists.first(list_of(key, name), column.size)]
            else:
                values = SplitList(self._lists, key, name)
                entries = values.split(values.size and column.split_at(values.size), time_ms)
            setattr(group.value, column.field, column.value_of(entries))
