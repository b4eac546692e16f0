"""Windows with `time_per_key=True`, which close and expire by the records of their own key.

An ordinary table of such windows folds the records. It gets each record with the time of its key in
place of the stream time, and never sees time pass. This operator closes the windows, at each commit.

If a task reads one partition, a key's time is that of its latest record. Otherwise a key's records may
overtake each other on their way here. Its time then moves only once the task has had all input that was
written before: the task takes the keys that wait for that (`collect`), and later moves them (`release`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from math import inf
from operator import itemgetter
from typing import Final

from flowlog.streams.operators.column_batch import Group
from flowlog.streams.operators.group_fold import GroupUpdate
from flowlog.streams.operators.operator import Operator, Results
from flowlog.streams.operators.rows import LEFT, ROW_KEY, ROW_STREAM_TIME, ROW_TIMESTAMP, Row
from flowlog.streams.state.entry import Flushed, Update
from flowlog.streams.state.store import Store
from flowlog.streams.windows.key_times import (
    KEY_ROWS,
    KEY_ROWS_END,
    all_closed_ms,
    has_open_windows,
    key_time_in,
    times_bytes,
)
from flowlog.streams.windows.keys import START_BYTES, WINDOWS_END
from flowlog.streams.windows.kinds import CustomWindow, SpanWindow, WindowKind
from flowlog.streams.windows.layout import window_layout

from .key_cache import CachedKey, KeyCache
from .key_sweep import CHECKS_PER_RETENTION, KeySweep, gone_after_ms
from .windowed import WindowedFold

_WAITING_KEY_BYTES: Final = 150
_SPARE_ENTRIES: Final = 1_000
_key_of: Final = itemgetter(ROW_KEY)
_time_of: Final = itemgetter(ROW_TIMESTAMP)


class Judged(int):
    """The time of a row's key, which `clocks_of` has already found for it."""


