"""Tells a worker's tasks which partitions have a silent or a failed leader; see `progress.failover`.

A worker sees a leader fail only while it fetches the partition, and one host may take both with it.
So each commit has the partition's leader epoch, and the task's next owner compares that with the
cluster's. If the leader of a busy partition has changed in between, the producers are waited for.
Without such a commit they are waited for if the partition lacks a replica, which may have led it.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Final

from flowlog.client.errors import ClientError
from flowlog.streams.ports import Committed, Polled, Replicas, TopicPart
from flowlog.streams.progress.failover import NO_EPOCH, Failover, LeaderView
from flowlog.streams.progress.input_progress import InputProgress
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.runtime.tasks.task_set import TaskSet
from flowlog.streams.stored.positions import decode_position

from .session_context import SessionContext

log: Final = logging.getLogger("flowlog.streams.tasks")

_LEADER_FAILED: Final = (
    "%s: the leader of %s-%d has changed, or was out of reach. Windows and timers wait until the"
    " partition's producers are back, at most %g s (leader_wait=)"
)


class LeaderFailures:
    """A tracker of the leaders of a worker's input partitions. Used by the task thread only."""

    def __init__(self, context: SessionContext, tasks: TaskSet) -> None:
        self._app = context.app
        self._reader = context.input
        self._admin = context.quick_admin
        self._tasks = tasks
        self._wait_s = context.topics.topology.time_rules.leader_wait_ms / 1000
        self._failovers: dict[TopicPart, Failover] = {}
        """They outlast their partitions' tasks, because a failed broker often makes tasks start again."""
        self._earlier_epochs: dict[TopicPart, int] = {}
        """The last known epochs of partitions that the worker has not followed since then."""
        self._changed: dict[TopicPart, int] = {}
        """The same for busy partitions that have a later epoch now, until their replicas are known."""
        self._replicas: Future[Mapping[TopicPart, Replicas]] | None = None

    def note_assigned(self, commits: Sequence[Committed]) -> None:
        """Take the last commits of new partitions."""
        for commit in commits if self._wait_s else ():
            position = decode_position(commit.metadata)
            epoch = position.leader_epoch if position else NO_EPOCH
            self._earlier_epochs[commit.topic, commit.partition] = epoch

    def epoch_to_commit(self, part: TopicPart) -> int:
        """The last leader epoch whose leader the partition's producers are taken to have found."""
        epoch = failover.settled_epoch if (failover := self._failovers.get(part)) else NO_EPOCH
        return self._earlier_epochs.get(part, self._changed.get(part, epoch))

    def is_check_urgent(self, polled: Polled) -> bool:
        """Whether the poll has a new partition. That must not count as silent before a `check`."""
        new = self._earlier_epochs.keys()
        return bool(new) and not (new.isdisjoint(polled.ends) and new.isdisjoint(polled.batches))

    def check(self, paused: Collection[TopicPart], now_s: float) -> None:
        """Tell the tasks which partitions the client cannot fetch, and whose leader has failed."""
        owners = {part: task for task in self._tasks.running.values() for part in task.parts}
        fetched = owners.keys() - paused
        cut_off = self._reader.find_cut_off(fetched, now_s)
        for part, task in owners.items():
            task.progress.inputs[part[0]].is_cut_off = part in cut_off
        if not self._wait_s:
            return
        timed = [part for part, task in owners.items() if part[0] in task.progress.timed_topics]
        for part in (self._earlier_epochs.keys() & owners.keys()).difference(timed):
            del self._earlier_epochs[part]
        for part, end in self._reader.seen_ends(fetched.intersection(timed)).items():
            failed_s = now_s if part in cut_off else self._reader.last_error_s
            confirmed_s = self._reader.confirmed_s(part, end)
            epoch = self._reader.leader_epoch(part)
            lost_s = self._reader.connection_lost_s(part)
            view = LeaderView(epoch, end, confirmed_s, failed_s, lost_s)
            self._follow(part, view, now_s)
            if part in self._earlier_epochs and view.epoch != NO_EPOCH:
                self._compare_epochs(part, view, owners[part].progress.inputs[part[0]], now_s)
        if self._changed:
            self._judge_changes()
        for part in timed:
            failover = self._failovers.get(part) if part in fetched else None
            self._tell(owners[part], part[0], failover, now_s)

    def _follow(self, part: TopicPart, view: LeaderView, now_s: float) -> None:
        if (failover := self._failovers.get(part)) is None:
            self._failovers[part] = Failover(view, self._wait_s)
            return
        failover.note_outage(view, now_s)
        if failover.is_outdated(now_s):
            self._earlier_epochs.setdefault(part, failover.settled_epoch)
            self._failovers[part] = Failover(view, self._wait_s, failover.writable_s)
        elif failover.note(view, now_s):
            self._changed.pop(part, None)
            log.warning(_LEADER_FAILED, self._app, *part, self._wait_s)

    def _compare_epochs(
        self, part: TopicPart, view: LeaderView, progress: InputProgress, now_s: float
    ) -> None:
        """Begin to wait for the producers if the leader has changed while the worker did not look."""
        failover = self._failovers[part]
        earlier_epoch = self._earlier_epochs.pop(part)
        is_busy = view.end_offset > progress.fetched_offset or not progress.is_silent
        if is_busy and view.end_offset > 0:
            failover.note_busy(now_s)
            if view.epoch > max(earlier_epoch, 0) and not failover.has_failed:
                failover.begin_wait(now_s)
                self._changed[part] = earlier_epoch

    def _judge_changes(self) -> None:
        """End the waits that the partitions' replicas show to be needless.

        A partition with one replica has the leader that it had.
        """
        if self._replicas is None:
            topics = {topic for topic, _ in self._changed}
            self._replicas = self._admin.in_background(partial(self._admin.replicas, topics))
        if not self._replicas.done():
            return
        answer = self._replicas
        self._replicas = None
        try:
            replicas = answer.result()
        except ClientError as error:
            log.debug("cannot ask for the replicas of partitions: %s", error)
            return
        for part in sorted(self._changed.keys() & replicas.keys()):
            total_count, in_sync_count = replicas[part]
            has_commit = self._changed.pop(part) != NO_EPOCH
            failover = self._failovers[part]
            if total_count == 1 or not (has_commit or in_sync_count < total_count):
                failover.end_wait()
            elif failover.has_failed:
                log.warning(_LEADER_FAILED, self._app, *part, self._wait_s)

    def _tell(self, owner: Task, topic: str, failover: Failover | None, now_s: float) -> None:
        progress = owner.progress.inputs[topic]
        progress.awaits_producers = (
            failover is not None and progress.has_producers and failover.awaits_producers(now_s)
        )
        if failover is None or not progress.wait_s:
            return
        if not progress.is_silent:
            progress.producers.writable_s = failover.writable_s
        if failover.writable_s > now_s:
            # Other tasks may get the partition's records through a repartition topic.
            for task in self._tasks.running.values():
                time = task.progress.time
                if time is not None and (task is owner or task.progress.upstream.writers):
                    time.note_outage(failover.writable_s)
