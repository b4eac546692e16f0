"""Keeps windows open until a task has read all old records of the sources with `history=True`.

A *history* is the old records, in any order, that a source with `history=True` begins with.

Stream time and watermarks go on as usual. Only the steps do not see that time, so no record is late and
no window closes. The source notes the end of its topic in the connector log. A task downstream of a
repartition topic waits until the commits of all its writers say that the history has passed, and
then reads what they sent. A history is named after its source.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from functools import cache, partial
from typing import Any, Final

from flowlog.client.offsets import Partition
from flowlog.streams.control.logs.connector_log import ConnectorLog, HistoryEnded
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.analysis.history import history_inputs
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.topology import Topology

from .barrier import Positions
from .job import IsOver, Job, JobTools, Need

log: Final = logging.getLogger("flowlog.streams.tasks")


class HistoryHold(TaskHold):
    """The job's state in one task, which stops the steps' time while a source's history is read.

    It also delays the handover to a new version of the app, which must close a history's windows first.
    """

    def __init__(self, task: Task, topology: Topology, last: TaskPosition) -> None:
        super().__init__(task)
        self.inputs = history_inputs(topology, task.sub_topology)
        self.passed = {name: last.histories.get(name, False) for name in self.inputs}
        self.ends: dict[str, dict[str, int] | None] = {}
        """For each history whose source has ended and that has not passed: the offsets up to which the
        task has to process its topics. None while earlier tasks are still writing these."""
        self.holds_handover = not all(self.passed.values())

    def start(self) -> None:
        self.task.progress.open_histories = {name for name in self.passed if not self.passed[name]}

    def held_times(self) -> Mapping[Node, int]:
        stores = self.task.sub_topology.stores if self.holds_handover else ()
        return {node: -1 for node in stores if node.time.affects_results or node.window_of_rows}

    def position_fields(self) -> Mapping[str, Any]:
        return {"histories": dict(self.passed)}

    def processed(self) -> list[str]:
        """The histories whose last records the task has processed."""
        task = self.task

        def offset_of(topic: str) -> int:
            processed = {topic: task.progress.processed_offset(topic)}
            return task.calls.settled_offsets(list(task.calls.by_step), processed)[topic]

        return [
            name
            for name, ends in self.ends.items()
            if ends is not None and all(offset_of(topic) >= ends[topic] for topic in ends)
        ]

    def end(self, name: str) -> None:
        del self.ends[name]
        self.task.progress.open_histories.discard(name)
        self.passed[name] = self.task.progress.needs_commit = True
        self.holds_handover = not all(self.passed.values())
        self.task.holds.refresh()


class HistoryJob(Job[HistoryHold]):
    """The job that lets the time of a task's steps go on once the task has had all of a history."""

    name = "the end of a history"

    def __init__(self, tools: JobTools) -> None:
        super().__init__(tools)
        self._events = ConnectorLog(tools.session_context.quick_admin, tools.session_context.app)
        topology = tools.session_context.topics.topology
        self._histories_of = cache(
            lambda number: history_inputs(topology, topology.sub_topologies[number])
        )

    def join(self, task: Task, last: TaskPosition) -> HistoryHold:
        return HistoryHold(task, self._session_context.topics.topology, last)

    def poll(self, holds: Sequence[HistoryHold]) -> Sequence[HistoryHold]:
        held = [hold for hold in holds if hold.holds_handover]
        if held and self._barriers.may_ask():
            with self._asking_cluster():
                self._events.read()
                for hold in held:
                    self._find_ends(hold)
        return [hold for hold in held if hold.ends]

    def need(self, hold: HistoryHold) -> Need | None:
        return Need.COMMIT if hold.processed() else None

    def step(self, hold: HistoryHold, is_over: IsOver) -> bool:
        for name in hold.processed():
            log.info(
                "%s: task %s has had the history of %s",
                self._session_context.app,
                hold.task.id,
                name,
            )
            hold.end(name)
        return True

    def _find_ends(self, hold: HistoryHold) -> None:
        session_context = self._session_context
        partition = hold.task.partition
        for name, topics in hold.inputs.items():
            ended = self._events.find(HistoryEnded, name, session_context.topics.ids.get(name, ""))
            if hold.passed[name] or not ended or hold.ends.setdefault(name) is not None:
                continue
            if all(
                self._barriers.has_passed(
                    ("history", name, topic), partial(self._is_written, name, topic)
                )
                for topic in topics
                if topic != name
            ):
                parts = [Partition(topic, partition) for topic in topics]
                ends = {
                    part.topic: end
                    for part, end in session_context.quick_admin.end_offsets(parts).items()
                }
                if name in ends:
                    ends[name] = min(ends[name], ended[0].ends.get(partition, 0))
                hold.ends[name] = ends

    def _is_written(self, name: str, topic: str, positions: Positions) -> bool:
        """Whether all that a history leads to is in a repartition topic.

        A writer keeps its windows open until each of its histories has passed.
        """
        topology = self._session_context.topics.topology
        counts = self._session_context.topics.counts
        done = {
            part
            for part, position in positions.items()
            if name in position.histories
            and all(position.histories.values())
            and position.has_filled(topic)
        }
        return all(
            any((source, number) in done for source in writer.topics)
            for writer in topology.writers_of(topic)
            if name in self._histories_of(writer.number)
            for number in range(writer.task_count(counts))
        )
