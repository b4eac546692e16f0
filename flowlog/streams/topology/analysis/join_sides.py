"""Finds the input topics on each side of a join, so that their keys can be checked to match."""

from __future__ import annotations

from collections.abc import Iterator

from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.topology import Source, SubTopology


def join_sides(sub_topology: SubTopology) -> Iterator[tuple[Node, list[Source], list[Source]]]:
    """Each join by key, with the sources of its left and of its right keys."""
    # A window gives its key another form, which such a topic has already.
    reached = [
        (source, dict.fromkeys(_with_same_keys(source.node)))
        for source in sub_topology.sources
        if source.topic.key_serde_or_text.format != "windowed"
    ]
    for join in dict.fromkeys(node for _, nodes in reached for node in nodes):
        if (table := join.right_side) is not None:
            right = [source for source, nodes in reached if table in nodes]
            left = [source for source, nodes in reached if join in nodes and table not in nodes]
            if left and right:
                yield join, left, right


def _with_same_keys(node: Node) -> Iterator[Node]:
    """The step, and those that get records with the keys that it gets."""
    yield node
    if not node.changes_key:
        for child in node.children:
            yield from _with_same_keys(child)
