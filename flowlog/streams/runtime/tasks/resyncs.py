"""One task's part in a request of `control.resync`. Its input goes on between two batches.

To correct its outputs, the task copies its part of the earlier table into a scratch store, deletes the
rows that it does not have, and then writes those that differ. A key may belong to another task than
before, so no task writes until all have committed their deletes.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.streams.operators.foreign_key_join import result_of
from flowlog.streams.records import Tombstone
from flowlog.streams.state.entry import TIMESTAMP_BYTES, Update, pack_value, unpack_value
from flowlog.streams.state.store import Change, Store, StorePosition
from flowlog.streams.stored.positions import ResyncProgress, ResyncStep, RowCursor
from flowlog.streams.stored.resyncs import Resync, emitted_key
from flowlog.streams.topology.row_paths import output_topics

from .stored_rows import IsOver, RowScan, StoredRows
from .task import Task

log: Final = logging.getLogger("flowlog.streams.tasks")

_OTHER_KEYS: Final = (
    "%s has keys of another type now, so old rows such as %r are not deleted from its outputs"
)


def next_request(task: Task, requests: Sequence[Resync]) -> Resync | None:
    """The oldest request that the task has not completed."""
    done = task.resync.number, task.resync.step
    due = (one for one in requests if done < (one.number, ResyncStep.DONE))
    return next((one for one in due if one.table in task.stores), None)


class TaskResync:
    """Call `advance` only when the task has nothing to commit: its store is current then."""

    def __init__(self, task: Task, request: Resync, scratch: Store | None) -> None:
        """`scratch`: an empty store for the earlier table, if the request has one."""
        self._task, self.request, self._scratch = task, request, scratch
        stage = next(one for one in task.sub_topology.stages if one.node.name == request.table)
        self._node = next(one for one in task.sub_topology.stores if one is stage.node)
        self._store = task.stores[request.table]
        topics = set(output_topics(self._node))
        topics.intersection_update(request.topics or topics)
        sinks = [one for one in self._node.children if one.written_topic and one.name in topics]
        self._emit = task.bind_rows(self._node, sinks) if sinks else None
        self._scan: RowScan | None = None
        self._closed_at_ms: int | None = None
        if request.earlier and task.partition in request.earlier.closed_at_ms:
            time_ms = request.earlier.closed_at_ms[task.partition]
            self._closed_at_ms = time_ms - (stage.delay_ms or 0)
        has_lost_earlier = request.earlier is not None and scratch is None
        if task.resync.number != request.number or has_lost_earlier:
            task.resync = ResyncProgress(request.number, ResyncStep.DELETING)

    def load(self, messages: Sequence[Any]) -> None:
        """Take the next records of the earlier changelog."""
        earlier = self.request.earlier
        assert earlier is not None
        assert self._scratch is not None
        changes: list[Change] = []
        for message in messages:
            value, time_ms = message.value(), message.timestamp()[1]
            if (key := emitted_key(message.key(), earlier.layout)) is None:
                continue
            if value is not None and earlier.layout == "foreign key":
                value = result_of(pack_value(time_ms, value))[1]
            if value is None and earlier.has_other_windows:
                value = b""  # It may have expired there, and lie in a window that is kept here.
            changes.append((key, None if value is None else pack_value(time_ms, value)))
        self._scratch.write(changes, StorePosition())

    def advance(self, is_over: IsOver) -> None:
        """Write one batch. Raises ProcessingError if an output refuses a row."""
        task, rows = self._task, StoredRows(self._node, self._store)
        number, step = task.resync.number, task.resync.step
        task.progress.needs_commit = True
        if self._emit is None:
            task.resync = ResyncProgress(number, ResyncStep.DONE)
            return
        cursor = RowCursor(task.resync.head)
        if step is ResyncStep.DELETING and self._scratch is not None:
            scan = self._scan = self._scan or RowScan(self._scratch, cursor)
            gone = (one for one in scan.batch(is_over) if self._is_gone(rows, one[0]))
            updates: list[Update] = [
                (key, Tombstone, max(unpack_value(stored)[0], rows.time_ms), None, None)
                for key, stored in gone
            ]
        else:
            step = ResyncStep.WRITING
            scan = self._scan = self._scan or rows.scan(cursor)
            updates = [rows.update(*one) for one in scan.batch(is_over) if self._is_due(rows, *one)]
        self._scan = None  # After an error, the batch is read again.
        self._emit(updates)
        if scan.is_done:
            task.resync = ResyncProgress(number, ResyncStep(step + 1))
        else:
            task.resync, self._scan = ResyncProgress(number, step, scan.cursor.head), scan

    def _is_gone(self, rows: StoredRows, key: bytes) -> bool:
        at = rows.store_key(key)
        if self._store.get(at) is not None or rows.may_have_expired(key):
            return False
        if self._closed_at_ms is not None and rows.is_held_back(at, self._closed_at_ms):
            return False  # It was never written.
        try:
            (self._node.key_serde or self._node.state_key_serde).decode(key)
        except Exception:  # A serde may raise anything on invalid input.
            log.warning(_OTHER_KEYS, self._node.name, key[:100], extra=RARELY)
            return False
        return True

    def _is_due(self, rows: StoredRows, at: bytes, stored: bytes) -> bool:
        """A window that has closed since the earlier version stopped is written already."""
        time_ms = rows.time_ms if self._closed_at_ms is None else self._closed_at_ms
        if rows.is_held_back(at, min(time_ms, rows.time_ms)):
            return False
        earlier = self.request.earlier
        if self._scratch is None or earlier is None or not earlier.is_comparable:
            return True
        before = self._scratch.get(rows.emitted_key(at))
        state = stored[TIMESTAMP_BYTES:] if self._node.folds else self._node.stored_value(stored)[1]
        return before is None or before[TIMESTAMP_BYTES:] != state
