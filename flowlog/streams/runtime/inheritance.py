"""Gives a task of a new version what its switched-off steps would have put into its position."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from flowlog.streams.ports import TopicPart
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.build_scope import steps_behind
from flowlog.streams.topology.topology import Topology


def inherit(
    task: Task, topology: Topology, live: str, positions: Mapping[TopicPart, TaskPosition]
) -> None:
    """Call it during a handover, before the task reports that it has finished.

    Args:
        live: the application id of the live version, which has stopped at these positions.
    """
    own = task.committed_position
    senders = {name for one in positions.values() for name in one.command_senders}
    behind = steps_behind(task.sub_topology)
    senders = senders & {node.name for node in behind} | set(own.command_senders)
    task.committed_position = replace(own, command_senders=tuple(sorted(senders)))

    has_own_time = any(node.depends_on_time for node in behind - topology.off)
    if not any(node.has_store for node in behind & topology.off):
        return
    for topic in task.topics:
        if (old := positions.get((topology.topic_in(live, topic), task.partition))) is None:
            continue
        if not has_own_time:
            task.progress.advance_to(old.stream_time_ms)
        for name, sent in task.progress.marks.sent.items():
            readers = topology.sub_topology_of(name).sources
            if any(one.topic.name == name and one.node in topology.off for one in readers):
                sent.time_ms = max(sent.time_ms, old.sent.get(topology.topic_in(live, name), -1))
