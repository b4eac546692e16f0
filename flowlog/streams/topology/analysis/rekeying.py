"""Decides where repartition topics are needed: where keys change and a stateful step follows."""

from __future__ import annotations

from collections.abc import Sequence

from flowlog.streams.topology.graph.nodes import Node, StoreNode
from flowlog.streams.windows.kinds import WindowKind


def leads_to_state(node: Node) -> bool:
    """Whether records get from here to a store without being rekeyed in between."""
    if isinstance(node, StoreNode) or node.tables_read:
        return True
    return not node.changes_key and any(map(leads_to_state, node.children))


def has_state(node: Node) -> bool:
    """Whether a step, or any after it, has a store."""
    return isinstance(node, StoreNode) or any(map(has_state, node.children))


def skips_old_events(step: Node) -> bool:
    """Whether it is on a branch of an aggregate's events that leads to no state."""
    return not has_state(step) and any(
        parent.replays or skips_old_events(parent) for parent in step.parents
    )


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
    if node.lateness_ms is not None:
        return node.lateness_ms
    if isinstance(node, StoreNode) or node.changes_key:
        return None
    return _least(node.children)


def grace_behind_ms(node: Node) -> int | None:
    """Like `least_grace_ms`, for the steps downstream of one that sets keys."""
    return _least(node.children)


def _least(nodes: Sequence[Node]) -> int | None:
    found = [grace_ms for node in nodes if (grace_ms := least_grace_ms(node)) is not None]
    return min(found, default=None)


def find_repartitions(nodes: Sequence[Node]) -> list[Node]:
    """The steps after which a repartition topic is needed: the key changed and state follows."""
    return [node for node in nodes if node.changes_key and any(map(leads_to_state, node.children))]
