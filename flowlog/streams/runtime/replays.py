"""Follows the app's replay log beside the group, and hands each waiting letter to its task.

A task's earlier owner may have committed a replay that this worker has not read yet. So a task replays
nothing until the log has been read to an end that was looked up after the task had started.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final
from weakref import WeakKeyDictionary

from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition
from flowlog.streams.dead_letters import Letter, ReplayLog
from flowlog.streams.ports import BATCH_RECORDS, PartitionReader, Transport, Work
from flowlog.streams.runtime.tasks.replayer import place_of
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.topology.names import replay_topic

from .links import Links
from .step_runner import StepRunner

log: Final = logging.getLogger("flowlog.streams.replays")

LOOK_S: Final = 2.0
"""How often it looks whether the log exists, or has been replaced."""
READ_S: Final = 0.1
WORK_S: Final = 0.2


@dataclass(slots=True)
class _TaskReplays:
    """It ends with its task, as does the work that the task has not committed.

    ticket: the log must have been read to its end after this number was drawn.
    taken: by letter, the offset of the request that the task has refused; None if it has replayed it.
    """

    ticket: int
    taken: dict[str, int | None] = field(default_factory=dict)


class Replays:
    """It does nothing in an app without `fl.dlq()`."""

    def __init__(self, transport: Transport, links: Links, steps: StepRunner) -> None:
        self._links = links
        self._steps = steps
        self._part = Partition(replay_topic(links.app), 0)
        self._tasks: WeakKeyDictionary[Task, _TaskReplays] = WeakKeyDictionary()
        self._lock = threading.Lock()
        self._log = ReplayLog()
        self._drawn_ticket = self._served_ticket = 0
        self._goal: tuple[int, int] | None = None
        """A ticket, and the end offset that serves it."""
        self._reader: PartitionReader | None = None
        self._topic_id: str | None = None
        self._read_offset = 0
        self._is_closed = False
        has_letters = bool(links.topics.topology.dead_letter_topics)
        self._work = transport.start("flowlog-replays", self._follow()) if has_letters else None

    def close(self) -> None:
        """Stop following the log."""
        self._is_closed = True
        if self._work is not None:
            self._work.join()
        self._close_reader()

    # The task thread

    @property
    def has_requests(self) -> bool:
        """Whether a letter waits for any task of the app."""
        return bool(self._log.waiting)

    def run(self, tasks: Iterable[Task]) -> None:
        """Replay the letters that wait for these tasks, for a while."""
        role, clock = self._links.guard.role, self._links.clock
        if not role.is_live or role.drain_request:
            return
        by_part = {(topic, task.partition): task for task in tasks for topic in task.topics}
        with self._lock:
            served, waiting = self._served_ticket, list(self._log.waiting.items())
        end_s = clock.monotonic_s() + WORK_S
        for name, (request, letter) in waiting:
            task = by_part.get(self._place(letter))
            if task is None or not _is_free(task):
                continue
            if task not in self._tasks:
                self._drawn_ticket += 1
                self._tasks[task] = _TaskReplays(self._drawn_ticket)
            own = self._tasks[task]
            if own.ticket <= served and own.taken.get(name, -1) not in (None, request):
                with self._steps.calling(task):
                    own.taken[name] = (
                        None if task.replay(letter, request) == "replayed" else request
                    )
                if clock.monotonic_s() >= end_s:
                    return

    def _place(self, letter: Letter) -> tuple[str, int]:
        """The app's first task refuses the letters that belong to none."""
        topics, place = self._links.topics, place_of(letter)
        sources = topics.topology.source_topics()
        if place is not None and place[0] in sources and 0 <= place[1] < topics.counts[place[0]]:
            return place
        return min(sources, default=""), 0

    # In the background

    def read_now(self) -> tuple[int, int]:
        """Read on the caller's thread. Only for a transport whose background work runs there too.

        The result changes as long as replays make progress.
        """
        self._look()
        while self._read():
            pass
        return self._read_offset, self._served_ticket

    def _follow(self) -> Work:
        clock, next_look_s = self._links.clock, 0.0
        while not self._is_closed:
            pause_s = LOOK_S
            try:
                if clock.monotonic_s() >= next_look_s:
                    self._look()
                    next_look_s = clock.monotonic_s() + LOOK_S
                if self._reader is not None:
                    pause_s = 0.0 if self._read() else READ_S
            except ClientError as error:  # The tasks report a cluster that is away.
                log.debug("cannot read %s: %s", self._part.topic, error)
            yield pause_s

    def _look(self) -> None:
        topic = self._part.topic
        found = self._links.quick_view.describe_topics([topic]).get(topic)
        topic_id = None if found is None else found.topic_id
        if topic_id == self._topic_id:
            return
        self._close_reader()
        with self._lock:
            self._log, self._served_ticket = ReplayLog(), 0
        self._goal, self._read_offset = None, 0
        if found is not None:
            self._reader = self._links.view.open_reader()
            self._reader.assign({(topic, 0): 0})
        self._topic_id = topic_id

    def _read(self) -> bool:
        """Whether there were entries."""
        if self._reader is None:
            return False
        if self._goal is None and (ticket := self._drawn_ticket) > self._served_ticket:
            self._goal = ticket, self._links.quick_view.end_offsets([self._part])[self._part]
        part = self._part.topic, 0
        polled = self._reader.poll(0.0, limit=BATCH_RECORDS)
        messages = polled.batches.get(part, [])
        with self._lock:
            for message in messages:
                self._log.take(message.offset(), message.value())
                self._read_offset = message.offset() + 1
            self._read_offset = max(self._read_offset, polled.ends.get(part, 0))
            if self._goal is not None and self._read_offset >= self._goal[1]:
                self._served_ticket, self._goal = self._goal[0], None
        return bool(messages)

    def _close_reader(self) -> None:
        reader, self._reader = self._reader, None
        if reader is not None:
            reader.close()


def _is_free(task: Task) -> bool:
    """A commit without offsets would not fence a worker that has lost the task."""
    calls = task.calls
    is_busy = calls.is_waiting or calls.owes_commit or task.pipeline.is_flushing
    return task.is_loaded and bool(task.next_offsets) and not is_busy
