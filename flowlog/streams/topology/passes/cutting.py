"""Compiler passes that cut an app's graph of steps into sub-topologies.

What stays connected without a repartition topic is a sub-topology:
it reads all its topics together, partition by partition.
"""

from __future__ import annotations

from typing import Any

from flowlog.streams.errors import TopologyError
from flowlog.streams.topology.graph.nodes import (
    Node,
    SourceNode,
)
from flowlog.streams.topology.graph.topics import Exchange, Topic
from flowlog.streams.topology.graph.walks import (
    leads_to_state,
    steps_in_task,
)

from .compilation import Compilation, Root


def group_sources(app: Compilation) -> None:
    """Group the sources whose records meet in a table or a join, in the order of their first sources.

    Streams that are only merged do not have to be read together, nor to have as many partitions.
    All exchanges are read by one task.
    """
    readers = {_reader(topic, writer): writer for writer, topic in app.repartitions.items()}
    app.readers.update(readers.items())
    roots: list[Root] = [*app.roots, *readers]
    parts: list[tuple[list[Root], set[object]]] = []
    for root in roots:
        steps = steps_in_task(root, app.written_behind(root))
        stores = set[object](step for step in steps if step.has_store)
        members = [root]
        stores |= {table for step in steps for table in step.tables_read}
        if isinstance(root.topic, Exchange):
            stores.add(root.topic.carrier)
        separate = []
        for part in parts:
            if part[1].isdisjoint(stores):
                separate.append(part)
            else:
                members = part[0] + members
                stores = part[1] | stores
        parts = [*separate, (members, stores)]
    order = {root: index for index, root in enumerate(roots)}
    groups = [sorted(members, key=order.__getitem__) for members, _ in parts]
    app.parts = sorted(groups, key=lambda members: order[members[0]])


def check_aggregates_alone(app: Compilation) -> None:
    """Refuse other input in an aggregate's task.

    An aggregate's topics are not read in the order of time, which a join would need.
    """
    for roots in app.parts:
        owners = {root.owner for root in roots}
        for step in app.steps_behind(roots):
            if step.events and owners != {step}:
                raise TopologyError(
                    f"the events of {step.name} are combined with other input in the same task",
                    hint=f'use {step.name}.events.repartition(name="...") there. For its states, join in'
                    f" a view; or pass {step.name}.states through a step under @app.stream, and join its"
                    ' .repartition(name="...").to_table(name="...")',
                )


def _reader(topic: Topic[Any, Any], writer: Node) -> SourceNode:
    """The step that reads a repartition topic and feeds the writer's stateful branches."""
    return SourceNode(
        name=writer.name,
        key_serde=topic.key_serde,
        value_serde=topic.value_serde,
        topic=topic,
        children=[child for child in writer.children if leads_to_state(child)],
    )
