"""Finds out how far the writers of repartition topics have committed their input.

From that, the readers know whether earlier records are still on their way; see `WriterCommits`.

For the worker's own tasks that needs no request. For the others it asks for the end offsets of their
inputs and for their commits, in the background, and only while a task here has use for the answer.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Collection, Mapping
from concurrent.futures import Future
from functools import partial
from math import inf
from typing import Final, NamedTuple

from flowlog.base.logs import RARELY
from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition
from flowlog.streams.ports import Committed, TopicPart
from flowlog.streams.progress.ends import EndOffsets
from flowlog.streams.progress.timing import Timing
from flowlog.streams.progress.writer_commits import WriterCommits
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import TaskPosition, decode_position
from flowlog.streams.topology.analysis.watched_writers import WatchedWriter, watched_writers
from flowlog.streams.topology.topology import TaskId

from .session_context import SessionContext

log: Final = logging.getLogger("flowlog.streams.tasks")

RETRY_S: Final = 1.0


class _Answer(NamedTuple):
    """The end offsets and commits that one request has fetched.

    The ends are from after `asked_s`, the commits from after those, and both from before `seen_s`.
    """

    asked_s: float
    ends: Mapping[Partition, int]
    commits: Collection[Committed]
    seen_s: float


class _RemoteInput:
    """A partition that a task on another worker reads."""

    def __init__(self) -> None:
        self.ends = EndOffsets()
        self.offset = 0
        """The committed one. Records below it may still wait for calls."""
        self.position: TaskPosition | None = None
        self.committed_s = inf
        """When this commit was first seen. Those that change nothing for readers count as one."""
        self.asked_s = -inf
        """The time at which this commit was known to be still the last one."""


class UpstreamWatch:
    """A tracker of the recent commits of the tasks that write each topic.

    Used by the task thread only.
    """

    def __init__(self, context: SessionContext, timing: Timing) -> None:
        self._context = context
        self._timing = timing
        topology = context.topics.topology
        self._writers = watched_writers(
            topology, context.topics.counts, with_own_inputs=timing.wait_s > 0
        )
        self._repartitions = {
            written.topic.name for part in topology.sub_topologies for written in part.writes
        }
        self._watched_repartitions = self._repartitions & self._writers.keys()
        self.commits: Mapping[str, WriterCommits] = {
            topic: WriterCommits(writer.number for writer in self._writers.get(topic, ()))
            for topic in (*self._repartitions, *self._writers)
        }
        self.local_parts: list[TopicPart] = []
        """The partitions that this worker reads, and whose ends matter to a reader."""
        self._remote = defaultdict[TopicPart, _RemoteInput](_RemoteInput)
        self._remote_parts: list[TopicPart] = []
        self._running: set[TaskId] = set()
        self._asking: Future[_Answer] | None = None
        self._asked_s = self._failed_s = -inf
        self._drain_request = 0

    def follow_tasks(self, running: Mapping[TaskId, Task]) -> None:
        """Sort the writers' inputs into local and remote ones.

        Called before the tasks get their messages.
        """
        if running.keys() == self._running or not self._writers:
            return
        self._running = set(running)
        local = set[TopicPart]()
        remote = set[TopicPart]()
        for topic, writers in self._writers.items():
            self.commits[topic].has_remote = any(writer.task not in running for writer in writers)
            local.update(
                part for task in running.values() for part in task.parts if part[0] == topic
            )
            for writer in writers:
                parts = ((name, writer.task.partition) for name in writer.inputs)
                (local if writer.task in running else remote).update(parts)
        self.local_parts = sorted(local)
        self._remote_parts = sorted(remote)
        for part in self._remote.keys() - remote:
            del self._remote[part]

    def update(self, running: Mapping[TaskId, Task], now_s: float) -> None:
        """Note how far each writer has committed.

        Called after the tasks have got their partitions' end offsets.
        """
        if not self._writers:
            return
        if (request := self._context.guard.drain_request) != self._drain_request:
            self._drain_request = request
            for commits in self.commits.values():
                commits.forget()
        self._maybe_ask(running.values(), now_s)
        if self._asking is not None and self._asking.done():
            self._take_answer(self._asking, running.values())
        for topic, writers in self._writers.items():  # Upstream topics come first.
            commits = self.commits[topic]
            for writer in writers:
                if (task := running.get(writer.task)) is not None:
                    self._note_local(commits, topic, writer, task)
                elif self._remote:
                    self._note_remote(commits, topic, writer)

    def _note_local(
        self, commits: WriterCommits, topic: str, writer: WatchedWriter, task: Task
    ) -> None:
        progress = task.progress
        offsets = task.committed_offsets
        if topic in progress.watermarks.backfilled or _owes_records(task.committed_position, topic):
            return
        complete_s = passable_s = inf
        for name in writer.inputs:
            if read := progress.inputs.get(name):
                offset = task.committed_position.settled_offset(
                    name, offsets.get(name, 0), writer.calls_beside
                )
                received_s = read.ends.complete_s(offset)
                complete_s = min(complete_s, self._complete_s(name, received_s))
                if name not in writer.circular:
                    passable_s = min(
                        passable_s, self._passable_s(name, received_s, task.committed_position)
                    )
        next_ms = progress.next_input_ms(topic)
        commits.note(writer.number, progress.committed_s, complete_s, next_ms, passable_s)

    def _note_remote(self, commits: WriterCommits, topic: str, writer: WatchedWriter) -> None:
        since_s = -inf
        complete_s = inf
        request = self._drain_request
        passable_s = inf
        for name in writer.inputs:
            read = self._remote[name, writer.task.partition]
            if (position := read.position) is None or _owes_records(position, topic):
                return
            if topic in self._repartitions and topic not in position.sent:
                return
            since_s = max(since_s, read.committed_s)
            has_stopped = request and request in (position.stopped, position.finished)
            if has_stopped and name not in self._repartitions:
                complete_s = min(complete_s, read.asked_s)  # It reads no further in this version.
                continue
            offset = position.settled_offset(name, read.offset, writer.calls_beside)
            received_s = read.ends.complete_s(offset)
            complete_s = min(complete_s, self._complete_s(name, received_s))
            if name not in writer.circular:
                passable_s = min(passable_s, self._passable_s(name, received_s, position))
        commits.note(writer.number, since_s, complete_s, None, passable_s)

    def _complete_s(self, topic: str, received_s: float) -> float:
        """How far a task is complete that has committed all that this input had at a moment."""
        if topic in self._repartitions:
            return self.commits[topic].complete_s(received_s)
        return received_s

    def _passable_s(self, topic: str, received_s: float, position: TaskPosition) -> float:
        """How far such a task is passable."""
        passable_s = self.commits[topic].passable_s(received_s) if topic in self.commits else inf
        if topic in position.delays_ms and (position.is_idle or topic in position.silent):
            return min(passable_s, received_s - position.delays_ms[topic] / 1000)
        return passable_s

    # Requests

    def _maybe_ask(self, tasks: Collection[Task], now_s: float) -> None:
        """Ask for end offsets and commits in the background, if that is due.

        A paused partition is not fetched, so its end offsets come from here too.
        """
        timing = self._timing
        if self._asking or now_s < max(self._asked_s + timing.arrival_s, self._failed_s + RETRY_S):
            return
        is_due = now_s >= self._asked_s + timing.check_s
        paused = [part for task in tasks for part in self._paused(task)] if is_due else []
        wants_remote = self._remote_parts and any(
            task.progress.wants_news if is_due else task.progress.is_waiting for task in tasks
        )
        if paused or wants_remote:
            self._asked_s = now_s
            ask = partial(self._ask, self._remote_parts, paused, now_s)
            self._asking = self._context.quick_admin.in_background(ask)

    def _paused(self, task: Task) -> list[TopicPart]:
        inputs = task.progress.inputs
        return [
            part
            for part in task.parts
            if part[0] in self._watched_repartitions and inputs[part[0]].is_paused
        ]

    def _ask(self, remote: list[TopicPart], paused: list[TopicPart], asked_s: float) -> _Answer:
        admin = self._context.quick_admin
        ends = admin.end_offsets([Partition(*part) for part in (*remote, *paused)])
        commits = admin.commits(self._context.app, remote) if remote else ()
        return _Answer(asked_s, ends, commits, self._context.clock.monotonic_s())

    def _take_answer(self, asked: Future[_Answer], tasks: Collection[Task]) -> None:
        self._asking = None
        try:
            answer = asked.result()
        except ClientError as error:
            log.warning("cannot find out how far the other tasks are: %s", error, extra=RARELY)
            self._failed_s = self._context.clock.monotonic_s()
            return
        local = {part: task.progress.inputs[part[0]].ends for task in tasks for part in task.parts}
        remote = set(self._remote_parts)
        for partition, end in answer.ends.items():
            if (part := (partition.topic, partition.number)) in remote:
                self._remote[part].ends.note(end, answer.seen_s, answer.asked_s)
            elif part in local and part[0] in self._watched_repartitions:
                local[part].note(end, answer.seen_s, answer.asked_s)
        for entry in answer.commits:
            if (entry.topic, entry.partition) in remote:
                _note_commit(self._remote[entry.topic, entry.partition], entry, answer)


def _note_commit(remote: _RemoteInput, entry: Committed, answer: _Answer) -> None:
    before = remote.position
    position = decode_position(entry.metadata)
    offset = max(0, entry.offset)
    has_moved = offset != remote.offset or _waiting_calls(before) != _waiting_calls(position)
    if before is None or has_moved or before.due or before.backfills:
        remote.committed_s = answer.seen_s
    remote.offset = offset
    remote.position = position
    remote.asked_s = answer.asked_s
    remote.ends.forget_below(position.settled_offset(entry.topic, offset) if position else offset)


def _waiting_calls(position: TaskPosition | None) -> object:
    """All that `settled_offset` depends on."""
    if position is None or not position.settled:
        return None
    steps = {step for step, calls in position.calls.items() if calls.has_records}
    return steps, position.settled, position.settled_by_step


def _owes_records(position: TaskPosition, topic: str) -> bool:
    """Whether a task has yet to write results of input that its offsets have passed."""
    return bool(position.due) or any(
        topic in backfill.targets or backfill.partition >= 0 for backfill in position.backfills
    )
