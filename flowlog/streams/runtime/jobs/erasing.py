"""Deletes the rows of some keys from one task's stores, for `flowlog app forget`."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.rows import ROW_KEY
from flowlog.streams.operators.schedule import Schedule
from flowlog.streams.records import Tombstone
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.state.layout import StoreLayout
from flowlog.streams.state.store import Store
from flowlog.streams.stored.positions import RowCursor
from flowlog.streams.topology.graph.nodes import StoreNode

from .job import IsOver
from .scans import RowScan

log: Final = logging.getLogger("flowlog.streams.erasure")


class RowSearch:
    """A search for the rows of some keys, in bounded steps.

    The task's stores must not change meanwhile.
    """

    def __init__(self, task: Task, keys_by_step: Mapping[str, Collection[bytes]]) -> None:
        self.keys_by_step = keys_by_step
        self.found: dict[StoreNode, list[bytes]] = {}
        """By store, the keys of the rows in it. A step that does not run here is left out."""
        self._scans = deque[tuple[StoreNode, RowScan]]()
        for node in task.sub_topology.stores:
            keys = keys_by_step.get(node.served_step.name)
            if keys and type(task.pipeline.stage_of(node).operator) is not Operator:
                self._begin(node, task.stores[node.name], sorted(keys))

    def _begin(self, node: StoreNode, store: Store, keys: Sequence[bytes]) -> None:
        self.found[node] = []
        for kind in node.layout.kinds:
            if (row_keys := node.layout.row_keys_of(kind, keys)) is not None:
                self.found[node] += row_keys
            else:
                self._scans.append((node, RowScan(store, RowCursor(), kind)))

    def advance(self, is_over: IsOver) -> bool:
        """Search for a while; return whether the search is complete."""
        while self._scans:
            node, scan = self._scans[0]
            keys = self.keys_by_step[node.served_step.name]
            belongs_to = node.layout.belongs_to
            self.found[node] += (
                row_key for row_key, row in scan.batch(is_over) if belongs_to(row_key, row, keys)
            )
            if scan.is_done:
                self._scans.popleft()
            elif is_over():
                return False
        return True


def drop_calls(task: Task, keys_by_step: Mapping[str, Collection[bytes]]) -> None:
    """In a task behind an outbox, drop the waiting records of the erased keys, and cancel their calls."""
    of_events = keys_by_step.get(task.pipeline.old_records.aggregate, ())
    of_tables = {
        key for node in task.sub_topology.stores for key in keys_by_step.get(node.name, ())
    }
    for queue in task.calls.queues:
        own = keys_by_step.get(queue.node.name, ())
        erased = [
            record
            for record in queue.records.values()
            if record.row[ROW_KEY] in (own if record.source else of_tables)
            or (record.source and record.source.message.key() in of_events)
        ]
        if erased:
            log.warning(
                "%s: dropped %d waiting records of erased keys", queue.node.name, len(erased)
            )
            queue.drop(erased)


def erase_rows(task: Task, search: RowSearch) -> None:
    """Delete the rows that a search has found, and emit their deletes.

    The task must have nothing to commit, and must take no input before its next commit.
    """
    for node in task.sub_topology.stores:
        step = node.served_step
        task.pipeline.old_records.deleting.update(search.keys_by_step.get(step.name, ()))
        if node not in search.found:
            continue
        store = task.pipeline.stores_for(node)[node.name]
        stage = task.pipeline.stage_of(node)
        rows = {
            row_key: row
            for row_key in search.found[node]
            if (row := store.get(row_key)) is not None
        }
        if step.folding and step.schedule is not None:
            # `emit=fl.every()` must not delay the deletes.
            held = task.pipeline.stage_of(step.schedule).operator
            assert isinstance(held, Schedule), step.name
            held.urgent += rows
            if node is step.schedule:
                continue
        if rows:
            time_ms = max(1, task.stream_time_ms)
            stage.erase(rows, search.keys_by_step[step.name], node.layout, time_ms)
            has_readers = node.children and not node.emits_changes  # That one retracts its rows.
            if has_readers and (emitted := sorted(set(_emitted_keys(node.layout, rows)))):
                deletes = [(key, Tombstone, time_ms, None, None) for key in emitted]
                task.bind_rows(node, node.children)(deletes)


def _emitted_keys(layout: StoreLayout, rows: Mapping[bytes, bytes]) -> Iterator[bytes]:
    for row_key, stored in rows.items():
        if (keys_of := layout.kind_of(row_key).emitted_keys) is not None:
            yield from keys_of(row_key, stored)
