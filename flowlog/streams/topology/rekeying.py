"""Decides where repartition topics are needed: where keys change and a stateful step follows."""

from __future__ import annotations

from collections.abc import Sequence

from flowlog.streams.records import UNSET
from flowlog.streams.windows.kinds import WindowKind

from .nodes import (
    FoldNode,
    FunctionNode,
    KeyNode,
    Node,
    StoreNode,
    SubscribeNode,
    TableKeyNode,
    tables_read,
)


def leads_to_state(node: Node) -> bool:
    """Whether records get from here to a store without being rekeyed in between."""
    if isinstance(node, StoreNode) or tables_read(node):
        return True
    return not changes_key(node) and any(map(leads_to_state, node.children))


def changes_key(node: Node) -> bool:
    """Whether records may leave the step with another key than they came with."""
    return isinstance(node, KeyNode | TableKeyNode | SubscribeNode) or (
        isinstance(node, FunctionNode) and node.function.key_type is not UNSET
    )


def window_in_keys(node: Node) -> WindowKind | None:
    """The windows that a step's input has in its keys, although it is partitioned without them."""
    for parent in node.parents:
        if isinstance(parent, FoldNode) and parent.window is not None:
            return parent.window
        if not changes_key(parent) and (window := window_in_keys(parent)):
            return window
    return None


def least_grace_ms(node: Node) -> int | None:
    """The shortest grace of the windows that records get to from here, up to the next new key."""
    if isinstance(node, FoldNode) and node.window is not None:
        return node.window.grace_ms
    if isinstance(node, StoreNode) or changes_key(node):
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
    return [node for node in nodes if changes_key(node) and any(map(leads_to_state, node.children))]
