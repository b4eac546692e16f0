"""Keeps the changes of a view's table unpublished while they belong to no true answer.

The views' task commits in bounded steps, so a commit may come in the middle of a large change. The table's
operator goes on as usual, but what it flushes goes to a second store. Queries, changelog and outputs do not
see that. Suppose that a new rate meets three orders of 10, and each commit gets to only one of them:

    commit    the operator's total    staged  the table, as readers see it
    1         31                      31      30
    2         32                      32      30
    3         33                      33      30       the steps before it have *settled*
    4         33                              33

While a change fits in memory, the task makes only the first and the last of these commits (`DueHold`).
The last one then publishes what the operator flushes, together with the few rows that are staged.

The second store has these rows:

    "m"          ->  the `Hold`
    "r" | key    ->  "+" and the table's state; or "-" for a row that is to be deleted
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from enum import IntEnum
from heapq import merge
from itertools import groupby, islice
from operator import itemgetter
from typing import Any, Final

from flowlog.streams.operators.operator import Operator, Results
from flowlog.streams.records import Tombstone
from flowlog.streams.state.entry import (
    CHANGELOG_TIMESTAMP,
    Flushed,
    Update,
    pack_value,
    unpack_value,
    without_timestamp,
)
from flowlog.streams.state.layout import PARTITION, Expiry, RowKind, StoreLayout
from flowlog.streams.state.store import Store, prefix_end

_HOLD: Final = b"m"
_ROWS: Final = b"r"
_PUBLISHED_BYTES_MAX: Final = 16 << 20
_key_of: Final = itemgetter(0)

STAGED_ROWS_LAYOUT: Final = StoreLayout(RowKind("staged row", PARTITION, Expiry.WHEN_DUE))


class Hold(IntEnum):
    """The status of a view's table: what it shows, given the rows that are staged for it."""

    NONE = 0
    """The table shows the latest answer."""
    EARLIER_ANSWER = 1
    MIXED_ANSWERS = 2
    """Some staged rows have been published. Each row is true, but a scan would mix two answers."""
    NO_ANSWER = 3
    """The rows of its backfill are staged."""


class StagedRows(Operator):
    """The rows that one view's table has yet to publish.

    While it has any, it or an earlier step is `due` after each commit, so the task goes on with them.
    """

    def __init__(
        self,
        store: Store,
        table_store: Store,
        result_of: Callable[[bytes], tuple[int, bytes]],
        decode: Callable[[bytes], Any],
    ) -> None:
        """`result_of` splits a stored value of the table into its time and what `decode` takes."""
        super().__init__()
        self._store = store
        self._table_store = table_store
        self._result_of = result_of
        self._decode = decode
        stored = store.get(_HOLD)
        self.hold = Hold.NONE if stored is None else Hold(without_timestamp(stored)[0])
        """As of the last flush."""
        self.stored_hold = self.hold
        self.due = iter(()) if self.hold else None
        self.is_filling: Callable[[], bool] = lambda: False
        """Whether a backfill has yet to bring rows to the view. The task sets it."""
        self.is_incomplete: Callable[[], bool] = lambda: False
        """Whether the view lacks a part of a database's transaction. The task sets it."""
        self.follows_due_step: Callable[[], bool] = lambda: False
        """Whether an earlier step is `due`. That one must get the turns then. The task sets it."""
        self.settle: Callable[[], bool] = lambda: True
        """Takes a step of work that no other job would do, and returns whether none is left."""
        self.may_publish_all = False
        """Whether the rest of the change has fitted in memory, and so into one commit. The task sets it."""
        self.closing_row: Update | None = None
        """Until the commit that ends a large change is written: its last row, even if that is unchanged."""
        self._flushed = Flushed()
        self._next_key = _ROWS
        """No staged row lies before it. Deleted rows would slow each further scan down."""

    def exchange(self, flushed: Flushed, *, is_settled: bool) -> None:
        """Replace what the table has flushed by what it may publish."""
        if is_settled and not self.hold:
            return
        if not flushed.changes:
            if is_settled:
                self._publish(flushed, *self._next_rows(self.step_rows))
        elif not (is_settled and self._maybe_publish_all(flushed)):
            self._keep(flushed)

    @property
    def awaits_commit(self) -> bool:
        """Whether it has rows that only the work under way keeps from being published."""
        return bool(self.hold) and not (self.is_filling() or self.is_incomplete())

    @property
    def is_publishing(self) -> bool:
        """Whether the next commits have rows that belong to the same answer as those of this one."""
        return self.hold >= Hold.MIXED_ANSWERS and self.awaits_commit

    def take_due(self, limit: int) -> Results:
        if self.settle():
            self.due = None
        return ()

    def flush(self) -> Flushed:
        if self.hold != self.stored_hold:
            self._write(_HOLD, bytes([self.hold]) if self.hold else None, 0)
        self.due = iter(()) if self.awaits_commit and not self.follows_due_step() else None
        flushed = self._flushed
        self._flushed = Flushed()
        return flushed

    def written(self, stream_time_ms: int) -> None:
        self.stored_hold = self.hold
        self.closing_row = None

    def cached_count(self) -> int:
        return 0

    def _keep(self, flushed: Flushed) -> None:
        times_ms = {key: time_ms for key, _, time_ms in flushed.changelog}
        for key, stored in flushed.changes:
            if stored is not None:
                time_ms, state = unpack_value(stored)
                self._write(_ROWS + key, b"+" + state, time_ms)
            else:  # Nothing may be left of a key that was never published, as after an erasure.
                is_published = self._table_store.get(key) is not None
                self._write(_ROWS + key, b"-" if is_published else None, times_ms[key])
        flushed.changes = []
        flushed.changelog = []
        flushed.updates = []
        self.hold = max(self.hold, Hold.NO_ANSWER if self.is_filling() else Hold.EARLIER_ANSWER)
        self._next_key = _ROWS

    def _next_rows(self, limit: int) -> tuple[dict[bytes, bytes], bool]:
        """Return the staged rows for one commit, by their keys in the table, and whether there are more."""
        rows = self._store.scan(self._next_key, prefix_end(_ROWS))
        page: dict[bytes, bytes] = {}
        size_bytes = 0
        for row_key, staged in islice(rows, limit):
            page[row_key[len(_ROWS) :]] = staged
            size_bytes += len(staged)
            if size_bytes >= _PUBLISHED_BYTES_MAX:
                break
        return page, next(rows, None) is not None

    def _maybe_publish_all(self, flushed: Flushed) -> bool:
        """Add all staged rows to what the table has flushed, unless they are too many for one commit."""
        if not self.may_publish_all or self.hold != Hold.EARLIER_ANSWER:
            return False
        page, has_more = self._next_rows(self.step_rows + len(flushed.changes))
        if has_more:
            return False
        if not page.keys().isdisjoint(map(_key_of, flushed.changes)):
            _move_to_page(flushed, page)
        self._publish(flushed, page, has_more=False)
        return True

    def _publish(self, flushed: Flushed, page: dict[bytes, bytes], has_more: bool) -> None:
        published = self._table_store.get_many(list(page))
        for (key, staged), before in zip(page.items(), published, strict=True):
            time_ms, value = unpack_value(staged)
            stored = _table_value(staged)
            flushed.changes.append((key, stored))
            flushed.changelog.append((key, stored and value[1:], time_ms))
            if update := self._update(key, before, stored, time_ms):
                flushed.updates.append(update)
            self._write(_ROWS + key, None, time_ms)
        if page:
            self._next_key = _ROWS + next(reversed(page)) + b"\0"
        if flushed.changes and not has_more and self.hold >= Hold.MIXED_ANSWERS:
            key, stored = flushed.changes[-1]
            result = stored and self._result_of(stored)[1]
            row = Tombstone if result is None else self._decode(result)
            self.closing_row = key, row, flushed.changelog[-1][CHANGELOG_TIMESTAMP], result, result
        self.hold = max(self.hold, Hold.MIXED_ANSWERS) if has_more else Hold.NONE

    def _update(
        self, key: bytes, before: bytes | None, stored: bytes | None, time_ms: int
    ) -> Update | None:
        """The update that takes the later steps from the published row to this one."""
        old = before and self._result_of(before)[1]
        new = stored and self._result_of(stored)[1]
        if old == new:
            return None
        return key, Tombstone if new is None else self._decode(new), time_ms, new, old

    def _write(self, row_key: bytes, value: bytes | None, time_ms: int) -> None:
        stored = None if value is None else pack_value(time_ms, value)
        self._flushed.changes.append((row_key, stored))
        self._flushed.changelog.append((row_key, value, time_ms))


