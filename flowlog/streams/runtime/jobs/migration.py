"""After a code change, scans a task's stored rows to migrate them, or to backfill from a table.

The task begins with these scans. Until they end, the task takes no input and its time stands still, so
each row is read exactly once. Each batch is committed together with the scan's cursor.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from operator import add
from typing import Any, Final

from msgspec.structs import replace

from flowlog.base.logs import RARELY
from flowlog.streams.control.checks.state_changes import has_other_code
from flowlog.streams.errors import StateError
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.state.entry import TIMESTAMP_BYTES, Flushed, unpack_timestamps
from flowlog.streams.stored.positions import TableScan, TaskPosition
from flowlog.streams.topology.graph.migrations import migrating_decoder
from flowlog.streams.topology.graph.nodes import Node, StoreNode, UserStateNode
from flowlog.streams.topology.upkeep.row_paths import following_tables, stores_behind, target_name

from .barrier import Positions
from .job import IsOver, Job, Need
from .scans import RowScan, StoredRows

log: Final = logging.getLogger("flowlog.streams.tasks")


class ScanHold(TaskHold):
    """A task's pending scans of stored rows, for migrations and backfills.

    It holds the input, the time and the queries, each as of the last commit.
    """

    def __init__(self, task: Task, scans: Sequence[TableScan]) -> None:
        super().__init__(task)
        self._tables = {node.name: node for node in task.sub_topology.stores}
        known = (table_scan for table_scan in scans if table_scan.table in self._tables)
        self.pending = [
            table_scan for table_scan in known if table_scan.migration or self._steps(table_scan)
        ]
        """The first one is running."""
        self.holds_input = bool(self.pending)
        self._scan: RowScan | None = None
        self._emit: Callable[[Sequence[Any]], None] | None = None

    @property
    def is_filling(self) -> bool:
        return bool(self.pending)

    def start(self) -> None:
        self.written()
        for name in {table_scan.table for table_scan in self.pending}:
            self._mute_waiting_groups(self._tables[name], self.pending)

    def position_fields(self) -> Mapping[str, Any]:
        return {"scans": tuple(self.pending)}

    def written(self) -> None:
        if not self.holds_input:
            return
        self.holds_input = self.holds_time = bool(self.pending)
        tables = [
            self._tables[table_scan.table] for table_scan in self.pending if table_scan.migration
        ]
        self.holds_steps = bool(tables)
        tables += [
            node
            for table_scan in self.pending
            for step in self._steps(table_scan)
            for node in stores_behind(step)
        ]
        self.incomplete = frozenset(
            node.name for table in tables for node in (table, *following_tables(table))
        )
        self.task.holds.refresh()

    def advance(self, is_over: IsOver) -> None:
        """Run one batch. The task must have nothing to commit before, and be committed after.

        Raises:
            StateError: a migration has failed. No row of the batch has changed.
            ProcessingError: a step raised and its policy is to stop.
        """
        task = self.task
        table_scan = self.pending[0]
        scan = self._scan
        self._scan = None  # After an error, the batch is read again.
        scan = (self._migrate if table_scan.migration else self._fill)(table_scan, scan, is_over)
        task.progress.needs_commit = True
        if scan.is_done:
            done = "migrated" if table_scan.migration else "passed on"
            log.info("%s: task %s has %s the rows of %s", task.app, task.id, done, table_scan.table)
            del self.pending[0]
            self._emit = None
        else:
            self.pending[0] = replace(table_scan, cursor=scan.cursor)
            self._scan = scan

    def _migrate(self, table_scan: TableScan, scan: RowScan | None, is_over: IsOver) -> RowScan:
        task = self.task
        node = self._tables[table_scan.table]
        flushed = Flushed()
        assert isinstance(node, UserStateNode), node.name
        first = [migration.id for migration in node.migrations].index(table_scan.migration)
        decode = migrating_decoder(node.name, node.migrations[first:])
        encode = node.stored_serde(task.app, task.pipeline.list_paths.get(node.name, ())).encode
        layout = node.layout
        scan = scan or RowScan(task.stores[node.name], table_scan.cursor, *layout.states)

        def convert(rows: Sequence[tuple[bytes, bytes]]) -> list[bytes]:
            try:
                return list(map(encode, decode([stored[TIMESTAMP_BYTES:] for _, stored in rows])))
            except Exception as error:
                if len(rows) == 1:
                    [(row_key, _)] = rows
                    raise _failure(node.name, layout.owner_of(row_key) or b"", error) from error
            return [convert([row])[0] for row in rows]  # This finds the row that fails.

        for rows in scan.chunks(is_over):
            states = convert(rows)
            keys = [key for key, _ in rows]
            times = [stored[:TIMESTAMP_BYTES] for _, stored in rows]
            flushed.changes += zip(keys, map(add, times, states), strict=True)
            logged = keys if layout.changelog is None else map(layout.changelog.from_store, keys)
            flushed.changelog += zip(logged, states, unpack_timestamps(times), strict=True)
        task.pipeline.migrated[node.name] = flushed
        return scan

    def _fill(self, table_scan: TableScan, scan: RowScan | None, is_over: IsOver) -> RowScan:
        task = self.task
        node = self._tables[table_scan.table]
        if self._emit is None:
            self._emit = task.bind_rows(node, self._steps(table_scan))
            self._mute_waiting_groups(node, self.pending[1:])
        rows = StoredRows(node, task.stores[node.name])
        scan = scan or rows.scan(table_scan.cursor)
        due = (
            (key, stored)
            for key, stored in scan.batch(is_over)
            if not rows.is_held_back(key, rows.time_ms)
        )
        self._emit([rows.update(*row) for row in due])
        return scan

    def _steps(self, table_scan: TableScan) -> list[Node]:
        return [
            child
            for child in self._tables[table_scan.table].children
            if target_name(child) in table_scan.targets
        ]

    def _mute_waiting_groups(self, table: StoreNode, scans: Sequence[TableScan]) -> None:
        """An earlier scan may change the table. A group must not retract rows that it has not had yet."""
        if not table.emits_old_values:
            return
        waiting = (
            table_scan
            for table_scan in scans
            if table_scan.table == table.name and not table_scan.cursor.count
        )
        muted = {
            step for table_scan in waiting for step in self._steps(table_scan) if step.carries_rows
        }
        others = [step for step in table.children if step not in muted]
        self.task.pipeline.chains.after_stage[table] = self.task.bind_rows(table, others)


class MigrationJob(Job[ScanHold]):
    """The job that advances the tasks' scans, with a commit for each batch."""

    name = "a migration"

    def join(self, task: Task, last: TaskPosition) -> ScanHold:
        return ScanHold(task, last.scans)

    def poll(self, holds: Sequence[ScanHold]) -> Sequence[ScanHold]:
        return [hold for hold in holds if hold.holds_input]

    def need(self, hold: ScanHold) -> Need | None:
        if not hold.pending:
            return None
        with self._asking_cluster():
            is_migration = bool(hold.pending[0].migration)
            if not is_migration or self._barriers.has_passed("code", self._is_code_current):
                return Need.COMMIT
        return None

    def step(self, hold: ScanHold, is_over: IsOver) -> bool:
        with self._steps.calling(hold.task):
            hold.advance(is_over)
        return True

    def _is_code_current(self, positions: Positions) -> bool:
        """Whether all tasks run this code.

        The sinks and standbys of a worker with the old code would misread migrated rows.
        """
        session_context = self._session_context
        if has_other_code(session_context.topics.topology, positions):
            log.info(
                "%s: a migration waits until all tasks run the new code",
                session_context.app,
                extra=RARELY,
            )
            return False
        return True


def _failure(table: str, key: bytes, error: Exception) -> StateError:
    return StateError(
        f"the migration of {table} failed at key {key.decode(errors='replace')[:100]!r}:"
        f" {type(error).__name__}: {error}",
        code="MIGRATION_FAILED",
        hint="no row is lost: correct the function, and start the worker again",
    )
