"""Finds the repartition topics that `flowlog run` can skip on one partition, if it keeps no state.

There, such a topic moves no record to another partition. But it also gives the downstream steps a
time of their own, a checked copy of each value, and a place for their dead letters to name. So it
is dropped only in two cases, in which none of that matters. See
docs/decisions/0210-end-of-input.md.
"""

from __future__ import annotations

from collections.abc import Iterator

from flowlog.streams.column_functions import column_function
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.walks import reachable, steps_from
from flowlog.streams.topology.topology import Source, Topology

from .used_fields import Repartitions


def needless_repartitions(topology: Topology) -> frozenset[Node]:
    """The steps that can hand their records to state in their own task, without a change of results."""
    parts = topology.sub_topologies
    sources = [source for part in parts for source in part.sources if not source.is_repartition]
    steps = steps_from(*(source.node for source in sources))
    if topology.dead_letter_topics or topology.may_skip:
        return frozenset()
    if any(step.senders or step.tables_read or step.events for step in steps):
        return frozenset()  # What these see or send depends on how the tasks take turns.
    inputs = {source.topic.name for source in sources}
    outputs = {topic.name for step in steps for topic in step.sink_topics}
    outputs |= {step.late_topic.name for step in steps if step.late_topic}
    if inputs & outputs:
        return frozenset()
    repartitions = {written.node: written.topic for part in parts for written in part.writes}
    needless: list[Node] = []
    if all(_ignores_time(step) and not step.needs_order for step in steps):
        needless += _keys_of_changing_rows(repartitions)
    for source in sources:
        needless += _keys_of_aggregates(source, repartitions)
    return frozenset(needless)


def _keys_of_changing_rows(repartitions: Repartitions) -> Iterator[Node]:
    """The steps that give changing rows a key, in an app that depends on neither time nor order.

    These rows are bytes already, and the tables that they end in do not depend on their order.
    """
    for step in repartitions:
        has_key_function = step.code.key_of or (step.keying and step.keying.key_of_identity)
        if step.emits_changes and has_key_function and all(map(_takes_rows, steps_from(step))):
            yield step


def _keys_of_aggregates(source: Source, repartitions: Repartitions) -> list[Node]:
    """The `by=` of each built-in aggregate, if a topic's records pass only simple filters to those.

    No function can change a value then. The aggregates get the same records in the same order.
    """
    root = source.node
    if not root.decodes_stream or root.changes_key:
        return []
    serde = root.topic.value_serde
    up_to_stores = reachable(root.children, lambda step: () if step.has_store else step.children)
    for step in up_to_stores:
        if step.has_store:
            if not _is_plain_aggregate(step):
                return []
        elif column_function(step.selector, serde.type) is None:
            return []
    keys = [step for step in up_to_stores if step in repartitions]
    if all(step.is_by and repartitions[step].value_serde == serde for step in keys):
        return keys
    return []


def _is_plain_aggregate(step: Node) -> bool:
    """Whether it is built in, and neither it nor a later step depends on its task's time.

    A window does: without its topic, records that are filtered out would end its retention.
    """
    if step.group_fold is None or not _ignores_time(step):
        return False
    later_steps = steps_from(*step.children)
    return all(_ignores_time(later) and len(later.parents) == 1 for later in later_steps)


def _ignores_time(step: Node) -> bool:
    time = step.time
    follows_clock = time.uses_wall_clock or time.shows_present
    return not (time.refuses_ahead or follows_clock or step.pairing or step.concurrency)


def _takes_rows(step: Node) -> bool:
    return step.takes_changes or step.carries_rows or step.written_topic is not None
