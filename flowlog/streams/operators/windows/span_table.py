"""The shared base of session and sliding windows, whose bounds depend on the records.

The windows of a key that may still change, or that others may be built from, are listed in memory,
as a start and an end each. Their states are in a bounded cache, and in the store when they are not.
If too many are open, those that end first go to `spilled_spans`, until a record comes near them or they close.
"""

from __future__ import annotations

import heapq
from bisect import insort
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import count
from operator import attrgetter
from typing import Any, Final

from flowlog.streams.operators.fold import Fold
from flowlog.streams.operators.rows import ROW_KEY, ROW_STREAM_TIME, ROW_TIMESTAMP, OnFailure, Row
from flowlog.streams.records import UNSET, Tombstone, Unset
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import (
    CACHE_ENTRIES,
    Entry,
    Flushed,
    Update,
    pack_value,
    unpack_value,
    without_timestamp,
)
from flowlog.streams.state.store import Store
from flowlog.streams.state.time_queue import loaded_count
from flowlog.streams.windows.emit import ON_UPDATE, Emit, When
from flowlog.streams.windows.keys import (
    HIDDEN,
    HIDDEN_END,
    WAITING,
    WINDOWS_END,
    emitted_keys_in,
    flagged,
    pack_emitted_keys,
    pack_start,
    span_changelog_key_of_store,
    span_store_key,
    split_span_store_key,
    unflagged,
)
from flowlog.streams.windows.kinds import SpanWindow

from .spilled_spans import SpilledSpans
from .windowed import Waiting, WindowedFold

_START: Final = attrgetter("start_ms")
_END: Final = attrgetter("end_ms")
_SPAN_BYTES: Final = 500  # a listed window without its state
IN_STORE: Final = Unset()
"""The state of a window that is not in the cache."""


class Span(Entry):
    """A window [start, end] of a key.

    stored: the store keys of this window, or of the windows that it replaces.
    emitted_before: the keys under which it, or the windows that it replaces, were emitted.
    is_gone: merged into another, or deleted by its fold.
    is_hidden: kept only to build others from.
    """

    __slots__ = ("emitted_before", "end_ms", "is_gone", "is_hidden", "stored")

    def __init__(self, key: bytes, start_ms: int, end_ms: int, value: Any = UNSET) -> None:
        super().__init__(key, value, start_ms=start_ms)
        self.end_ms = end_ms
        self.stored: tuple[bytes, ...] = ()
        self.emitted_before: tuple[bytes, ...] = ()
        self.is_gone = False
        self.is_hidden = False


