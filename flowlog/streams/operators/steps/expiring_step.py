"""Expires the per-key state of a user's function with `ttl=`, by event time; see `expiring_table`.

An `fl.State` expires when its key has had no record for the `ttl`, and no timer has changed it.
Each entry of an `fl.StateMap` expires on its own, when it has not been set or changed for that long.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from flowlog.streams.operators.rows import Record
from flowlog.streams.operators.tables.expiring_table import LATE_SHARE, Aging, ExpiringStates
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.round_trip import ENCODING_ERRORS
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import Entry, Flushed, unpack_value
from flowlog.streams.state.store import Store

from .state_maps import Changes, StateMaps, split_row_key
from .stateful_step import StatefulStep
from .timers import Fired


class ExpiringMaps(StateMaps):
    """One partition of an `fl.StateMap` whose entries expire. Its step sets `now_ms`."""

    def __init__(self, store: Store, serde: Serde[Any], *, ttl_ms: int) -> None:
        super().__init__(store, serde)
        self.now_ms = -1
        self._ttl_ms = ttl_ms
        self._aging = Aging(store, ttl_ms)
        self._unwritten_ms: dict[bytes, int] = {}
        """The timestamps of the rows that were set since the last commit."""
        self._assigned: set[bytes] = set()
        """The entries that the current call has set, perhaps to the value that they had."""

    def begin(self, record_key: bytes, timestamp_ms: int) -> None:
        super().begin(record_key, timestamp_ms)
        self._assigned.clear()

    def put(self, key: bytes, value: Any) -> None:
        super().put(key, value)
        self._assigned.add(key)

    def changes(self) -> Changes:
        changes = super().changes()
        same = self._assigned.difference(key for key, _, _ in changes)
        kept = ((key, self._encoded(key)) for key in sorted(same))
        return changes + [(key, value, False) for key, value in kept if value is not None]

    def apply(self, changes: Changes) -> None:
        record_ms = self._timestamp_ms
        for change in changes:
            key, value, _ = change
            row_key = self._prefix + key
            self._timestamp_ms = max(record_ms, self._time_of(row_key) or 0)
            super().apply([change])
            if value is None:
                self._unwritten_ms.pop(row_key, None)
            else:
                self._unwritten_ms[row_key] = self._timestamp_ms

    def flush(self) -> Flushed:
        old = self._aging.take_old(self.now_ms, self.step_rows + len(self._writes))
        for row_key in [*self._unwritten_ms, *old]:
            self._end_if_old(row_key)
        flushed = super().flush()
        self._aging.note(flushed)
        self.is_expiring = self._aging.has_work_left
        return flushed

    def pinned_bytes(self) -> int:
        return self._aging.size_bytes

    def written(self, stream_time_ms: int) -> None:
        super().written(stream_time_ms)
        if not self._writes:
            self._unwritten_ms.clear()

    def _is_deleted(self, key: bytes) -> bool:
        self._end_if_old(self._prefix + key)
        return super()._is_deleted(key)

    def _encoded(self, key: bytes) -> bytes | None:
        if key not in self._read:
            self._end_if_old(self._prefix + key)
        return super()._encoded(key)

    def _time_of(self, row_key: bytes) -> int | None:
        """When a row was last set; None if there is no such row."""
        prefix, key = split_row_key(row_key)
        if key in self._unwritten.get(prefix, ()):
            return self._unwritten_ms.get(row_key)
        stored = self._store.get(row_key)
        return None if stored is None else unpack_value(stored)[0]

    def _end_if_old(self, row_key: bytes) -> None:
        timestamp_ms = self._time_of(row_key)
        if timestamp_ms is not None and timestamp_ms + self._ttl_ms < self.now_ms:
            prefix, key = split_row_key(row_key)
            self._unwritten.setdefault(prefix, {})[key] = None
            self._unwritten_ms.pop(row_key, None)
            self._writes.delete(row_key, timestamp_ms + self._ttl_ms)


class ExpiringStep(ExpiringStates, StatefulStep):
    """One partition of a stateful step with a `ttl`."""

    def __init__(self, *arguments: Any, maps: Sequence[ExpiringMaps], **options: Any) -> None:
        """The other arguments are those of its base classes."""
        super().__init__(*arguments, **options)
        self._maps = maps
        self._is_timer = False
        self._before_timer: bytes | None = None
        """The encoded state that the current timer found."""

    def advance(self, stream_time_ms: int) -> list[Record] | None:
        results = StatefulStep.advance(self, stream_time_ms)
        if self.due is None:  # A state must not expire before its timers have fired.
            self.now_ms = stream_time_ms
        return results

    def flush(self) -> Flushed:
        for state_map in self._maps:  # They are flushed after their step.
            state_map.now_ms = self.now_ms
        return super().flush()

    def _run(self, records: Iterable[Record]) -> list[Record]:
        return super()._run(self._after_expiry(records))

    def _after_expiry(self, records: Iterable[Record]) -> Iterator[Record]:
        for record in records:
            key, value, timestamp_ms, message, stream_time_ms, _ = record
            if key is not None:
                now_ms = max(timestamp_ms, stream_time_ms)  # Stream time lags after rekeying.
                for state_map in self._maps:
                    state_map.now_ms = now_ms
                entry = self._young.get(key) or self._load(key)
                self._end_if_old(entry, now_ms)
                self._is_timer = type(value) is Fired
                if self._is_timer:
                    self._before_timer = self._encoded(entry.value)
                elif entry.value is UNSET and now_ms - timestamp_ms > self._ttl_ms * LATE_SHARE:
                    self.on_late([(key, value, timestamp_ms, message, stream_time_ms)])
            yield record

    def _remember(self, entry: Entry, before: Any, after: Any, timestamp_ms: int) -> None:
        if before is None and after is None:
            return
        if self._is_timer and self._is_unchanged(after):
            return
        if before is None:
            entry.timestamp_ms = -1  # A new state does not inherit the old timestamp.
        super()._remember(entry, UNSET, after, timestamp_ms)

    def _is_unchanged(self, state: Any) -> bool:
        try:
            return self._encoded(state) == self._before_timer
        except ENCODING_ERRORS:  # The commit reports it.
            return False

    def _encoded(self, state: Any) -> bytes | None:
        return None if state is UNSET or state is None else self._serde.encode(state)

    def state_for(self, record: Record) -> bytes | None:
        [record] = self._after_expiry([record])
        self._is_timer = False  # The caller leaves out a timer that has changed nothing.
        return super().state_for(record)

    def expire_until(self, time_ms: int) -> None:
        self.now_ms = time_ms
