"""The compiler pass that prevents double counting when hopping windows are aggregated again.

It finds the tables that group such results by a new key and the same hopping windows.

A window's result has the time of its last record, which lies in several windows. So `by` gives such a
record its window's start as its time, and the table folds it only into the window that starts there.
"""

from __future__ import annotations

import logging
from collections.abc import Container, Iterator
from typing import Final

from flowlog.base.logs import RARELY
from flowlog.streams.topology.analysis.rekeying import window_in_keys
from flowlog.streams.topology.graph.nodes import KeyNode, Node, WindowedFoldNode
from flowlog.streams.windows.kinds import HoppingWindow, have_same_bounds

from .compilation import Compilation

log: Final = logging.getLogger("flowlog.streams.topology")

_SEVERAL_TIMES: Final = (
    "%s counts each hopping window that it gets in several of its own windows. To count each once,"
    " give it by= directly, and no other input"
)


def match_regrouped_windows(app: Compilation) -> None:
    """Set `FoldNode.takes_windows` and `KeyNode.moves_to_window_start`, or else warn."""
    folds = app.steps_of(WindowedFoldNode)
    key_steps = app.steps_of(KeyNode)
    rekeyings: dict[WindowedFoldNode, set[Node | None]] = {}
    for fold in folds:
        if fold.folds_rows:
            continue
        window = fold.window
        if isinstance(window, HoppingWindow) and window.every_ms < window.size_ms:
            fold_rekeyings = set(_rekeyings_of_windows(fold, window))
            if any(fold_rekeyings):
                rekeyings[fold] = fold_rekeyings
    # Another step behind the same `by` must keep its times, and a function may set its own.
    matched = set(rekeyings)
    while unfit := {
        fold
        for fold in matched
        if not all(step in key_steps and _leads_only_to(step, matched) for step in rekeyings[fold])
    }:
        matched -= unfit
    for step in key_steps:
        step.moves_to_window_start = any(step in rekeyings[fold] for fold in matched)
    for fold in folds:
        fold.takes_windows = fold in matched
        if fold in rekeyings and fold not in matched:
            log.warning(_SEVERAL_TIMES, fold.name, extra=RARELY)


def _rekeyings_of_windows(node: Node, window: HoppingWindow) -> Iterator[Node | None]:
    """For each path to a step, the step that takes such a window out of the keys; None without one."""
    for parent in node.parents:
        keeps_keys = not parent.changes_key or (parent.keying and parent.keying.only_repartitions)
        if not keeps_keys and (earlier := window_in_keys(parent)) is not None:
            yield parent if have_same_bounds(earlier, window) else None
        elif parent.has_store or not parent.parents:
            yield None
        else:
            yield from _rekeyings_of_windows(parent, window)


def _leads_only_to(node: Node, folds: Container[Node]) -> bool:
    return bool(node.children) and all(
        child in folds if child.has_store else _leads_only_to(child, folds)
        for child in node.children
    )
