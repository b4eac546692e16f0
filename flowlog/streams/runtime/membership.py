"""Starts and ends a worker's tasks as its consumer group assigns and revokes partitions."""

from __future__ import annotations

import logging
from collections.abc import Collection, Sequence
from typing import Final

from flowlog.base.text_values import plural
from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.errors import FlowlogError
from flowlog.streams.control.resources.input_holds import hold_topics
from flowlog.streams.ports import CommitRefusedError, Committed, TopicPart
from flowlog.streams.runtime.tasks.task_set import TaskSet
from flowlog.streams.stored.positions import decode_position
from flowlog.streams.topology.topology import TaskId

from .committer import REDONE, Committer
from .intake import Intake
from .session_context import SessionContext

log: Final = logging.getLogger("flowlog.streams.worker")


class Membership:
    """A worker's rebalance listener; see `GroupListener`."""

    def __init__(
        self,
        context: SessionContext,
        tasks: TaskSet,
        intake: Intake,
        committer: Committer,
    ) -> None:
        self._context = context
        self._tasks = tasks
        self._intake = intake
        self._committer = committer
        self._restart_reason: FlowlogError | None = None
        self._holds_inputs = False
        tasks.is_taken_over = self._has_commit
        context.input.may_revoke = lambda parts: committer.may_release(self._task_ids(parts))

    def raise_restart(self) -> None:
        """After a poll, raise one of `REDONE` if its messages must be read again."""
        if self._restart_reason is not None:
            reason = self._restart_reason
            self._restart_reason = None
            raise reason

    def start_restored(self) -> None:
        """Start the tasks whose restore has finished."""
        for task in self._tasks.take_restored():
            self._note_start(task.id)
            self._context.input.resume([(topic, task.partition) for topic in task.topics])

    def before_assigned(self, parts: Sequence[TopicPart]) -> Sequence[TopicPart]:
        if parts:
            self._context.guard.check()
            self._context.topics.check()
            self._hold_inputs()
            parts = self._context.matches.startable(parts)
            self._end_open_transactions(parts)
        if here := self._partitions_of(self._task_ids(parts)):
            self.on_revoked(here)
            self._restart_reason = CommitRefusedError("a task was assigned another partition")
        return self._tasks.whole(parts)

    def on_assigned(self, partitions: Sequence[Committed]) -> list[TopicPart]:
        self._tasks.counters.rebalances += 1
        self._tasks.assign(partitions)
        self._intake.leaders.note_assigned(partitions)
        self._intake.gaps.note_assigned(partitions)
        self._committer.has_new_tasks = True
        parts = [(entry.topic, entry.partition) for entry in partitions]
        for task_id in self._task_ids(parts):
            self._note_start(task_id)
        running = self._tasks.running
        restoring_count = len(self._tasks.restoring_jobs())
        log.info(
            "%s: %s, %d to be restored",
            self._context.app,
            plural(len(running) + restoring_count, "task"),
            restoring_count,
        )
        return [part for part in parts if self._tasks.task_id_of(*part) not in running]

    def on_revoked(self, partitions: Collection[TopicPart]) -> None:
        gone = self._task_ids(partitions)
        is_incremental = self._context.input.is_incremental
        if not gone:
            return
        try:
            if not self._committer.commit(released=gone):
                return
        except REDONE as error:
            log.warning("%s: %s; other workers will redo its work", self._context.app, error)
            if not is_incremental:
                self._committer.drop_work()
                return
            self._restart_reason = error
        self._intake.forget(self._partitions_of(gone))
        if is_incremental:
            self._context.input.pause(self._tasks.close(partitions))
            self._tasks.counters.rebalances += 1
        else:
            self._tasks.suspend()

    def on_lost(self) -> None:
        log.warning("%s: lost its partitions", self._context.app)
        self._tasks.counters.rebalances += 1
        self._committer.drop_work()

    def _hold_inputs(self) -> None:
        """Have the broker keep the unread input. Before the group exists, nobody would see its hold."""
        if not self._holds_inputs:
            context = self._context
            hold_topics(context.admin, context.app, context.topics.topology.source_topics())
            self._holds_inputs = True

    def _task_ids(self, parts: Collection[TopicPart]) -> set[TaskId]:
        return {self._tasks.task_id_of(*part) for part in parts}

    def _partitions_of(self, task_ids: Collection[TaskId]) -> list[TopicPart]:
        return [
            part for part in self._tasks.partitions() if self._tasks.task_id_of(*part) in task_ids
        ]

    def _end_open_transactions(self, parts: Sequence[TopicPart]) -> None:
        """End the transactions of previous owners that did not release these partitions.

        This worker may be one of them. The offsets cannot be read while a transaction holds some.
        """
        output = self._context.output
        if not output.transactional_id:
            return
        positions = self._context.admin.positions(self._context.app)
        producers = {positions[part].producer for part in parts if part in positions}
        try:
            if not self._tasks.running:
                output.replace_failed_producer()
            for producer in sorted(producers - {"", output.transactional_id}):
                output.end_transaction_of(producer)
        except CommitRefusedError as error:
            raise ClientError(str(error), code=TIMED_OUT) from None

    def _note_start(self, task_id: TaskId) -> None:
        self._committer.has_new_tasks = True
        if task := self._tasks.running.get(task_id):
            task.progress.note_start(self._context.clock.monotonic_s())

    def _has_commit(self, task_id: TaskId, topics: Collection[str]) -> bool:
        """Whether a worker has committed the task. An open transaction must not hide that."""
        parts = [(topic, task_id.partition) for topic in topics]
        try:
            commits = self._context.quick_admin.commits(self._context.app, parts) if parts else ()
        except ClientError:
            return False
        return any(decode_position(part.metadata, part.offset) for part in commits)