class WithStagedRows:
    """The store of a view's table as its operator sees it: the staged rows replace the published ones."""

    def __init__(
        self, table_store: Store, staged_store: Store, is_holding: Callable[[], bool]
    ) -> None:
        self._table_store = table_store
        self._staged_store = staged_store
        self._is_holding = is_holding

    def get(self, key: bytes) -> bytes | None:
        staged = self._staged_store.get(_ROWS + key) if self._is_holding() else None
        return self._table_store.get(key) if staged is None else _table_value(staged)

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        published = self._table_store.get_many(keys)
        if not self._is_holding():
            return published
        staged_rows = self._staged_store.get_many([_ROWS + key for key in keys])
        both = zip(published, staged_rows, strict=True)
        return [stored if staged is None else _table_value(staged) for stored, staged in both]

    def scan(self, begin: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        staged_end = prefix_end(_ROWS) if end is None else _ROWS + end
        staged_rows = (
            (row_key[len(_ROWS) :], _table_value(staged))
            for row_key, staged in self._staged_store.scan(_ROWS + begin, staged_end)
        )
        both = merge(staged_rows, self._table_store.scan(begin, end), key=_key_of)
        for key, rows in groupby(both, _key_of):
            if (stored := next(rows)[1]) is not None:
                yield key, stored

    def __getattr__(self, name: str) -> Any:
        return getattr(self._table_store, name)


def _move_to_page(flushed: Flushed, page: dict[bytes, bytes]) -> None:
    """Let flushed rows replace the staged rows of their keys.

    The operator's updates for these keys start from the staged row, which no later step has seen.
    """
    times_ms = {key: time_ms for key, _, time_ms in flushed.changelog if key in page}
    for key, stored in flushed.changes:
        if key in page and stored is None:
            page[key] = pack_value(times_ms[key], b"-")
        elif key in page and stored is not None:
            time_ms, state = unpack_value(stored)
            page[key] = pack_value(time_ms, b"+" + state)
    flushed.changes = [change for change in flushed.changes if _key_of(change) not in page]
    flushed.changelog = [row for row in flushed.changelog if _key_of(row) not in page]
    flushed.updates = [update for update in flushed.updates if _key_of(update) not in page]


def _table_value(staged: bytes) -> bytes | None:
    """From a staged row, the value that the table's store gets; None deletes."""
    time_ms, value = unpack_value(staged)
    return pack_value(time_ms, value[1:]) if value[:1] == b"+" else None
