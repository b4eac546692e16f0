"""Decides which stores a task must scan after a code change, for migrations and backfills.

The scans follow from the task's last commit and the new code. It is pure.

A *backfill* fills a new table or sink from data that the app has already processed.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.identity.definition import Definition, first_migration
from flowlog.streams.topology.topology import SubTopology
from flowlog.streams.topology.upkeep.row_paths import (
    backfilled_steps,
    following_steps,
    steps_to_stores,
    stores_behind,
    target_name,
)

from .positions import TableScan, TaskPosition


def due_migrations(before: Definition, now: Definition) -> dict[str, str]:
    """The stores that are migrated, each with the id of its first migration."""
    both = before.stores.keys() & now.stores.keys()
    first_migrations = {
        name: first_migration(before.stores[name], now.stores[name]) for name in sorted(both)
    }
    return {name: first for name, first in first_migrations.items() if first}


def due_scans(
    sub_topology: SubTopology,
    before: Definition,
    now: Definition,
    last: TaskPosition,
    refilled: Collection[str] = (),
) -> list[TableScan]:
    """What a task must do before it takes input, given its last commit and that commit's definition.

    All migrations come first, because a join reads two tables.
    `refilled`: the topics of sinks that get a table's rows as with `backfill=True`.
    """
    due = due_migrations(before, now)
    stores = sub_topology.stores
    scans = [TableScan(node.name, migration=due[node.name]) for node in stores if node.name in due]
    for table in stores:
        steps = backfilled_steps(table)
        if table.name in before.stores:
            steps += (
                child for child in table.children if child.written_topic and child.name in refilled
            )
        steps = [step for step in steps if _is_new(sub_topology, step, before, last)]
        if table.name in due:
            steps += following_steps(table)
        if steps:
            scans.append(TableScan(table.name, targets=tuple(sorted(set(map(target_name, steps))))))
    return scans


def _is_new(sub_topology: SubTopology, step: Node, before: Definition, last: TaskPosition) -> bool:
    """Whether a step has yet to get its table's rows.

    In doubt a step is new, unless it would count a row twice.
    """
    table = before.stores.get(step.parents[0].name)
    if step.written_topic:
        return table is None or step.name not in (table.outputs or ())
    steps = steps_to_stores(step) if step.carries_rows else []
    if topics := [write.destination.name for write in sub_topology.writes if write.node in steps]:
        return table is not None and last.destinations.isdisjoint(topics)
    if step.carries_rows and table is None:
        return False
    return any(store.name not in before.stores for store in stores_behind(step))


def resumed_scan(scan: TableScan, before: Definition, now: Definition) -> TableScan | None:
    """A scan that has begun, as the new code goes on with it; None if that code lacks its migration.

    If rows did not fit the migration's old class, the types of its fields may have been corrected.
    """
    new = now.stores.get(scan.table)
    if new is None or not scan.migration or scan.migration in new.migrations:
        return scan
    known = before.stores.get(scan.table, new).migrations
    corrected = (
        migration
        for migration, form in new.migrations.items()
        if form == known.get(scan.migration) and migration not in known
    )
    return next((replace(scan, migration=migration) for migration in corrected), None)
