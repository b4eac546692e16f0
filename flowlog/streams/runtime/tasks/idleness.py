"""Detects tasks that have been idle long enough for their windows to be closed."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from flowlog.streams.topology.nodes import FoldNode, StreamJoinNode
from flowlog.streams.topology.topology import SubTopology, TaskId, Topology

from .task import Task


class Idleness:
    """Tracks when each task became idle. Times are in ms, on one monotonic clock."""

    def __init__(self, topology: Topology) -> None:
        self._waits: dict[int, dict[str, int]] = {}
        """Tables with `idle_close`, and how long they wait in ms, by sub-topology."""
        self._lookups: dict[int, set[str]] = {}
        """Topics whose updates do not keep those tables open, by sub-topology."""
        for sub_topology in topology.sub_topologies:
            self._add(sub_topology)
        self._since_ms: dict[TaskId, float] = {}
        self._stream_since_ms: dict[TaskId, float] = {}
        """Like `_since_ms`, without the lookups."""

    def _add(self, sub_topology: SubTopology) -> None:
        waits = {
            node: node.idle_close_ms
            for node in sub_topology.stores
            if isinstance(node, FoldNode | StreamJoinNode) and node.idle_close_ms is not None
        }
        if waits:
            self._waits[sub_topology.number] = {node.name: ms for node, ms in waits.items()}
            self._lookups[sub_topology.number] = sub_topology.topics_only_looked_up(waits)

    def has_idle_close(self, task: Task) -> bool:
        """Whether a step of the task has `idle_close`."""
        return task.id.sub_topology in self._waits

    def note_input(self, task_id: TaskId, now_ms: float, topic: str = "") -> None:
        """The task starts, or has had input from this topic."""
        self._since_ms[task_id] = now_ms
        if topic not in self._lookups.get(task_id.sub_topology, ()):
            self._stream_since_ms[task_id] = now_ms

    def idle_ms(self, task_id: TaskId, now_ms: float) -> float:
        """For how long the task has been idle."""
        return now_ms - self._since_ms.setdefault(task_id, now_ms)

    def idle_tables(self, tasks: Iterable[Task], now_ms: float) -> Iterator[tuple[Task, list[str]]]:
        """The tasks that have been idle for long enough, and their tables to be closed.

        `now_ms`: they have processed all input from before this time.
        """
        for task in filter(self.has_idle_close, tasks):
            number = task.id.sub_topology
            idle_ms = now_ms - self._stream_since_ms.get(task.id, now_ms)
            tables = [name for name, wait_ms in self._waits[number].items() if idle_ms >= wait_ms]
            lookups = self._lookups[number]
            is_idle = lookups.issuperset(task.inputs.unfinished())
            if tables and is_idle and task.upstream.are_idle_except(lookups):
                yield task, tables
