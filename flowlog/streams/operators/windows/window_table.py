"""Folds records into one state per key and window, for tumbling and hopping windows.

Stream time comes with every row, so lateness does not depend on how records are batched. Open
windows are dictionaries by start; they are checked for closing once per batch.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice
from math import gcd
from operator import attrgetter
from typing import Any

from flowlog.streams.operators.column_batch import GROUP_KEY, GROUP_START, Group
from flowlog.streams.operators.fold import Fold, inlined
from flowlog.streams.operators.group_fold import GroupUpdate, fold_groups
from flowlog.streams.operators.rows import LEFT, ROW_KEY, OnFailure, Row
from flowlog.streams.operators.state_guard import EntriesOf
from flowlog.streams.records import UNSET, Tombstone
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import (
    CACHE_ENTRIES,
    Entry,
    Flushed,
    Update,
    pack_timestamp,
    unpack_value,
)
from flowlog.streams.state.store import Store
from flowlog.streams.windows.emit import ON_UPDATE, Emit, When
from flowlog.streams.windows.keys import (
    START_BYTES,
    WAITING,
    changelog_key,
    changelog_key_of_store,
    flagged,
    pack_start,
    split_store_key,
    store_key,
    unflagged,
)
from flowlog.streams.windows.kinds import GridWindow
from flowlog.streams.windows.open_windows import OpenWindows
from flowlog.streams.windows.stored import stored_starts

from .windowed import Waiting, WindowedFold


class WindowTable(WindowedFold):
    """One partition of a table with windows of a fixed grid."""

    def __init__(
        self,
        store: Store,
        serde: Serde[Any],
        fold: Fold,
        window: GridWindow,
        *,
        emit: Emit = ON_UPDATE,
        stream_time_ms: int,
        on_failure: OnFailure,
        cache_entries: int = CACHE_ENTRIES,
    ) -> None:
        """`stream_time_ms` is the task's, as of the last commit; -1 before any record."""
        super().__init__(
            store,
            serde,
            fold,
            emit,
            on_failure=on_failure,
            changelog_key_of=changelog_key_of_store,
            cache_entries=cache_entries,
        )
        self._window = window
        self._windows: dict[int, dict[bytes, Entry]] = {}
        self._stored_starts = set(stored_starts(store))
        self._checked_count = 0
        # Windows of which every key is in the cache: others are not looked for in the store.
        self._complete: set[int] = set()
        self._open = OpenWindows(
            start for start in self._stored_starts if self._close_ms(start) > stream_time_ms
        )
        self._dirty: list[Entry] = []
        self._waiting: Waiting[bytes] = Waiting(emit.every_ms)
        for noted_key, (since_ms, _) in self._noted.items():
            self._waiting.note(unflagged(noted_key), since_ms)
        if fold.folds_rows:
            self.watchers[fold.name] = self._correct_closed

    def _correct_closed(self, rows: Iterable[Row]) -> Iterator[Row]:
        """Take the changes of rows in windows that are closed and still kept, and yield the others.

        An erasure makes such changes. The window stays closed.
        """
        for row in rows:
            key, _, timestamp_ms, _, stream_time_ms = row
            start_ms = self._last_start_ms(timestamp_ms)
            is_kept = start_ms in self._stored_starts or start_ms in self._windows
            if key is not None and is_kept and self._close_ms(start_ms) <= stream_time_ms:
                entries = self._windows.setdefault(start_ms, {})
                self._fold_into([entries.get(key) or self._load(entries, key, start_ms)], row)
            else:
                yield row

    def _last_start_ms(self, timestamp_ms: int) -> int:
        """The start of the latest window that has this time; -1 if it knows of none."""
        return timestamp_ms - timestamp_ms % self._window.every_ms

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        """Fold the rows in; late ones are added to `late`, failing ones go to `on_failure`."""
        is_hopping = self._window.every_ms < self._window.size_ms
        if self._guard is not None and self._emit.when is not When.CHANGE:
            rows = self._guard.folding_ahead(self._fold, rows, self._entry_finder())
        if self._notes_changes:
            self._process_each(rows)
            return
        if is_hopping:
            self._process_hops(rows)
            return
        dirty = self._dirty
        init = self._fold.init
        fold, heartbeat = inlined(self._fold.function)
        guard = self._guard
        bind = self._fold.bind
        size_ms = self._window.size_ms
        wait_ms = self._window.wait_ms
        entries: dict[bytes, Entry] = {}
        entries_start_ms: int | None = None
        for row in rows:
            key, value, timestamp_ms, message, stream_time_ms = row
            if key is None:
                self.dropped_count += 1
                continue
            start_ms = timestamp_ms - timestamp_ms % size_ms
            if start_ms + wait_ms <= stream_time_ms:
                self.late.append(row)
                continue
            if start_ms != entries_start_ms:
                if start_ms < 0:  # a record without a timestamp
                    self.late.append(row)
                    continue
                entries = self._entries_of(start_ms)
                entries_start_ms = start_ms
            entry = entries.get(key)
            if entry is None:
                entry = self._load(entries, key, start_ms)
            try:
                if guard is not None:
                    state = guard.next_state(self._fold, entry, row)
                else:  # `Fold.next_state`, without the cost of calling it
                    if bind is not None:
                        bind(message, key, timestamp_ms)
                    if heartbeat.is_due:
                        heartbeat.beat()
                    state = entry.value
                    state = fold(init() if state is UNSET else state, value)
                    if state is None:
                        self._fold.refuse_none()
            except Exception as error:
                self._on_failure(error, row)
                continue
            entry.value = UNSET if state is Tombstone else state
            if timestamp_ms > entry.timestamp_ms:
                entry.timestamp_ms = timestamp_ms
            if not entry.is_dirty:
                entry.is_dirty = True
                dirty.append(entry)

    def _entry_finder(self) -> EntriesOf:
        """Finds the windows of the rows of one batch, unless a row is late for one of them."""
        part_ms = gcd(self._window.size_ms, self._window.every_ms)
        wait_ms = self._window.wait_ms
        entries_by_part: dict[tuple[bytes, int], list[Entry]] = {}

        def entries_of(row: Any) -> Sequence[Entry]:
            key, _, timestamp_ms, _, stream_time_ms = row
            part_start_ms = timestamp_ms - timestamp_ms % part_ms
            if entries := entries_by_part.get((key, part_start_ms)):
                return entries if entries[0].start_ms + wait_ms > stream_time_ms else ()
            starts = self._starts_over(part_start_ms)
            if timestamp_ms < 0 or starts.start + wait_ms <= stream_time_ms:
                return ()
            entries = [self._entry(key, start_ms) for start_ms in starts]
            entries_by_part[key, part_start_ms] = entries
            return entries

        return entries_of

    def process_groups(self, groups: Sequence[Group], update: GroupUpdate) -> list[Group]:
        keys = defaultdict(list)
        for group in groups:
            keys[group[GROUP_START]].append(group[GROUP_KEY])
        windows = {
            start_ms: self._with_keys(start_ms, window_keys)
            for start_ms, window_keys in keys.items()
        }
        entries = [windows[group[GROUP_START]][group[GROUP_KEY]] for group in groups]
        return fold_groups(groups, entries, update, self._fold.init, self._dirty)

    def _process_hops(self, rows: Iterable[Row]) -> None:
        """Like `process`, for several windows per row.

        The grid is cut into parts: rows of one part and key go into the same windows.
        """
        dirty = self._dirty
        init = self._fold.init
        bind = self._fold.bind
        fold, heartbeat = inlined(self._fold.function)
        part_ms = gcd(self._window.size_ms, self._window.every_ms)
        parts: dict[int, dict[bytes, list[Entry]]] = {}
        part: dict[bytes, list[Entry]] = {}
        windows: list[tuple[int, dict[bytes, Entry]]] = []
        part_start_ms = closes_ms = -1
        for row in rows:
            key, value, timestamp_ms, message, stream_time_ms = row
            if key is None:
                self.dropped_count += 1
                continue
            if timestamp_ms - timestamp_ms % part_ms != part_start_ms:
                part_start_ms = timestamp_ms - timestamp_ms % part_ms
                closes_ms = self._window.first_start_of(part_start_ms) + self._window.wait_ms
                part = parts.setdefault(part_start_ms, {})
                windows = []
            if closes_ms <= stream_time_ms or part_start_ms < 0:  # late for some of its windows
                self._add(key, row)
                continue
            entries = part.get(key)
            if entries is None:
                if not windows:
                    windows = [
                        (start, self._entries_of(start))
                        for start in self._starts_over(part_start_ms)
                    ]
                entries = part[key] = []
                for start_ms, window in windows:
                    entries.append(window.get(key) or self._load(window, key, start_ms))
            try:
                if self._guard is not None:
                    states = self._guard.next_states(self._fold, entries, row)
                else:  # `Fold.next_states`, without the cost of calling it
                    states = []
                    if bind is not None:
                        bind(message, key, timestamp_ms)
                    for entry in entries:
                        if heartbeat.is_due:
                            heartbeat.beat()
                        state = entry.value
                        state = fold(init() if state is UNSET else state, value)
                        if state is None:
                            self._fold.refuse_none()
                        states.append(state)
            except Exception as error:
                self._on_failure(error, row)
                continue
            for entry, state in zip(entries, states):  # noqa: B905 - strict= costs 8% of the rate
                entry.value = UNSET if state is Tombstone else state
                if timestamp_ms > entry.timestamp_ms:
                    entry.timestamp_ms = timestamp_ms
                if not entry.is_dirty:
                    entry.is_dirty = True
                    dirty.append(entry)

    def _starts_over(self, part_start_ms: int) -> range:
        """The windows that a part of the grid lies in."""
        first_ms = self._window.first_start_of(part_start_ms)
        return range(first_ms, part_start_ms + 1, self._window.every_ms)

    def _process_each(self, rows: Iterable[Row]) -> None:
        """Like `process`, for any number of windows per row and any `emit`."""
        for row in rows:
            if row[ROW_KEY] is None:
                self.dropped_count += 1
            else:
                self._add(row[ROW_KEY], row)

    def _add(self, key: bytes, row: Row) -> None:
        """Fold a row into all windows that take it, or into none if the function raises."""
        _, _, timestamp_ms, _, stream_time_ms = row
        window = self._window
        start_ms = window.first_start_of(timestamp_ms)
        closed_ms = stream_time_ms - window.wait_ms  # the last start that is closed
        if has_missed := start_ms <= closed_ms:
            start_ms = (closed_ms // window.every_ms + 1) * window.every_ms
        if start_ms > timestamp_ms or timestamp_ms < 0:
            self.late.append(row)
            return
        if has_missed:
            self.partly_late.append(row)
        entries = [
            self._entry(key, start) for start in range(start_ms, timestamp_ms + 1, window.every_ms)
        ]
        self._fold_into(entries, row)

    def _fold_into(self, entries: list[Entry], row: Row) -> None:
        """Fold a row into all of these windows of its key, or into none if the function raises."""
        _, _, timestamp_ms, _, stream_time_ms = row
        try:
            states = self._next_states(entries, row)
        except Exception as error:
            self._on_failure(error, row)
            return
        for entry, state in zip(entries, states, strict=True):
            entry.value = UNSET if state is Tombstone else state
            entry.timestamp_ms = max(timestamp_ms, entry.timestamp_ms)
            self._has_changed(entry, stream_time_ms)

    def _has_changed(self, entry: Entry, stream_time_ms: int) -> None:
        if not entry.is_dirty:
            entry.is_dirty = True
            self._dirty.append(entry)
        if self._emit.when is When.CHANGE:
            self._note_change(entry.key + pack_start(entry.start_ms), entry)
        elif self._emit.when is When.TIME:
            self._waiting.note(store_key(entry.key, entry.start_ms), stream_time_ms)

    def advance(self, stream_time_ms: int) -> list[Update]:
        """Return the updates to emit at this stream time, ordered by window start, then by key."""
        if self._emit.when is When.CLOSE:
            return self._first_step(self._final_updates(stream_time_ms))
        closed = self._close(stream_time_ms)
        if self._emit.when is When.TIME:
            return [self._latest(key) for key in sorted(self._due(closed, stream_time_ms))]
        return self.take_changes()

    def _final_updates(self, stream_time_ms: int) -> Iterator[Update]:
        pages = chain.from_iterable(map(self._pages_of, self._close(stream_time_ms)))
        return chain.from_iterable(pages)

    def _close(self, stream_time_ms: int) -> list[int]:
        """The starts of the windows that close now."""
        return list(self._open.close(wait_ms=self._window.wait_ms, stream_time_ms=stream_time_ms))

    def _close_ms(self, start_ms: int) -> int:
        """The stream time at which a window closes."""
        return start_ms + self._window.wait_ms

    def _due(self, closed: list[int], stream_time_ms: int) -> set[bytes]:
        """The windows that have waited for long enough, or have closed."""
        due = set(self._waiting.due(stream_time_ms, takes_all=self.releases_updates))
        if closed:
            starts = set(map(pack_start, closed))
            last = {key for key, _ in self._waiting.items() if key[:START_BYTES] in starts}
            for stored_key in last:
                self._waiting.forget(stored_key)
            due |= last
        return due

    def _latest(self, stored_key: bytes) -> Update:
        start_ms, key = split_store_key(stored_key)
        entry = self._windows.get(start_ms, {}).get(key) or self._read(key, start_ms)
        return self._update(key + pack_start(start_ms), entry)

    def held_until_ms(self) -> int | None:
        """The stream time at which all open windows are closed; None if there are none."""
        start_ms = self._open.last_start_ms()
        return None if start_ms is None else self._close_ms(start_ms)

    def cached_count(self) -> int:
        return sum(map(len, self._windows.values()))

    def flush(self) -> Flushed:
        """Encode what changed since the last flush; updates are for `emit="update"` only."""
        flushed = Flushed()
        self.flushed_count = len(self._dirty)
        encode = self._serde.encode
        updates = flushed.updates if self._emit.when is When.COMMIT else None
        result = self._fold.result
        affixed_ms = None
        prefix = b""
        suffix = b""
        for entry in self._dirty:
            entry.is_dirty = False
            key = entry.key
            start_ms = entry.start_ms
            timestamp_ms = entry.timestamp_ms
            encoded = None if entry.value is UNSET else entry.encoded or encode(entry.value)
            stored = None if encoded is None else pack_timestamp(timestamp_ms) + encoded
            if start_ms != affixed_ms:
                affixed_ms = start_ms
                prefix = pack_start(start_ms)
                suffix = changelog_key(b"", start_ms)
            flushed.changes.append((prefix + key, stored))
            flushed.changelog.append((key + suffix, encoded, timestamp_ms))
            if updates is None:
                continue
            value = Tombstone if encoded is None else entry.value
            if result is not None and encoded is not None:
                value = result.of(value)
                encoded = result.encode(value)
            updates.append((key + prefix, value, timestamp_ms, encoded, None))
        self._dirty.clear()
        for stored_key in self._expired:
            start_ms, key = split_store_key(stored_key)
            flushed.changes.append((stored_key, None))
            flushed.changelog.append((changelog_key(key, start_ms), None, start_ms))
        self._expired.clear()
        if self._emit.when is When.TIME:
            waiting = self._waiting.items()
            noted = {
                flagged(stored_key, WAITING): (since_ms, b"") for stored_key, since_ms in waiting
            }
            self._flush_noted(flushed, noted)
        return flushed

    def written(self, stream_time_ms: int) -> None:
        """Called once the flushed changes are stored: evict closed and excess windows."""
        self._stored_starts.update(self._windows)
        for start_ms in [
            start for start in self._windows if self._close_ms(start) <= stream_time_ms
        ]:
            self._forget(start_ms)
        if self.cached_count() > self.cache_entries:
            for start_ms in list(self._windows):
                self._forget(start_ms)
        self._expire(stream_time_ms)

    def written_without_time(self, first_stored_ms: Callable[[], int | None]) -> None:
        self.written(-1)
        self._open = OpenWindows()
        if len(self._stored_starts) > 2 * self._checked_count:
            first_ms = self._expired_before_ms = first_stored_ms() or 0
            self._stored_starts = {start for start in self._stored_starts if start >= first_ms}
            self._checked_count = len(self._stored_starts)

    def _entries_of(self, start_ms: int) -> dict[bytes, Entry]:
        entries = self._windows.get(start_ms)
        if entries is None:
            entries = self._windows[start_ms] = {}
            self._open.add(start_ms)
            if start_ms not in self._stored_starts:
                self._complete.add(start_ms)
        return entries

    def _with_keys(self, start_ms: int, keys: Iterable[bytes]) -> dict[bytes, Entry]:
        """Like `_entries_of`, with an entry for each of these keys. It asks the store only once."""
        entries = self._entries_of(start_ms)
        new = {key: Entry(key, UNSET, -1, start_ms) for key in keys if key not in entries}
        if new and start_ms not in self._complete:
            start = pack_start(start_ms)
            stored_values = self._store.get_many([start + key for key in new])
            for entry, stored in zip(new.values(), stored_values, strict=True):
                if stored is not None:
                    entry.timestamp_ms, encoded = unpack_value(stored)
                    entry.value = self._serde.decode(encoded)
        entries.update(new)
        return entries

    def _entry(self, key: bytes, start_ms: int) -> Entry:
        entries = self._entries_of(start_ms)
        return entries.get(key) or self._load(entries, key, start_ms)

    def _load(self, entries: dict[bytes, Entry], key: bytes, start_ms: int) -> Entry:
        is_new = start_ms in self._complete
        entry = Entry(key, UNSET, -1, start_ms) if is_new else self._read(key, start_ms)
        entries[key] = entry
        return entry

    def _read(self, key: bytes, start_ms: int) -> Entry:
        """Read a key's window from the store."""
        entry = Entry(key, start_ms=start_ms)
        stored = self._store.get(store_key(key, start_ms))
        if stored is not None:
            entry.timestamp_ms, encoded = unpack_value(stored)
            entry.value = self._serde.decode(encoded)
            if self._guard is not None:
                entry.encoded = encoded
        return entry

    def _forget(self, start_ms: int) -> None:
        """Take a window out of the cache, except what has changed since the last flush."""
        self._complete.discard(start_ms)
        entries = self._windows.pop(start_ms)
        if self._dirty and (
            kept := {key: entry for key, entry in entries.items() if entry.is_dirty}
        ):
            self._windows[start_ms] = kept

    def _pages_of(self, start_ms: int) -> Iterator[list[Update]]:
        """A closed window's final values by key. Commits may come between two pages."""
        cached = self._windows.get(start_ms, {})
        start = pack_start(start_ms)
        keys = sorted(cached)
        index = 0
        begin = start
        end = pack_start(start_ms + 1)
        has_stored = start_ms not in self._complete
        while has_stored or index < len(keys):
            rows = list(islice(self._store.scan(begin, end), self.step_rows)) if has_stored else []
            if has_stored := len(rows) == self.step_rows:
                last_key, _ = rows[-1]
                begin = last_key + b"\0"
                until = bisect_left(keys, begin[START_BYTES:], index)
            else:
                until = len(keys) if rows else index + self.step_rows
            page = [cached[key] for key in keys[index:until]]
            index = until
            if rows:
                for stored_key, stored in rows:
                    if (key := stored_key[START_BYTES:]) not in cached:
                        timestamp_ms, encoded = unpack_value(stored)
                        page.append(Entry(key, self._serde.decode(encoded), timestamp_ms))
                page.sort(key=attrgetter("key"))
            yield self._final_values([entry for entry in page if entry.value is not UNSET], start)

    def _final_values(self, entries: Sequence[Entry], start: bytes) -> list[Update]:
        if self._fold.result is not None:
            return [
                self._final(entry.key + start, entry.value, entry.timestamp_ms) for entry in entries
            ]
        return [
            (entry.key + start, entry.value, entry.timestamp_ms, None, None) for entry in entries
        ]

    def _expire(self, stream_time_ms: int) -> None:
        """Have the next commit delete windows past retention, from store and changelog alike.

        The changelog is compacted and never deleted by age: its records carry event time, which
        a broker would compare with its own clock.
        """
        before_ms = stream_time_ms - self._window.retention_ms + 1
        self.is_expiring = False
        if before_ms < self._expired_before_ms + self._window.size_ms or self.due is not None:
            return
        self._expire_rows(before_ms, (pack_start(self._expired_before_ms), pack_start(before_ms)))
        self._stored_starts = {start for start in self._stored_starts if start >= before_ms}
