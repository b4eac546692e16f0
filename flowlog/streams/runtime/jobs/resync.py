"""Writes a table's rows to its outputs again (a *resync*), as `control.logs.resync` asks.

Input goes on between two batches.

The outputs may hold the rows of an *earlier table*, that of the app's previous version. To correct
them, the task copies its part of that table into a scratch store, deletes the rows that it does not
have, and then writes those that differ. A key may belong to another task than before, so no task
writes until all have committed their deletes.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack, closing
from functools import partial
from math import inf
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.client.bounded import BoundedReader
from flowlog.streams.control.logs.resync import ResyncLog, unfinished_partitions
from flowlog.streams.control.resources.changelog_reading import logged_rows
from flowlog.streams.operators.joins.foreign_key_join import result_of
from flowlog.streams.records import Tombstone
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.state.entry import TIMESTAMP_BYTES, Update, pack_value, unpack_value
from flowlog.streams.state.store import Change, Store, StorePosition
from flowlog.streams.stored.positions import ResyncProgress, ResyncStep, RowCursor, TaskPosition
from flowlog.streams.stored.resyncs import Resync, emitted_key
from flowlog.streams.topology.identity.definition import output_topics
from flowlog.streams.windows.session_log import SessionRecords

from .barrier import Positions
from .job import IsOver, Job, JobTools, Need, follow
from .scans import RowScan, StoredRows

log: Final = logging.getLogger("flowlog.streams.tasks")

SCRATCH_SUFFIX: Final = "+earlier"
"""No table has such a name."""

_EARLIER_LOST: Final = (
    "%s is deleted, so the outputs of %s get all rows, and keep those that the table no longer has"
)
_OTHER_KEYS: Final = (
    "%s has keys of another type now, so old rows such as %r are not deleted from its outputs"
)


class ResyncHold(TaskHold):
    """The job's state in one task: its progress in resyncs. It never pauses the task."""

    def __init__(self, task: Task, progress: ResyncProgress) -> None:
        super().__init__(task)
        self.progress = progress
        self.request: Resync | None = None
        """The oldest request that the task has not completed, as of the last poll."""

    def position_fields(self) -> Mapping[str, Any]:
        return {"resync": self.progress}

    def find_request(self, requests: Sequence[Resync]) -> None:
        done = (self.progress.number, self.progress.step)
        task = self.task
        due = (request for request in requests if done < (request.number, ResyncStep.DONE))
        own = (request for request in due if request.table in task.stores and task.next_offsets)
        self.request = next(own, None)


class ResyncJob(Job[ResyncHold]):
    """The job that follows the resync log, and runs a `TaskResync` for each task with a request."""

    name = "a resync"

    def __init__(self, tools: JobTools) -> None:
        super().__init__(tools)
        self._requests = ResyncLog(tools.session_context.quick_admin, tools.session_context.app)
        tables = tools.session_context.topics.topology.tables()
        self._has_outputs = any(output_topics(node) for _, node in tables)
        self._open: dict[ResyncHold, TaskResync] = {}

    def join(self, task: Task, last: TaskPosition) -> ResyncHold:
        return ResyncHold(task, last.resync)

    def poll(self, holds: Sequence[ResyncHold]) -> Sequence[ResyncHold]:
        if self._has_outputs:
            follow(self._requests)
        if not (self._requests.entries or self._open):
            return ()
        role = self._session_context.guard.role
        for hold in holds:
            hold.find_request(
                self._requests.entries if role.is_live and not role.drain_request else ()
            )
        for hold, resync in list(self._open.items()):
            if hold not in holds or resync.request != hold.request:
                self._open.pop(hold).close()
        return [hold for hold in holds if hold.request is not None]

    def need(self, hold: ResyncHold) -> Need | None:
        request = hold.request
        resync = self._open.get(hold)
        if request is None or not hold.task.serves(request.table):
            return None
        if resync is None or resync.is_loading:
            return Need.NOTHING
        if resync.reader is None or hold.progress.step is not ResyncStep.WRITING:
            return Need.COMMIT
        with self._asking_cluster():
            have_all_deleted = partial(self._have_all_deleted, request)
            if self._barriers.has_passed(("resync", request.number), have_all_deleted):
                return Need.COMMIT
        return None

    def step(self, hold: ResyncHold, is_over: IsOver) -> bool:
        resync = self._open.get(hold)
        if resync is not None and not resync.is_loading:
            with self._steps.calling(hold.task):
                resync.advance(is_over)
            return True
        with self._asking_cluster():
            if resync is not None:
                return resync.load(is_over)
            self._open[hold] = self._begin(hold)
            return True
        return False

    def catch_up(self, topics: Collection[str]) -> None:
        if self._requests.part.topic in topics:
            self._requests.read()

    def close(self) -> None:
        self._requests.close()
        while self._open:
            self._open.popitem()[1].close()

    def _have_all_deleted(self, request: Resync, positions: Positions) -> bool:
        admin = self._session_context.quick_admin
        app = self._session_context.app
        return not unfinished_partitions(admin, app, request, ResyncStep.WRITING, positions)

    def _begin(self, hold: ResyncHold) -> TaskResync:
        task = hold.task
        request = hold.request
        admin = self._session_context.admin
        assert request is not None, "the hold has work left"
        reader = None
        scratch = None
        parts = admin.partitions([request.earlier.changelog]) if request.earlier else []
        with ExitStack() as stack:
            if parts:
                count = task.sub_topology.task_count(self._session_context.topics.counts)
                own = [part for part in parts if part.number % count == task.partition]
                ranges = admin.offset_ranges(own) if own else {}
                reader = stack.enter_context(closing(BoundedReader(admin, ranges, patience_s=inf)))
                scratch = self._tools.open_store(request.table + SCRATCH_SUFFIX, task.partition)
                stack.enter_context(closing(scratch)).clear()
                stack.callback(scratch.clear)
            elif request.earlier is not None:
                log.warning(_EARLIER_LOST, request.earlier.changelog, request.table)
            return TaskResync(hold, request, reader, scratch, stack.pop_all())


