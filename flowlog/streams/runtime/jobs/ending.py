"""The end of the input: closes all windows and fires all event-time timers, for `flowlog run` and tests.

Whenever the app has processed all of its topics, the next step gets a time of its own, at which it holds nothing
back any more. The steps go in the order in which records flow, so each has all its input before it closes.
Stream time does not move, so no `ttl` or retention ends early, and no result is late. The wall clock does not
move either.

It needs a worker that runs all tasks, and nobody may write input any more.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from flowlog.client.offsets import Partition
from flowlog.streams.records import TIMESTAMP_MAX_MS
from flowlog.streams.runtime.steps.stages import OperatorStage
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import StepEnd, TaskPosition
from flowlog.streams.topology.describe import side_topics
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.topology import Topology

from .job import IsOver, Job, JobTools, Need


class EndHold(TaskHold):
    """The job's state in one task: the times at which its steps were closed. It never pauses the task."""

    def __init__(self, task: Task, last: TaskPosition) -> None:
        super().__init__(task)
        self.ends = dict(last.ends)
        self.next: tuple[OperatorStage, int] | None = None
        """The step to close now, and its time for that."""

    def end_times(self) -> Mapping[Node, int]:
        nodes = (stage.node for stage in self.task.sub_topology.stages)
        return {node: self.ends[node.name].time_ms for node in nodes if node.name in self.ends}

    def position_fields(self) -> Mapping[str, Any]:
        return {"ends": dict(self.ends)} if self.ends else {}

    def start(self) -> None:
        if self.ends:
            self.begin()

    def begin(self) -> None:
        """Let `emit=fl.every(...)` hold nothing back, and let timers have results in the future."""
        self.has_input_ended = self.task.progress.needs_commit = True
        self.task.time_checks.input.limit_ms = TIMESTAMP_MAX_MS
        self.task.progress.end_input()
        self.task.holds.refresh()

    def closing_of(self, stage: OperatorStage) -> tuple[OperatorStage, int] | None:
        """The next value of `next` for this step; None if it has closed."""
        end = self.ends.get(stage.node.name)
        if end and end.count >= stage.operator.closing_count:
            return None
        time_ms = stage.operator.closing_ms()
        return None if time_ms is None else (stage, time_ms + (stage.delay_ms or 0))

    def close(self, stage: OperatorStage, time_ms: int) -> None:
        before = self.ends.get(stage.node.name, StepEnd(-1, 0))
        self.ends[stage.node.name] = StepEnd(max(time_ms, before.time_ms), before.count + 1)
        self.task.progress.needs_commit = True
        self.task.holds.refresh()


class EndJob(Job[EndHold]):
    """The job that closes the app's steps one after the other, once all input is processed."""

    name = "the end of the input"

    def __init__(self, tools: JobTools) -> None:
        super().__init__(tools)
        self._end = tools.input_end
        self._order: list[Node] = []

    def join(self, task: Task, last: TaskPosition) -> EndHold:
        return EndHold(task, last)

    def poll(self, holds: Sequence[EndHold]) -> Sequence[EndHold]:
        if not self._end.is_requested or self._end.is_reached:
            return ()
        for hold in holds:
            hold.next = None
        with self._asking_cluster():
            if self._is_at_rest(holds):
                self._end.is_reached = not self._plan(holds)
        return () if self._end.is_reached else holds

    def need(self, hold: EndHold) -> Need | None:
        return Need.COMMIT if hold.next else None

    def step(self, hold: EndHold, is_over: IsOver) -> bool:
        assert hold.next is not None, "`need` has asked for this step"
        hold.close(*hold.next)
        with self._steps.calling(hold.task):
            hold.task.pipeline.process_stages()
        self._steps.maybe_send(hold.task)
        return True

    def _is_at_rest(self, holds: Sequence[EndHold]) -> bool:
        """Whether all tasks run here, have processed all their input, and have committed it."""
        topics = self._session_context.topics
        tasks = [hold.task for hold in holds]
        parts = topics.topology.sub_topologies
        if len(tasks) < sum(sub_topology.task_count(topics.counts) for sub_topology in parts):
            return False
        if not all(map(_has_nothing_to_do, tasks)):
            return False
        readers = {Partition(*part): task for task in tasks for part in task.parts}
        return all(
            readers[part].progress.processed_offset(part.topic) >= end
            for part, end in self._session_context.quick_admin.end_offsets(list(readers)).items()
        )

    def _plan(self, holds: Sequence[EndHold]) -> bool:
        """Choose the next step; False if all have closed."""
        if not self._end.closes_steps:
            for hold in holds:
                hold.task.progress.end_input()
            return False
        if new := [hold for hold in holds if not hold.has_input_ended]:
            for hold in new:
                hold.begin()
            return True
        stages = [(hold, stage) for hold in holds for stage in hold.task.pipeline.operator_stages]
        self._order = self._order or _in_order_of_flow(self._session_context.topics.topology)
        for node in self._order:
            for hold, stage in stages:
                if stage.node is node:
                    hold.next = hold.closing_of(stage)
            if any(hold.next for hold in holds):
                return True
        return False


def _has_nothing_to_do(task: Task) -> bool:
    is_held = task.holds.holds_handover or task.holds.held_times
    is_done = task.has_committed_all and not task.committed_position.unreported
    return is_done and task.progress.is_settled and not is_held


def _in_order_of_flow(topology: Topology) -> list[Node]:
    """All steps, each after those whose results reach it, also through a topic. Loops are cut anywhere."""
    roots = {source.node: None for part in topology.sub_topologies for source in part.sources}
    seen: set[Node] = set()

    def after(node: Node) -> Iterator[Node]:
        if node not in seen:
            seen.add(node)
            written = {*side_topics(node), *(topic.name for topic in node.sink_topics)}
            readers = (root for root in roots if root.topic.name in written)
            for follower in reversed([*node.children, *readers]):
                yield from after(follower)
            yield node

    return [node for root in reversed(roots) for node in after(root)][::-1]
