"""Finds tasks with a backlog that their progress marks do not show.

Marks in a repartition topic report its writers' progress; see `Writers`. A worker that died, or
was down overnight, could not retract its last mark, which said it had no more input. So a starting
task checks the other tasks' offsets, and distrusts the marks of any task with a backlog until that
task writes new ones. A running task does the same for idle writers; see `IdleWriters`.

A writer may also have finished its backlog while the task was away. Its last mark is then true, but
the earlier ones are not, so the task waits for all writers until it has read what is there now.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping
from math import inf
from typing import Final

from flowlog.base.logs import RARELY
from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition
from flowlog.streams.ports import Admin
from flowlog.streams.progress.plan import TaskName
from flowlog.streams.progress.timing import TIMING
from flowlog.streams.stored.positions import decode_position
from flowlog.streams.topology.topology import TaskId, Topology

from .task import Task

log: Final = logging.getLogger("flowlog.streams.tasks")

RETRY_S: Final = 10.0

HasMore = Callable[[str, int], bool]


def detect_backlogs(
    admin: Admin,
    topology: Topology,
    partition_counts: Mapping[str, int],
    running: Mapping[TaskId, Task],
) -> None:
    """Tell starting tasks which writers have a backlog that their marks do not show."""
    tasks = [task for task in running.values() if task.progress.upstream.topics]
    if not tasks:
        return
    repartitions = [
        Partition(topic, task.partition)
        for task in tasks
        for topic in task.progress.upstream.topics
    ]
    read = [
        Partition(topic, partition)
        for topic in topology.source_topics()
        for partition in range(partition_counts[topic])
    ]
    repartition_ends: Mapping[Partition, int] = {}
    written_ends: Mapping[Partition, int] = {}
    try:
        # First, so that later marks are trusted.
        repartition_ends = admin.stable_offsets(repartitions)
        entries = admin.commits(topology.app, [(part.topic, part.number) for part in read])
        ends = admin.stable_offsets(read)
        written_ends = admin.end_offsets(repartitions)  # Last, to cover all of these commits.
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
        task.progress.doubt(behind, _own_ends(task, repartition_ends))
        task.progress.catch_up_to(_own_ends(task, written_ends))


def _own_ends(task: Task, ends: Mapping[Partition, int]) -> dict[str, int]:
    parts = (Partition(topic, task.partition) for topic in task.progress.upstream.topics)
    return {part.topic: ends[part] for part in parts if part in ends}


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


class IdleWriters:
    """Checks that the idle writers on other workers really have no input, before time passes them.

    An idle writer sends nothing, so its readers cannot tell when its worker has died or hangs.
    """

    def __init__(self, admin: Admin, topology: Topology) -> None:
        """Requests block the worker, so `admin` should time out quickly."""
        self._admin = admin
        self._topology = topology
        self._next_check_s = -inf

    def maybe_check(self, running: Mapping[TaskId, Task], now_s: float) -> None:
        """Called periodically: have the tasks wait for the idle writers that have input."""
        if now_s < self._next_check_s:
            return
        idle = {task: task.progress.upstream.idle_writers_in_the_way() for task in running.values()}
        remote = {writer for writers in idle.values() for writer in writers} - running.keys()
        if remote:
            self._next_check_s = now_s + TIMING.idle_writer_check_s
        try:
            behind = self._with_input(remote) if remote else set()
        except ClientError as error:
            log.warning("cannot check whether idle tasks have input: %s", error, extra=RARELY)
            self._next_check_s = now_s + RETRY_S
            return
        for task, writers in idle.items():
            if writers & behind:
                ends = {topic: one.received_offset for topic, one in task.progress.inputs.items()}
                task.progress.doubt(writers & behind, ends)
            task.progress.trust_idle_writers()

    def _with_input(self, task_ids: Collection[TaskName]) -> set[TaskName]:
        """The tasks whose last commit says that they are idle, but that have records to read."""
        owners = {
            Partition(topic, task_id.partition): task_id
            for task_id in task_ids
            for topic in self._topology.sub_topologies[task_id.sub_topology].topics
        }
        parts = [(part.topic, part.number) for part in owners]
        offsets = {
            Partition(entry.topic, entry.partition): entry.offset
            for entry in self._admin.commits(self._topology.app, parts)
            if (position := decode_position(entry.metadata)) is not None and position.is_idle
        }
        ends = self._admin.stable_offsets(offsets)
        return {owners[part] for part, end in ends.items() if end > offsets[part]}
