"""Runs SQL views that use `now()`: computes a row again only when the clock may have changed it.

It has these lists in `sorted_rows`, for all keys together. A row's name is the length of its key, that key,
and its identity.

    "r" | name                                ->  the row, with its `_Note`
    "d" | due ms, uint64 | name               ->  nothing
    "s" | since ms, inverted uint64 | name    ->  nothing
    "c"                                       ->  the note is `_Readings`

It stores what it has emitted, so a retraction needs no clock, and a task may start again at any time.

The clock may be wrong. If it goes back, the rows that were computed for a later time are visited again. For
that, a row that will never be shown again is kept until the clock has run on for `KEPT_MS` or more.

A row's *identity* is the bytes by which its addition and its later retraction name it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from flowlog.streams.losses import note_loss
from flowlog.streams.operators.rows import LEFT, ROW_TIMESTAMP, OnFailure, OnRetraction, Row
from flowlog.streams.state.entry import Flushed, leading_key
from flowlog.streams.state.layout import PARTITION, Expiry, RowKind, StoreLayout
from flowlog.streams.state.store import Store, prefix_end

from .row_changes import NO_ROW, Copies, NetChanges, pack
from .sorted_rows import HEAD_ENTRIES, NAMED_NAME, Counted, SortedRows, list_of

log: Final = logging.getLogger("flowlog.streams.tasks")

STEP_BACK_MS: Final = 60_000
"""After a step back of no more than this, as between two workers, the rows wait for the clock."""
KEPT_MS: Final = 3_600_000

_ROWS: Final = b"r"
_DUE: Final = b"d"
_SINCE: Final = b"s"
_READINGS: Final = b"c"
_TIME_BYTES: Final = 8
_LAST_MS: Final = (1 << 8 * _TIME_BYTES) - 1


def _by_time(name: str, prefix: bytes, expiry: Expiry) -> RowKind:
    return RowKind(
        name,
        lambda row_key: leading_key(row_key[1 + _TIME_BYTES :]),
        expiry,
        prefix,
        prefix_end(prefix),
    )


CLOCK_ROWS_LAYOUT: Final = StoreLayout(
    RowKind(
        "row by the clock", lambda at: leading_key(at[1:]), Expiry.NEVER, _ROWS, prefix_end(_ROWS)
    ),
    others=(
        _by_time("next change", _DUE, Expiry.WHEN_DUE),
        _by_time("last change", _SINCE, Expiry.NEVER),
        RowKind("readings of the clock", PARTITION, Expiry.NEVER, _READINGS, prefix_end(_READINGS)),
    ),
)


class _Note(NamedTuple):
    """The state stored beside a row: what was emitted for it, and when to compute it again.

    shown: what was emitted for it: None if nothing, and empty if the row itself.
    since_ms: the time for which that was computed; None if it is the same for any earlier time.
    has_left: it is only kept in case the clock is wrong.
    """

    due_ms: int | None = None
    shown: bytes | None = None
    since_ms: int | None = None
    has_left: bool = False


class _Readings(NamedTuple):
    """The readings of the wall clock that decide when a row may be dropped.

    A reading of the clock is trusted once it is `KEPT_MS` old. So no single jump drops a row.

    trusted_ms: the rows that have left by this time may be dropped.
    candidate_ms: the reading that is trusted next.
    dropped_ms: before this time, rows may be missing.
    """

    trusted_ms: int
    candidate_ms: int
    dropped_ms: int = 0

    def at(self, now_ms: int) -> _Readings:
        if now_ms >= self.candidate_ms + KEPT_MS:
            return _Readings(self.candidate_ms, now_ms, self.dropped_ms)
        if now_ms < self.candidate_ms:
            return _Readings(min(self.trusted_ms, now_ms - KEPT_MS), now_ms, self.dropped_ms)
        return self


@dataclass(frozen=True, slots=True)
class ClockRules:
    """The functions that say what a view emits for a row at a given time, and when that changes.

    They take a row and a time in ms. Only `shown` may raise.
    shown: the row to emit at that time; None for none.
    next_ms: a later time, before which `shown` stays the same; None if it always does.
    stays: whether `shown` is surely the same from that time to a later one.
    """

    shown: Callable[[Any, int], Any]
    next_ms: Callable[[Any, int], int | None]
    stays: Callable[[Any, int, int], bool]


class ClockRows(SortedRows):
    """One partition of a step whose rows change with the clock. `jobs.clock` calls `tick`."""

    def __init__(
        self,
        name: str,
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
        self._name = name
        self._rules = rules
        self._decode = decode
        self._encode = encode
        self._wall_clock = wall_clock
        self._on_failure = on_failure
        self._on_retraction = on_retraction
        self._results = NetChanges()
        self._stream_time_ms = 0
        stored = self.get(_READINGS, b"")
        self._readings = None if stored is None else _Readings(*stored.note)
        self._started_ms = wall_clock()
        self._has_reported = False
        self.stopped_ms: int | None = None
        """If it is set, the clock stands still at this time."""

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        now_ms = self.now_ms()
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

    def now_ms(self) -> int:
        """The time that it shows once nothing is due."""
        if self.stopped_ms is not None:
            return self.stopped_ms
        wall_ms = self._wall_clock()
        latest_ms = self._latest_ms()
        return latest_ms if wall_ms < latest_ms <= wall_ms + STEP_BACK_MS else wall_ms

    @property
    def is_due(self) -> bool:
        """Whether the clock may have changed a row, or has gone back behind its last reading."""
        now_ms = self.now_ms()
        readings = self._readings
        return bool(self._due_names(now_ms, 1) or (readings and now_ms < readings.candidate_ms))

    def tick(self) -> None:
        """Visit the first of the rows that are due."""
        self._read_clock(now_ms := self.now_ms())
        for name in self._due_names(now_ms, min(self.step_rows, HEAD_ENTRIES)):
            before = self.get(_ROWS, name)
            assert before is not None, "all entries of a row are written together"
            self._replace(name, before, self._visited(name, before, now_ms))

    def maybe_report_loss(self) -> None:
        """Log an error if rows were dropped by a clock that was ahead.

        The loss lasts until the clock has got there again, so each new operator reports it.
        """
        missing_ms = self._readings.dropped_ms - self.now_ms() if self._readings else 0
        if missing_ms > 0 and not self._has_reported:
            self._has_reported = True
            note_loss("clock")
            log.error(
                "%s may lack rows: it has dropped them by a clock that was at least %d s ahead of"
                " this worker's. Check the clocks of all workers, and rebuild the view",
                self._name,
                missing_ms // 1000,
            )

    def erase(self, row_keys: Collection[bytes], time_ms: int) -> bool:
        """Retract these rows. The step's input only grows, so nothing else would."""
        for name in (row_key[len(_ROWS) :] for row_key in row_keys if row_key.startswith(_ROWS)):
            self._replace(name, self.get(_ROWS, name), Counted(0, time_ms=time_ms))
        return True

    def flush(self) -> Flushed:
        flushed = super().flush()
        flushed.updates = self._results.take()
        return flushed

    def _latest_ms(self) -> int:
        """The latest `since_ms`."""
        first = self.first(_SINCE, 1)
        return _LAST_MS - int.from_bytes(first[0][NAMED_NAME][:_TIME_BYTES]) if first else 0

    def _due_names(self, now_ms: int, limit: int) -> list[bytes]:
        """The rows to visit: those computed for a later time, or else those whose time has come."""
        prefix = _DUE
        end = now_ms + 1
        if self._latest_ms() > now_ms:
            prefix = _SINCE
            end = _LAST_MS - now_ms
        end_name = end.to_bytes(_TIME_BYTES)
        return [
            entry_name[_TIME_BYTES:]
            for entry_name, _ in self.first(prefix, limit)
            if entry_name < end_name
        ]

    def _visited(self, name: bytes, before: Counted, now_ms: int) -> Counted:
        # With the row's own time, the change would be late for any window behind this step.
        note = _Note(*before.note)
        time_ms = max(before.time_ms, self._stream_time_ms)
        if note.has_left and note.since_ms is not None and note.since_ms <= now_ms:
            if note.since_ms <= self._read_clock(now_ms).trusted_ms:
                return self._dropped(now_ms, time_ms)
            return Counted(
                before.count, before.row, note._replace(due_ms=now_ms + KEPT_MS), time_ms
            )
        key, identity = _parts(name)
        self._on_retraction(key, identity, before.count)
        row = key, (None, before.row, identity, before.count), time_ms, None, time_ms
        return self._judged(before.row, before.count, now_ms, row)

    def _judged(self, encoded: bytes, count: int, now_ms: int, cause: Row) -> Counted:
        """The entry of a row as of now. One that fails is not shown, until the clock changes it."""
        rules = self._rules
        trusted_ms = self._read_clock(now_ms).trusted_ms
        time_ms = cause[ROW_TIMESTAMP]
        shown = due_ms = since_ms = None
        try:
            value = self._decode(encoded)
            due_ms = rules.next_ms(value, now_ms)
            since_ms = None if rules.stays(value, 0, now_ms) else now_ms
            if (result := rules.shown(value, now_ms)) is not None:
                shown = self._encode(result)
        except Exception as error:
            self._on_failure(error, cause)
        if shown is not None or due_ms is not None:
            note = _Note(due_ms, b"" if shown == encoded else shown, since_ms)
            return Counted(count, encoded, note, time_ms)
        if since_ms is None:
            return Counted(0, time_ms=time_ms)
        if rules.stays(value, trusted_ms, now_ms):
            return self._dropped(now_ms, time_ms)
        return Counted(count, encoded, _Note(now_ms + KEPT_MS, None, now_ms, True), time_ms)

    def _dropped(self, now_ms: int, time_ms: int) -> Counted:
        """The empty entry for a row that had left by the trusted time. The drop is recorded."""
        readings = self._read_clock(now_ms)
        if readings.dropped_ms < readings.trusted_ms:
            self._store_readings(readings._replace(dropped_ms=readings.trusted_ms))
        return Counted(0, time_ms=time_ms)

    def _read_clock(self, now_ms: int) -> _Readings:
        readings = self._readings or _Readings(self._started_ms - KEPT_MS, self._started_ms)
        readings = readings.at(now_ms)
        if readings is not self._readings:
            self._store_readings(readings)
        return readings

    def _store_readings(self, readings: _Readings) -> None:
        self.put(_READINGS, b"", Counted(1, note=readings), is_new=self._readings is None)
        self._readings = readings

    def _replace(self, name: bytes, before: Counted | None, after: Counted) -> None:
        old_places, old = _state(before)
        new_places, new = _state(after)
        time_ms = after.time_ms
        self.put(_ROWS, name, after, is_new=before is None)
        for prefix, old_place, new_place in zip(
            (_DUE, _SINCE), old_places, new_places, strict=True
        ):
            for place, count in ((old_place, 0), (new_place, 1)) if old_place != new_place else ():
                if place is not None:
                    entry_name = place.to_bytes(_TIME_BYTES) + name
                    self.put(
                        prefix, entry_name, Counted(count, time_ms=time_ms), is_new=bool(count)
                    )
        if old != new:
            key, identity = _parts(name)
            self._results.note(key, pack((key, 0, identity)), old, new, time_ms)


def _parts(name: bytes) -> tuple[bytes, bytes]:
    """A row's key and identity."""
    key = leading_key(name)
    return key, name[len(list_of(key)) :]


def _state(entry: Counted | None) -> tuple[tuple[int | None, int | None], Copies]:
    """A row's places in the lists "d" and "s", and what is shown for it."""
    if entry is None or not entry.count:
        return (None, None), NO_ROW
    due_ms, shown, since_ms, _ = entry.note
    places = due_ms, None if since_ms is None else _LAST_MS - since_ms
    return places, NO_ROW if shown is None else (shown or entry.row, entry.count)
