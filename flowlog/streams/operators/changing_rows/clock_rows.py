"""Shows each row as the wall clock makes it, and visits it again only when that may have changed.

It has two lists in `sorted_rows`, for all keys together:

    "r" | length of the key | key | identity                    ->  the row; its note is [due ms, shown]
    "d" | due ms, uint64 | length of the key | key | identity   ->  nothing

`shown` is what it has emitted for the row: null if nothing, and empty if the row itself. So a retraction
needs no clock, and a task may start again at any time. A row that will never be shown again has no entry.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from typing import Any, Final

from flowlog.streams.operators.rows import LEFT, OnFailure, OnRetraction, Row
from flowlog.streams.state.entry import Flushed, leading_key
from flowlog.streams.state.layout import Expiry, RowKind, StoreLayout
from flowlog.streams.state.store import Store, prefix_end

from .row_changes import NO_ROW, Copies, NetChanges, pack
from .sorted_rows import HEAD_ENTRIES, Counted, SortedRows, list_of

_ROWS: Final = b"r"
_DUE: Final = b"d"
_TIME_BYTES: Final = 8

CLOCK_ROWS_LAYOUT: Final = StoreLayout(
    RowKind(
        "row by the clock", lambda at: leading_key(at[1:]), Expiry.NEVER, _ROWS, prefix_end(_ROWS)
    ),
    others=(
        RowKind(
            "next change",
            lambda at: leading_key(at[1 + _TIME_BYTES :]),
            Expiry.WHEN_DUE,
            _DUE,
            prefix_end(_DUE),
        ),
    ),
)


@dataclass(frozen=True, slots=True)
class ClockRules:
    """Two functions of a row and a time in ms.

    shown: the row to emit at that time; None for none. It may raise.
    next_ms: a later time, before which `shown` stays the same; None if it always does. It never raises.
    """

    shown: Callable[[Any, int], Any]
    next_ms: Callable[[Any, int], int | None]


class ClockRows(SortedRows):
    """One partition of that step. `jobs.clock` calls `tick`."""

    def __init__(
        self,
        store: Store,
        rules: ClockRules,
        *,
        decode: Callable[[bytes], Any],
        encode: Callable[[Any], bytes],
        wall_clock: Callable[[], int],
        on_failure: OnFailure,
        on_retraction: OnRetraction,
        cache_entries: int,
    ) -> None:
        """`decode` is for the rows that it gets, and `encode` for those that it shows."""
        super().__init__(store, cache_entries)
        self._rules, self._decode, self._encode = rules, decode, encode
        self._wall_clock = wall_clock
        self._on_failure, self._on_retraction = on_failure, on_retraction
        self._results = NetChanges()
        self._stream_time_ms = 0
        self.stopped_ms: int | None = None
        """If it is set, the clock stands still at this time."""

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        now_ms = self._now_ms()
        for row in rows:
            key, (old, new, identity, count), time_ms, _, _ = row
            if key is None:
                self.dropped_count += 1
                continue
            before = self.get(_ROWS, name := list_of(key, identity))
            left_count = 0 if before is None else before.count
            if old is not None:
                left_count = max(0, left_count - count)
                self._on_retraction(key, identity, count)
            if new is not None:
                after = self._judged(new, left_count + count, now_ms, row)
            elif before is not None:
                after = Counted(left_count, before.row, before.note, time_ms)
            else:
                continue
            self._replace(name, before, after)

    def advance(self, stream_time_ms: int) -> None:
        self._stream_time_ms = stream_time_ms

    @property
    def is_due(self) -> bool:
        """Whether the time has come for a row."""
        first = self.first(_DUE, 1)
        return bool(first) and int.from_bytes(first[0][0][:_TIME_BYTES]) <= self._now_ms()

    def tick(self) -> None:
        """Visit the first of the rows that are due."""
        now_ms = self._now_ms()
        for due, _ in self.first(_DUE, min(self.step_rows, HEAD_ENTRIES)):
            if int.from_bytes(due[:_TIME_BYTES]) > now_ms:
                return
            before = self.get(_ROWS, name := due[_TIME_BYTES:])
            assert before is not None, "both entries of a row are written together"
            # With the row's own time, the change would be late for any window behind this step.
            time_ms = max(before.time_ms, self._stream_time_ms)
            key, identity = _parts(name)
            self._on_retraction(key, identity, before.count)
            row = key, (None, before.row, identity, before.count), time_ms, None, time_ms
            self._replace(name, before, self._judged(before.row, before.count, now_ms, row))

    def erase(self, row_keys: Collection[bytes], time_ms: int) -> bool:
        """Its input only grows, so nothing else retracts these rows."""
        for name in (at[len(_ROWS) :] for at in row_keys if at.startswith(_ROWS)):
            self._replace(name, self.get(_ROWS, name), Counted(0, time_ms=time_ms))
        return True

    def flush(self) -> Flushed:
        flushed = super().flush()
        flushed.updates = self._results.take()
        return flushed

    def _now_ms(self) -> int:
        return self._wall_clock() if self.stopped_ms is None else self.stopped_ms

    def _judged(self, encoded: bytes, count: int, now_ms: int, cause: Row) -> Counted:
        """The entry of a row as of now. One that fails is not shown, until the clock changes it."""
        shown = due_ms = None
        try:
            value = self._decode(encoded)
            due_ms = self._rules.next_ms(value, now_ms)
            if (result := self._rules.shown(value, now_ms)) is not None:
                shown = self._encode(result)
        except Exception as error:
            self._on_failure(error, cause)
        if shown is None and due_ms is None:
            return Counted(0, time_ms=cause[2])
        return Counted(count, encoded, [due_ms, b"" if shown == encoded else shown], cause[2])

    def _replace(self, name: bytes, before: Counted | None, after: Counted) -> None:
        (old_ms, old), (new_ms, new), time_ms = _state(before), _state(after), after.time_ms
        self.put(_ROWS, name, after, is_new=before is None)
        if old_ms != new_ms:
            for due_ms, count in (old_ms, 0), (new_ms, 1):
                if due_ms is not None:
                    due = due_ms.to_bytes(_TIME_BYTES) + name
                    self.put(_DUE, due, Counted(count, time_ms=time_ms), is_new=bool(count))
        if old != new:
            key, identity = _parts(name)
            self._results.note(key, pack((key, 0, identity)), old, new, time_ms)


def _parts(name: bytes) -> tuple[bytes, bytes]:
    """A row's key and identity."""
    key = leading_key(name)
    return key, name[len(list_of(key)) :]


def _state(entry: Counted | None) -> tuple[int | None, Copies]:
    """When a row is due, and what is shown for it."""
    if entry is None or not entry.count:
        return None, NO_ROW
    due_ms, shown = entry.note
    return due_ms, NO_ROW if shown is None else (shown or entry.row, entry.count)
