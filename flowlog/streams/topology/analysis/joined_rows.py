"""Finds the repartition topics behind an SQL view's joins whose writers need not wait for each other.

A joined row has the later time of its two rows. So yesterday's orders, joined with today's customers,
are a day ahead of the tasks that write them. A reader that waited for all writers to pass that time would
hold the rows until the backlog has ended.

All changes of one row have one writer, so a view's tables do not depend on the order among writers.
"""

from __future__ import annotations

from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.walks import reachable, steps_from
from flowlog.streams.topology.topology import Topology, all_steps


def has_independent_writers(topology: Topology, topic: str) -> bool:
    """Whether a topic's rows come from a view's join, and reach only tables of views and their outputs."""
    writing_steps = [
        written.node
        for part in topology.writers_of(topic)
        for written in part.writes
        if written.topic.name == topic
    ]
    earlier_steps = reachable(writing_steps, lambda step: step.parents)
    if not any(step.in_view and step.rows and step.rows.pair_serde for step in earlier_steps):
        return False
    later_steps = steps_from(*writing_steps)
    lookups = [step for step in all_steps(topology) if later_steps.intersection(step.tables_read)]
    return all(_ignores_order(topology, step) for step in (*later_steps, *lookups))


def _ignores_order(topology: Topology, step: Node) -> bool:
    if step.written_topic is not None:
        return step.written_topic.name not in topology.source_topics()
    if step.in_view is None or step.needs_order or step.time.affects_results:
        return False
    return step.emits_changes or step.emits_updates
