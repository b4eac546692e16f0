"""Retention for a table with `time_per_key=True`: finds expired windows, and the keys that have gone.

A window expires by the time of its own key. Those times differ, so all windows are scanned, each time
their number has grown by half.

Event time cannot tell that a key has gone, because any key may be far behind the others. So that goes by
the wall clock, while the partition has other records. After the retention, but at least a day, the key's
windows close. After twice that time the key is forgotten, with all its windows. One pause of the whole
partition counts as half of that time at most, so that an outage closes nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from itertools import chain, islice
from typing import Final

from flowlog.streams.state.entry import unpack_value
from flowlog.streams.state.store import Store
from flowlog.streams.windows.key_times import (
    KEY_ROWS,
    KEY_ROWS_END,
    PARTITION_ROW,
    KeyTime,
    closing_ms,
    encode,
    key_time_in,
    read_partition_times,
    times_bytes,
)
from flowlog.streams.windows.keys import (
    HIDDEN_BEGIN,
    HIDDEN_END,
    WINDOWS_END,
    split_store_key,
    unflagged,
)
from flowlog.streams.windows.kinds import DAY_MS, SlidingWindow, SpanWindow, WindowKind

from .key_cache import KeyCache

CHECKS_PER_RETENTION: Final = 8


def gone_after_ms(window: WindowKind) -> int:
    """For how long a key has had no record when its windows close."""
    return max(DAY_MS, window.retention_ms)


class KeySweep:
    """The two scans of one partition, which each commit takes a bounded step further."""

    def __init__(
        self,
        store: Store,
        window: WindowKind,
        cache: KeyCache,
        *,
        needed_ms: int,
        wall_clock: Callable[[], int],
    ) -> None:
        """`needed_ms`: how long a closed window is needed to build others from."""
        self.times = read_partition_times(store)
        self.latest_ms = -1
        """The greatest time of any key. Its owner keeps it current."""
        self.new_count = 0
        """The windows that were added since the last scan of windows began. Its owner counts them."""
        self._store = store
        self._window = window
        self._cache = cache
        self._needed_ms = needed_ms
        self._wall_clock = wall_clock
        self._gone_ms = gone_after_ms(window)
        self._saved = self._summary()
        self._key_cursor: bytes | None = None
        self._window_cursor: bytes | None = None
        self._kept_count = 0
        self._has_forgotten = False

    @property
    def is_running(self) -> bool:
        """Whether a scan has begun, or is due for the windows of forgotten keys."""
        has_cursor = self._key_cursor is not None or self._window_cursor is not None
        return has_cursor or self._has_forgotten

    def note_records(self) -> None:
        """Note that the partition has had records since the last commit."""
        times = self.times
        wall_ms = self._wall_clock()
        if times.wall_ms:
            times.active_ms += min(max(0, wall_ms - times.wall_ms), self._gone_ms // 2)
        times.wall_ms = wall_ms

    def save(self) -> None:
        """Have the next flush write the partition's times, if they have changed enough."""
        if (summary := self._summary()) != self._saved:
            self._cache.writes.put(PARTITION_ROW, encode(self.times), 0, is_new=False)
            self._saved = summary

    def _summary(self) -> tuple[int, ...]:
        times = self.times
        wall_step = times.wall_ms * CHECKS_PER_RETENTION**2 // self._gone_ms
        return wall_step, times.checked_ms, times.removed_ms, times.forgotten_ms

    # Keys

    def gone_keys(self, limit: int, busy: Collection[bytes | None]) -> Iterator[tuple[bytes, bool]]:
        """Among the next keys those that have gone, and whether they are to be forgotten."""
        times = self.times
        step_ms = self._gone_ms // CHECKS_PER_RETENTION
        if self._key_cursor is None:
            if times.active_ms < times.checked_ms + step_ms:
                return
            self._key_cursor = KEY_ROWS
        rows = list(islice(self._store.scan(self._key_cursor, KEY_ROWS_END), limit))
        self._key_cursor = rows[-1][0] + b"\0" if len(rows) == limit else None
        if self._key_cursor is None:
            times.checked_ms = times.active_ms
        for row_key, stored in rows:
            key = row_key[len(KEY_ROWS) :]
            time = key_time_in(stored)
            # The stored moment may be earlier than the last record by one step.
            quiet_ms = times.active_ms - time.seen_ms - step_ms
            if quiet_ms >= self._gone_ms and key not in busy:
                yield key, quiet_ms >= 2 * self._gone_ms

    def note_forgotten(self, time: KeyTime) -> None:
        self._has_forgotten = True
        self.times.forgotten_ms = max(self.times.forgotten_ms, time.latest_ms + 1)

    # Windows

    def expired_windows(self, limit: int) -> list[bytes]:
        """Among the next windows, the store keys of those to delete. It goes by what is stored."""
        if self._window_cursor is None:
            if not (self._has_forgotten or self._may_have_expired()):
                return []
            self._window_cursor = b""
            self._has_forgotten = False
            self.new_count = self._kept_count = 0
        rows = list(islice(self._windows_from(self._window_cursor), limit))
        self._window_cursor = rows[-1][0] + b"\0" if len(rows) == limit else None
        size = times_bytes(self._window)
        keys = list({row_key[size:] for row_key, _ in rows})
        stored_times = self._store.get_many([KEY_ROWS + key for key in keys])
        times = {
            key: stored and key_time_in(stored)
            for key, stored in zip(keys, stored_times, strict=True)
        }
        expired = []
        for row_key, stored in rows:
            if not (time := times[row_key[size:]]) or self._is_expired(row_key, time):
                expired.append(row_key)
                self.times.removed_ms = max(self.times.removed_ms, unpack_value(stored)[0] + 1)
        self._kept_count += len(rows) - len(expired)
        return expired

    def _may_have_expired(self) -> bool:
        if 2 * self.new_count <= self._kept_count:
            return False
        self.new_count = 0
        first_ms = self.first_ms()
        return first_ms is not None and first_ms + self._window.retention_ms <= self.latest_ms

    def first_ms(self) -> int | None:
        """The time in the key of the first stored window."""
        first = next(iter(self._store.scan(b"", WINDOWS_END)), None)
        return None if first is None else split_store_key(first[0])[0]

    def _windows_from(self, cursor: bytes) -> Iterator[tuple[bytes, bytes]]:
        visible = self._store.scan(cursor, WINDOWS_END) if cursor < WINDOWS_END else ()
        if not isinstance(self._window, SlidingWindow):
            return iter(visible)
        return chain(visible, self._store.scan(max(cursor, HIDDEN_BEGIN), HIDDEN_END))

    def _is_expired(self, row_key: bytes, time: KeyTime) -> bool:
        """`idle_close` closes windows, but does not make them expire."""
        time_ms = min(time.emitted_ms, time.latest_ms)
        first_ms, _ = split_store_key(unflagged(row_key))
        if first_ms + self._window.retention_ms > time_ms:
            return False
        is_span = isinstance(self._window, SpanWindow)
        return not is_span or closing_ms(self._window, row_key) + self._needed_ms <= time_ms
