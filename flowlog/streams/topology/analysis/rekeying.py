"""Graph queries for compiling a step that changes keys.

They find which upstream window its input keys contain, and the shortest grace period downstream.
"""

from __future__ import annotations

from collections.abc import Sequence

from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.windows.kinds import WindowKind


def window_in_keys(node: Node) -> WindowKind | None:
    """The windows that a step's input has in its keys, although it is partitioned without them."""
    for parent in node.parents:
        if parent.window is not None:
            return parent.window
        if not parent.changes_key and (window := window_in_keys(parent)):
            return window
    return None


def least_grace_ms(node: Node) -> int | None:
    """The shortest grace of the windows and sorters that records get to from here, up to the next new key."""
    if (lateness_ms := node.time.lateness_ms) is not None:
        return lateness_ms
    if node.has_store or node.changes_key:
        return None
    return _least(node.children)


def grace_behind_ms(node: Node) -> int | None:
    """Like `least_grace_ms`, for the steps downstream of one that sets keys."""
    return _least(node.children)


def _least(nodes: Sequence[Node]) -> int | None:
    graces_ms = [grace_ms for node in nodes if (grace_ms := least_grace_ms(node)) is not None]
    return min(graces_ms, default=None)
