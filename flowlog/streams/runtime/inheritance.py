"""In a rebuild, copies stream times and other progress from the app's live version to the new one.

A rebuild recomputes state in a new version beside the live one. Its tasks cannot work these values out
where they skip steps, or where retention has deleted input.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from flowlog.streams.ports import TopicPart
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.analysis.upstream import steps_behind
from flowlog.streams.topology.topology import Topology


def inherit(
    task: Task, topology: Topology, live: str, positions: Mapping[TopicPart, TaskPosition]
) -> None:
    """Give a task the live version's times and command senders.

    Call it during a handover, before the task reports that it has finished.

    Args:
        live: the application id of the live version, which has stopped at these positions.
    """
    own = task.committed_position
    senders = {name for position in positions.values() for name in position.command_senders}
    behind = steps_behind(task.sub_topology)
    senders = senders & {node.name for node in behind} | set(own.command_senders)
    task.committed_position = replace(own, command_senders=tuple(sorted(senders)))

    parts = ((topology.topic_in(live, topic), task.partition) for topic in task.topics)
    for position in filter(None, map(positions.get, parts)):
        task.progress.needs_commit |= task.time.step_times.take_over(position)

    has_own_time = any(node.time.affects_results for node in behind - topology.off)
    if not any(node.has_store for node in behind & topology.off):
        return
    for topic in task.topics:
        if (old := positions.get((topology.topic_in(live, topic), task.partition))) is None:
            continue
        if not has_own_time:
            task.progress.advance_to(old.stream_time_ms)
        for name, sent in task.progress.watermarks.sent.items():
            readers = topology.sub_topology_of(name).sources
            if any(source.topic.name == name and source.node in topology.off for source in readers):
                sent.time_ms = max(sent.time_ms, old.sent.get(topology.topic_in(live, name), -1))


def skip_expired_time(
    task: Task, topology: Topology, live: str, positions: Mapping[TopicPart, TaskPosition]
) -> None:
    """Move the time of a task whose input has partly expired, perhaps with its latest record.

    Once the task has read all the rest, it takes the live version's times. That closes the windows
    which the live version has written already.
    """
    progress = task.progress
    parts = {topic: (topology.topic_in(live, topic), task.partition) for topic in task.topics}
    live_positions = {topic: positions[part] for topic, part in parts.items() if part in positions}
    if any(source.is_repartition for source in task.sub_topology.sources) or any(
        progress.processed_offset(topic) < live_position.offset
        for topic, live_position in live_positions.items()
    ):
        return
    for live_position in live_positions.values():
        take_stream_time(task, live_position)
        for name, sent in progress.watermarks.sent.items():
            sent.time_ms = max(
                sent.time_ms, live_position.sent.get(topology.topic_in(live, name), -1)
            )


def take_stream_time(task: Task, old: TaskPosition) -> None:
    """Close the windows that the live version's task has closed. The task must have read all its input."""
    if old.stream_time_ms > task.stream_time_ms:
        task.progress.advance_to(old.stream_time_ms)
        task.pipeline.process_stages()
