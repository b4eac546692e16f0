"""Keeps each key's rows in order, and gives each row values that depend on its place, as SQL's OVER does.

A function folds a state along the rows, forward and perhaps then backward, and each row stores its states.
So a change begins a *sweep* at its neighbour's state, which ends where the states are the same as before.

A key has these lists in `sorted_rows`. A row's name is its sort values, its copy's number and its identity.

    "f"     each row with its `_Note`. The count of the first copy is the number of copies.
    "b"     the same names with their bits inverted, because a store is only read in one direction

Where a sweep has to begin or to go on, it has a *mark*. Its count is how many rows must be visited at least.
Marks reach the store only if the sweeps are too long for one commit, and so are `due`:

    0xFFFFFFFF | length of the key, uint32 | key … | "f" or "b" | name in that list …

A row's *identity* is the bytes by which its addition and its later retraction name it.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from itertools import product
from typing import Any, Final, NamedTuple

import msgspec

from flowlog.streams.operators.rows import LEFT, OnFailure, Row
from flowlog.streams.state.entry import Flushed, Update, leading_key
from flowlog.streams.state.layout import Expiry, RowKind, StoreLayout
from flowlog.streams.state.store import Store

from .row_changes import NO_ROW, Copies, NetChanges, pack, report_unknown_row
from .row_join import PAGE_ROWS, WAITING
from .sorted_rows import NAMED_NAME, Counted, SortedRows, inverted, list_of

FORWARD: Final = 0
BACKWARD: Final = 1
_LISTS: Final = b"f", b"b"
_ROWS_PER_CHANGE: Final = 4
"""So many more rows may a commit visit for each change, so that appended rows leave nothing due."""

_unpack_copy: Final = msgspec.msgpack.Decoder(tuple[int, bytes]).decode

OVER_LAYOUT: Final = StoreLayout(
    RowKind("sorted entry", leading_key, Expiry.NEVER, end=WAITING),
    others=(
        RowKind("sweep", lambda at: leading_key(at[len(WAITING) :]), Expiry.WHEN_DUE, WAITING),
    ),
)


class _Note(NamedTuple):
    """The data stored beside a row: the states of its window functions, and the values last emitted.

    order_size: how many bytes of its name are sort values.
    values: those that were emitted for it; None if it is not shown.
    shown_row: the row that they were emitted with, if that has been replaced since.
    is_stale: the forward sweep has visited it, and the backward one has not.
    """

    order_size: int
    values: bytes | None = None
    shown_row: bytes | None = None
    forward: list[Any] | None = None
    backward: list[Any] | None = None
    is_stale: bool = False


@dataclass(slots=True)
class Placed:
    """A row whose window functions are being recomputed.

    `states`: for `FORWARD` and `BACKWARD`, the state of each function.
    """

    value: Any
    states: list[Any]
    name: bytes
    entry: Counted


class OverFunction(ABC):
    """A window function of SQL's OVER, computed by folding a state along the rows.

    Its methods must not raise. A state is made of what MessagePack keeps, and is None before the
    first row.

    `is_peer`: the row has the same sort values as the one that the given state is from.
    """

    before = after = 0
    """How many of the neighbours `values` reads. It may read their states only where those come from."""
    has_backward_state = False
    cost = 1
    """How many rows `values` counts for in a step of work."""

    def forward(self, state: Any, row: Any, *, is_peer: bool) -> Any:
        return None

    def backward(self, state: Any, row: Any, own_forward: Any, *, is_peer: bool) -> Any:
        return None

    @abstractmethod
    def values(self, rows: Sequence[Placed], at: int, number: int) -> Sequence[Any] | None:
        """The function's values for `rows[at]`; None leaves the row out.

        `number` is this function's place in the states.
        """


@dataclass(frozen=True, slots=True)
class OverRules:
    """The settings of an OVER step: its sort order and its functions.

    `order_of` gives the sort values of a row as bytes, or raises if a function could not take it.
    """

    order_of: Callable[[Any], bytes]
    functions: Sequence[OverFunction]
    encode_values: Callable[[Any], bytes]


class OverRows(SortedRows):
    """The operator of an OVER step, for one topic partition.

    It emits pairs: a row, and the values of all functions.
    """

    def __init__(
        self,
        name: str,
        store: Store,
        rules: OverRules,
        *,
        decode_row: Callable[[bytes], Any],
        on_failure: OnFailure,
        cache_entries: int,
    ) -> None:
        super().__init__(store, cache_entries)
        self._name = name
        self._rules = rules
        self._on_failure = on_failure
        self._decode_row = decode_row
        functions = rules.functions
        self._reach = (
            max(function.before for function in functions),
            max(function.after for function in functions),
        )
        """For each way, how many rows beyond a change may read it."""
        goes_back = self._reach[BACKWARD] or any(
            function.has_backward_state for function in functions
        )
        self._ways = (FORWARD, BACKWARD) if goes_back else (FORWARD,)
        self._cost = max(function.cost for function in functions)
        self._results = NetChanges()
        self._change_count = 0
        self._page_rows = 0
        """The number of rows to try for a sweep's next page. It doubles while the sweep goes on."""
        marks = store.scan(WAITING, None)
        self._marked_keys = dict.fromkeys(
            leading_key(row_key[len(WAITING) :]) for row_key, _ in marks
        )
        self.due = iter(()) if self._marked_keys else None

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        for row in rows:
            key, (old, new, identity, count), time_ms, _, _ = row
            if key is None:
                self.dropped_count += 1
                continue
            time_ms = max(0, time_ms)
            self._change_count += count
            removed = {} if old is None else self._remove(key, old, identity, count, time_ms)
            try:
                order = None if new is None else self._rules.order_of(self._decode_row(new))
            except Exception as error:
                order = None
                self._on_failure(error, row)
            if order is not None:
                self._add(key, order, Counted(count, new, None, time_ms), identity, removed)
            for name, entry in removed.values():
                self._emit(key, name, entry, NO_ROW, time_ms)

    def erase(self, row_keys: Collection[bytes], time_ms: int) -> bool:
        """Retract the rows of these keys. The step's input only grows, so nothing else would."""
        keys = sorted({leading_key(row_key.removeprefix(WAITING)) for row_key in row_keys})
        for key, start, letter in product(keys, (b"", WAITING), _LISTS):
            prefix = start + list_of(key, letter)
            while entries := self.first(prefix, PAGE_ROWS):
                for name, entry in entries:
                    self.put(prefix, name, Counted(0, time_ms=time_ms), is_new=False)
                    if entry.note is not None:
                        self._emit(key, name, entry, NO_ROW, time_ms)
        return True

    def flush(self) -> Flushed:
        limit = self.step_rows + _ROWS_PER_CHANGE * self._change_count
        updates = self.take_due(limit) if self.due is None else self._results.take()
        self._change_count = 0
        flushed = super().flush()
        flushed.updates = updates
        return flushed

    def take_due(self, limit: int) -> list[Update]:
        """Continue the sweeps.

        `limit` counts the rows that it visits, because they may give no results.
        """
        while self._marked_keys and limit > 0:
            key, _ = self._marked_keys.popitem()
            for way in self._ways:
                while limit > 0 and self.first(_marks_of(key, way), 1):
                    limit -= self._sweep(key, way, limit)
            if limit <= 0:
                self._marked_keys[key] = None
        self.due = iter(()) if self._marked_keys else None
        return self._results.take()

    # Changes

    def _remove(
        self, key: bytes, row: bytes, identity: bytes, count: int, time_ms: int
    ) -> dict[int, tuple[bytes, Counted]]:
        """Take out the last copies of a row. Returns their names and entries, by their numbers."""
        try:
            order = self._rules.order_of(self._decode_row(row))
        except Exception:
            return {}  # It was reported when it was new, and is in no list.
        prefix = list_of(key, _LISTS[FORWARD])
        removed = {}
        if (had_count := self._count_copies(prefix, order, identity, -count)) < count:
            report_unknown_row(self._name)
        for copy in range(max(0, had_count - count), had_count):
            name = order + pack((copy, identity))
            entry = self.get(prefix, name)
            assert entry is not None, f"copy {copy} of {had_count}"
            removed[copy] = name, entry
            self._change(key, name, Counted(0, time_ms=time_ms))
        return removed

    def _add(
        self,
        key: bytes,
        order: bytes,
        new: Counted,
        identity: bytes,
        removed: dict[int, tuple[bytes, Counted]],
    ) -> None:
        """Insert the copies of a row.

        A copy that replaces one of `removed` shows that one's result until a sweep reaches it.
        """
        had_count = self._count_copies(list_of(key, _LISTS[FORWARD]), order, identity, new.count)
        for copy in range(had_count, had_count + new.count):
            note = _Note(len(order))
            if copy in removed:
                _, replaced = removed.pop(copy)
                shown = _Note(*replaced.note)
                note = _Note(len(order), shown.values, shown.shown_row or replaced.row)
            entry = Counted(1 if copy else new.count, new.row, note, new.time_ms)
            self._change(key, order + pack((copy, identity)), entry)

    def _count_copies(self, prefix: bytes, order: bytes, identity: bytes, weight: int) -> int:
        """Change the count in a row's first copy, if that is there and stays. Returns the earlier count."""
        if (first := self.get(prefix, name := order + pack((0, identity)))) is None:
            return 0
        if (count := first.count + weight) > 0:
            self.put(prefix, name, msgspec.structs.replace(first, count=count), is_new=False)
        return first.count

    def _change(self, key: bytes, name: bytes, entry: Counted) -> None:
        """Add an entry, or delete it."""
        names = (name, inverted(name))
        is_new = entry.count > 0
        self.put(list_of(key, _LISTS[FORWARD]), name, entry, is_new=is_new)
        way_back = Counted(int(is_new), time_ms=entry.time_ms)
        self.put(list_of(key, _LISTS[BACKWARD]), names[BACKWARD], way_back, is_new=is_new)
        for way in self._ways:
            self._mark(key, way, names[way], is_new + max(1, self._reach[way]), entry.time_ms)
        self._marked_keys[key] = None

    def _emit(self, key: bytes, name: bytes, entry: Counted, new: Copies, time_ms: int) -> None:
        """Replace the result that an entry shows."""
        note = _Note(*entry.note)
        old = NO_ROW
        if note.values is not None:
            old = pack((note.shown_row or entry.row, note.values)), 1
        if old != new:
            identity = pack((key, *_unpack_copy(name[note.order_size :])))
            self._results.note(key, identity, old, new, max(time_ms, entry.time_ms))

    # Sweeps

    def _mark(self, key: bytes, way: int, name: bytes, count: int, time_ms: int) -> None:
        if (known := self.get(prefix := _marks_of(key, way), name)) is not None:
            count = max(count, known.count)
            time_ms = max(time_ms, known.time_ms)
        self.put(prefix, name, Counted(count, time_ms=time_ms), is_new=known is None)

    def _take_marks(self, prefix: bytes, until: bytes | None) -> tuple[int, int]:
        """Remove the marks up to a name, inclusive, or all.

        Returns their greatest count and time.
        """
        count = time_ms = 0
        while (first := self.first(prefix, 1)) and (until is None or first[0][NAMED_NAME] <= until):
            [(name, mark)] = first
            count = max(count, mark.count)
            time_ms = max(time_ms, mark.time_ms)
            self.put(prefix, name, Counted(0, time_ms=mark.time_ms), is_new=False)
        return count, time_ms

    def _sweep(self, key: bytes, way: int, limit: int) -> int:
        """Visit a page of rows from the first mark on, and return the cost."""
        marks = _marks_of(key, way)
        is_last = way == self._ways[-1]
        [(begin, mark)] = self.first(marks, 1)
        size = min(max(self._page_rows, mark.count), PAGE_ROWS, max(1, limit // self._cost))
        behind, beyond = (self._reach[way], self._reach[1 - way]) if is_last else (0, 0)
        rows = self._read_rows(key, 1 - way, inverted(begin) + b"\0", max(1, behind))
        rows.reverse()
        start = end = len(rows)
        rows += self._read_rows(key, way, begin, size + 1 + beyond)
        self._page_rows = left_count = time_ms = 0
        for row in rows[start:]:
            name = inverted(row.name) if way == BACKWARD else row.name
            count, marked_ms = self._take_marks(marks, name)
            is_stale = way == BACKWARD and _Note(*row.entry.note).is_stale
            left_count = max(left_count, count, is_stale)
            time_ms = max(time_ms, marked_ms)
            if not left_count:
                break
            if end == start + size:
                self._mark(key, way, name, int(left_count), time_ms)
                self._page_rows = 2 * size
                break
            states = self._states(way, rows[end - 1] if end else None, row)
            has_changed = states != row.states[way]
            row.states[way] = states
            left_count = max(left_count - 1, has_changed * max(1, self._reach[way]))
            end += 1
        else:
            self._take_marks(marks, None)
        visited = range(start, end)
        if way == BACKWARD:
            rows.reverse()
            visited = range(len(rows) - end, len(rows) - start)
        for index in visited:
            self._store_row(key, rows, index, time_ms, is_last=is_last)
        if visited and not is_last:
            self._mark(key, BACKWARD, inverted(rows[end - 1].name), 1, time_ms)
        return 1 + behind + len(visited) * self._cost

    def _read_rows(self, key: bytes, way: int, begin: bytes, limit: int) -> list[Placed]:
        rows = []
        prefix = list_of(key, _LISTS[FORWARD])
        for name, entry in self.page(list_of(key, _LISTS[way]), begin, limit):
            if way == BACKWARD:
                row_entry = self.get(prefix, name := inverted(name))
                assert row_entry is not None, "both lists have the same names"
                entry = row_entry
            note = _Note(*entry.note)
            states = [note.forward, note.backward]
            rows.append(Placed(self._decode_row(entry.row), states, name, entry))
        return rows

    def _states(self, way: int, neighbour: Placed | None, row: Placed) -> list[Any]:
        functions = self._rules.functions
        value = row.value
        neighbour_states = [None] * len(functions)
        is_peer = False
        if neighbour is not None:
            order = row.name[: _Note(*row.entry.note).order_size]
            neighbour_states = neighbour.states[way]
            is_peer = neighbour.name.startswith(order)
        if way == FORWARD:
            pairs = zip(functions, neighbour_states, strict=True)
            return [function.forward(state, value, is_peer=is_peer) for function, state in pairs]
        triples = zip(functions, neighbour_states, row.states[FORWARD], strict=True)
        return [
            function.backward(state, value, forward_state, is_peer=is_peer)
            for function, state, forward_state in triples
        ]

    def _store_row(
        self, key: bytes, rows: Sequence[Placed], index: int, time_ms: int, *, is_last: bool
    ) -> None:
        """Write a visited row. The last sweep also emits its result."""
        row = rows[index]
        entry = rows[index].entry
        before = _Note(*entry.note)
        values = before.values
        shown_row = before.shown_row
        if is_last:
            values = self._values(rows, index)
            shown_row = None
            new = NO_ROW if values is None else (pack((entry.row, values)), 1)
            self._emit(key, row.name, entry, new, time_ms)
        forward, backward = row.states
        note = _Note(before.order_size, values, shown_row, forward, backward, not is_last)
        if note != before:
            written = Counted(entry.count, entry.row, note, max(time_ms, entry.time_ms))
            self.put(list_of(key, _LISTS[FORWARD]), row.name, written, is_new=False)

    def _values(self, rows: Sequence[Placed], index: int) -> bytes | None:
        values: list[Any] = []
        for number, function in enumerate(self._rules.functions):
            if (function_values := function.values(rows, index, number)) is None:
                return None
            values += function_values
        return self._rules.encode_values(tuple(values))


def _marks_of(key: bytes, way: int) -> bytes:
    return WAITING + list_of(key, _LISTS[way])
