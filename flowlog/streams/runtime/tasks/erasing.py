"""Deletes the rows of some keys from one task's stores."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.schedule import Schedule
from flowlog.streams.operators.span_table import emitted_keys_in
from flowlog.streams.records import Tombstone
from flowlog.streams.runtime.steps.pulse import Pulse
from flowlog.streams.state.entry import unpack_value
from flowlog.streams.state.store import Store
from flowlog.streams.topology.nodes import StoreNode
from flowlog.streams.windows.keys import HIDDEN_END, WINDOWS_END, unflagged

from .stored_rows import StoredRows
from .task import Task


def erase_rows(task: Task, keys_by_step: Mapping[str, Collection[bytes]], pulse: Pulse) -> None:
    """The task must have nothing to commit, and must take no input before its next commit."""
    for node in task.sub_topology.stores:
        step = node.served_step
        if not (keys := keys_by_step.get(step.name)):
            continue
        task.pipeline.old_records.deleting.update(keys)
        store, stage = task.stores[node.name], task.pipeline.stage_of(node)
        if (
            type(stage.operator) is Operator
        ):  # The step does not run here, so another writes its store.
            continue
        rows = dict(_rows_of(node, store, keys, pulse))
        if (
            step.folds and step.schedule is not None
        ):  # `emit=fl.every()` must not delay the deletes.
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


def _rows_of(
    node: StoreNode, store: Store, keys: Collection[bytes], pulse: Pulse
) -> Iterator[tuple[bytes, bytes]]:
    if node.has_plain_keys:
        return ((key, stored) for key in sorted(keys) if (stored := store.get(key)) is not None)
    return (
        row for row in pulse.before_each(store.scan(b"", None)) if node.key_of_row(row[0]) in keys
    )


def _emitted_windows(table: StoredRows, rows: Mapping[bytes, bytes]) -> Iterator[bytes]:
    """The keys under which the outputs may have these windows."""
    for at, stored in rows.items():
        if at < WINDOWS_END:
            yield table.emitted_key(at)
        elif at >= HIDDEN_END:  # A change waits, perhaps a delete or the growth of a session.
            yield table.emitted_key(unflagged(at))
            yield from emitted_keys_in(unpack_value(stored)[1])