class TaskResync:
    """The work on one resync request in one task, which goes batch by batch."""

    def __init__(
        self,
        hold: ResyncHold,
        request: Resync,
        reader: BoundedReader | None,
        scratch: Store | None,
        stack: ExitStack,
    ) -> None:
        """If the request has an earlier table, `reader` reads it for the empty store `scratch`."""
        task = hold.task
        self._hold = hold
        self.request = request
        self.reader = reader
        self._scratch = scratch
        self.close = stack.close
        stage = next(
            stage for stage in task.sub_topology.stages if stage.node.name == request.table
        )
        self._node = next(node for node in task.sub_topology.stores if node is stage.node)
        self._store = task.stores[request.table]
        topics = set(output_topics(self._node))
        topics.intersection_update(request.topics or topics)
        sinks = [
            child for child in self._node.children if child.written_topic and child.name in topics
        ]
        self._emit = task.bind_rows(self._node, sinks) if sinks else None
        self._scan: RowScan | None = None
        self._sessions = SessionRecords()
        self._closed_at_ms: int | None = None
        if request.earlier and task.partition in request.earlier.closed_at_ms:
            time_ms = request.earlier.closed_at_ms[task.partition]
            self._closed_at_ms = time_ms - (stage.delay_ms or 0)
        has_lost_earlier = request.earlier is not None and scratch is None
        if hold.progress.number != request.number or has_lost_earlier:
            hold.progress = ResyncProgress(request.number, ResyncStep.DELETING)

    @property
    def is_loading(self) -> bool:
        return self.reader is not None and bool(self.reader.left)

    def load(self, is_over: IsOver) -> bool:
        """Read the earlier table for a while. Returns False if no records came."""
        while self.reader is not None and self.reader.left:
            batches = self.reader.poll().batches
            for messages in batches.values():
                self._take(messages)
            if not batches or is_over():
                return bool(batches) or not self.reader.left
        return True

    def _take(self, messages: Sequence[Any]) -> None:
        earlier = self.request.earlier
        assert earlier is not None
        assert self._scratch is not None
        changes: list[Change] = []
        for logged_key, value, time_ms in logged_rows(messages, self._sessions):
            if (key := emitted_key(logged_key, earlier.layout)) is None:
                continue
            if value is not None and earlier.layout == "foreign key":
                value = result_of(pack_value(time_ms, value))[1]
            if value is None and earlier.has_other_windows:
                value = b""  # It may have expired there, and lie in a window that is kept here.
            changes.append((key, None if value is None else pack_value(time_ms, value)))
        self._scratch.write(changes, StorePosition())

    def advance(self, is_over: IsOver) -> None:
        """Write one batch, right after a commit. Raises ProcessingError if an output refuses a row."""
        hold = self._hold
        rows = StoredRows(self._node, self._store)
        number = hold.progress.number
        step = hold.progress.step
        hold.task.progress.needs_commit = True
        if self._emit is None:
            hold.progress = ResyncProgress(number, ResyncStep.DONE)
            return
        cursor = RowCursor(hold.progress.head)
        if step is ResyncStep.DELETING and self._scratch is not None:
            scan = self._scan = self._scan or RowScan(self._scratch, cursor)
            gone = (
                (key, stored) for key, stored in scan.batch(is_over) if self._is_gone(rows, key)
            )
            updates: list[Update] = [
                (key, Tombstone, max(unpack_value(stored)[0], rows.time_ms), None, None)
                for key, stored in gone
            ]
        else:
            step = ResyncStep.WRITING
            scan = self._scan = self._scan or rows.scan(cursor)
            updates = [rows.update(*row) for row in scan.batch(is_over) if self._is_due(rows, *row)]
        self._scan = None  # After an error, the batch is read again.
        self._emit(updates)
        if scan.is_done:
            hold.progress = ResyncProgress(number, ResyncStep(step + 1))
        else:
            hold.progress = ResyncProgress(number, step, scan.cursor.head)
            self._scan = scan

    def _is_gone(self, rows: StoredRows, key: bytes) -> bool:
        row_key = self._node.layout.row_key_of_emitted(key)
        if self._store.get(row_key) is not None or rows.may_have_expired(row_key):
            return False
        if self._closed_at_ms is not None and rows.is_held_back(row_key, self._closed_at_ms):
            return False  # It was never written.
        try:
            (self._node.key_serde or self._node.state_key_serde).decode(key)
        except Exception:  # A serde may raise anything on invalid input.
            log.warning(_OTHER_KEYS, self._node.name, key[:100], extra=RARELY)
            return False
        return True

    def _is_due(self, rows: StoredRows, row_key: bytes, stored: bytes) -> bool:
        """Whether a row has to be written.

        A window that has closed since the earlier version stopped is written already.
        """
        time_ms = rows.time_ms if self._closed_at_ms is None else self._closed_at_ms
        if rows.is_held_back(row_key, min(time_ms, rows.time_ms)):
            return False
        earlier = self.request.earlier
        if self._scratch is None or earlier is None or not earlier.is_comparable:
            return True
        before = self._scratch.get(self._node.layout.emitted_key(row_key))
        if before is None and self._node.time.is_per_key and rows.may_have_expired(row_key):
            return (
                False  # Such windows are removed in rounds, and the earlier version's came first.
            )
        state = (
            stored[TIMESTAMP_BYTES:] if self._node.folding else self._node.stored_value(stored)[1]
        )
        return before is None or before[TIMESTAMP_BYTES:] != state
