"""Retention for tables derived from windowed results: finds the rows of expired windows.

No window changes after that, so each table of such rows forgets them on its own. Nothing is emitted:
to a join or a group downstream the row was never deleted.

The window's times are at the end of a key, so the whole store is scanned, ten times per retention.

If an expiry were a delete, as with `ttl=`, totals over these rows would count down to zero.
"""

from __future__ import annotations

from typing import Final

from flowlog.streams.serdes.windowed import START, START_BYTES
from flowlog.streams.state.entry import Flushed
from flowlog.streams.state.store import Store
from flowlog.streams.windows.kinds import SessionWindow, SlidingWindow, WindowKind

SWEEPS_PER_RETENTION: Final = 10


class ExpiredRows:
    """A sweep that removes the expired rows of one partition of a table whose rows are windows."""

    def __init__(self, store: Store, window: WindowKind, *, delay_ms: int) -> None:
        """`delay_ms`: how far behind the task's time a change of a window may come."""
        self._store = store
        self._sweep_every_ms = window.retention_ms // SWEEPS_PER_RETENTION
        self._next_sweep_ms = 0
        self._committed_ms = -1
        self._kept_ms = window.retention_ms + delay_ms
        self._time_at = -START_BYTES
        if isinstance(window, SlidingWindow):  # Its retention counts from its end.
            self._kept_ms += window.size_ms
        if isinstance(window, SessionWindow):  # So does this, and a closed one may still be merged.
            self._kept_ms += window.gap_ms
            self._time_at = -2 * START_BYTES

    def delete(self, flushed: Flushed, stream_time_ms: int) -> None:
        """Add the deletes of expired rows to a flush; this is the table's `after_flush`.

        The rows may stay in the table's cache, because nothing asks for them again.
        """
        for key in self._find(self._committed_ms):
            flushed.changes.append((key, None))
            flushed.changelog.append((key, None, stream_time_ms))
        self._committed_ms = stream_time_ms

    def _find(self, stream_time_ms: int) -> list[bytes]:
        """The keys to forget, if it is time for a sweep."""
        if stream_time_ms < self._next_sweep_ms:
            return []
        self._next_sweep_ms = stream_time_ms + self._sweep_every_ms + 1
        before_ms = stream_time_ms - self._kept_ms
        return [
            key
            for key, _ in self._store.scan(b"", None)
            if START.unpack_from(key, self._time_at)[0] < before_ms
        ]
