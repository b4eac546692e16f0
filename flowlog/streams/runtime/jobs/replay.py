"""Hands the dead letters (failed records) that users want retried to their tasks.

The requests are in the app's *replay log*, a topic that is read outside the consumer group.

A task's earlier owner may have committed a replay that this worker has not read yet. So a task replays
nothing until the log has been read to an end that was looked up after the task had started.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Collection, Sequence
from functools import cached_property
from typing import Final

from flowlog.base.logs import RARELY
from flowlog.errors import FlowlogError
from flowlog.streams.control.logs.app_logs import LetterLog
from flowlog.streams.control.logs.control_log import LOOK_S
from flowlog.streams.ports import Work
from flowlog.streams.runtime.steps.lifecycle import RUNNING
from flowlog.streams.runtime.steps.task_context import TaskContext
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.dead_letters import Letter
from flowlog.streams.stored.failures import record_of
from flowlog.streams.stored.positions import TaskPosition

from .backfill_ranges import Backfills
from .job import IsOver, Job, JobTools, Need
from .replayer import Replayer, place_of

log: Final = logging.getLogger("flowlog.streams.replays")

READ_S: Final = 0.1


class ReplayHold(TaskHold):
    """The job's state in one task: the dead letters that wait to be retried there.

    It never pauses the task, and commits each outcome as a record of the replay log.
    """

    def __init__(self, task: Task, task_context: TaskContext, ticket: int) -> None:
        super().__init__(task)
        self._task_context = task_context
        self.ticket = ticket
        """The log must have been read to its end after this number was drawn."""
        self.due: list[tuple[str, int, Letter]] = []
        """The letters that wait for the task as of the last poll, with their names and requests."""
        self.taken: dict[str, int | None] = {}
        """By letter, the offset of the request that the task has refused; None if it has replayed it."""

    @cached_property
    def replayer(self) -> Replayer:
        task = self.task
        task_context = self._task_context
        return Replayer(
            task_context.topology,
            task_context.partition_counts,
            task.pipeline,
            task.holds.of(Backfills),
        )


class ReplayJob(Job[ReplayHold]):
    """The job that replays the dead letters that users ask for.

    It does nothing in an app without `fl.dlq()`.
    """

    name = "a replay"

    def __init__(self, tools: JobTools) -> None:
        super().__init__(tools)
        session_context = tools.session_context
        transport = tools.transport
        self._lock = threading.Lock()
        self._log = LetterLog(session_context.quick_admin, session_context.app)
        self._drawn_ticket = self._served_ticket = 0
        self._goal: tuple[int, int] | None = None
        """A ticket, and the end offset that serves it."""
        self._is_closed = False
        has_letters = bool(session_context.topics.topology.dead_letter_topics)
        self._work = transport.start("flowlog-replays", self._follow()) if has_letters else None

    def close(self) -> None:
        self._is_closed = True
        if self._work is not None:
            self._work.join()
        self._log.close()

    # The task thread

    def join(self, task: Task, last: TaskPosition) -> ReplayHold:
        self._drawn_ticket += 1
        return ReplayHold(task, self._tools.task_context, self._drawn_ticket)

    def poll(self, holds: Sequence[ReplayHold]) -> Sequence[ReplayHold]:
        role = self._session_context.guard.role
        if not self._log.replays.waiting or not role.is_live or role.drain_request:
            return ()
        by_part = {}
        with self._lock:
            served = self._served_ticket
            waiting = sorted(self._log.replays.waiting.items(), key=lambda item: item[1][0])
        for hold in holds:
            task = hold.task
            hold.due = []
            # A commit without offsets would not fence a worker that has lost the task.
            if hold.ticket <= served and task.next_offsets:
                by_part.update({(topic, task.partition): hold for topic in task.topics})
        deferred = {deferral.record for deferral in self._session_context.guard.versions.deferred}
        sinks = {
            connector.name
            for connector in self._session_context.topics.topology.connectors
            if connector.kind == "sink"
        }
        for name, (request, asked) in waiting:
            if asked.step in sinks and asked.sink_record:
                continue  # See `SinkReplays`.
            letter = self._log.replays.as_seen_by(self._session_context.app, asked)
            if deferred and record_of(letter) in deferred:
                continue  # The next version has left the record out, and replays it after the switch.
            owner = by_part.get(self._place(letter))
            if owner is not None and owner.taken.get(name, -1) not in (None, request):
                owner.due.append((name, request, letter))
        return [hold for hold in holds if hold.due]

    def need(self, hold: ReplayHold) -> Need | None:
        """A letter's task waits for all its calls, so it first works off those that have no place yet."""
        has_backlog = any(
            len(queue.records) > queue.node.concurrency for queue in hold.task.calls.queues
        )
        return Need.TURN if hold.task.is_loaded and not has_backlog else None

    def step(self, hold: ReplayHold, is_over: IsOver) -> bool:
        task = hold.task
        for name, request, letter in hold.due:
            task.progress.needs_commit = True
            with self._steps.calling(task):
                state = hold.replayer.run(letter, request, task.wall_clock())
            hold.taken[name] = None if state == "replayed" else request
            if is_over() or task.state is not RUNNING:
                break
        return True

    def catch_up(self, topics: Collection[str]) -> None:
        if self._log.part.topic in topics:
            self._advance(self._log.read)

    def _place(self, letter: Letter) -> tuple[str, int]:
        """A partition of the letter's task.

        The app's first task refuses the letters that belong to none.
        """
        topics = self._session_context.topics
        place = place_of(letter, topics.topology, topics.counts)
        sources = topics.topology.source_topics()
        for part in topics.topology.sub_topologies if place else ():
            if any(place and place[0] == exchange.topic.name for exchange in part.exchanges):
                return part.topics[0], 0
        if place is not None and place[0] in sources and 0 <= place[1] < topics.counts[place[0]]:
            return place
        return min(sources, default=""), 0

    # In the background

    def _follow(self) -> Work:
        while not self._is_closed:
            before = self._log.next_offset
            try:
                self._advance(self._log.poll)
            except FlowlogError as error:
                log.warning("cannot read %s: %s", self._log.part.topic, error, extra=RARELY)
                yield LOOK_S
            yield READ_S if self._log.next_offset == before else 0.0

    def _advance(self, read: Callable[[], object]) -> None:
        part = self._log.part
        replays = self._log.replays
        with self._lock:
            try:
                read()
            finally:
                if self._log.replays is not replays:  # The topic was replaced.
                    self._served_ticket = 0
                    self._goal = None
        if (
            replays.waiting
            and not self._goal
            and (ticket := self._drawn_ticket) > self._served_ticket
        ):
            self._goal = ticket, self._session_context.quick_admin.end_offsets([part])[part]
        if self._goal is not None and self._log.next_offset >= self._goal[1]:
            self._served_ticket = self._goal[0]
            self._goal = None
