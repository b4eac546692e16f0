"""Writes what a commit changes in a task's stores: first to their changelogs, and then to the stores.

In a changelog, each commit's rows end with one record that has the task's input offsets, and names the
commit before it. `stored/changelog.py` reads them.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import nullcontext
from typing import Final

from msgspec import structs

from flowlog.streams.runtime.results.outputs import Outputs
from flowlog.streams.state.entry import Flushed
from flowlog.streams.state.layout import Retention
from flowlog.streams.state.store import NOTHING_EXPIRED, Store
from flowlog.streams.stored.changelog import INPUTS_KEY, MIXED_HEADER, encode_inputs, expiry_header
from flowlog.streams.stored.commit_link import link_header
from flowlog.streams.topology.topology import SubTopology

from .task_context import TaskContext
from .views_task import ViewsTask

InputsRead = dict[str, tuple[str, int]]
"""By topic: its id, and the next offset to read."""
COMMIT_END_OFFSETS: Final = 16
"""The record that has ended a commit is among the last so many offsets. A marker follows it."""


class StoreWriter:
    """The writer of one task's changelogs and stores. It keeps the changes from a flush to its commit."""

    def __init__(
        self,
        task_context: TaskContext,
        sub_topology: SubTopology,
        partition: int,
        *,
        stores: Mapping[str, Store],
        outputs: Outputs,
        views: ViewsTask | None,
    ) -> None:
        self._task_context = task_context
        self._sub_topology = sub_topology
        self._partition = partition
        self._stores = stores
        self._outputs = outputs
        self._views = views
        self._flushed: dict[str, Flushed] = {}
        self._written_changelogs: set[str] = set()
        self._logged_numbers: dict[str, int] = {}
        """By store, the last commit that this task has written to its changelog."""
        self._window_rows = {
            node.name: node.layout.main for node in sub_topology.stores if node.window is not None
        }
        self._logged_expiries: dict[str, int | None] = {}
        """By store, the `expiry_ms` of that commit."""
        for name in stores:
            if rewrite := task_context.rewrites.get((name, partition)):
                rewrite.cancel()  # Its last rows may have been rolled back.

    def add(
        self,
        name: str,
        flushed: Flushed,
        inputs: InputsRead,
        commit_number: int,
        *,
        has_open_calls: bool,
        time_ms: int,
    ) -> None:
        """Keep a step's changes for `write`, and add its changelog rows to the outputs.

        With `has_open_calls`, the offsets are logged even without rows. If its commits are lost, a task
        goes on from its changelogs, and must not read the records that wait for calls again.
        `time_ms`: the time by which the step's retention counts.
        """
        if name not in self._stores and not flushed.changelog:
            return
        self._flushed[name] = flushed
        is_mixed = self._is_mixed(name)
        has_turned = is_mixed is not None and is_mixed != self._stores[name].position().is_mixed
        if not (flushed.changelog or has_open_calls or has_turned):
            return
        self._written_changelogs.add(name)
        topic = self._changelog_of(name)
        rewrite = self._task_context.rewrites.get((name, self._partition))
        repeated = (
            rewrite.step(flushed.changelog, self._task_context.wall_clock()) if rewrite else []
        )
        headers: list[tuple[str, bytes | None]] = list(rewrite.headers or ()) if rewrite else []
        headers.append(link_header(commit_number, self._logged_numbers.get(name, 0)))
        if is_mixed:
            headers.append((MIXED_HEADER, b""))
        expiry_ms = self._logged_expiries[name] = self._expiry_ms(name, flushed, time_ms)
        if expiry_ms is not None:
            headers.append(expiry_header(expiry_ms))
        self._logged_numbers[name] = commit_number
        repeated.append((INPUTS_KEY, encode_inputs(inputs), 0, headers, None))
        self._outputs.add_to(topic, self._partition, flushed.changelog)
        on_refused = rewrite.cancel if rewrite else lambda: None
        self._outputs.add_with_headers(topic, self._partition, repeated, on_refused)

    def write(
        self,
        name: str,
        inputs: InputsRead,
        commit_number: int,
        *,
        stream_time_ms: int,
        end_ms: int | None,
    ) -> None:
        """The commit is durable: write a store's changes, together with its new position.

        `end_ms`: the later time that its step has, if the input has ended.
        """
        changes = self._flushed.pop(name, Flushed()).changes
        store = self._stores[name]
        before = store.position()
        position = structs.replace(before, stream_time_ms=stream_time_ms, inputs=inputs)
        if end_ms is not None:
            position = structs.replace(position, end_ms=end_ms)
        if self._logged_numbers.get(name) == commit_number:
            position = structs.replace(
                position,
                logged_number=commit_number,
                logged_offset=before.changelog_offset,
                expiry_ms=self._logged_expiries[name],
            )
        if (is_mixed := self._is_mixed(name)) is not None:
            position = structs.replace(position, is_mixed=is_mixed)
        if changes or position != before:
            position = structs.replace(position, commit_number=commit_number)
            with self._views.writing(name, store) if self._views else nullcontext():
                store.write(changes, position)

    def written_changelogs(self) -> dict[str, str]:
        """The stores whose changelogs have grown since `note_changelog_end`, and the topics."""
        return {name: self._changelog_of(name) for name in self._written_changelogs}

    def note_changelog_end(self, store: str, end_offset: int) -> None:
        """Right after a commit: the store has all of its changelog below this offset."""
        self._written_changelogs.discard(store)
        position = structs.replace(
            self._stores[store].position(),
            changelog_offset=end_offset,
            logged_offset=max(0, end_offset - COMMIT_END_OFFSETS),
            current_ms=self._task_context.wall_clock(),
        )
        self._stores[store].write((), position)

    def _changelog_of(self, store: str) -> str:
        node = next(node for node in self._sub_topology.stores if node.name == store)
        return self._task_context.topology.changelog_of(node)

    def _expiry_ms(self, store: str, flushed: Flushed, time_ms: int) -> int | None:
        """The `StorePosition.expiry_ms` after these changes.

        Any delete of a window that is old enough counts as an expiry, whatever its reason.
        """
        rows = self._window_rows.get(store)
        if rows is None or not isinstance(retention := rows.expiry, Retention):
            return None
        position = self._stores[store].position()
        time_ms = max(0, time_ms, position.stream_time_ms)
        if position.expiry_ms != NOTHING_EXPIRED:
            return time_ms
        deleted = (key for key, stored in flushed.changes if stored is None and rows.has(key))
        has_expired = any(retention.may_have_expired(key, time_ms) for key in deleted)
        return time_ms if has_expired else NOTHING_EXPIRED

    def _is_mixed(self, store: str) -> bool | None:
        return None if self._views is None else self._views.is_mixed(store)
