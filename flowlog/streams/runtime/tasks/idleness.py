"""Detects tasks that have been idle long enough for their windows to be closed."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from flowlog.streams.topology.nodes import FoldNode, StreamJoinNode
from flowlog.streams.topology.topology import TaskId, Topology

from .task import Task


class Idleness:
    """Tracks when each task became idle. Times are in ms, on one monotonic clock."""

    def __init__(self, topology: Topology) -> None:
        self._waits = _waits(topology)
        self._since_ms: dict[TaskId, float] = {}

    def note_input(self, task_id: TaskId, now_ms: float) -> None:
        """The task starts, or has had input."""
        self._since_ms[task_id] = now_ms

    def idle_ms(self, task_id: TaskId, now_ms: float) -> float:
        """For how long the task has been idle."""
        return now_ms - self._since_ms.setdefault(task_id, now_ms)

    def idle_tables(self, tasks: Iterable[Task], now_ms: float) -> Iterator[tuple[Task, list[str]]]:
        """The tasks that have been idle for long enough, and their tables to be closed."""
        if not self._waits:
            return
        for task in tasks:
            idle_ms = self.idle_ms(task.id, now_ms)
            waits = self._waits.get(task.sub_topology.number, {})
            tables = [name for name, wait_ms in waits.items() if idle_ms >= wait_ms]
            if tables and task.upstream.are_writers_idle:  # A dead writer may have more.
                yield task, tables


def _waits(topology: Topology) -> dict[int, dict[str, int]]:
    """Tables with `idle_close`, and how long they wait in ms, by sub-topology."""
    found: dict[int, dict[str, int]] = {}
    for sub_topology, node in topology.stores():
        if isinstance(node, FoldNode | StreamJoinNode) and node.idle_close_ms is not None:
            found.setdefault(sub_topology.number, {})[node.name] = node.idle_close_ms
    return found
