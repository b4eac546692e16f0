"""Finds tasks with a backlog that their progress marks do not show.

Marks in a repartition topic report its writers' progress; see `progress`. A worker that died, or
was down overnight, could not retract its last mark, which said it had no more input. So a starting
task checks the other tasks' offsets, and distrusts the marks of any task with a backlog until that
task writes new ones.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Final

from flowlog.client.cluster import Cluster
from flowlog.client.committed import committed_entries
from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition, last_stable_offsets
from flowlog.streams.topology.topology import TaskId, Topology

from .task import Task

log: Final = logging.getLogger("flowlog.streams.tasks")

HasMore = Callable[[str, int], bool]


def detect_backlogs(
    cluster: Cluster,
    topology: Topology,
    partition_counts: Mapping[str, int],
    running: Mapping[TaskId, Task],
) -> None:
    """Tell starting tasks which writers have a backlog that their marks do not show."""
    tasks = [task for task in running.values() if task.upstream.topics]
    if not tasks:
        return
    repartitions = [
        Partition(topic, task.partition) for task in tasks for topic in task.upstream.topics
    ]
    read = [
        Partition(topic, partition)
        for topic in topology.source_topics()
        for partition in range(partition_counts[topic])
    ]
    repartition_ends: Mapping[Partition, int] = {}
    try:
        # First, so that later marks are trusted.
        repartition_ends = last_stable_offsets(cluster, repartitions)
        entries = committed_entries(cluster, topology.app)
        ends = last_stable_offsets(cluster, read)
        committed = {Partition(one.topic, one.partition): one.offset for one in entries}
        more = {part for part, end in ends.items() if end > committed.get(part, 0)}
    except ClientError as error:
        log.warning(
            "%s: cannot check for backlogs, so all tasks wait for each other's progress: %s",
            topology.app,
            error,
        )
        more = set(read)
    behind = tasks_behind(topology, partition_counts, lambda *part: Partition(*part) in more)
    for task in tasks:
        own = {
            part.topic: end
            for part, end in repartition_ends.items()
            if part.number == task.partition
        }
        task.invalidate_marks(behind, own)


def tasks_behind(
    topology: Topology, partition_counts: Mapping[str, int], has_more: HasMore
) -> set[TaskId]:
    """The tasks with unread input, and all tasks downstream of them.

    `has_more`: whether there are records in a partition of a topic that the app has not committed.
    """
    behind = {
        TaskId(sub_topology.number, partition)
        for sub_topology in topology.sub_topologies
        for partition in range(sub_topology.task_count(partition_counts))
        for topic in sub_topology.topics
        if partition < partition_counts[topic] and has_more(topic, partition)
    }
    left, seen = [task_id.sub_topology for task_id in behind], set[int]()
    while left:
        number = left.pop()
        if number not in seen:
            seen.add(number)
            for written in topology.sub_topologies[number].writes:
                reader = topology.sub_topology_of(written.topic.name)
                left.append(reader.number)
                count = reader.task_count(partition_counts)
                behind |= {TaskId(reader.number, partition) for partition in range(count)}
    return behind
