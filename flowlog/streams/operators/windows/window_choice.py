"""Chooses the class that runs a windowed aggregation, by its kind of window and its reducer (fold).

A *pane* is a key's partial aggregate for a slice of time that overlapping windows share.
"""

from __future__ import annotations

from typing import Any

from flowlog.streams.operators.fold import Fold
from flowlog.streams.operators.rows import OnFailure
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import CACHE_ENTRIES
from flowlog.streams.state.store import Store
from flowlog.streams.windows.emit import Emit, When
from flowlog.streams.windows.kinds import (
    CustomWindow,
    HoppingWindow,
    SessionWindow,
    SlidingWindow,
    WindowKind,
)
from flowlog.streams.windows.panes import Panes

from .custom_table import CustomTable
from .hopping_table import HoppingRowsTable, HoppingTable
from .merging_sliding_table import MergingSlidingTable
from .pane_table import PaneTable
from .session_table import SessionTable
from .sliding_table import SlidingTable
from .window_table import WindowTable


def make_window_table(
    store: Store,
    serde: Serde[Any],
    fold: Fold,
    window: WindowKind,
    *,
    emit: Emit,
    stream_time_ms: int,
    on_failure: OnFailure,
    cache_entries: int = CACHE_ENTRIES,
    takes_windows: bool = False,
    panes: Panes | None = None,
) -> WindowTable | SessionTable | SlidingTable:
    """The operator for the window, on a store as of the last commit.

    `stream_time_ms` is the task's at that commit; -1 before any record.
    `takes_windows`: each record is one of these windows, and has its start as its time.
    `panes`: if the table is one that can use them.
    """
    options: dict[str, Any] = {
        "emit": emit,
        "stream_time_ms": stream_time_ms,
        "on_failure": on_failure,
        "cache_entries": cache_entries,
    }
    if isinstance(window, SessionWindow):
        return SessionTable(store, serde, fold, window, **options)
    is_shared = fold.merges_exactly and emit.when in (When.COMMIT, When.CLOSE)
    if isinstance(window, SlidingWindow):
        return (MergingSlidingTable if is_shared else SlidingTable)(
            store, serde, fold, window, **options
        )
    if isinstance(window, CustomWindow):
        return CustomTable(store, serde, fold, window, **options)
    if isinstance(window, HoppingWindow) and (fold.folds_rows or takes_windows):
        return HoppingRowsTable(store, serde, fold, window, **options)
    if panes is not None:
        return PaneTable(store, serde, fold, window, panes=panes, **options)
    if isinstance(window, HoppingWindow) and is_shared:
        return HoppingTable(store, serde, fold, window, **options)
    return WindowTable(store, serde, fold, window, **options)
