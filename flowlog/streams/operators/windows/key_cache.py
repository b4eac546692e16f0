"""The times and the listed windows of the keys that a table with `time_per_key=True` has in memory.

`windows/key_times.py` has their stored form.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import lru_cache, partial
from math import inf
from typing import Final

from flowlog.streams.state.entry import PendingWrites
from flowlog.streams.state.store import Store, prefix_end
from flowlog.streams.windows.key_times import (
    KEY_ROWS,
    KeyTime,
    closing_ms,
    encode,
    key_time_in,
    listed_prefix,
)
from flowlog.streams.windows.kinds import GridWindow, WindowKind

Summary = tuple[int | bytes, ...]
LISTED_IN_KEY_MAX: Final = 16
"""So many windows fit in a key's own row, which is written again whenever they change."""


class CachedKey:
    """One key in memory.

    listed: by the times in a window's store key, the time at which it closes.
    next_ms: no listed window needs attention before this time.
    stored: the summary of its stored row; None if it has none.
    """

    __slots__ = ("listed", "next_ms", "stored", "time")

    def __init__(self, time: KeyTime) -> None:
        self.time = time
        self.listed: dict[bytes, int] = {}
        self.next_ms = inf
        self.stored: Summary | None = None


class KeyCache:
    """The keys of one partition that are in memory, and their changes since the last flush."""

    def __init__(
        self,
        store: Store,
        window: WindowKind,
        *,
        seen_step_ms: int,
        on_load: Callable[[list[bytes]], None],
    ) -> None:
        """Start empty.

        Args:
            seen_step_ms: a key's `seen_ms` is stored to this precision.
            on_load: gets the store keys of a key's listed windows.
        """
        self.keys: dict[bytes, CachedKey] = {}
        self.times: dict[bytes | None, int] = {None: -1}
        """By key, the time that says whether its next record is late."""
        self.listed_count = 0
        self.writes = PendingWrites()
        self._store = store
        self._window = window
        self._on_load = on_load
        self._seen_step_ms = seen_step_ms
        is_grid = isinstance(window, GridWindow)
        self._step_ms = window.every_ms if isinstance(window, GridWindow) else 1
        self._wait_ms = window.wait_ms if is_grid else 0
        self._closing_ms = lru_cache(1_024)(partial(closing_ms, window))

    def load(self, keys: Iterable[bytes | None]) -> None:
        """Read those of the keys that are not in memory."""
        if not (missing := [key for key in keys if key is not None and key not in self.keys]):
            return
        rows = self._store.get_many([KEY_ROWS + key for key in missing])
        for key, stored in zip(missing, rows, strict=True):
            cached = self.keys[key] = CachedKey(
                KeyTime() if stored is None else key_time_in(stored)
            )
            self.times[key] = cached.time.time_ms
            if stored is not None:
                cached.stored = self._summary(cached.time)
            if cached.time.listed or cached.time.row_count:
                self._load_listed(key, cached)

    def _load_listed(self, key: bytes, cached: CachedKey) -> None:
        listed = cached.time.listed
        if cached.time.row_count:
            prefix = listed_prefix(key)
            rows = self._store.scan(prefix, prefix_end(prefix))
            listed = listed + [row_key[len(prefix) :] for row_key, _ in rows]
        cached.listed = {times: self._closing_ms(times) for times in listed}
        cached.next_ms = min(cached.listed.values(), default=inf)
        self.listed_count += len(cached.listed)
        self._on_load([times + key for times in cached.listed])

    def closes_more(self, time_ms: int, later_ms: int) -> bool:
        """Whether a window could close between two times."""
        return self._closed_step(later_ms) > self._closed_step(time_ms)

    def _closed_step(self, time_ms: int) -> int:
        return (time_ms - self._wait_ms) // self._step_ms

    def _summary(self, time: KeyTime) -> Summary:
        """All that a key's row must get right. So a busy key's row is written once for each window."""
        wait_ms = self._wait_ms
        step_ms = self._step_ms
        return (
            time.latest_ms // step_ms,
            (time.latest_ms - wait_ms) // step_ms,
            (time.time_ms - wait_ms) // step_ms,
            (time.emitted_ms - wait_ms) // step_ms,
            time.seen_ms // self._seen_step_ms,
            time.row_count,
            *time.listed,
        )

    # Changes

    def list_window(self, key: bytes, cached: CachedKey, times: bytes) -> None:
        closes_ms = cached.listed[times] = self._closing_ms(times)
        if closes_ms < cached.next_ms:
            cached.next_ms = closes_ms
        cached.time.listed.append(times)
        if len(cached.time.listed) > LISTED_IN_KEY_MAX:
            self._move_to_rows(key, cached.time)
        self.listed_count += 1

    def unlist_window(self, key: bytes, cached: CachedKey, times: bytes) -> None:
        del cached.listed[times]
        self.listed_count -= 1
        if times in cached.time.listed:
            cached.time.listed.remove(times)
        else:
            cached.time.row_count -= 1
            self.writes.delete(listed_prefix(key) + times, cached.time.latest_ms)

    def _move_to_rows(self, key: bytes, time: KeyTime) -> None:
        prefix = listed_prefix(key)
        for times in time.listed:
            self.writes.put(prefix + times, b"", time.latest_ms, is_new=True)
        time.row_count += len(time.listed)
        time.listed = []

    def save(self, key: bytes, cached: CachedKey) -> None:
        """Have the next flush write a key's row, if it has changed enough."""
        time = cached.time
        if time.latest_ms >= 0 and (summary := self._summary(time)) != cached.stored:
            self.writes.put(KEY_ROWS + key, encode(time), time.latest_ms, is_new=False)
            cached.stored = summary

    def forget(self, key: bytes) -> None:
        """Have the next flush delete a key's rows. It must be in memory."""
        cached = self.keys[key]
        for times in list(cached.listed):
            self.unlist_window(key, cached, times)
        self.writes.delete(KEY_ROWS + key, cached.time.latest_ms)
        self.keys[key] = CachedKey(KeyTime())
        self.times[key] = -1

    def evict(self, kept: Collection[bytes | None]) -> list[bytes]:
        """Drop all other keys from memory, and return them. Their changes must be stored."""
        evicted = [key for key in self.keys if key not in kept]
        for key in evicted:
            self.listed_count -= len(self.keys.pop(key).listed)
            del self.times[key]
        return evicted