class SpanTable(WindowedFold):
    """One partition of a session or sliding table; subclasses implement `process`."""

    def __init__(
        self,
        store: Store,
        serde: Serde[Any],
        fold: Fold,
        window: SpanWindow,
        *,
        emit: Emit = ON_UPDATE,
        stream_time_ms: int,
        on_failure: OnFailure,
        cache_entries: int = CACHE_ENTRIES,
        needed_ms: int = 0,
    ) -> None:
        """Start from the store.

        Args:
            stream_time_ms: the task's, as of the last commit; -1 before any record.
            needed_ms: how long a closed window is needed to build others from.
        """
        super().__init__(
            store,
            serde,
            fold,
            emit,
            on_failure=on_failure,
            changelog_key_of=span_changelog_key_of_store,
            cache_entries=cache_entries,
        )
        self._wait_ms = window.wait_ms
        self.needed_ms = needed_ms
        # A suppressed update must be emitted before its window expires.
        self._retention_ms = max(
            window.retention_ms, window.wait_ms + max(emit.every_ms, needed_ms)
        )
        self._cached_count = 0
        self._spans: dict[bytes, list[Span]] = {}
        self._number = count()
        self._open: list[tuple[int, int, Span]] = []  # a heap, by an end that may have moved since
        self._closed: deque[Span] = deque()
        self._waiting: Waiting[Span] = Waiting(emit.every_ms)
        self._spilled = SpilledSpans(store)
        self._restore(stream_time_ms - self._wait_ms)

    # For the subclasses

    def _with_near_windows(self, rows: Iterable[Row]) -> Iterable[Row]:
        """Pass the rows on, and before each list the spilled windows that it may need."""
        return rows if self._spilled.by_end.first is None else self._listing_near(rows)

    def _listing_near(self, rows: Iterable[Row]) -> Iterator[Row]:
        for row in rows:
            if (key := row[ROW_KEY]) is not None:
                bounds = self._near_bounds(row[ROW_TIMESTAMP], row[ROW_STREAM_TIME] - self._wait_ms)
                for timestamp_ms, stored_key in self._spilled.take_near(key, *bounds):
                    self._list_again(self._stored_span(stored_key, timestamp_ms))
            yield row

    def _near_bounds(self, timestamp_ms: int, open_from_ms: int) -> tuple[int, int]:
        """The first end and the last start of the windows that a record may need."""
        raise NotImplementedError

    def _list_again(self, span: Span) -> None:
        """List an open window that was spilled."""
        insort(self._spans.setdefault(span.key, []), span, key=_START)
        heapq.heappush(self._open, (span.end_ms, next(self._number), span))

    def _state_of(self, span: Span) -> Any:
        """The window's state, from the store if need be."""
        if span.value is IN_STORE:
            stored = self._store.get(span.stored[0])
            assert stored is not None, f"window {span.stored[0]!r} was written"
            span.value = self._serde.decode(without_timestamp(stored))
            self._cached_count += 1
        return span.value

    def _insert(self, span: Span) -> None:
        """List a new window."""
        insort(self._spans.setdefault(span.key, []), span, key=_START)
        heapq.heappush(self._open, (span.end_ms, next(self._number), span))
        self._cached_count += 1

    def _remove(self, span: Span) -> None:
        """Take a window off the list."""
        spans = self._spans[span.key]
        spans.remove(span)
        if not spans:
            del self._spans[span.key]

    def _has_changed(self, span: Span, stream_time_ms: int) -> None:
        if not span.is_dirty:
            span.is_dirty = True
            self._dirty.append(span)
        if self._emit.when is When.TIME and not span.is_hidden:
            self._waiting.note(span, stream_time_ms)

    def _readers_key(self, span: Span) -> bytes:
        """The window's key as it is emitted."""
        raise NotImplementedError

    # Emitting

    def advance(self, stream_time_ms: int) -> list[Update]:
        """Return the updates to emit at this stream time, ordered by window end, then by key."""
        if self._emit.when is When.CLOSE:
            return self._first_step(self._final_updates(stream_time_ms))
        closed = self._close(stream_time_ms - self._wait_ms)
        if self._emit.when is When.TIME:
            due = {span for span in closed if self._waiting.forget(span) is not None}
            due.update(self._waiting.due(stream_time_ms, takes_all=self.releases_updates))
            return [
                update for span in sorted(due, key=_by_end) for update in self._updates_of(span)
            ]
        deque(closed, maxlen=0)
        return self.take_changes()

    def held_until_ms(self) -> int | None:
        """The stream time at which all open windows are closed; None if there are none."""
        ends = [span.end_ms for _, _, span in self._open if not span.is_gone]
        if (last_ms := self._spilled.by_end.last_ms()) is not None:
            ends.append(last_ms)
        return max(ends) + self._wait_ms + 1 if ends else None

    def is_holding(self) -> bool:
        is_listed = any(not span.is_gone for _, _, span in self._open)
        return is_listed or self._spilled.by_end.last_ms() is not None

    def _final_updates(self, stream_time_ms: int) -> Iterator[Update]:
        closed = self._close(stream_time_ms - self._wait_ms)
        return (self._last(span) for span in closed if not span.is_hidden)

    def _last(self, span: Span) -> Update:
        return self._final(self._readers_key(span), self._state_of(span), span.timestamp_ms)

    def _close(self, before_ms: int) -> Iterator[Span]:
        """Close and yield the open windows that end before `before_ms`, by end and then by key."""
        heap = self._open
        spilled = self._spilled.by_end
        while True:
            end_ms = heap[0][0] if heap else before_ms
            if spilled.first and spilled.first[0] <= min(end_ms, before_ms - 1):
                self._list_first_spilled(before_ms)
                continue
            if end_ms >= before_ms:
                return
            closed = []
            while heap and heap[0][0] == end_ms:
                _, _, span = heapq.heappop(heap)
                if span.is_gone:
                    continue
                if span.end_ms == end_ms:
                    closed.append(span)
                else:
                    heapq.heappush(heap, (span.end_ms, next(self._number), span))
            if len(closed) > 1:
                closed.sort(key=_by_end)
            self._closed += closed
            yield from closed

    def _list_first_spilled(self, open_from_ms: int) -> None:
        """List the spilled windows that end first.

        Closed windows make room for them, since any number may close before the next commit.
        """
        needed_from_ms = open_from_ms - self.needed_ms
        for _ in range(len(self._closed)):
            if (span := self._closed.popleft()).is_gone:
                continue
            if span.end_ms >= needed_from_ms or span.is_dirty:
                self._closed.append(span)
            else:
                self._remove(span)
        for timestamp_ms, stored_key in self._spilled.take_first(loaded_count(self.cache_entries)):
            self._list_again(self._stored_span(stored_key, timestamp_ms))

    def _updates_of(self, span: Span) -> Iterator[Update]:
        """Yield tombstones for the emitted windows that this one replaces, then its update."""
        key = b"" if span.is_gone else self._readers_key(span)
        for old in span.emitted_before:
            if old != key:
                yield old, Tombstone, span.timestamp_ms, None, None
        if span.is_gone:
            span.emitted_before = ()
        else:
            self._state_of(span)
            span.emitted_before = (key,)
            yield self._update(key, span)

    # Commits

    def flush(self) -> Flushed:
        """Encode what changed since the last flush; updates are for `emit="update"` only."""
        flushed = Flushed()
        self.flushed_count = len(self._dirty)
        # Deletions first: another window may now have the same start and end.
        spans = [entry for entry in self._dirty if isinstance(entry, Span)]
        for span in sorted(spans, key=lambda span: not span.is_gone):
            span.is_dirty = False
            self._flush_span(flushed, span)
            if self._emit.when is When.COMMIT and not span.is_hidden:
                flushed.updates.extend(self._updates_of(span))
        self._dirty.clear()
        for stored_key in self._expired:
            self._delete(flushed, stored_key, 0)
        self._expired.clear()
        if self._emit.when is When.TIME:
            self._flush_noted(flushed, self._notes())
        return flushed

    def written(self, stream_time_ms: int) -> None:
        """After the store write: drop unneeded windows, and evict states if there are too many."""
        needed_from_ms = stream_time_ms - self._wait_ms - self.needed_ms
        closed = self._closed
        while closed and (
            closed[0].is_gone or (closed[0].end_ms < needed_from_ms and not closed[0].is_dirty)
        ):
            span = closed.popleft()
            if not span.is_gone:
                self._remove(span)
        if len(self._open) > self.cache_entries:
            self._spill()
        self._spilled.write()
        self._cached_count = self.cached_count()
        self._maybe_evict_states()
        self._expire(stream_time_ms)

    def _maybe_evict_states(self) -> None:
        if self._cached_count > self.cache_entries:
            self._cached_count = len(self._dirty)
            for spans in self._spans.values():
                for span in spans:
                    if not span.is_dirty:
                        span.value = IN_STORE
                        span.encoded = None

    def load_windows(self, stored_keys: Sequence[bytes]) -> None:
        stored_values = self._store.get_many(list(stored_keys))
        for stored_key, stored in zip(stored_keys, stored_values, strict=True):
            assert stored is not None, f"window {stored_key!r} is listed"
            span = self._stored_span(stored_key, unpack_value(stored)[0])
            insort(self._spans.setdefault(span.key, []), span, key=_START)

    def drop_windows(self, key: bytes, time_ms: float) -> None:
        needed_from_ms = time_ms - self._wait_ms - self.needed_ms
        spans = self._spans.pop(key, [])
        if kept := [span for span in spans if span.end_ms >= needed_from_ms]:
            self._spans[key] = kept
        self._cached_count = max(0, self._cached_count - len(spans) + len(kept))

    def written_without_time(self, first_stored_ms: Callable[[], int | None]) -> None:
        self._open.clear()
        self._maybe_evict_states()

    def _spill(self) -> None:
        """Keep the open windows that end last, so that half of the room is free."""
        kept: list[Span] = []
        stored: list[Span] = []
        for _, _, span in self._open:
            if not span.is_gone:
                (kept if span.is_dirty or span in self._waiting else stored).append(span)
        stored.sort(key=_END)
        spilled_count = max(0, len(stored) - self.cache_entries // 2)
        kept += stored[spilled_count:]
        del stored[spilled_count:]
        for span in stored:
            self._remove(span)
        self._spilled.add([(span.timestamp_ms, span.stored[0]) for span in stored])
        self._open[:] = [(span.end_ms, next(self._number), span) for span in kept]
        heapq.heapify(self._open)

    def cached_count(self) -> int:
        return min(self._cached_count, len(self._open) + len(self._closed))

    def pinned_bytes(self) -> int:
        return super().pinned_bytes() + _SPAN_BYTES * (len(self._open) + len(self._closed))

    def _flush_span(self, flushed: Flushed, span: Span) -> None:
        key = span_store_key(span.key, span.start_ms, span.end_ms)
        if span.is_hidden:
            key = flagged(key, HIDDEN)
        for old in span.stored:
            if old != key or span.is_gone:
                self._delete(flushed, old, span.timestamp_ms)
        if span.is_gone:
            span.stored = ()
            return
        encoded = span.encoded or self._serde.encode(self._state_of(span))
        flushed.changes.append((key, pack_value(span.timestamp_ms, encoded)))
        flushed.changelog.append((self._changelog_key_of(key), encoded, span.timestamp_ms))
        span.stored = (key,)

    def _delete(self, flushed: Flushed, stored_key: bytes, timestamp_ms: int) -> None:
        flushed.changes.append((stored_key, None))
        flushed.changelog.append((self._changelog_key_of(stored_key), None, timestamp_ms))

    def _notes(self) -> dict[bytes, tuple[int, bytes]]:
        """The store entries for suppressed windows: since when, and the keys already emitted."""
        notes: dict[bytes, tuple[int, bytes]] = {}
        for span, since_ms in self._waiting.items():
            key = flagged(span_store_key(span.key, span.start_ms, span.end_ms), WAITING)
            emitted_before = pack_emitted_keys(span.emitted_before)
            if key in notes:  # one was deleted by its fold, and another came in its place
                other_ms, other = notes[key]
                since_ms = min(other_ms, since_ms)
                emitted_before = other + emitted_before
            notes[key] = since_ms, emitted_before
        return notes

    def _expire(self, stream_time_ms: int) -> None:
        """Have the next commit delete windows past retention, from store and changelog alike."""
        before_ms = stream_time_ms - self._retention_ms
        self.is_expiring = False
        if before_ms < self._expired_before_ms + self._retention_ms // 8 or self.due is not None:
            return
        begin = pack_start(self._expired_before_ms)
        end = pack_start(before_ms)
        self._expire_rows(before_ms, (begin, end), (flagged(begin, HIDDEN), flagged(end, HIDDEN)))

    def _restore(self, open_from_ms: int) -> None:
        """List the windows of the store that are open or needed."""
        begin = pack_start(max(0, open_from_ms - self.needed_ms))
        unlisted = dict(self._noted)
        limit = self.cache_entries + len(self._noted)
        for first, end in ((begin, WINDOWS_END), (flagged(begin, HIDDEN), HIDDEN_END)):
            for stored_key, stored in self._store.scan(first, end):
                span = self._stored_span(stored_key, unpack_value(stored)[0])
                if unlisted and (noted := unlisted.pop(flagged(stored_key, WAITING), None)):
                    self._wait_again(span, *noted)
                insort(self._spans.setdefault(span.key, []), span, key=_START)
                if span.end_ms < open_from_ms:
                    self._closed.append(span)
                    continue
                heapq.heappush(self._open, (span.end_ms, next(self._number), span))
                if len(self._open) > limit:
                    self._spill()
        self._closed = deque(sorted(self._closed, key=_by_end))
        for noted_key, noted in unlisted.items():
            self._wait_again(self._unlisted(unflagged(noted_key)), *noted)

    def _wait_again(self, span: Span, since_ms: int, note: bytes) -> None:
        span.emitted_before = tuple(emitted_keys_in(note))
        self._waiting.note(span, since_ms)

    def _stored_span(self, stored_key: bytes, timestamp_ms: int) -> Span:
        """A window whose latest change is stored and emitted."""
        start_ms, end_ms, key = split_span_store_key(unflagged(stored_key))
        span = Span(key, start_ms, end_ms, IN_STORE)
        span.timestamp_ms = timestamp_ms
        span.stored = (stored_key,)
        span.is_hidden = stored_key >= WINDOWS_END
        if not span.is_hidden and self._emit.when in (When.COMMIT, When.TIME):
            span.emitted_before = (self._readers_key(span),)
        return span

    def _unlisted(self, stored_key: bytes) -> Span:
        """Load a window that is not listed in memory: closed and no longer needed, or deleted."""
        stored = self._store.get(stored_key)
        span = self._stored_span(stored_key, -1 if stored is None else unpack_value(stored)[0])
        span.is_gone = stored is None
        return span


def _by_end(span: Span) -> tuple[int, bytes, int]:
    return span.end_ms, span.key, span.start_ms
