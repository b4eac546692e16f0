"""Reports the rows that an SQL view still cannot compute once the app has caught up with their cause.

A sale may meet its shop's total before that includes it, and so seem to be 1900 % of it. Such a row is left
out, and its failure is committed to a store, where the row's retraction cancels it. Meanwhile the job waits
as `caught_up` does: in rounds, until the commits have passed the ends of the topics that lead to the task.
A failure that is older than the wait was not passing. It is deleted in the transaction that reports it.

An *erasure* is the removal of one key's data by `flowlog app forget`.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition
from flowlog.streams.operators.changing_rows.unreported import Place
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.analysis.upstream import topics_by_exchange
from flowlog.streams.topology.graph.nodes import StoreNode

from .barrier import Positions
from .job import IsOver, Job, JobTools, Need

log: Final = logging.getLogger("flowlog.streams.tasks")

WAITS_MAX: Final = 10
"""A row that has changed during so many waits, and has always failed, is reported all the same."""


@dataclass(slots=True)
class _Wait:
    """A wait for the app to catch up with the failures of a commit, and earlier ones.

    erasure_count: an erasure retracts rows, so the wait begins again after one.
    rounds: the partitions of those that have not begun.
    ends: what is left of the present round.
    """

    commit: int
    erasure_count: int
    rounds: deque[list[Partition]]
    ends: dict[Partition, int]


class ReportHold(TaskHold):
    """The job's state in one task: the waits that must end before failed rows are reported.

    It never pauses the task. Whoever needs all reports waits for `TaskPosition.unreported`.
    """

    def __init__(self, task: Task) -> None:
        super().__init__(task)
        self.wait: _Wait | None = None
        self.passed = deque[int]([0], maxlen=WAITS_MAX)
        """The commits of the last waits that have ended."""
        self.left = deque[tuple[StoreNode, Place]]()
        """The failures to look at after the last of them."""

    def start(self) -> None:
        self.written()

    def position_fields(self) -> Mapping[str, Any]:
        return {"unreported": self.task.pipeline.unreported.oldest_commit}

    def written(self) -> None:
        self.task.pipeline.unreported.commit = self.task.committed_position.commit_number + 1


class ReportJob(Job[ReportHold]):
    """The job that waits until the app has caught up, and then reports the rows that still fail."""

    name = "the report of failed rows"

    def __init__(self, tools: JobTools) -> None:
        super().__init__(tools)
        self._erased = tools.task_context.erased
        topology = tools.session_context.topics.topology
        self._topics_by_exchange = cache(partial(topics_by_exchange, topology))
        self._written = {
            topic: [written.topic.name for written in part.writes]
            for part in topology.sub_topologies
            for topic in part.topics
        }
        self._repartitions = {name for names in self._written.values() for name in names}

    def join(self, task: Task, last: TaskPosition) -> ReportHold:
        return ReportHold(task)

    def poll(self, holds: Sequence[ReportHold]) -> Sequence[ReportHold]:
        failing = [hold for hold in holds if hold.task.committed_position.unreported]
        for hold in failing:
            if self._erased.in_progress or (
                hold.wait and hold.wait.erasure_count != len(self._erased.requests)
            ):
                hold.wait = None
                hold.left.clear()
        waiting = [hold for hold in failing if not (hold.left or self._erased.in_progress)]
        if waiting and self._barriers.may_ask():
            try:
                self._check(waiting)
            except ClientError as error:  # A topic of a pattern may have been deleted.
                log.warning(
                    "%s: %s waits: %s", self._session_context.app, self.name, error, extra=RARELY
                )
        return failing

    def need(self, hold: ReportHold) -> Need | None:
        return Need.COMMIT if hold.left else None

    def step(self, hold: ReportHold, is_over: IsOver) -> bool:
        task = hold.task
        passed = hold.passed
        task.progress.needs_commit = True
        while hold.left:
            task.pipeline.unreported.maybe_report(
                *hold.left.popleft(), unchanged_since=passed[-1], failing_since=passed[0]
            )
            if is_over():
                break
        self._steps.maybe_send(task)
        return True

    def _check(self, holds: Sequence[ReportHold]) -> None:
        """The ends are read after the commits, so they include all that those have written."""
        positions = self._barriers.positions()
        parts = {part for hold in holds for one in self._rounds(hold.task) for part in one}
        ends = self._session_context.quick_admin.end_offsets(sorted(parts))
        for hold in holds:
            task = hold.task
            wait = hold.wait
            if wait is None or not (wait.rounds or wait.ends):
                commit = task.committed_position.commit_number
                count = len(self._erased.requests)
                wait = hold.wait = _Wait(commit, count, self._rounds(task), {})
            while True:
                wait.ends = {
                    part: end
                    for part, end in wait.ends.items()
                    if not self._has_passed(part, min(end, ends[part]), task, positions)
                }
                if wait.ends or not wait.rounds:
                    break
                wait.ends = {part: ends[part] for part in wait.rounds.popleft()}
            if not wait.ends:
                hold.passed.append(wait.commit)
                hold.left += task.pipeline.unreported.places()

    def _rounds(self, task: Task) -> deque[list[Partition]]:
        counts = self._session_context.topics.counts
        by_exchange = self._topics_by_exchange(task.id.sub_topology)
        return deque(
            [Partition(topic, number) for topic in topics for number in range(counts[topic])]
            for topics in by_exchange
        )

    def _has_passed(self, part: Partition, end: int, task: Task, positions: Positions) -> bool:
        """Whether all results of the records below this offset are committed."""
        position = positions.get((part.topic, part.number))
        offset = 0 if position is None else position.offset
        if (part.topic, part.number) in task.parts:  # Another worker may have taken the task.
            position = task.committed_position
            offset = task.committed_offsets.get(part.topic, 0)
        if position is None:
            return not end
        if position.due or not all(map(position.has_filled, self._written[part.topic])):
            return False
        request = self._session_context.guard.drain_request
        has_stopped = request and position.stopped == request  # This version reads no further.
        offset = position.settled_offset(part.topic, offset)
        return offset >= end or bool(has_stopped and part.topic not in self._repartitions)
