"""Event sourcing: indexes the events of each `app.aggregate` partition that runs on this worker.

Queries find a key's events through that index; see `event_index`.

It reads the topic beside the tasks, which never wait for it. The same loop builds an index that is
missing, as on a new disk.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.client.bounded import BoundedReader, LogAccess, stable_ranges
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.errors import FlowlogError
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Transport, Work
from flowlog.streams.queries.event_index import LastEvent, add_events, last_event
from flowlog.streams.queries.local import QueriedTask
from flowlog.streams.state.store import Store

log: Final = logging.getLogger("flowlog.streams.aggregates")

STORE_SUFFIX: Final = "+events"
PAUSE_S: Final = 0.5
"""Between two updates. A query reads the events of this time from the log."""
FLUSH_S: Final = 30.0


@dataclass(slots=True)
class _OpenIndex:
    """The open index of one partition of events.

    task_offset: how far the task had read the events when the last update began.
    expected: the record with which the update must begin, or else the log has changed.
    """

    store: Store
    task_offset: int | None = None
    expected: LastEvent | None = None


class EventIndexer:
    """The part of a worker that keeps the indexes of events up to date.

    One thread updates the indexes. Any thread may call `index_of`.
    """

    def __init__(
        self,
        logs: LogAccess,
        open_store: Callable[[str, int], Store],
        tasks: Callable[[], Iterable[QueriedTask]],
    ) -> None:
        self._logs = logs
        self._open_store = open_store
        self._tasks = tasks
        self._indexes: dict[Partition, _OpenIndex] = {}
        self._reader = BoundedReader(logs, {})
        self._is_stopping = False

    def index_of(self, part: Partition) -> Store | None:
        """The index of a partition of events. It may be closed at any time."""
        index = self._indexes.get(part)
        return None if index is None else index.store

    def updated_index_of(self, part: Partition) -> Store | None:
        """Like `index_of`, where no background work updates the indexes."""
        for _ in self._update():
            pass
        return self.index_of(part)

    @contextmanager
    def running(self, transport: Transport) -> Iterator[None]:
        """Update the indexes in the background during the block."""
        background = transport.start("flowlog-event-index", self._work())
        try:
            yield
        finally:
            self._is_stopping = True
            background.join()

    def _work(self) -> Work:
        clock = self._logs.clock
        next_flush_s = clock.monotonic_s() + FLUSH_S
        try:
            while not self._is_stopping:
                try:
                    yield from self._update()
                    if clock.monotonic_s() >= next_flush_s:
                        next_flush_s = clock.monotonic_s() + FLUSH_S
                        for index in self._indexes.values():
                            index.store.flush()
                except (FlowlogError, OSError) as error:
                    log.warning("the index of events falls behind: %s", error, extra=RARELY)
                    self._close_all()  # A damaged store is empty when it is opened again.
                if not self._is_stopping:
                    yield PAUSE_S
        finally:
            self._close_all()

    def _update(self) -> Work:
        """Index what the tasks have committed. It sends no request while they are idle."""
        reader = self._reader
        self._begin_reads(self._follow_tasks())
        while reader.left and not self._is_stopping:
            reading = list(reader.left)
            batches = reader.poll().batches
            for part in reading:
                messages = batches.get((part.topic, part.number), ())
                if messages or part not in reader.left:
                    self._add(part, messages)
            yield 0
            self._follow_tasks()

    def _follow_tasks(self) -> dict[Partition, int]:
        """Open and close indexes. Returns each task's offset in its events."""
        offsets = {}
        for task in list(self._tasks()):
            for node in task.sub_topology.stores:
                if node.events:
                    part = Partition(node.events.topic, task.partition)
                    offsets[part] = task.committed_offsets.get(part.topic, 0)
                    if part not in self._indexes:
                        store = self._open_store(node.name + STORE_SUFFIX, part.number)
                        self._indexes[part] = _OpenIndex(store)
        for part in self._indexes.keys() - offsets.keys():
            self._close(part)
        return offsets

    def _begin_reads(self, offsets: Mapping[Partition, int]) -> None:
        due = [
            part for part, offset in offsets.items() if offset != self._indexes[part].task_offset
        ]
        for part, held in (stable_ranges(self._logs, due) if due else {}).items():
            index = self._indexes[part]
            last = last_event(index.store)
            if last is not None and not held.start <= last.offset < held.end:
                index.store.clear()
                last = None
            index.task_offset = offsets[part]
            index.expected = last
            self._reader.add({part: OffsetRange(last.offset, held.end) if last else held})

    def _add(self, part: Partition, messages: Sequence[Any]) -> None:
        index = self._indexes[part]
        expected = index.expected
        index.expected = None
        if expected is not None and not (messages and LastEvent.of(messages[0]) == expected):
            log.info("%s is not the log that was indexed, so its index is built again", part)
            index.store.clear()
            self._reader.stop(part)
            self._reader.add(stable_ranges(self._logs, [part]))
        elif messages:
            add_events(index.store, messages)

    def _close(self, part: Partition) -> None:
        self._reader.stop(part)
        with suppress(StateError):  # What it could not write is indexed again.
            self._indexes.pop(part).store.close()

    def _close_all(self) -> None:
        self._reader.close()
        for part in list(self._indexes):
            self._close(part)
