"""Gives a worker's tasks their turns to walk over their stored rows.

A task gets one batch right after a commit, when its stores are current. The loop commits the batch at
once, together with the walk's cursor.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from contextlib import ExitStack, closing
from dataclasses import dataclass
from math import inf
from typing import Final

from flowlog.base.logs import RARELY
from flowlog.client.bounded import BoundedReader
from flowlog.client.errors import ClientError, is_transient
from flowlog.streams.control.resync import ResyncLog, unfinished_partitions
from flowlog.streams.control.state_changes import has_other_code
from flowlog.streams.runtime.tasks.resyncs import TaskResync, next_request
from flowlog.streams.runtime.tasks.stored_rows import IsOver
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.runtime.tasks.task_set import OpenStore
from flowlog.streams.stored.positions import ResyncStep
from flowlog.streams.stored.resyncs import Resync
from flowlog.streams.topology.row_paths import output_topics

from .links import Links
from .step_runner import StepRunner

log: Final = logging.getLogger("flowlog.streams.tasks")

WORK_S: Final = 0.25
CHECK_S: Final = 0.25
"""How often it asks how far the other tasks are."""
SCRATCH_SUFFIX: Final = "+earlier"
"""No table has such a name."""

_EARLIER_LOST: Final = (
    "%s is deleted, so the outputs of %s get all rows, and keep those that the table no longer has"
)


@dataclass(slots=True)
class _OpenResync:
    resync: TaskResync
    reader: BoundedReader | None
    stack: ExitStack


class RowWalker:
    """Used by the task thread only."""

    def __init__(self, links: Links, steps: StepRunner, open_store: OpenStore) -> None:
        self.requests = ResyncLog(links.quick_admin, links.app)
        self.is_busy = False
        """Whether `run` has more to do at once."""
        self._links, self._steps, self._open_store = links, steps, open_store
        self._has_outputs = any(output_topics(node) for _, node in links.topics.topology.tables())
        self._open: dict[Task, _OpenResync] = {}
        self._passed: set[object] = set()
        self._next_checks_s: dict[object, float] = {}

    def has_work(self, task: Task) -> bool:
        """Whether the task has rows left to walk over."""
        return task.walks.holds_input or self._request_of(task) is not None

    def run(self, tasks: Collection[Task]) -> bool:
        """Give the tasks a batch each, for a while. Returns whether there is something to commit."""
        self.is_busy = has_batch = False
        self._follow_requests()
        for task, one in list(self._open.items()):
            if task not in tasks or one.resync.request != self._request_of(task):
                self._open.pop(task).stack.close()
        now_s = self._links.clock.monotonic_s
        end_s = now_s() + WORK_S
        for task in tasks:
            if has_batch and now_s() >= end_s:
                break
            if self.has_work(task) and task.is_at_commit:
                advance = self._walk if task.walks.pending else self._resync
                try:
                    has_batch |= advance(task, lambda: now_s() >= end_s)
                except ClientError as error:
                    if not is_transient(error):
                        raise
                    log.warning("%s: task %s waits: %s", task.app, task.id, error, extra=RARELY)
        self.is_busy |= has_batch
        return has_batch

    def close(self) -> None:
        """Close its readers and scratch stores."""
        self.requests.close()
        while self._open:
            self._open.popitem()[1].stack.close()

    def _follow_requests(self) -> None:
        if self._has_outputs:
            try:
                self.requests.poll()
            except ClientError as error:
                log.warning("cannot read %s: %s", self.requests.part.topic, error, extra=RARELY)

    def _request_of(self, task: Task) -> Resync | None:
        role = self._links.guard.role
        if not (self.requests.entries and role.is_live and task.next_offsets) or role.drain_request:
            return None
        return next_request(task, self.requests.entries)

    def _walk(self, task: Task, is_over: IsOver) -> bool:
        if task.walks.pending[0].migration and not self._has_passed("code", self._is_code_current):
            return False
        with self._steps.calling(task):
            task.walks.advance(is_over)
        return True

    def _is_code_current(self) -> bool:
        """The sinks and standbys of a worker with the old code would misread migrated rows."""
        links = self._links
        if has_other_code(links.topics.topology, links.quick_admin.positions(links.app)):
            log.info(
                "%s: a migration waits until all tasks run the new code", links.app, extra=RARELY
            )
            return False
        return True

    def _resync(self, task: Task, is_over: IsOver) -> bool:
        request, links = self._request_of(task), self._links
        if request is None or not task.serves(request.table):
            return False
        one = self._open[task] = self._open.get(task) or self._begin(task, request)
        while one.reader is not None and one.reader.left:
            batches = one.reader.poll().batches
            for messages in batches.values():
                one.resync.load(messages)
            if not batches or is_over():
                self.is_busy |= bool(batches)
                return False

        def have_all_deleted() -> bool:
            step = ResyncStep.WRITING
            return not unfinished_partitions(links.quick_admin, links.app, request, step)

        waits = one.reader is not None and task.resync.step is ResyncStep.WRITING
        if waits and not self._has_passed(request.number, have_all_deleted):
            return False
        with self._steps.calling(task):
            one.resync.advance(is_over)
        return True

    def _begin(self, task: Task, request: Resync) -> _OpenResync:
        admin, reader, scratch = self._links.admin, None, None
        parts = admin.partitions([request.earlier.changelog]) if request.earlier else []
        with ExitStack() as stack:
            if parts:
                count = task.sub_topology.task_count(self._links.topics.counts)
                own = [part for part in parts if part.number % count == task.partition]
                ranges = admin.offset_ranges(own) if own else {}
                reader = stack.enter_context(closing(BoundedReader(admin, ranges, patience_s=inf)))
                scratch = self._open_store(request.table + SCRATCH_SUFFIX, task.partition)
                stack.enter_context(closing(scratch)).clear()
                stack.callback(scratch.clear)
            elif request.earlier is not None:
                log.warning(_EARLIER_LOST, request.earlier.changelog, request.table)
            return _OpenResync(TaskResync(task, request, scratch), reader, stack.pop_all())

    def _has_passed(self, barrier: object, ask: Callable[[], bool]) -> bool:
        """Whether all tasks have reached a point. It asks the cluster only now and then."""
        now_s = self._links.clock.monotonic_s()
        if barrier not in self._passed and now_s >= self._next_checks_s.get(barrier, -inf):
            self._next_checks_s[barrier] = now_s + CHECK_S
            if ask():
                self._passed.add(barrier)
        return barrier in self._passed
