"""Describes a windowed table's stored rows, for repartitioning, erasure, migration and restore.

`keys` describes their bytes.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from flowlog.streams.state.entry import without_timestamp
from flowlog.streams.state.layout import (
    PARTITION,
    Expiry,
    KeyAfter,
    KeyForm,
    Retention,
    RowKind,
    StoreLayout,
    row_per_key,
)

from .key_times import KEY_ROWS, KEY_ROWS_END, LISTED, PARTITION_ROW, key_of_listed
from .keys import (
    HIDDEN_BEGIN,
    HIDDEN_END,
    NEW_ROWS,
    SPAN_BYTES,
    START_BYTES,
    WINDOWS_END,
    changelog_key_of_store,
    emitted_keys_in,
    pack_start,
    span_changelog_key_of_store,
    span_store_key_of_changelog,
    store_key_of_changelog,
    unflagged,
)
from .kinds import (
    CustomWindow,
    GridWindow,
    HoppingWindow,
    SessionWindow,
    SlidingWindow,
    SpanWindow,
    WindowKind,
)
from .panes import CURSOR_KEY, PREFIX_BYTES
from .session_log import SessionLog

_FAILING_FORMATS: Final = ("json", "agg", "int", "float", "str")
"""The state formats in which no state begins with `UNREADABLE`."""


def window_layout(window: WindowKind, state_format: str = "") -> StoreLayout:
    """The layout of a table with such windows, and with states of this format."""
    emitted = _emitted_form(window)
    retention = _retention(window)
    if isinstance(window, SpanWindow):
        owner = KeyAfter(SPAN_BYTES)
        changelog = KeyForm(span_changelog_key_of_store, span_store_key_of_changelog)
    else:
        owner = KeyAfter(START_BYTES)
        changelog = KeyForm(changelog_key_of_store, store_key_of_changelog)

    def own_key(row_key: bytes, stored: bytes) -> Iterator[bytes]:
        yield emitted.from_store(unflagged(row_key))

    def waiting_keys(row_key: bytes, stored: bytes) -> Iterator[bytes]:
        """The change that waits may be a delete, or the growth of a session."""
        yield from own_key(row_key, stored)
        yield from emitted_keys_in(without_timestamp(stored))

    hidden = None
    others = [RowKind("waiting change", owner, Expiry.WHEN_DUE, HIDDEN_END, None, waiting_keys)]
    if isinstance(window, SlidingWindow):
        hidden = RowKind("hidden window", owner, retention, HIDDEN_BEGIN, HIDDEN_END)
    if isinstance(window, CustomWindow):
        others.append(RowKind("end of a window", PARTITION, retention, HIDDEN_BEGIN, HIDDEN_END))
    if window.time_per_key:
        others += (
            RowKind("listed window", key_of_listed, Expiry.WHEN_DUE, LISTED, PARTITION_ROW),
            RowKind("times of the partition", PARTITION, Expiry.NEVER, PARTITION_ROW, KEY_ROWS),
            RowKind(
                "time of a key", KeyAfter(len(KEY_ROWS)), Expiry.WHEN_DUE, KEY_ROWS, KEY_ROWS_END
            ),
        )
    elif isinstance(window, HoppingWindow):
        others += (
            RowKind("pane", KeyAfter(PREFIX_BYTES), Expiry.WHEN_DUE, NEW_ROWS, CURSOR_KEY),
            RowKind("cursor of the panes", PARTITION, Expiry.NEVER, CURSOR_KEY, HIDDEN_BEGIN),
        )
    log_form = None
    has_names = state_format in _FAILING_FORMATS and not window.time_per_key
    if isinstance(window, SessionWindow) and has_names:
        log_form = partial(SessionLog, window.wait_ms)
        others.append(
            RowKind(
                "name of a session", owner, Expiry.WHEN_DUE, NEW_ROWS, HIDDEN_BEGIN, is_derived=True
            )
        )
    main = RowKind("window", owner, retention, b"", WINDOWS_END, own_key)
    return StoreLayout(main, hidden, tuple(others), changelog, emitted, log_form)


def rows_layout(window: WindowKind | None) -> StoreLayout:
    """The layout of a table with a row for each key. Pass `window` if they are keys of windows."""
    if window is None:
        return row_per_key(Expiry.NEVER)
    to_store = _emitted_form(window).to_store
    time_of = _retention(window).time_of
    return row_per_key(Retention(window.retention_ms, lambda key: time_of(to_store(key))))


def _emitted_form(window: WindowKind) -> KeyForm:
    """How a window's key looks in the outputs.

    The record's key, and then the start; for a session, the end and the start.
    """
    if isinstance(window, SessionWindow):
        return KeyForm(span_changelog_key_of_store, span_store_key_of_changelog)
    if isinstance(window, SlidingWindow):
        return KeyForm(
            lambda row_key: row_key[SPAN_BYTES:] + row_key[START_BYTES:SPAN_BYTES],
            partial(_sliding_store_key, window),
        )
    return KeyForm(lambda row_key: row_key[START_BYTES:] + row_key[:START_BYTES], _start_first)


def _start_first(key: bytes) -> bytes:
    return key[-START_BYTES:] + key[:-START_BYTES]


def _sliding_store_key(window: SlidingWindow, key: bytes) -> bytes:
    return pack_start(window.end_of(int.from_bytes(key[-START_BYTES:]))) + _start_first(key)


def _retention(window: WindowKind) -> Retention:
    """The retention of a window's rows, which counts from the first time in a row's key.

    A row of an earlier version may be off the grid.
    """
    every_ms = window.every_ms if isinstance(window, GridWindow) else 1

    def time_of(row_key: bytes) -> int:
        return int.from_bytes(unflagged(row_key)[:START_BYTES]) // every_ms * every_ms

    return Retention(window.retention_ms, time_of)
