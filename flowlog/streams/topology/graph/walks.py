"""Traversals of an app's graph: the order of its steps, and what is upstream or downstream of one."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator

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
    left = list(roots)
    seen = set[Node]()
    while left:
        node = left.pop()
        if node not in seen:
            seen.add(node)
            left += node.children
            for table in node.tables_read:
                readers.setdefault(table, []).append(node)


def with_side_stores(nodes: Iterable[Node]) -> Iterator[Node]:
    """The steps, each followed by its other stores."""
    for node in nodes:
        yield node
        yield from node.side_stores


def leads_to_state(node: Node) -> bool:
    """Whether records get from here to a store without being rekeyed in between.

    Only such a step reads the repartition topic of its parent. So does any step behind an outbox.
    """
    if node.has_store or node.tables_read or any(parent.is_outbox for parent in node.parents):
        return True
    return not node.changes_key and any(map(leads_to_state, node.children))


def has_state(node: Node) -> bool:
    """Whether a step, or any after it, has a store."""
    return node.has_store or any(map(has_state, node.children))


def filtered_aggregate(step: Node) -> Node | None:
    """The aggregate whose events the step emits, if it is that aggregate or has at most filtered them."""
    while step.is_filter or step.is_outbox:
        step = step.parents[0]
    return step if step.events else None


def follows_aggregate(step: Node) -> bool:
    """Whether its records may come from an aggregate's events, through any steps and topics of the app."""
    return any(parent.events or follows_aggregate(parent) for parent in step.parents)


def skips_old_events(step: Node) -> bool:
    """Whether it is on a branch of an aggregate's events that leads to no state."""
    return not has_state(step) and any(
        filtered_aggregate(parent) or skips_old_events(parent) for parent in step.parents
    )


def reaches(node: Node, other: Node) -> bool:
    """Whether a step's results flow into another. A join with a history only looks its table up."""
    if node.mirrors_topic:
        return any(reaches(child, other) for child in node.children if not child.keeps_versions)
    return node is other or any(reaches(child, other) for child in node.children)


def reachable(start: Iterable[Node], neighbours: Callable[[Node], Iterable[Node]]) -> set[Node]:
    """These steps, their neighbours, the neighbours of those, and so on."""
    left = list(start)
    reached = set[Node]()
    while left:
        if (node := left.pop()) not in reached:
            reached.add(node)
            left += neighbours(node)
    return reached


def steps_from(*steps: Node) -> set[Node]:
    """These steps and all that get their records, in any task."""
    return reachable(steps, lambda node: node.children)


def steps_in_task(root: Node, writers: Container[Node]) -> set[Node]:
    """A step and those that get its records without a topic in between.

    `writers`: the steps that write a repartition topic.
    """
    return reachable(
        [root],
        lambda node: (
            child for child in node.children if node not in writers or not leads_to_state(child)
        ),
    )


def sorters_before(node: Node) -> set[Node]:
    """The sorters that a step's records have passed, in any task."""
    own = {node} if node.sorted_by is node else set()
    return own.union(*map(sorters_before, node.parents))


def follows_changes(node: Node) -> bool:
    """Whether a step gets a table's updates or an aggregate's events, whose order is right as it is."""
    return any(
        parent.events or parent.emits_updates or follows_changes(parent) for parent in node.parents
    )
