"""Puts the steps of an app in an order in which each follows its inputs."""

from __future__ import annotations

from collections.abc import Iterable

from .nodes import Node


def in_order(roots: Iterable[Node]) -> list[Node]:
    """All steps, each after those that it gets records or values from."""
    readers: dict[Node, list[Node]] = {}
    _note_readers(roots, readers)
    done: dict[Node, None] = {}
    seen: set[Node] = set()

    def visit(node: Node) -> None:
        if node not in seen:
            seen.add(node)
            for follower in reversed([*node.children, *readers.get(node, ())]):
                visit(follower)
            done[node] = None

    for root in reversed(list(roots)):
        visit(root)
    return list(reversed(done))


def _note_readers(roots: Iterable[Node], readers: dict[Node, list[Node]]) -> None:
    """Collect, for each table, the steps that look values up in it."""
    left, seen = list(roots), set[Node]()
    while left:
        node = left.pop()
        if node not in seen:
            seen.add(node)
            left += node.children
            for table in node.tables_read:
                readers.setdefault(table, []).append(node)
