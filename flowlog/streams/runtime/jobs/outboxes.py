"""Ends the workers' sessions together, so that async steps can move to tasks of their own.

That needs an empty group; see `control/startup/outboxes.py`. Each aggregate's task says in its commits that its
worker is ready. When all do, all workers end their sessions and start new ones.

A task whose commit `has_ids_by_command` is not ready before it has decided all its commands. Calls may have been
made for those, and must get the same `ctx.id` again; see `results/event_causes.py`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from flowlog.streams.control.startup.outboxes import allowed_outboxes, warn_of_forbidden_outboxes
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.analysis.event_readers import event_readers

from .job import IsOver, Job, JobTools

RETRY_S: Final = 60.0
"""A session that has begun among ready workers, and has not moved the steps, lasts at least so long."""


class OutboxHold(TaskHold):
    """The job's state in one task. Only the task of an aggregate has any."""

    def __init__(self, task: Task, job: OutboxJob, last: TaskPosition) -> None:
        super().__init__(task)
        self._job = job
        aggregates = {node.name: node.events for node in task.sub_topology.stores if node.events}
        self.commands_topic = next((events.commands_topic for events in aggregates.values()), "")
        """Empty if the task has no aggregate."""
        is_new = bool(aggregates.keys() - {*last.stores})
        self._has_ids_by_command = last.has_ids_by_command and not is_new
        self._readers = event_readers(task.sub_topology)

    def start(self) -> None:
        self.written()

    @property
    def is_outdated(self) -> bool:
        """Whether its next commit would tell more than the last."""
        last = self.task.committed_position
        is_same = last.awaits_outboxes == self._awaits_outboxes
        is_same &= last.event_readers == self._readers
        return not is_same or self._has_ids_by_command != self._keeps_ids_by_command

    @property
    def _awaits_outboxes(self) -> bool:
        is_busy = self.task.holds.is_filling or self._has_ids_by_command
        return self._job.awaits_outboxes and not is_busy

    @property
    def _keeps_ids_by_command(self) -> bool:
        return (
            self._has_ids_by_command and not self.task.progress.inputs[self.commands_topic].is_idle
        )

    def position_fields(self) -> Mapping[str, Any]:
        if not self.commands_topic:
            return {}
        return {
            "has_ids_by_command": self._keeps_ids_by_command,
            "awaits_outboxes": self._awaits_outboxes,
            "event_readers": self._readers,
        }

    def written(self) -> None:
        if self.commands_topic:
            self._has_ids_by_command &= self.task.committed_position.has_ids_by_command
            self.task.pipeline.ids.has_event_ids = not self._has_ids_by_command


class OutboxJob(Job[OutboxHold]):
    """The job that ends the session when async steps can move."""

    name = "the move of async steps"

    def __init__(self, tools: JobTools) -> None:
        super().__init__(tools)
        session_context = tools.session_context
        topology = tools.task_context.topology
        self._commands = {topics.commands for topics in topology.aggregate_topics()}
        self._allowed = allowed_outboxes(session_context.admin, topology)
        warn_of_forbidden_outboxes(session_context.admin, topology, self._allowed)
        self._earliest_s = session_context.clock.monotonic_s()
        if self._allowed and self._are_all_ready(
            session_context.admin.positions(session_context.app)
        ):
            self._earliest_s += RETRY_S

    @property
    def awaits_outboxes(self) -> bool:
        """Whether this worker is ready to leave its group, so that async steps can move."""
        if not self._allowed:
            return False
        guard = self._session_context.guard
        is_rebuilt = guard.versions.next or not guard.role.is_live
        return not is_rebuilt and self._session_context.clock.monotonic_s() >= self._earliest_s

    def join(self, task: Task, last: TaskPosition) -> OutboxHold:
        return OutboxHold(task, self, last)

    def poll(self, holds: Sequence[OutboxHold]) -> Sequence[OutboxHold]:
        if not self._commands:
            return ()
        for hold in holds:
            if hold.commands_topic and hold.is_outdated:
                hold.task.progress.needs_commit = True
        if self.awaits_outboxes and self._barriers.may_ask():
            with self._asking_cluster():
                self._session_context.topics.has_new_outboxes = self._are_all_ready(
                    self._barriers.positions()
                )
        return ()

    def need(self, hold: OutboxHold) -> None:
        return None

    def step(self, hold: OutboxHold, is_over: IsOver) -> bool:
        return False

    def _are_all_ready(self, positions: Mapping[tuple[str, int], TaskPosition]) -> bool:
        commits = (position for part, position in positions.items() if part[0] in self._commands)
        return {position.awaits_outboxes for position in commits} == {True}
