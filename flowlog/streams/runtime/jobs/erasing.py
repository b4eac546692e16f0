"""Deletes the rows of some keys from one task's stores."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterator, Mapping

from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.schedule import Schedule
from flowlog.streams.operators.span_table import emitted_keys_in
from flowlog.streams.records import Tombstone
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.state.entry import unpack_value
from flowlog.streams.stored.positions import RowCursor
from flowlog.streams.topology.nodes import StoreNode
from flowlog.streams.windows.keys import HIDDEN_END, WINDOWS_END, unflagged

from .job import IsOver
from .scans import RowScan, StoredRows


class RowSearch:
    """Finds the rows of some keys in bounded steps. The task's stores must not change meanwhile."""

    def __init__(self, task: Task, keys_by_step: Mapping[str, Collection[bytes]]) -> None:
        self.keys_by_step = keys_by_step
        self.found: dict[StoreNode, list[bytes]] = {}
        """By store, the keys of the rows in it. A step that does not run here is left out."""
        self._scans = deque[tuple[StoreNode, RowScan]]()
        for node in task.sub_topology.stores:
            keys = keys_by_step.get(node.served_step.name)
            if keys and type(task.pipeline.stage_of(node).operator) is not Operator:
                self.found[node] = sorted(keys) if node.has_plain_keys else []
                if not node.has_plain_keys:
                    self._scans.append((node, RowScan(task.stores[node.name], RowCursor())))

    def advance(self, is_over: IsOver) -> bool:
        """Search for a while; return whether the search is complete."""
        while self._scans:
            node, scan = self._scans[0]
            keys = self.keys_by_step[node.served_step.name]
            self.found[node] += (at for at, _ in scan.batch(is_over) if node.key_of_row(at) in keys)
            if scan.is_done:
                self._scans.popleft()
            elif is_over():
                return False
        return True


def erase_rows(task: Task, search: RowSearch) -> None:
    """The task must have nothing to commit, and must take no input before its next commit."""
    for node in task.sub_topology.stores:
        step = node.served_step
        task.pipeline.old_records.deleting.update(search.keys_by_step.get(step.name, ()))
        if node not in search.found:
            continue
        store, stage = task.stores[node.name], task.pipeline.stage_of(node)
        rows = {at: row for at in search.found[node] if (row := store.get(at)) is not None}
        if step.folds and step.schedule is not None:
            # `emit=fl.every()` must not delay the deletes.
            held = task.pipeline.stage_of(step.schedule).operator
            assert isinstance(held, Schedule), step.name
            held.urgent += rows
            if node is step.schedule:
                continue
        if rows:
            time_ms = max(1, task.stream_time_ms)
            stage.erase(rows.keys(), time_ms)
            if node.window is not None and node.children:
                emitted = _emitted_windows(StoredRows(node, store), rows)
                deletes = [(key, Tombstone, time_ms, None, None) for key in sorted(set(emitted))]
                task.bind_rows(node, node.children)(deletes)


def _emitted_windows(table: StoredRows, rows: Mapping[bytes, bytes]) -> Iterator[bytes]:
    """The keys under which the outputs may have these windows."""
    for at, stored in rows.items():
        if at < WINDOWS_END:
            yield table.emitted_key(at)
        elif at >= HIDDEN_END:  # A change waits, perhaps a delete or the growth of a session.
            yield table.emitted_key(unflagged(at))
            yield from emitted_keys_in(unpack_value(stored)[1])
