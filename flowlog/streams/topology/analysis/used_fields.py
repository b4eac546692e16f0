"""Finds which fields of a topic's values a task reads, so that it need not decode the others.

None stands for all fields. See `serdes.stand_ins`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Set
from typing import Any

from flowlog.streams.column_functions import fields_read
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.topology.graph.nodes import Node, SourceNode
from flowlog.streams.topology.graph.time_readers import declared_ts
from flowlog.streams.topology.graph.topics import Topic
from flowlog.streams.topology.graph.walks import leads_to_state

Repartitions = Mapping[Node, Topic[Any, Any]]
"""Steps after which records go through a repartition topic before they reach state."""


def time_fields(topic: Topic[Any, Any]) -> Set[str] | None:
    """The fields that the event time is taken from."""
    if topic.timestamp_of is None:
        return set()
    ts = declared_ts(topic.timestamp_of)
    return {ts} if isinstance(ts, str) else fields_read(ts)


def used_fields(
    source: SourceNode, serde: Serde[Any], repartitions: Repartitions
) -> Set[str] | None:
    """The fields that the source and the steps after it read, up to the next topics."""
    used: set[str] = set()
    for fields in time_fields(source.topic), *_fields_after(source, serde, repartitions):
        if fields is None:
            return None
        used |= fields
    return used


def _fields_after(
    node: Node, serde: Serde[Any], repartitions: Repartitions
) -> Iterator[Set[str] | None]:
    """The fields that each later step reads.

    A topic with the same serde gets the bytes, and needs no field.
    """
    topic = repartitions.get(node)
    if topic is not None and topic.value_serde != serde:
        yield None
    for child in node.children:
        if written := child.written_topic:
            yield set() if written.value_serde == serde else None
        elif topic is None or not leads_to_state(child):
            yield (fields := child.used_fields)
            if fields is not None and child.keeps_values:
                yield from _fields_after(child, serde, repartitions)
