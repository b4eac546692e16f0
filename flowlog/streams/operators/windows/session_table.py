"""Folds records into sessions: stretches of a key's records without a long gap.

A record that is not late extends all sessions that are at most a gap away, even one that has just
closed, as in Kafka Streams. But a result emitted as final never changes: with `emit="close"` the
record starts a new session.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from flowlog.streams.operators.fold import Fold, inlined
from flowlog.streams.operators.rows import LEFT, ROW_TIMESTAMP, Row
from flowlog.streams.operators.state_guard import EntriesOf
from flowlog.streams.records import UNSET, Tombstone
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.store import Store
from flowlog.streams.windows.emit import Emit, When
from flowlog.streams.windows.keys import pack_span
from flowlog.streams.windows.kinds import SessionWindow

from .span_table import IN_STORE, Span, SpanTable


class SessionTable(SpanTable):
    """One partition of a table with sessions. The fold must be able to merge."""

    def __init__(
        self,
        store: Store,
        serde: Serde[Any],
        fold: Fold,
        window: SessionWindow,
        *,
        emit: Emit,
        **options: Any,
    ) -> None:
        needed_ms = 0 if emit.when is When.CLOSE else window.gap_ms
        super().__init__(store, serde, fold, window, emit=emit, needed_ms=needed_ms, **options)
        assert fold.merge is not None, f"{fold.name}: sessions are merged"
        self._merge = fold.merge
        self._gap_ms = window.gap_ms

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        """Fold the rows in; late ones are added to `late`, failing ones go to `on_failure`."""
        gap_ms = self._gap_ms
        wait_ms = self._wait_ms
        guard = self._guard
        is_plain = not self._notes_changes and (guard is not None or self._fold.bind is None)
        rows = self._with_near_windows(rows)
        if guard is not None and is_plain:
            rows = guard.folding_ahead(self._fold, rows, self._session_finder())
        spans_of = (self._spans if is_plain else {}).get
        fold, heartbeat = inlined(self._fold.function)
        clock_ms = 0
        open_from_ms = -wait_ms
        for row in rows:
            key, value, timestamp_ms, _, stream_time_ms = row
            if key is None:
                self.dropped_count += 1
                continue
            if stream_time_ms is not clock_ms:
                clock_ms = stream_time_ms
                open_from_ms = stream_time_ms - wait_ms
            # Most records continue the last session. None before it is near: it would have been
            # merged with it.
            if not (spans := spans_of(key)):
                self._place(key, row, open_from_ms)
                continue
            last = spans[-1]
            if is_later := timestamp_ms > last.end_ms:
                is_near = timestamp_ms <= last.end_ms + gap_ms
            else:
                is_near = timestamp_ms >= last.start_ms
            if not is_near or last.end_ms < open_from_ms or last.value is IN_STORE:
                self._place(key, row, open_from_ms)
                continue
            try:
                if guard is not None:
                    state = guard.next_state(self._fold, last, row)
                else:  # `Fold.next_state`, without the cost of calling it
                    if heartbeat.is_due:
                        heartbeat.beat()
                    if (state := fold(last.value, value)) is None:
                        self._fold.refuse_none()
            except Exception as error:
                self._on_failure(error, row)
                continue
            if is_later:
                last.end_ms = timestamp_ms
            if timestamp_ms > last.timestamp_ms:
                last.timestamp_ms = timestamp_ms
            if not last.is_dirty:
                last.is_dirty = True
                self._dirty.append(last)
            if state is Tombstone:
                self._end(last)
            else:
                last.value = state

    def _session_finder(self) -> EntriesOf:
        """Finds the rows of one batch that only continue their key's last session, as `process` does."""
        ends_ms: dict[Span, int] = {}

        def entries_of(row: Any) -> Sequence[Span]:
            key, _, timestamp_ms, _, stream_time_ms = row
            if not (spans := self._spans.get(key)):
                return ()
            last = spans[-1]
            end_ms = ends_ms.get(last, last.end_ms)
            is_near = last.start_ms <= timestamp_ms <= end_ms + self._gap_ms
            if not is_near or end_ms < stream_time_ms - self._wait_ms or last.value is IN_STORE:
                return ()
            ends_ms[last] = max(end_ms, timestamp_ms)
            return (last,)

        return entries_of

    def _near_bounds(self, timestamp_ms: int, open_from_ms: int) -> tuple[int, int]:
        first_end_ms = max(timestamp_ms - self._gap_ms, open_from_ms - self.needed_ms)
        return first_end_ms, timestamp_ms + self._gap_ms

    def _place(self, key: bytes, row: Row, open_from_ms: int) -> None:
        """Add a row to whichever sessions are near it, unless it is late."""
        timestamp_ms = end_ms = row[ROW_TIMESTAMP]
        near = []
        for span in self._spans.get(key, ()):
            is_near = span.start_ms - self._gap_ms <= timestamp_ms <= span.end_ms + self._gap_ms
            if is_near and span.end_ms >= open_from_ms - self.needed_ms:
                near.append(span)
                end_ms = max(end_ms, span.end_ms)
        if timestamp_ms < 0 or end_ms < open_from_ms:
            self.late.append(row)
        else:
            self._add(key, row, near)

    def _end(self, session: Span) -> None:
        """Remove a session that its fold deleted."""
        session.value = UNSET
        session.is_gone = True
        self._remove(session)

    def _add(self, key: bytes, row: Row, near: list[Span]) -> None:
        """Merge the sessions near a row, and fold the row into the result."""
        _, value, timestamp_ms, message, stream_time_ms = row
        states = [self._state_of(span) for span in near]
        guard = self._guard
        if guard is not None:
            for span in near:
                guard.save(span)
        try:
            if self._fold.bind is not None:
                self._fold.bind(message, key, timestamp_ms)
            state = states[0] if states else UNSET
            for later in states[1:]:  # The fold may still fail, so merge into a copy.
                state = self._merge(self._copy(state), later)
                if state is None:
                    raise TypeError(f"the merge function of {self._fold.name} returned None")
            state = self._fold.next_state(state, value)
            encoded = None if guard is None else guard.check(state)
        except Exception as error:
            if guard is not None:
                for span in near:
                    guard.undo(span)
            self._on_failure(error, row)
            return
        if self._emit.when is When.CHANGE:
            for span in near:
                self._changes.append(
                    (self._readers_key(span), Tombstone, span.timestamp_ms, None, None)
                )
        if near and near[0].end_ms >= stream_time_ms - self._wait_ms:
            session = near.pop(0)
        else:
            session = Span(key, timestamp_ms, timestamp_ms)
            self._insert(session)
        session.timestamp_ms = max(session.timestamp_ms, timestamp_ms)
        session.start_ms = min(session.start_ms, timestamp_ms)
        session.end_ms = max(session.end_ms, timestamp_ms)
        for other in near:
            self._take_over(session, other)
        if state is Tombstone:
            self._end(session)
        else:
            session.value = state
            session.encoded = encoded
            if self._emit.when is When.CHANGE:
                self._note_change(self._readers_key(session), session)
        self._has_changed(session, stream_time_ms)

    def _take_over(self, session: Span, other: Span) -> None:
        """Let a session take another's place, in the store and for readers."""
        session.start_ms = min(session.start_ms, other.start_ms)
        session.end_ms = max(session.end_ms, other.end_ms)
        session.timestamp_ms = max(session.timestamp_ms, other.timestamp_ms)
        session.stored += other.stored
        session.emitted_before += other.emitted_before
        other.stored = other.emitted_before = ()
        other.is_gone = True
        self._remove(other)
        since_ms = self._waiting.forget(other)
        if since_ms is not None:
            self._waiting.note(session, since_ms)

    def _readers_key(self, span: Span) -> bytes:
        return span.key + pack_span(span.end_ms, span.start_ms)
