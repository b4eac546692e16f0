"""For queries of windowed tables: tells a time that had no data from one whose windows have expired."""

from __future__ import annotations

from contextlib import suppress

from flowlog.base.text_values import format_time
from flowlog.streams.errors import StateError
from flowlog.streams.state.store import NOTHING_EXPIRED, StoreReader
from flowlog.streams.windows.key_times import read_key_time, read_partition_times
from flowlog.streams.windows.kinds import (
    CustomWindow,
    HoppingWindow,
    SlidingWindow,
    SpanWindow,
    WindowKind,
)


def complete_since_ms(window: WindowKind, store: StoreReader, key: bytes | None = None) -> int:
    """The time from which a store has all windows, or all of one key: none that reaches it can have expired."""
    if window.time_per_key:
        return _complete_for_keys_ms(window, store, key)
    position = store.position()
    if position.expiry_ms == NOTHING_EXPIRED:
        return 0
    # A standby's stream time does not follow its changelog.
    time_ms = max(position.stream_time_ms, position.expiry_ms or 0)
    return _end_of_expired_ms(window, time_ms - window.retention_ms)


def _complete_for_keys_ms(window: WindowKind, store: StoreReader, key: bytes | None) -> int:
    """Such a store records how far it has removed windows, and each key expires only its own."""
    removed = read_partition_times(store)
    latest_ms = removed.removed_ms - 1
    if key is not None:
        time = read_key_time(store, key)
        expired_ms = -1 if time is None else time.latest_ms - window.retention_ms
        latest_ms = min(latest_ms, max(expired_ms, removed.forgotten_ms - 1))
    if isinstance(window, SpanWindow) and latest_ms >= 0:
        return latest_ms + 1 + (window.size_ms if isinstance(window, SlidingWindow) else 0)
    return _end_of_expired_ms(window, latest_ms)


def _end_of_expired_ms(window: WindowKind, expired_ms: int) -> int:
    """The end of the last window whose retention counts from this time or an earlier one."""
    if expired_ms < 0:
        return 0
    if isinstance(window, SpanWindow):
        return expired_ms
    if isinstance(window, CustomWindow):
        try:
            return window.bounds(expired_ms)[1]
        except Exception:  # the user's function may raise for a time between its windows
            return expired_ms + window.size_ms
    every_ms = window.every_ms if isinstance(window, HoppingWindow) else window.size_ms
    return expired_ms - expired_ms % every_ms + window.size_ms


def last_expired_start_ms(window: WindowKind, since_ms: int) -> int:
    """The start of the latest window that may have expired, given `complete_since_ms`."""
    if isinstance(window, SpanWindow):
        return since_ms - 1
    if isinstance(window, CustomWindow):
        with suppress(Exception):  # as above
            return window.bounds(since_ms - 1)[0]
    return since_ms - window.size_ms


def incomplete_text(table: str, since_ms: int) -> str:
    """The warning for an answer that may lack windows."""
    return (
        f"the answer may be incomplete: windows of {table} before {format_time(since_ms)} are past"
        " their retention"
    )


def expired_error(table: str, since_ms: int) -> StateError:
    """The error for a query whose whole time range has expired."""
    return StateError(
        f"the windows of {table} before {format_time(since_ms)} are past their retention",
        code="WINDOWS_EXPIRED",
        hint="ask for a later time; retention= of the window keeps future ones for longer",
    )
