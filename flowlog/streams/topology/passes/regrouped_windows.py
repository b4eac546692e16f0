"""Finds the tables that group hopping windows by the same hopping windows.

A window's result has the time of its last record, which lies in several windows. So `by` gives such a
record its window's start as its time, and the table folds it only into the window that starts there.
"""

from __future__ import annotations

import logging
from collections.abc import Container, Iterator, Sequence
from typing import Final

from flowlog.base.logs import RARELY
from flowlog.streams.topology.analysis.rekeying import window_in_keys
from flowlog.streams.topology.graph.nodes import FoldNode, KeyNode, Node, StoreNode
from flowlog.streams.windows.kinds import HoppingWindow, have_same_bounds

log: Final = logging.getLogger("flowlog.streams.topology")

_SEVERAL_TIMES: Final = (
    "%s counts each hopping window that it gets in several of its own windows. To count each once,"
    " give it by= directly, and no other input"
)


def match_regrouped_windows(nodes: Sequence[Node]) -> None:
    """Set `FoldNode.takes_windows` and `KeyNode.moves_to_window_start`, or else warn."""
    rekeyings: dict[FoldNode, set[Node | None]] = {}
    for node in nodes:
        if isinstance(node, FoldNode) and not node.folds_rows:
            window = node.window
            if isinstance(window, HoppingWindow) and window.every_ms < window.size_ms:
                found = set(_rekeyings_of_windows(node, window))
                rekeyings |= {node: found} if any(found) else {}

    # Another step behind the same `by` must keep its times, and a function may set its own.
    matched = set(rekeyings)
    while unfit := {
        fold
        for fold in matched
        if not all(isinstance(x, KeyNode) and _leads_only_to(x, matched) for x in rekeyings[fold])
    }:
        matched -= unfit
    for node in nodes:
        if isinstance(node, KeyNode):
            node.moves_to_window_start = any(node in rekeyings[fold] for fold in matched)
        elif isinstance(node, FoldNode):
            node.takes_windows = node in matched
            if node in rekeyings and node not in matched:
                log.warning(_SEVERAL_TIMES, node.name, extra=RARELY)


def _rekeyings_of_windows(node: Node, window: HoppingWindow) -> Iterator[Node | None]:
    """For each path to a step, the step that takes such a window out of the keys; None without one."""
    for parent in node.parents:
        keeps_keys = not parent.changes_key or (isinstance(parent, KeyNode) and not parent.key_of)
        if not keeps_keys and (earlier := window_in_keys(parent)) is not None:
            yield parent if have_same_bounds(earlier, window) else None
        elif isinstance(parent, StoreNode) or not parent.parents:
            yield None
        else:
            yield from _rekeyings_of_windows(parent, window)


def _leads_only_to(node: Node, folds: Container[Node]) -> bool:
    return bool(node.children) and all(
        child in folds if isinstance(child, StoreNode) else _leads_only_to(child, folds)
        for child in node.children
    )
