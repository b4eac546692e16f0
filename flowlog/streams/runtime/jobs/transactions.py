"""Lets the gathered views show each transaction of a database whole or not at all.

    the source       gives each record its position, and commits up to which position it has written all
    an input's task  sends each row with its position, and says up to which offset it has sent all
    this job         reads the source's position, and then the ends of its topic. Once the tasks have sent all
                     below those ends, the position is the source's *frontier*
    the views' task  takes the rows up to the frontiers; see `operators/gathering/frontiers.py`

At a rebuild's switch, both versions must have taken the same rows, or later steps would miss or repeat changes.
So the live version commits its frontiers, the new one goes by those, and they stand still during the switch.
Rows that the new version has not got in its own queues are then taken at once.
Rationale: docs/decisions/0280-transactions-in-views.md.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping, Sequence
from math import inf
from typing import Any, Final

from flowlog.client.offsets import Partition
from flowlog.streams.control.logs.source_progress import SourceProgress
from flowlog.streams.log_positions import LogPosition
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.runtime.tasks.transaction_holds import SourceHold, WaitingHold
from flowlog.streams.stored.positions import TaskPosition, TransactionWaits
from flowlog.streams.topology.graph.names import application_id, gather_topic, name_and_version

from .job import IsOver, Job, JobTools, Need, follow

log: Final = logging.getLogger("flowlog.streams.tasks")

SAMPLE_S: Final = 0.04
"""The least time between two requests for the ends of the sources' topics."""
WARN_S: Final = 60.0


