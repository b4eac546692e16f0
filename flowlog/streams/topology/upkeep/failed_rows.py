"""Makes a row readable for error reports, after an SQL view or another step over changing rows fails.

*Changing rows* are the additions and retractions of rows that such steps exchange.

Such rows travel packed, and under keys that the app has not chosen.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, get_origin

from flowlog.streams.operators.changing_rows.row_changes import (
    CHANGE_IDENTITY,
    CHANGES,
    NO_KEY,
    RowChange,
    row_json,
)
from flowlog.streams.serdes.serde import BYTES, Serde
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.operator_chain import Given
from flowlog.streams.topology.topology import SubTopology

from .key_lineage import origins_of


def is_packed_row(serde: Serde[Any]) -> bool:
    """Whether its values are the tuples that a view's steps compute."""
    return serde.to_json is not None and get_origin(serde.type) is tuple


def packed_topics(sub_topology: SubTopology) -> dict[str, Serde[Any]]:
    """The serdes of its repartition topics whose values are such tuples."""
    topics = (source.topic for source in sub_topology.entries if source.is_repartition)
    return {topic.name: topic.value_serde for topic in topics if is_packed_row(topic.value_serde)}


def readable_row(step: Node, given: Given, message: Any) -> tuple[bytes | None, bytes, int] | None:
    """The key, the row as JSON and the time; None if the source record or the row is readable as it is."""
    with suppress(Exception):  # The row may have failed because it cannot be read.
        if step.takes_changes:
            return _of_change(step, given, message)
        if step.in_view and message is None and (serde := step.parents[0].value_serde):
            value = serde.decode(given.raw) if given.value is None and given.raw else given.value
            if len(step.tables_read) == 2:  # It has one table twice.
                value = value[0]
            return given.key, row_json(serde, value), given.time_ms
    return None


def row_keys(step: Node, given: Given, message: Any) -> tuple[tuple[str, bytes], ...]:
    """The keys of the table rows that a failed changing row is made of, each with an `origins_of` its table."""
    if step.emits_changes and step.carries_rows:
        return tuple(_keys_in(given.key, step))
    with suppress(Exception):  # The row may have failed because it cannot be read.
        if step.takes_changes:
            rows = step if step.rows and step.rows.pair_serde else step.parents[0]
            return tuple(_keys_in(_change(given, message)[CHANGE_IDENTITY], rows))
    return ()


def _keys_in(identity: bytes | None, step: Node) -> Iterator[tuple[str, bytes]]:
    if identity is None or not step.emits_changes:
        return
    if step.carries_rows:
        yield from ((origin, identity) for origin in sorted(origins_of(step.parents[0])))
        return
    split = step.rows.split_identity if step.rows else None
    parts = split(identity) if split else [identity] * len(step.parents)
    for part, parent in zip(parts, step.parents, strict=True):
        yield from _keys_in(part, parent)


def _change(given: Given, message: Any) -> RowChange:
    return given.value or CHANGES.decode(given.raw or message.value())


def _of_change(step: Node, given: Given, message: Any) -> tuple[bytes | None, bytes, int]:
    _, row, identity, _ = _change(given, message)
    pair_serde = step.rows.pair_serde if step.rows else None
    serde = pair_serde() if pair_serde else step.parents[0].given_serde
    assert serde is not None, step.name
    assert row is not None, "only new rows are reported"
    return _key(step, given.key, identity), row_json(serde, serde.decode(row)), given.time_ms


def _key(step: Node, key: bytes, identity: bytes) -> bytes | None:
    """For a join's function, the key of its result, which names the two rows."""
    if step.in_view is not None:
        return None if step.parents[0].key_serde == BYTES or key.startswith(NO_KEY) else key
    for child in step.children:
        if child.keying and (key_of := child.keying.key_of_identity):
            with suppress(Exception):  # A serde may raise anything.
                return key_of(identity)
    return key
