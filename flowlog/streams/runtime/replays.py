"""Follows the app's replay log beside the group, and hands each waiting letter to its task.

A task's earlier owner may have committed a replay that this worker has not read yet. So a task replays
nothing until the log has been read to an end that was looked up after the task had started.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final
from weakref import WeakKeyDictionary

from flowlog.base.logs import RARELY
from flowlog.errors import FlowlogError
from flowlog.streams.control.control_log import LOOK_S
from flowlog.streams.control.logs import LetterLog
from flowlog.streams.dead_letters import Letter
from flowlog.streams.ports import Transport, Work
from flowlog.streams.runtime.tasks.replayer import place_of
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.failures import record_of

from .links import Links
from .step_runner import StepRunner

log: Final = logging.getLogger("flowlog.streams.replays")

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
        self._tasks: WeakKeyDictionary[Task, _TaskReplays] = WeakKeyDictionary()
        self._lock = threading.Lock()
        self._log = LetterLog(links.quick_admin, links.app)
        self._drawn_ticket = self._served_ticket = 0
        self._goal: tuple[int, int] | None = None
        """A ticket, and the end offset that serves it."""
        self._is_closed = False
        has_letters = bool(links.topics.topology.dead_letter_topics)
        self._work = transport.start("flowlog-replays", self._follow()) if has_letters else None

    def close(self) -> None:
        """Stop following the log."""
        self._is_closed = True
        if self._work is not None:
            self._work.join()
        self._log.close()

    # The task thread

    @property
    def has_requests(self) -> bool:
        """Whether a letter waits for any task of the app."""
        return bool(self._log.replays.waiting)

    def run(self, tasks: Iterable[Task]) -> None:
        """Replay the letters that wait for these tasks, for a while."""
        role, clock = self._links.guard.role, self._links.clock
        if not role.is_live or role.drain_request:
            return
        by_part = {(topic, task.partition): task for task in tasks for topic in task.topics}
        with self._lock:
            served, waiting = self._served_ticket, list(self._log.replays.waiting.items())
        end_s = clock.monotonic_s() + WORK_S
        deferred = {one.record for one in self._links.guard.versions.deferred}
        sinks = {one.name for one in self._links.topics.topology.connectors if one.kind == "sink"}
        for name, (request, asked) in waiting:
            if asked.step in sinks and asked.sink_record:
                continue  # See `SinkReplays`.
            letter = self._log.replays.as_seen_by(self._links.app, asked)
            if deferred and record_of(letter) in deferred:
                continue  # The next version has left the record out, and replays it after the switch.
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
        topics = self._links.topics
        place = place_of(letter, topics.topology, topics.counts)
        sources = topics.topology.source_topics()
        if place is not None and place[0] in sources and 0 <= place[1] < topics.counts[place[0]]:
            return place
        return min(sources, default=""), 0

    # In the background

    def read_now(self) -> tuple[int, int]:
        """Read on the caller's thread. Only for a transport whose background work runs there too.

        The result changes as long as replays make progress.
        """
        self._advance(self._log.read)
        return self._log.next_offset, self._served_ticket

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
        part, replays = self._log.part, self._log.replays
        with self._lock:
            try:
                read()
            finally:
                if self._log.replays is not replays:  # The topic was replaced.
                    self._served_ticket, self._goal = 0, None
        if (
            replays.waiting
            and not self._goal
            and (ticket := self._drawn_ticket) > self._served_ticket
        ):
            self._goal = ticket, self._links.quick_admin.end_offsets([part])[part]
        if self._goal is not None and self._log.next_offset >= self._goal[1]:
            self._served_ticket, self._goal = self._goal[0], None


def _is_free(task: Task) -> bool:
    """A commit without offsets would not fence a worker that has lost the task."""
    calls = task.calls
    is_busy = calls.is_waiting or calls.owes_commit or task.pipeline.is_flushing
    is_busy |= task.backfills.holds_input or task.waits_for_erasure
    return task.is_loaded and bool(task.next_offsets) and not is_busy