class KeyTimeTable(Operator):
    """One partition of a table whose windows go by the time of each key."""

    def __init__(
        self,
        store: Store,
        table: WindowedFold,
        window: WindowKind,
        *,
        emits_on_close: bool,
        has_one_partition: bool,
        has_held_input: bool,
        has_idle_close: bool,
        wall_clock: Callable[[], int],
    ) -> None:
        """Start from the store.

        Args:
            table: folds the records. It must not have loaded any window.
            has_one_partition: each key's records come in the order in which they were written.
            has_held_input: an earlier step holds records back, so no key may get beyond stream time.
        """
        super().__init__(table.cache_entries)
        self.late = table.late
        self.partly_late = table.partly_late
        self.wants_long_batches = table.wants_long_batches
        self.has_one_partition = has_one_partition and not has_held_input
        self._store = store
        self._table = table
        self._window = window
        self._layout = window_layout(window)
        self._emits_on_close = emits_on_close
        self._has_held_input = has_held_input
        self._lists_windows = emits_on_close or isinstance(window, SpanWindow)
        self._cache = KeyCache(
            store,
            window,
            seen_step_ms=gone_after_ms(window) // CHECKS_PER_RETENTION,
            on_load=table.load_windows,
        )
        self._sweep = KeySweep(
            store, window, self._cache, needed_ms=table.needed_ms, wall_clock=wall_clock
        )
        self._now_ms = self._capped_at_ms = -1
        self._has_judged_rows = self._has_closed_all = False
        self._busy: set[bytes | None] = set()
        """The keys that have had records since the last flush."""
        self._uncollected: dict[bytes, int] = {}
        self._collected: dict[bytes, int] = {}
        self._due: dict[bytes, int] = {}
        """By key, the time that it is to move to: after `collect`, after `release`, and at the next flush."""
        self._capped: dict[bytes, int] = {}
        """The same, once stream time has come so far."""
        self._closing: set[bytes] = set()
        """The keys whose windows the next flush closes, unless they get a record before."""
        self._idle_since: dict[bytes, float] = {}
        """With `idle_close`, when each key with open windows last had a record; the earliest first."""
        self._unstamped: set[bytes | None] | None = set() if has_idle_close else None
        self._find_unfinished()

    def _find_unfinished(self) -> None:
        """Find the keys that an earlier task has not moved, emitted or closed."""
        for row_key, stored in self._store.scan(KEY_ROWS, KEY_ROWS_END):
            key = row_key[len(KEY_ROWS) :]
            time = key_time_in(stored)
            self._sweep.latest_ms = max(self._sweep.latest_ms, time.latest_ms)
            if self._cache.closes_more(time.time_ms, time.latest_ms):
                self._uncollected[key] = time.latest_ms
            if time.emitted_ms < time.time_ms:
                self._due[key] = time.time_ms
            if self._unstamped is not None and has_open_windows(self._window, time):
                self._unstamped.add(key)
        self.is_expiring = bool(self._due)

    # Records

    def clocks_of(
        self, keys: Sequence[bytes | None], times: Iterable[int]
    ) -> tuple[list[int], Callable[[], None]]:
        """For each record the time of its key, and the function that notes these records."""
        distinct = set(keys)
        self._cache.load(distinct)
        known = self._cache.times
        moved = {key: known[key] for key in distinct}
        if self.has_one_partition and not self.is_held:
            clocks: list[int] = []
            append = clocks.append
            for key, time_ms in zip(keys, times, strict=True):
                if time_ms > (clock_ms := moved[key]):
                    moved[key] = clock_ms = time_ms
                append(clock_ms)
        else:
            clocks = list(map(moved.__getitem__, keys))

        def note() -> None:
            known.update(moved)
            self._busy |= distinct
            self._closing.difference_update(distinct)
            if self._unstamped is not None:
                self._unstamped |= distinct

        return clocks, note

    def judged(self, row: Row, clock_ms: int) -> Row:
        """A row for `process` whose record `clocks_of` has had already."""
        self._has_judged_rows = True
        return *row[:ROW_STREAM_TIME], Judged(clock_ms)

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        """Fold the rows in; late ones are added to `late`, failing ones go to `on_failure`."""
        rows = list(rows)
        clocks, note = self.clocks_of(list(map(_key_of, rows)), map(_time_of, rows))
        note()
        if self._has_judged_rows:
            self._has_judged_rows = False
            pairs = zip((row[ROW_STREAM_TIME] for row in rows), clocks, strict=True)
            clocks = [
                given_ms if type(given_ms) is Judged else clock_ms for given_ms, clock_ms in pairs
            ]
        timed = [
            (key, value, time_ms, message, clock_ms)
            for (key, value, time_ms, message, _), clock_ms in zip(rows, clocks, strict=True)
        ]
        self._table.process(timed)
        self.dropped_count += self._table.dropped_count
        self._table.dropped_count = 0

    def process_groups(self, groups: Sequence[Group], update: GroupUpdate) -> list[Group]:
        return self._table.process_groups(groups, update)

    def advance(self, stream_time_ms: int) -> Results:
        self._now_ms = stream_time_ms
        return self._table.take_changes()

    # What the task says

    @property
    def has_waiting_keys(self) -> bool:
        """Whether keys wait for `collect` or `release`."""
        return bool(self._uncollected or self._collected)

    @property
    def owes_windows(self) -> bool:
        """Whether windows will close without any further input."""
        return bool(self._due or self._closing) or (self.has_waiting_keys and not self.is_held)

    def collect(self) -> bool:
        """Take the keys that wait, with the times that they have now; False if none waits."""
        self._collected |= self._uncollected
        self._uncollected = {}
        return bool(self._collected)

    def release(self) -> None:
        """Have the next flush move the collected keys, because no earlier record is on its way."""
        _merge_times(self._collected, into=self._due)
        self._collected = {}

    def close_idle(self, *, now_ms: float, idle_since_ms: float) -> bool:
        """Have the next flush close the keys without a record after a moment; False if there are none.

        Both times are on the clock of `idle_close`. Call it regularly.
        """
        assert self._unstamped is not None, "the table has idle_close"
        since = self._idle_since
        count = len(self._closing)
        for key in self._unstamped:
            if key is not None:
                since.pop(key, None)
                since[key] = now_ms
        self._unstamped.clear()
        for key, since_ms in since.items():
            if since_ms > idle_since_ms:
                break
            self._closing.add(key)
        for key in self._closing:
            since.pop(key, None)
        return len(self._closing) > count

    def closing_ms(self) -> int:
        """The end of the input closes all keys, whatever the time."""
        return 0

    # Commits

    def dirty_count(self) -> int:
        return self._table.dirty_count() + len(self._busy)

    def flush(self) -> Flushed:
        """Encode what changed since the last flush, and close windows."""
        folded = self._table.flush()
        busy = self._busy
        limit = self.step_rows + len(folded.changes)
        if busy:
            self._sweep.note_records()
        flushed = Flushed() if self.is_held else self._sweep_step(limit, folded)
        self._note_windows(folded)
        keys = {key for key in busy if key is not None}
        for key in keys:
            self._note_key(key)
        keys |= self._move_keys(limit, keys)
        flushed.updates += folded.updates
        flushed.updates += self._close_windows(keys, folded, limit)
        self._sweep.save()
        own = self._cache.writes.flush()
        changelog_key = self._layout.changelog_key
        flushed.changes += folded.changes + own.changes
        flushed.changelog += folded.changelog
        flushed.changelog += [
            (changelog_key(row_key), value, time_ms)
            for (row_key, _), (_, value, time_ms) in zip(own.changes, own.changelog, strict=True)
        ]
        self._busy = set()
        return flushed

    def _sweep_step(self, limit: int, folded: Flushed) -> Flushed:
        """Go on with the scans for retention, and return the deletes of windows."""
        flushed = Flushed()
        cache = self._cache
        if expired := set(self._sweep.expired_windows(limit)):
            expired -= dict(folded.changes).keys()  # A forgotten key has returned.
        for row_key in sorted(expired):
            flushed.changes.append((row_key, None))
            flushed.changelog.append((self._layout.changelog_key(row_key), None, 0))
        gone = dict(self._sweep.gone_keys(limit, self._busy))
        cache.load(gone)
        for key, is_forgotten in gone.items():
            time = cache.keys[key].time
            if has_open_windows(self._window, time):
                self._closing.add(key)
            elif is_forgotten:
                self._sweep.note_forgotten(time)
                self._table.drop_windows(key, inf)
                cache.forget(key)
        return flushed

    def _note_windows(self, folded: Flushed) -> None:
        """Learn each key's latest record and its open windows from what the table writes."""
        cache = self._cache
        size = times_bytes(self._window)
        has_ends = isinstance(self._window, CustomWindow)
        start_at = size - START_BYTES
        for (row_key, stored), (_, _, time_ms) in zip(
            folded.changes, folded.changelog, strict=True
        ):
            if has_ends and row_key >= WINDOWS_END:
                continue
            key = row_key[size:]
            times = row_key[:size]
            cached = cache.keys[key]
            if time_ms > cached.time.latest_ms:
                self._sweep.new_count += int.from_bytes(times[start_at:]) > cached.time.latest_ms
                cached.time.latest_ms = time_ms
            if not self._lists_windows:
                continue
            if stored is None and times in cached.listed:
                cache.unlist_window(key, cached, times)
            elif stored is not None and times not in cached.listed:
                cache.list_window(key, cached, times)

    def _note_key(self, key: bytes) -> None:
        """Update the time of a key that has had records."""
        time = self._cache.keys[key].time
        time.seen_ms = self._sweep.times.active_ms
        time.time_ms = self._cache.times[key]
        self._sweep.latest_ms = max(self._sweep.latest_ms, time.latest_ms)
        if self._cache.closes_more(time.time_ms, time.latest_ms):
            self._uncollected[key] = time.latest_ms

    def _move_keys(self, limit: int, busy: set[bytes]) -> set[bytes]:
        """Move at most `limit` keys that are due, and as many that close; return them."""
        if self.is_held:
            return set()
        if self._capped and self._now_ms > self._capped_at_ms:
            _merge_times(self._capped, into=self._due)
            self._capped = {}
            self._capped_at_ms = self._now_ms
        if self.has_ended:
            self._close_all(busy)
        due = {key: self._due.pop(key) for key in list(islice(self._due, limit))}
        closing = set(islice(self._closing, limit))
        self._closing -= closing
        cache = self._cache
        keys = due.keys() | closing
        cache.load(keys)
        for key in keys:
            time = cache.keys[key].time
            if key in closing:
                time_ms = all_closed_ms(self._window, time.latest_ms)
            elif (time_ms := due[key]) > self._now_ms and self._has_held_input:
                self._capped[key] = time_ms
                time_ms = self._now_ms
            time.time_ms = cache.times[key] = max(time.time_ms, time_ms)
        return keys

    def _close_all(self, busy: set[bytes]) -> None:
        """The input has ended. A record that still comes round a loop is closed with its commit."""
        self._closing |= busy
        if not self._has_closed_all:
            self._has_closed_all = True
            rows = self._store.scan(KEY_ROWS, KEY_ROWS_END)
            self._closing.update(row_key[len(KEY_ROWS) :] for row_key, _ in rows)

    def _close_windows(self, keys: set[bytes], folded: Flushed, limit: int) -> list[Update]:
        """Emit about `limit` windows that these keys have passed, and save the keys."""
        cache = self._cache
        closed: list[tuple[int, bytes]] = []
        for key in sorted(keys):
            cached = cache.keys[key]
            if cached.next_ms > cached.time.time_ms:
                cached.time.emitted_ms = cached.time.time_ms
            else:
                self._close_key(key, cached, closed, limit)
            cache.save(key, cached)
        if not closed:
            return []
        closed.sort()
        values = dict(folded.changes)
        unread = [row_key for _, row_key in closed if row_key not in values]
        values.update(zip(unread, self._store.get_many(unread), strict=True))
        final = self._table.final_update
        emitted_key = self._layout.emitted_key
        return [final(emitted_key(row_key), values[row_key] or b"") for _, row_key in closed]

    def _close_key(
        self, key: bytes, cached: CachedKey, closed: list[tuple[int, bytes]], limit: int
    ) -> None:
        """Add a key's windows to `closed` while there is room, and unlist those that are not needed."""
        time = cached.time
        needed_ms = self._table.needed_ms
        before_ms = time.emitted_ms
        time.emitted_ms = time.time_ms
        passed = [(at_ms, times) for times, at_ms in cached.listed.items() if at_ms <= time.time_ms]
        passed.sort()
        if self._emits_on_close:
            for at_ms, times in passed:
                if at_ms <= before_ms or times >= WINDOWS_END:
                    continue
                if len(closed) >= limit:  # No two visible windows of a key close at the same time.
                    time.emitted_ms = at_ms - 1
                    self._due.setdefault(key, time.time_ms)
                    break
                closed.append((at_ms, times + key))
        for at_ms, times in passed:
            if at_ms + needed_ms <= time.emitted_ms:
                self._cache.unlist_window(key, cached, times)
        self._table.drop_windows(key, time.emitted_ms)
        cached.next_ms = min(
            (at_ms + needed_ms * (at_ms <= time.emitted_ms) for at_ms in cached.listed.values()),
            default=inf,
        )

    def written(self, stream_time_ms: int) -> None:
        """Called once the flushed changes are stored: evict what does not fit."""
        cache = self._cache
        table = self._table
        # Nothing tells the table that a window has closed, so its cache must not grow far beyond the open ones.
        open_count = len(cache.keys) + cache.listed_count + table.flushed_count
        table.cache_entries = min(self.cache_entries // 2, 4 * open_count + _SPARE_ENTRIES)
        if len(cache.keys) + cache.listed_count > self.cache_entries // 2:
            for key in cache.evict(kept=self._busy):
                table.drop_windows(key, inf)
        table.written_without_time(self._sweep.first_ms)
        has_work = self._due or self._closing or self._sweep.is_running
        self.is_expiring = bool(has_work) and not self.is_held

    def cached_count(self) -> int:
        return len(self._cache.keys) + self._cache.listed_count + (self._table.cached_count() or 0)

    def pinned_bytes(self) -> int:
        waiting = self._uncollected, self._collected, self._due, self._capped, self._idle_since
        return _WAITING_KEY_BYTES * sum(len(keys) for keys in waiting)


def _merge_times(times: dict[bytes, int], *, into: dict[bytes, int]) -> None:
    for key, time_ms in times.items():
        into[key] = max(time_ms, into.get(key, -1))
