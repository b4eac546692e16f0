"""Lists the steps that get an aggregate's events, by the outbox through which they get them.

An outbox lags behind its aggregate. If new code took a step out of its branch, that step would miss the unread
events; if it put one in, that step would get them twice. So commits have these lists, for new code to compare.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.walks import steps_from
from flowlog.streams.topology.topology import SubTopology, Topology

EventReaders = Mapping[str, tuple[str, ...]]


def event_readers(task: SubTopology) -> dict[str, tuple[str, ...]]:
    """The steps behind each of the task's outboxes, and under "" the other steps behind its aggregates.

    It is empty if the task writes no outbox.
    """
    readers = {
        written.topic.name: _names_from([written.node])
        for written in task.writes
        if written.node.is_outbox
    }
    if readers:
        readers[""] = _all_readers([task]).difference(*readers.values())
    return {topic: tuple(sorted(names)) for topic, names in readers.items()}


def moved_readers(topology: Topology, before: Iterable[EventReaders]) -> dict[str, set[str]]:
    """By outbox of earlier commits, the steps that this code takes out of its branch, or puts into it."""
    tasks = topology.sub_topologies
    remaining = _all_readers(tasks)
    now = {topic: names for task in tasks for topic, names in event_readers(task).items()}
    moved: dict[str, set[str]] = {}
    for readers in before:
        in_both = remaining & {name for names in readers.values() for name in names}
        for topic in filter(None, readers):
            if names := in_both & ({*readers[topic]} ^ {*now.get(topic, ())}):
                moved.setdefault(topic, set()).update(names)
    return moved


def _all_readers(tasks: Iterable[SubTopology]) -> set[str]:
    return _names_from(node for task in tasks for node in task.stores if node.events)


def _names_from(steps: Iterable[Node]) -> set[str]:
    """The later steps in any task, except those that only hand their results on."""
    return {
        step.public_name
        for step in steps_from(*(child for step in steps for child in step.children))
        if step.has_store or step.concurrency or step.senders or not step.children
    }
