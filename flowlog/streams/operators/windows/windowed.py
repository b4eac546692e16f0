"""The base of windowed aggregations: calls the reducer (fold) with rollback, and emits windows."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Hashable, Iterator, Sequence
from itertools import count, islice
from typing import Any, Final

from flowlog.streams.operators.fold import Fold
from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.rows import OnFailure, Row
from flowlog.streams.operators.state_guard import StateGuard
from flowlog.streams.records import UNSET, Tombstone
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import Entry, Flushed, Update, pack_value, unpack_value
from flowlog.streams.state.store import Store
from flowlog.streams.windows.emit import Emit, When
from flowlog.streams.windows.keys import HIDDEN_END

_WAITING_BYTES: Final = 500  # a suppressed window, in `Waiting` and among the noted ones


class WindowedFold(Operator):
    """The base of `WindowTable` (tumbling, hopping) and `SpanTable` (session and sliding windows)."""

    needed_ms = 0
    """How long a closed window is needed to build others from."""

    def __init__(
        self,
        store: Store,
        serde: Serde[Any],
        fold: Fold,
        emit: Emit,
        *,
        on_failure: OnFailure,
        changelog_key_of: Callable[[bytes], bytes],
        cache_entries: int,
    ) -> None:
        super().__init__(cache_entries)
        self._store = store
        self._serde = serde
        self._fold = fold
        self._guard = StateGuard(serde) if fold.needs_guard else None
        self.wants_long_batches = self._guard is not None and self._guard.wants_long_batches(fold)
        self._emit = emit
        self._on_failure = on_failure
        self._changelog_key_of = changelog_key_of
        self._dirty: list[Entry] = []
        self._changes: list[Update] = []
        self._expired: list[bytes] = []
        """The stored keys that the next commit deletes."""
        self._expired_before_ms = 0
        self._expiry_cursors: dict[bytes, bytes] = {}
        """While expired rows are left: by the start of each range of keys, where the range goes on."""
        self.flushed_count = 0
        # The stored entries for suppressed windows: since when, and the operator's payload.
        self._noted = {
            stored_key: unpack_value(stored) for stored_key, stored in store.scan(HIDDEN_END, None)
        }

    def dirty_count(self) -> int:
        return len(self._dirty)

    def pinned_bytes(self) -> int:
        return _WAITING_BYTES * len(self._noted)

    # Folding

    def _next_states(self, entries: Sequence[Entry], row: Row) -> list[Any]:
        """The states of a key's windows after a row; the user's function may raise anything."""
        if self._guard is None:
            return self._fold.next_states(entries, row)
        return self._guard.next_states(self._fold, entries, row)

    def _copy(self, state: Any) -> Any:
        """A copy of the state, unless it is immutable."""
        if state is UNSET or self._serde.is_immutable:
            return state
        return self._serde.decode(self._serde.encode(state))

    # Emitting

    def resume_due(self, stream_time_ms: int, count: int) -> None:
        if self._emit.when is When.CLOSE and count:
            self.due = islice(self._final_updates(stream_time_ms), count, None)

    def _final_updates(self, stream_time_ms: int) -> Iterator[Update]:
        """Close the windows that this time closes. Their order depends only on what is stored."""
        raise NotImplementedError

    def _update(self, key: bytes, entry: Entry) -> Update:
        """The update for a window's current value."""
        state = entry.value
        timestamp_ms = entry.timestamp_ms
        if state is UNSET:
            return key, Tombstone, timestamp_ms, None, None
        result = self._fold.result
        if result is not None:
            value = result.of(state)
            return key, value, timestamp_ms, result.encode(value), None
        return key, state, timestamp_ms, entry.encoded or self._serde.encode(state), None

    def _note_change(self, key: bytes, entry: Entry) -> None:
        """Keep a change for `fl.changes()`; the state may change again before it is emitted."""
        _, value, timestamp_ms, encoded, _ = self._update(key, entry)
        if self._fold.result is None and value is not Tombstone:
            value = self._copy(value)
        self._changes.append((key, value, timestamp_ms, encoded, None))

    def take_changes(self) -> list[Update]:
        """The changes for `fl.changes()` since the last call."""
        changes = self._changes
        self._changes = []
        return changes

    def _final(self, key: bytes, state: Any, timestamp_ms: int) -> Update:
        """The update for a closed window."""
        result = self._fold.result
        return key, state if result is None else result.of(state), timestamp_ms, None, None

    # For `KeyTimeTable`, which closes the windows itself

    def final_update(self, key: bytes, stored: bytes) -> Update:
        """The update for a closed window, from its stored value."""
        timestamp_ms, encoded = unpack_value(stored)
        return self._final(key, self._serde.decode(encoded), timestamp_ms)

    def load_windows(self, stored_keys: Sequence[bytes]) -> None:
        """Learn the stored windows that a key's next records may need, unless it finds them by their times."""

    def drop_windows(self, key: bytes, time_ms: float) -> None:
        """Forget those of them that are not needed at this time of the key. They must be flushed."""

    def written_without_time(self, first_stored_ms: Callable[[], int | None]) -> None:
        """Like `written`, but nothing closes or expires. The function gives the first stored window's time."""
        raise NotImplementedError

    # Commits

    def _flush_noted(self, flushed: Flushed, noted: dict[bytes, tuple[int, bytes]]) -> None:
        """Write the changes to the entries for suppressed windows; `noted` is by store key."""
        for stored_key, (since_ms, note) in sorted(noted.items() - self._noted.items()):
            flushed.changes.append((stored_key, pack_value(since_ms, note)))
            flushed.changelog.append((self._changelog_key_of(stored_key), note, since_ms))
        for stored_key in sorted(self._noted.keys() - noted.keys()):
            flushed.changes.append((stored_key, None))
            flushed.changelog.append((self._changelog_key_of(stored_key), None, 0))
        self._noted = noted

    def _expire_rows(self, before_ms: int, *ranges: tuple[bytes, bytes]) -> None:
        """Have the next commit delete the keys in these ranges, or so many that it keeps up with new rows."""
        limit = self.step_rows + self.flushed_count
        cursors = self._expiry_cursors
        has_begun = bool(cursors)
        has_more = False
        for begin, end in ranges:
            rows = islice(self._store.scan(cursors.get(begin, begin), end), limit)
            if keys := [key for key, _ in rows]:
                self._expired += keys
                cursors[begin] = keys[-1] + b"\0"
                has_more |= len(keys) == limit
        self.is_expiring = has_begun or has_more
        if not has_more:
            self._expired_before_ms = before_ms
            cursors.clear()

    @property
    def _notes_changes(self) -> bool:
        """Whether it matters when, and not only that, a window changed."""
        return self._emit.when in (When.TIME, When.CHANGE)


