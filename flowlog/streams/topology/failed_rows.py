"""How a failed row of a view, or of another step over changing rows, is shown to the user.

Such rows travel packed, and under keys that the app has not chosen.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, get_origin

from flowlog.streams.operators.row_changes import CHANGES, NO_KEY, row_json
from flowlog.streams.serdes.serde import BYTES, Serde

from .nodes import Node, TableJoinNode
from .nodes.changes import ChangesNode, RowKeyNode
from .nodes.row_stores import RowJoinNode
from .segment import Given
from .topology import SubTopology


def is_packed_row(serde: Serde[Any]) -> bool:
    """Whether its values are the tuples that a view's steps compute."""
    return serde.to_json is not None and get_origin(serde.type) is tuple


def packed_topics(sub_topology: SubTopology) -> dict[str, Serde[Any]]:
    """The serdes of its repartition topics whose values are such tuples."""
    topics = (source.topic for source in sub_topology.sources if source.is_repartition)
    return {one.name: one.value_serde for one in topics if is_packed_row(one.value_serde)}


def readable_row(step: Node, given: Given, message: Any) -> tuple[bytes | None, bytes, int] | None:
    """The key, the row as JSON and the time; None if the source record or the row is readable as it is."""
    with suppress(Exception):  # The row may have failed because it cannot be read.
        if step.takes_changes:
            return _of_change(step, given, message)
        if step.in_view and message is None and (serde := step.parents[0].value_serde):
            value = serde.decode(given.raw) if given.value is None and given.raw else given.value
            value = (
                value[0] if isinstance(step, TableJoinNode) else value
            )  # It has one table twice.
            return given.key, row_json(serde, value), given.time_ms
    return None


def _of_change(step: Node, given: Given, message: Any) -> tuple[bytes | None, bytes, int]:
    _, row, identity, _ = given.value or CHANGES.decode(given.raw or message.value())
    parent = step.parents[0]
    assert isinstance(parent, ChangesNode), parent.name
    assert row is not None, "only new rows are reported"
    serde = step.compared_serde if isinstance(step, RowJoinNode) else parent.row_serde
    return _key(step, given.key, identity), row_json(serde, serde.decode(row)), given.time_ms


def _key(step: Node, key: bytes, identity: bytes) -> bytes | None:
    """For a join's function, the key of its result, which names the two rows."""
    if step.in_view is not None:
        return None if step.parents[0].key_serde == BYTES or key.startswith(NO_KEY) else key
    for child in step.children:
        if isinstance(child, RowKeyNode) and child.key_of_identity is not None:
            with suppress(Exception):  # A serde may raise anything.
                return child.key_of_identity(identity)
    return key
