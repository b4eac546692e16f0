"""Detects tasks that have been idle long enough for their windows to be closed."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable, Iterator
from math import inf
from typing import Final

from flowlog.logs import RARELY
from flowlog.streams.topology.delays import holders, reaches
from flowlog.streams.topology.nodes import FoldNode, StatefulNode, StreamJoinNode
from flowlog.streams.topology.topology import SubTopology, TaskId, Topology

from .task import Task

log: Final = logging.getLogger("flowlog.streams.tasks")

_WAITS: Final = (
    "idle_close of %s waits for results that %s still holds: give that an idle_close too"
)
_WAITS_LONG: Final = (
    "idle_close of %s still waits after %d s without input: an earlier step has results that only a"
    " new record can release. Is a timer pending before a window?"
)
PATIENCE_MS: Final = 30_000


class Idleness:
    """Tracks when each task became idle. Times are in ms, on one monotonic clock."""

    def __init__(self, topology: Topology, close_clock: Callable[[], int] | None = None) -> None:
        """`close_clock`: if given, `idle_close` and `next_due_ms` count on this clock instead."""
        self._close_clock = close_clock
        self._waits: dict[int, dict[str, int]] = {}
        """Tables with `idle_close`, and how long they wait in ms, by sub-topology."""
        self._lookups: dict[int, set[str]] = {}
        """Topics whose updates do not keep those tables open, by sub-topology."""
        self._holders: dict[str, dict[str, str]] = {}
        """`_holding_writers` of the topics before each table with `idle_close`."""
        for sub_topology in topology.sub_topologies:
            self._add(topology, sub_topology)
        waits_ms = (ms for waits in self._waits.values() for ms in waits.values())
        self._patience_ms = sum(waits_ms) + PATIENCE_MS
        """By then every `idle_close` should have been due, even one after the other."""
        self._since_ms: dict[TaskId, float] = {}
        self._stream_since_ms: dict[TaskId, float] = {}
        """Like `_since_ms`, without the lookups."""

    def _add(self, topology: Topology, sub_topology: SubTopology) -> None:
        waits = {
            node: node.idle_close_ms
            for node in sub_topology.stores
            if isinstance(node, FoldNode | StreamJoinNode) and node.idle_close_ms is not None
        }
        if waits:
            self._waits[sub_topology.number] = {node.name: ms for node, ms in waits.items()}
            self._lookups[sub_topology.number] = sub_topology.topics_only_looked_up(waits)
        for node in waits:
            read = {s.topic.name for s in sub_topology.sources if reaches(s.node, node)}
            self._holders[node.name] = _holding_writers(topology, read)

    def has_idle_close(self, task: Task) -> bool:
        """Whether a step of the task has `idle_close`."""
        return task.id.sub_topology in self._waits

    def note_input(self, task_id: TaskId, now_ms: float, topic: str = "") -> None:
        """The task starts, or has had input from this topic."""
        self._since_ms[task_id] = now_ms
        if topic not in self._lookups.get(task_id.sub_topology, ()):
            self._stream_since_ms[task_id] = self._close_clock() if self._close_clock else now_ms

    def idle_ms(self, task_id: TaskId, now_ms: float) -> float:
        """For how long the task has been idle."""
        return now_ms - self._since_ms.setdefault(task_id, now_ms)

    def idle_tables(self, tasks: Iterable[Task], now_ms: float) -> Iterator[tuple[Task, list[str]]]:
        """The tasks that have been idle for long enough, and their tables to be closed.

        `now_ms`: they have processed all input from before this time.
        """
        now_ms = self._close_clock() if self._close_clock else now_ms
        for task in filter(self.has_idle_close, tasks):
            number = task.id.sub_topology
            idle_ms = now_ms - self._stream_since_ms.get(task.id, now_ms)
            tables = [name for name, wait_ms in self._waits[number].items() if idle_ms >= wait_ms]
            lookups = self._lookups[number]
            is_idle = lookups.issuperset(task.inputs.unfinished())
            is_due = tables and is_idle and task.upstream.are_idle_except(lookups)
            if is_due and not any(self._waits_for_results(task, one, idle_ms) for one in tables):
                yield task, tables

    def _waits_for_results(self, task: Task, table: str, idle_ms: float) -> bool:
        """Whether the table's windows lack results of records that the app has already read."""
        for topic, step in self._holders[table].items():
            if task.upstream.time is not None and task.upstream.time.is_holding(topic):
                if step:
                    log.warning(_WAITS, table, step, extra=RARELY)
                elif idle_ms > self._patience_ms:
                    log.warning(_WAITS_LONG, table, idle_ms / 1000, extra=RARELY)
                return True
        return False

    def next_due_ms(self, now_ms: float) -> float:
        """The next time at which a table will have been idle for long enough; inf if none."""
        times = (
            since_ms + wait_ms
            for task_id, since_ms in self._stream_since_ms.items()
            for wait_ms in self._waits.get(task_id.sub_topology, {}).values()
        )
        return min((time_ms for time_ms in times if time_ms > now_ms), default=inf)


def _holding_writers(topology: Topology, topics: Collection[str]) -> dict[str, str]:
    """The topics whose writers may hold results back. Timers do not count: they hold no records.

    Each has the name of a step that holds them and has no `idle_close`, or "" if there is none.
    """
    found = {}
    for sub_topology in topology.sub_topologies:
        for written in sub_topology.writes:
            steps = [one for one in holders(written.node, ()) if not isinstance(one, StatefulNode)]
            if steps and written.topic.name in topics:
                endless = (one.name for one in steps if not getattr(one, "idle_close_ms", None))
                found[written.topic.name] = min(endless, default="")
    return found