class TransactionJob(Job[TaskHold]):
    """The job that follows the sources' positions for the views' task."""

    name = "the wait for whole transactions"

    def __init__(self, tools: JobTools) -> None:
        super().__init__(tools)
        task_context = tools.task_context
        self._topology = task_context.topology
        self._is_needed = bool(
            self._topology.transactions.views
            and task_context.has_transactions
            and tools.has_connectors
        )
        self._sources: dict[str, SourceProgress] = {}
        self._other_version: TransactionWaits | None = None
        """What the other version of a rebuild has last committed; None until that is read."""
        self._compared_request = 0
        """The drain request during which that was read."""
        self._next_sample_s = self._next_warning_s = -inf

    def join(self, task: Task, last: TaskPosition) -> TaskHold:
        plan = self._topology.transactions
        if task.sub_topology.exchanges:
            return WaitingHold(task, self._topology, last, is_on=self._is_needed)
        if self._is_needed and plan.ways.keys() & task.sub_topology.topics:
            return SourceHold(task, plan)
        return TaskHold(task)

    def poll(self, holds: Sequence[TaskHold]) -> Sequence[TaskHold]:
        if not self._is_needed:
            return ()
        own = [hold for hold in holds if isinstance(hold, WaitingHold) and hold.frontiers]
        if not own:
            self.close()
            return ()
        [hold] = own
        request = self._session_context.guard.role.drain_request
        hold.hold_handover(request not in (0, hold.drained_request))
        hold.is_rebuilt = bool(self._session_context.guard.versions.next)
        with self._asking_cluster():
            self._read_positions(hold)
            self._read_other_version(hold)
            if not request:
                self._sample(hold)
        if self._session_context.guard.role.is_live:  # Otherwise it waits for the live version.
            self._warn_of_waits(hold)
        hold.maybe_ask_for_commit()
        has_resumed = hold.drained_request and not request
        return own if hold.has_work or hold.holds_handover or has_resumed else ()

    def need(self, hold: TaskHold) -> Need | None:
        """The bounds stay until the views have published the rows up to them."""
        holds = hold.task.holds
        return None if holds.awaits_commit or holds.holds_input else Need.TURN

    def step(self, hold: TaskHold, is_over: IsOver) -> bool:
        assert isinstance(hold, WaitingHold), "no other hold has work"
        request = self._session_context.guard.role.drain_request
        if not request:
            hold.drained_request = 0
            hold.advance(self._session_context.clock.monotonic_s())
        elif hold.drained_request != request:
            self._drain(hold, request)
        with self._steps.calling(hold.task):
            return hold.take_due_rows()

    def close(self) -> None:
        while self._sources:
            self._sources.popitem()[1].close()

    # Frontiers

    def _read_positions(self, hold: WaitingHold) -> None:
        assert hold.frontiers is not None
        for source in self._topology.connectors:
            if source.kind != "source" or source.name not in self._topology.transactions.ways:
                continue
            if source.name in self._sources:
                follow(self._sources[source.name])
            else:
                self._sources[source.name] = SourceProgress(
                    self._session_context.quick_admin, source
                ).read()
        hold.frontiers.logs = {
            topic: source.progress for topic, source in self._sources.items() if source.progress
        }

    def _sample(self, hold: WaitingHold) -> None:
        """Ask for the ends of the topics whose sources have come further."""
        frontiers = hold.frontiers
        now_s = self._session_context.clock.monotonic_s()
        assert frontiers is not None
        followed: Collection[str] = ()
        if not self._session_context.guard.role.is_live:
            followed = self._other_version.topics if self._other_version else self._sources
        positions = {
            topic: position
            for topic, progress in (frontiers.logs or {}).items()
            if progress.complete_lsn is not None
            and topic not in followed
            and frontiers.is_new(
                topic, position := LogPosition(progress.generation, progress.complete_lsn)
            )
        }
        if positions and now_s >= self._next_sample_s:
            self._next_sample_s = now_s + SAMPLE_S
            parts = [part for topic in positions for part in self._partitions(topic)]
            ends = self._session_context.quick_admin.end_offsets(parts)
            for topic, position in positions.items():
                frontiers.add_sample(topic, position, [ends[x] for x in self._partitions(topic)])

    def _partitions(self, topic: str) -> list[Partition]:
        return [
            Partition(topic, number) for number in range(self._session_context.topics.counts[topic])
        ]

    def _warn_of_waits(self, hold: WaitingHold) -> None:
        now_s = self._session_context.clock.monotonic_s()
        hold.note_waits(now_s)
        if hold.wait and now_s >= self._next_warning_s:
            self._next_warning_s = now_s + WARN_S
            log.warning("%s: the views' task waits for %s", self._session_context.app, hold.wait)

    # Rebuilds

    def _read_other_version(self, hold: WaitingHold) -> None:
        guard = self._session_context.guard
        frontiers = hold.frontiers
        assert frontiers is not None
        role = guard.role
        versions = guard.versions
        if role.is_live and role.drain_request in (0, self._compared_request):
            return
        if not self._barriers.may_ask():
            return
        name = name_and_version(self._session_context.app).name
        other = application_id(name, versions.next if role.is_live else versions.live)
        commits = self._session_context.quick_admin.positions(other)
        self._other_version = commits.get((gather_topic(other), 0), TaskPosition()).transactions
        self._compared_request = role.drain_request
        if not role.is_live:
            self._take_frontiers(hold, self._other_version, commits)

    def _take_frontiers(
        self, hold: WaitingHold, live: TransactionWaits, commits: Mapping[Any, TaskPosition]
    ) -> None:
        """The rows up to a frontier of the live version lie below the offsets that it has committed."""
        assert hold.frontiers is not None
        for topic, position in live.frontiers.items():
            if topic in self._sources and hold.frontiers.is_new(topic, position):
                positions = [commits.get((topic, part.number)) for part in self._partitions(topic)]
                ends = [commit.offset if commit else 0 for commit in positions]
                hold.frontiers.add_sample(topic, position, ends)

    def _drain(self, hold: WaitingHold, request: int) -> None:
        """Bring the views to where both versions have them at the switch."""
        guard = self._session_context.guard
        frontiers = hold.frontiers
        assert frontiers is not None
        if self._compared_request != request or self._other_version is None:
            return
        if not guard.role.is_live:
            hold.advance(self._session_context.clock.monotonic_s())
            if not frontiers.have_reached(self._other_version.frontiers):
                return
        if hold.has_due_rows or not hold.task.is_at_commit:
            return
        kept: Collection[str] = frontiers.views.keys() & guard.versions.kept
        lost: Collection[str] = ()
        if guard.role.is_live:
            lost = frontiers.views.keys() - {*kept, *self._other_version.views}
        hold.release([*kept, *lost, *hold.streams], exempt=lost)
        hold.drained_request = request
        hold.hold_handover(False)