class Waiting[W: Hashable]:
    """A queue of suppressed windows, each with the stream time of its first change not yet emitted.

    W is the type that identifies a window.
    """

    def __init__(self, wait_ms: int) -> None:
        self._wait_ms = wait_ms
        self._since: dict[W, int] = {}
        # The counter breaks ties, so windows need not be comparable; stale entries are skipped.
        self._heap: list[tuple[int, int, W]] = []
        self._number = count()

    def __contains__(self, window: W) -> bool:
        return window in self._since

    def note(self, window: W, stream_time_ms: int) -> None:
        """Record a change; this does not extend the wait of a window that is already waiting."""
        known = self._since.get(window)
        if known is None or known > stream_time_ms:
            self._since[window] = stream_time_ms
            heapq.heappush(self._heap, (stream_time_ms, next(self._number), window))

    def forget(self, window: W) -> int | None:
        """Remove the window; return when it began to wait, or None."""
        return self._since.pop(window, None)

    def due(self, stream_time_ms: int, *, takes_all: bool = False) -> Iterator[W]:
        """Remove and yield the windows that are due, or all."""
        heap = self._heap
        while heap and (takes_all or heap[0][0] + self._wait_ms <= stream_time_ms):
            since_ms, _, window = heapq.heappop(heap)
            if self._since.get(window) == since_ms:
                del self._since[window]
                yield window

    def items(self) -> Iterator[tuple[W, int]]:
        """The windows that wait, and since when."""
        yield from self._since.items()
