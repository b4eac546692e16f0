"""Finds which steps pass deletes (tombstones) on, and marks deletes in repartition topics.

Such a topic carries deletes if a downstream step with state takes them. A delete has a header
there, because the writer's *signature*, bytes that it appends to each value, turns a null value
into an empty one; see `progress`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from flowlog.streams.records import Headers
from flowlog.streams.topology.graph.nodes import (
    Node,
)
from flowlog.streams.topology.graph.walks import leads_to_state

DELETE_HEADER: Final = "flowlog.delete"


def with_delete(headers: Headers | None) -> Headers:
    """The headers of a delete in a repartition topic."""
    return [(DELETE_HEADER, b""), *(headers or ())]


def is_delete(message: Any) -> bool:
    """Whether a message of a repartition topic, whose value is null or empty, is a delete."""
    headers = message.headers()
    return bool(headers) and headers[0][0] == DELETE_HEADER


def past_merges(node: Node) -> Iterator[Node]:
    """The step's children, with those of a merge in place of the merge."""
    for child in node.children:
        yield from past_merges(child) if child.is_merge else (child,)


def sends_deletes(writer: Node) -> bool:
    """Whether a step that gets its records through this one's repartition topic takes deletes."""
    return any(
        (child.takes_deletes and leads_to_state(child)) or keeps_deletes(child)
        for child in past_merges(writer)
    )


def keeps_deletes(node: Node) -> bool:
    """Whether the step is a `repartition` that passes deletes on. `by` has no key to give them."""
    return node.keying is not None and node.keying.only_repartitions and sends_deletes(node)


def cut_off_from_deletes(node: Node) -> Node | None:
    """A later step that takes deletes, if this one skips them."""
    if node.takes_deletes or not node.skips_deletes or keeps_deletes(node):
        return None
    return _next_taker(node)


def _next_taker(node: Node) -> Node | None:
    for child in past_merges(node):
        if child.takes_deletes:
            return child
        if taker := _next_taker(child) if keeps_deletes(child) else cut_off_from_deletes(child):
            return taker
    return None
