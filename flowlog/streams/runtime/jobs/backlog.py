"""Stops event time downstream of file sources, until the files that a worker starts with are processed.

These files are the *backlog*. A step's *rank* is its place in the order in which time is released.

With time stopped, the order of these files makes no row late. Whenever all is processed, the steps
of the next rank go on, in the order in which records flow. If a row of a later file comes too late,
the task's commits say so.

After a recompute with `KeptResults`, the worker first reads only as far as it had before, and
brings the steps downstream of those results to the time that they had. Its next session does the
rest.

It needs a worker that runs all tasks, as under `flowlog dev` and `flowlog run`.

A *recompute* deletes an app's state after its code or files have changed, and processes the input
again.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from flowlog.client.offsets import Partition
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import HeldTime, TaskPosition
from flowlog.streams.topology.analysis.upstream import Upstream
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.topology import Topology
from flowlog.streams.topology.upkeep.file_inputs import FileInputs, ranks_of

from .job import Backlog, IsOver, Job, JobTools, Need


class _Steps:
    """The steps that are affected while a worker reads the files that it started with.

    kept: those whose results must not be written again, and those before them.
    ranks: of those that are held, and of the kept ones that depend on time.
    topics: those that lead to any of them.
    """

    def __init__(self, topology: Topology, backlog: Backlog) -> None:
        upstream = Upstream(topology)
        kept = backlog.kept
        self.held = FileInputs(topology).held
        writers = (
            writer for topic in (kept.topics if kept else ()) for writer in upstream.writers[topic]
        )
        self.kept = upstream.of([*writers, *topology.off])
        timed = self.held | {node for node in self.kept if node.time.affects_results}
        self.ranks = ranks_of(upstream, timed)
        self.topics = upstream.topics_between(upstream.of(self.held) | self.kept)


class BacklogHold(TaskHold):
    """The state of `BacklogJob` in one task. This base class stops no step's time.

    `ranks`: of the task's steps that have yet to go on.
    """

    def __init__(self, task: Task) -> None:
        super().__init__(task)
        self.ranks: dict[Node, int] = {}
        self.is_due = False

    def release(self) -> None:
        """Let the steps of its lowest rank go on."""


class _OwnHold(BacklogHold):
    """The job's state in a task whose worker has a backlog. It holds the steps' time, rank by rank."""

    def __init__(self, task: Task, last: TaskPosition, backlog: Backlog, steps: _Steps) -> None:
        super().__init__(task)
        self._backlog = backlog
        self._steps = steps
        self._time = last.held or HeldTime(last.stream_time_ms)
        own = [stage.node for stage in task.sub_topology.stages if stage.node in steps.ranks]
        noted = last.late_steps if backlog.notes_late else ()
        self._late = {node.name for node in steps.held if node.name in noted}
        if not backlog.is_processed:
            self.ranks = {
                node: steps.ranks[node] for node in own if steps.ranks[node] >= self._time.rank
            }
        self.holds_handover = bool(self.ranks)
        times_ms = backlog.kept.times_ms if backlog.kept else {}
        earlier = (times_ms.get(topic, {}).get(task.partition, -1) for topic in task.topics)
        self._earlier_ms = max(earlier, default=-1)
        self._kept = steps.kept.intersection(own)

    def held_times(self) -> Mapping[Node, int]:
        held = self._steps.held.intersection(self.ranks)
        return dict.fromkeys(self._kept, self._earlier_ms) | dict.fromkeys(held, self._time.time_ms)

    def start(self) -> None:
        if self._backlog.notes_late:
            for stage in self.task.pipeline.operator_stages:
                if stage.node in self._steps.held:
                    stage.on_late = partial(self._late.add, stage.node.name)
                    stage.warns = not self._backlog.recomputes_late

    def position_fields(self) -> Mapping[str, Any]:
        return {"held": self._time if self.ranks else None, "late_steps": tuple(sorted(self._late))}

    def written(self) -> None:
        self._backlog.has_late |= bool(self._late) and self._backlog.recomputes_late

    def release(self) -> None:
        rank = min(self.ranks.values())
        task = self.task
        is_kept = any(self.ranks.get(node) == rank for node in self._kept)
        self.ranks = {node: node_rank for node, node_rank in self.ranks.items() if node_rank > rank}
        self._time = HeldTime(self._time.time_ms, rank + 1)
        self.holds_handover = bool(self.ranks)
        task.progress.needs_commit = True
        task.holds.refresh()
        if is_kept:
            task.progress.advance_to(self._earlier_ms)
            task.time.follow_step_times(0, is_silent=True)
        task.pipeline.process_stages()


class BacklogJob(Job[BacklogHold]):
    """The job that lets event time go on, step by step, during a backlog.

    It does so as the files that the worker started with are processed.

    It releases the steps of the next rank whenever all before them is processed.
    """

    name = "the backlog of files"

    def __init__(self, tools: JobTools) -> None:
        super().__init__(tools)
        self._backlog = tools.backlog
        self._kept = tools.backlog and tools.backlog.kept
        self._own = (
            _Steps(tools.session_context.topics.topology, tools.backlog) if tools.backlog else None
        )

    def join(self, task: Task, last: TaskPosition) -> BacklogHold:
        if self._backlog is None or self._own is None:
            return BacklogHold(task)
        return _OwnHold(task, last, self._backlog, self._own)

    def poll(self, holds: Sequence[BacklogHold]) -> Sequence[BacklogHold]:
        backlog = self._backlog
        if backlog is None or backlog.is_processed or backlog.kept is not self._kept:
            return ()
        for hold in holds:
            hold.is_due = False
        with self._asking_cluster():
            if self._is_at_rest(holds):
                self._plan(holds, backlog)
        return [hold for hold in holds if hold.ranks]

    def need(self, hold: BacklogHold) -> Need | None:
        return Need.COMMIT if hold.is_due else None

    def step(self, hold: BacklogHold, is_over: IsOver) -> bool:
        with self._steps.calling(hold.task):
            hold.release()
        self._steps.maybe_send(hold.task)
        return True

    def _plan(self, holds: Sequence[BacklogHold], backlog: Backlog) -> None:
        if ranks := [rank for hold in holds for rank in hold.ranks.values()]:
            for hold in holds:
                hold.is_due = min(ranks) in hold.ranks.values()
        elif backlog.kept is not None:
            backlog.on_recomputed()
            backlog.kept = None
        else:
            backlog.is_processed = True

    def _is_at_rest(self, holds: Sequence[BacklogHold]) -> bool:
        """Whether all that leads to its steps is processed and committed. Other input may go on."""
        topics = self._session_context.topics
        own = self._own
        assert own is not None, "it has a backlog"
        if len(holds) < sum(
            sub_topology.task_count(topics.counts)
            for sub_topology in topics.topology.sub_topologies
        ):
            return False
        readers: dict[Partition, Task] = {}
        for hold in holds:
            if parts := [Partition(*part) for part in hold.task.parts if part[0] in own.topics]:
                readers |= dict.fromkeys(parts, hold.task)
                others = (other for other in hold.task.holds.all if other is not hold)
                is_held = any(own.kept.intersection(other.held_times()) for other in others)
                if is_held or not hold.task.has_committed_all:
                    return False
        ends = self._session_context.quick_admin.end_offsets(list(readers)) if readers else {}
        for part, end in ends.items():
            limit = self._session_context.guard.limit((part.topic, part.number))
            wanted = end if limit is None else min(end, limit)
            if readers[part].progress.processed_offset(part.topic) < wanted:
                return False
        return True
