"""For queries of windowed tables: tells a time that had no data from one whose windows have expired."""

from __future__ import annotations

from contextlib import suppress

from flowlog.base.text_values import format_time
from flowlog.streams.errors import StateError
from flowlog.streams.state.store import NOTHING_EXPIRED, StorePosition
from flowlog.streams.windows.kinds import CustomWindow, HoppingWindow, SpanWindow, WindowKind


def complete_since_ms(window: WindowKind, position: StorePosition) -> int:
    """The time from which a store has all windows: none that reaches it can have expired."""
    if position.expiry_ms == NOTHING_EXPIRED:
        return 0
    # A standby's stream time does not follow its changelog.
    expired_ms = max(position.stream_time_ms, position.expiry_ms or 0) - window.retention_ms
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
