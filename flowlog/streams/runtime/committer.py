"""Commits the work of a worker's tasks, or rolls them back to their last commit.

A commit flushes the tasks, writes their outputs, changelogs and offsets in one transaction, and only
then writes the stores. So the stores never hold more than the cluster has committed.

A task counts clicks. At its last commit, ada had 2 and the next offset was 10. Two more of her clicks come:

                        in the task's memory           committed in the cluster   in the store
    `Task.process`      ada=4                          ada=2, offset 10           ada=2
    `Task.flush`        ada=4, also as rows to send    ada=2, offset 10           ada=2
    `StepRunner.send`   ada=4                          ada=2, offset 10           ada=2
    `Output.commit`     ada=4                          ada=4, offset 12           ada=2
    `Task.written`      ada=4                          ada=4, offset 12           ada=4

If the commit is refused, `roll_back` aborts the transaction and makes the task anew from its store,
and the task reads offsets 10 and 11 again. If the worker dies after `Output.commit`, the task's next
owner restores ada=4 from the changelog, and reads on from offset 12.

With `processing="at_least_once"` the order is the same, but no transaction takes back what was sent.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from math import inf
from typing import Final

from msgspec.structs import replace

from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition
from flowlog.streams.errors import StateError, TableMovingError
from flowlog.streams.ports import (
    OFFSET_UNKNOWN,
    CommitRefusedError,
    Committed,
    GiveUp,
    MetadataTooLargeError,
)
from flowlog.streams.progress.joint_watermarks import JointWatermarks
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.runtime.tasks.task_set import TaskSet
from flowlog.streams.stored.positions import TaskPosition, encode_position
from flowlog.streams.topology.topology import TaskId

from .commit_check import CommitCheck, commits_ahead
from .intake import Intake
from .session_context import SessionContext
from .step_runner import StepRunner
from .watchdog import BatchEndedError

log: Final = logging.getLogger("flowlog.streams.worker")

STOP_WAIT_S: Final = 30.0
STORE_FLUSH_S: Final = 30.0
REDONE: Final = (BatchEndedError, CommitRefusedError, TableMovingError)
"""After these the work since the last commit is done again."""


class Committer:
    """The part of a worker that commits its tasks, or rolls them back.

    Used by the task thread only.
    """

    def __init__(
        self,
        context: SessionContext,
        tasks: TaskSet,
        intake: Intake,
        steps: StepRunner,
        *,
        is_lockstep: bool,
    ) -> None:
        self.address = ""
        """Where this worker serves queries; its commits say so."""
        self.on_commit: Callable[[float], None] = lambda started_s: None
        """Called when the group has accepted offsets, so the tasks were this worker's at that time."""
        self.last_commit_s = -inf
        self.has_new_tasks = False
        self._context = context
        self._tasks = tasks
        self._intake = intake
        self._steps = steps
        self._is_lockstep = is_lockstep
        self._check = CommitCheck(context)
        self._next_store_flush_s = 0.0

    def maybe_announce(self) -> None:
        """Commit the new tasks' positions, then their first watermarks, before there is work to lose."""
        if not self.has_new_tasks:
            return
        self.has_new_tasks = False
        self.commit()
        self.commit()

    def commit(self, *, released: Collection[TaskId] = (), may_defer: bool = False) -> bool:
        """Commit all tasks, except those that wait for async calls.

        Returns False if no broker answered while the worker had to stop.

        Args:
            released: the tasks that the worker is releasing; the commit records this.
            may_defer: leave out the tasks that ask for it; see `TaskHold.defers_commit`.

        Raises:
            CommitRefusedError: the work since the last commit has to be done again.
            BatchEndedError: a released task still waits for async calls. The others are committed.
        """
        running = self._tasks.running.values()
        leaving = [task for task in running if task.id in released and task.calls.queues]
        end_s = self._steps.finish(leaving)
        tasks = []
        for task in running:
            if may_defer and task.holds.defers_commit:
                continue
            if task.is_dirty or task.id in released:
                if task.may_flush(is_released=task.id in released):
                    tasks.append(task)
                else:
                    task.lifecycle.miss_commit()
        if not tasks:
            self._check.maybe_check_idle(running)
        elif not self._commit(tasks, released, end_s):
            return False
        for task in leaving:
            if task.state.is_waiting:
                raise BatchEndedError(task.id, "it has to leave, and its async calls take too long")
            task.calls.cancel()
        return True

    def may_release(self, task_ids: Collection[TaskId]) -> bool:
        """Let these tasks finish their calls while the others go on; return whether that has ended."""
        running = self._tasks.running.values()
        leaving = [task for task in running if task.id in task_ids and task.calls.queues]
        if self._context.clock.monotonic_s() >= self._steps.let_leave(leaving):
            return True
        return not any(task.calls.is_running or task.calls.has_news for task in leaving)

    def _commit(self, tasks: Sequence[Task], released: Collection[TaskId], end_s: float) -> bool:
        context = self._context
        started_s = context.clock.monotonic_s()
        self._check_matches(is_releasing=bool(released))
        needs_counts = any(task.needs_partition_counts for task in tasks)
        if needs_counts and not context.output.transactional_id:
            context.topics.check_before_commit()
        give_up = self._patience(started_s, is_releasing=bool(released))
        self._check.maybe_check(self._tasks.running.values(), give_up)
        watermarks = JointWatermarks()
        # A joint watermark may say less than a task's own, until that is repeated. A test must see all
        # at once, and the switch of a rebuild waits until no task repeats one.
        joint = None if self._is_lockstep or context.guard.drain_request else watermarks
        tasks = [
            task
            for task in tasks
            if self._flush(task, joint, started_s, task.id in released, end_s)
        ]
        if not tasks:
            return True
        context.guard.check_commit()
        for task in tasks:  # All steps have run, so no transaction waits for them.
            self._steps.send(task)
        self._steps.send_watermarks(watermarks)
        if needs_counts and context.output.transactional_id:  # The producer gets ready meanwhile.
            context.topics.check_before_commit()
        positions = {task: self._position(task, task.id in released) for task in tasks}
        offsets = self._offsets(positions)
        try:
            is_committed = context.output.commit(offsets, context.input, give_up)
        except MetadataTooLargeError:
            raise _too_large(offsets) from None
        if not is_committed:
            log.warning("%s: stopped without the last commit: no response", context.app)
            self.drop_work()
            return False
        committed_s = context.clock.monotonic_s()
        for task, position in positions.items():
            task.written(position, committed_s)
            if task.id not in released:
                task.progress.start_watermarks()
        self.last_commit_s = context.clock.monotonic_s()
        self._tasks.counters.note_commit(self.last_commit_s - started_s)
        if offsets:
            self.on_commit(started_s)
        context.topics.maybe_trim(_settled(offsets, positions))
        if released:
            self._note_changelog_ends([task for task in tasks if task.id in released])
        if context.clock.monotonic_s() >= self._next_store_flush_s:
            self._flush_stores()
        return True

    def roll_back(self) -> None:
        """Start again from the last commit, with the tasks that are still this worker's."""
        context = self._context
        self._tasks.counters.rollbacks += 1
        context.topics.check()  # else the next commit may fail for the same reason
        if context.matches.refresh():
            self.drop_work()
            return
        context.output.roll_back()
        self._tasks.roll_back()
        for task in self._tasks.running.values():
            task.progress.note_start(context.clock.monotonic_s())
        self._check.note_refusal()
        self.has_new_tasks = True
        context.guard.forget(self._tasks.partitions())
        context.input.read_again(
            {
                (topic, task.partition): task.next_offsets.get(topic, OFFSET_UNKNOWN)
                for task in self._tasks.running.values()
                for topic in task.topics
            }
        )
        self._intake.resume_all()

    def drop_work(self) -> None:
        """Discard all uncommitted work and close the tasks."""
        self._intake.forget(self._tasks.partitions())
        self._tasks.drop()
        self._context.output.roll_back()

    def _patience(self, started_s: float, *, is_releasing: bool) -> GiveUp:
        """Return the test for giving up a commit.

        A commit waits for a broker for ever, unless the worker stops, makes way or gives up all tasks.
        """
        context = self._context
        releases_all = is_releasing and not context.input.is_incremental

        def give_up() -> bool:
            if context.is_making_way():
                return True
            context.matches.check_commit()  # The broker may refuse a deleted topic's offsets forever.
            context.topics.maybe_check()  # The producer waits for a deleted topic to come back.
            now_s = self._steps.watchdog.progress_s = context.clock.monotonic_s()
            return now_s > started_s + STOP_WAIT_S and (releases_all or context.stop.is_set())

        return give_up

    def _check_matches(self, *, is_releasing: bool) -> None:
        if is_releasing:  # The rebalance may be that of a worker that saw a change.
            self._context.matches.refresh()
        self._context.matches.check_commit()

    def _flush(
        self,
        task: Task,
        joint: JointWatermarks | None,
        started_s: float,
        is_released: bool,
        end_s: float,
    ) -> bool:
        """Flush a task. Returns False if that waits for async calls.

        A released task gets until `end_s` for them.
        """
        if not task.state.is_flushing:
            task.progress.begin_commit(started_s)
        releases = self._context.guard.releases_updates or task.holds.has_input_ended
        task.pipeline.set_releases_updates(releases)
        while True:
            with self._steps.calling(task):
                if is_released:
                    task.calls.poll()
                is_flushed = task.flush(joint)
            if is_flushed or not (is_released and self._steps.wait(end_s)):
                return is_flushed

    def _position(self, task: Task, is_released: bool) -> TaskPosition:
        context = self._context
        producer = "" if is_released else context.output.transactional_id
        member = "" if is_released else context.input.member_id()
        return task.position(owner=self.address, producer=producer, member=member)

    def _offsets(self, positions: Mapping[Task, TaskPosition]) -> list[Committed]:
        topics = self._context.topics
        now_ms = self._context.clock.now_ms()
        offsets = []
        definition = topics.definition_id
        migrations = topics.migrations_id
        for task, position in positions.items():
            for topic, offset in task.next_offsets.items():
                part = topic, task.partition
                topic_position = replace(
                    position,
                    definition=definition,
                    migrations=migrations,
                    topic_id=topics.ids.get(topic, ""),
                    leader_epoch=self._intake.leaders.epoch_to_commit(part),
                    offset=offset,
                    log_start=self._intake.gaps.log_start_to_commit(part, offset),
                    at_ms=now_ms,
                )
                offsets.append(
                    Committed(topic, task.partition, offset, encode_position(topic_position))
                )
        return offsets

    def _flush_stores(self) -> None:
        """Flush the stores to bound the restore after a crash: they have no log of their own."""
        self._next_store_flush_s = self._context.clock.monotonic_s() + STORE_FLUSH_S
        tasks = [task for task in self._tasks.running.values() if not task.state.is_waiting]
        self._note_changelog_ends(tasks)
        for task in tasks:
            for store in task.stores.values():
                store.flush(waits=False)

    def _note_changelog_ends(self, tasks: Sequence[Task]) -> None:
        """Right after a commit, record the changelog ends so that reopening needs no replay."""
        written = {
            Partition(topic, task.partition): (task, store)
            for task in tasks
            for store, topic in task.pipeline.store_writer.written_changelogs().items()
        }
        try:
            ends = self._context.admin.end_offsets(written)
            ahead = commits_ahead(self._context.input, tasks) if written else {}
            for partition, end in ends.items():
                task, store = written[partition]
                if ahead.get(task.id) == 0:  # else somebody else may have written to the changelog
                    task.pipeline.store_writer.note_changelog_end(store, end)
        except ClientError as error:
            log.warning(
                "%s: a restart will restore more than it has to: %s", self._context.app, error
            )


def _too_large(offsets: Sequence[Committed]) -> StateError:
    longest = max((len(entry.metadata or "") for entry in offsets), default=0)
    return StateError(
        f"a task needs {longest} bytes of commit metadata, which the cluster refuses",
        code="METADATA_TOO_LARGE",
        hint="raise the brokers' offset.metadata.max.bytes, or give the app's tables and steps"
        " shorter names",
    )


def _settled(
    offsets: Sequence[Committed], positions: Mapping[Task, TaskPosition]
) -> Sequence[Committed]:
    """The offsets from before the records that wait for calls. If the commits expire, those are read again."""
    settled = {
        (topic, task.partition): offset
        for task, position in positions.items()
        for topic, offset in position.settled.items()
    }
    return [
        Committed(entry.topic, entry.partition, settled[part], None)
        if (part := (entry.topic, entry.partition)) in settled
        else entry
        for entry in offsets
    ]
