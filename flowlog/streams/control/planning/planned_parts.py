"""The rows of `flowlog app plan`: what new code does to each table, step and sink.

They follow from the remedy that `change_plan` has chosen. It is pure.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Literal, NamedTuple

from flowlog.streams.control.checks.state_changes import migrated_tables
from flowlog.streams.control.resources.findings import ChangeFinding
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.stored.due_scans import due_migrations
from flowlog.streams.topology.graph.connectors import DeclaredSink
from flowlog.streams.topology.graph.names import INBOX, changelog_topic
from flowlog.streams.topology.graph.walks import in_order
from flowlog.streams.topology.identity.definition import define, first_migration
from flowlog.streams.topology.identity.view_names import ViewNames
from flowlog.streams.topology.topology import Topology, all_steps
from flowlog.streams.topology.upkeep.backfill import is_backfilled
from flowlog.streams.topology.upkeep.build_scope import steps_off

from .corrections import plan_corrections
from .repeated_calls import calls_in_rebuild

Way = Literal["restart", "rebuild", "reset"]
PartAction = Literal["keep", "migrate", "recompute", "fill", "correct", "remove"]


class PlannedPart(NamedTuple):
    """A row of `flowlog app plan`: what new code does to one part of the app."""

    name: str
    kind: Literal["table", "step", "sink", "view"]
    action: PartAction
    reason: str


def planned_parts(
    topology: Topology,
    live: Inventory,
    findings: Sequence[ChangeFinding],
    kept: Collection[str],
    way: Way,
) -> list[PlannedPart]:
    """The plan's rows for all stores, steps and sinks. `kept`: the stores that are not recomputed."""
    reasons = {finding.subject: finding.message for finding in reversed(findings)}
    parts = list(_stores(topology, live, reasons, kept, way))
    actions = {part.name: part.action for part in parts}
    repeated = calls_in_rebuild(topology, kept) if way == "rebuild" else ()
    off = steps_off(topology, kept)
    for node in all_steps(topology):
        if node.name in actions or not node.record_function:
            continue
        if way == "reset" or (way == "rebuild" and node not in off):
            calls = (
                "makes its calls again"
                if node.name in repeated
                else "gets the earlier records again"
            )
            parts.append(PlannedPart(node.name, "step", "recompute", calls))
        elif way == "restart" and any(
            actions.get(step.name) == "fill" for step in in_order([node])
        ):
            parts.append(PlannedPart(node.name, "step", "keep", "a backfill may call it again"))
        else:
            parts.append(PlannedPart(node.name, "step", "keep", "makes no call again"))
    corrections = plan_corrections(topology, live) if way == "rebuild" else []
    compared = {topic for resync in corrections if resync.earlier for topic in resync.topics}
    for sink in (
        connector for connector in topology.connectors if isinstance(connector, DeclaredSink)
    ):
        action, reason = _sink_action(sink, live, actions, way)
        if action == "correct" and sink.topic.name in compared:
            reason = "gets the rows that differ, and deletes"
        parts.append(PlannedPart(sink.name, "sink", action, reason or reasons.get(sink.name, "")))
    return parts + [
        PlannedPart(name, "table", "remove", "the code no longer has it")
        for name in sorted(live.tables - {INBOX} - {node.name for _, node in topology.stores()})
        if changelog_topic(live.app, name) in live.partition_counts
    ]


def by_view(parts: Sequence[PlannedPart], views: ViewNames) -> list[PlannedPart]:
    """One row for each view, with the greatest action among its parts."""
    order = "remove", "keep", "migrate", "fill", "recompute"
    rows: dict[object, PlannedPart] = {}
    for index, part in enumerate(parts):
        if part.kind == "sink" or not (view := views.view_of(part.name)):
            rows[index] = part
        elif view not in rows or order.index(part.action) > order.index(rows[view].action):
            rows[view] = part._replace(name=view, kind="view")
    return list(rows.values())


def column_warnings(
    topology: Topology, live: Inventory, parts: Sequence[PlannedPart]
) -> Iterator[ChangeFinding]:
    """Warnings for the SQL sinks that get their table's rows again with another type.

    No target is opened.
    """
    corrected = {part.name for part in parts if part.action == "correct"}
    before = live.definition.stores
    now = define(topology, {}).stores
    for sink in (
        connector for connector in topology.connectors if isinstance(connector, DeclaredSink)
    ):
        if not sink.table or sink.name not in corrected or sink.info.kind != "sql":
            continue
        old = before.get(sink.table.name)
        new = now[sink.table.name]
        if old and new.type and (first_migration(old, new) or old.type_id not in ("", new.type_id)):
            yield ChangeFinding(
                sink.name,
                f"sink {sink.name} cannot start unless its SQL columns fit the new rows of {sink.table.name} ({new.type})",
                hint="rename, add or retype the columns before this code runs, and stop the workers first"
                " if their rows would no longer fit; or give the sink a new name= and a new SQL table",
            )


def _stores(
    topology: Topology, live: Inventory, reasons: Mapping[str, str], kept: Collection[str], way: Way
) -> Iterator[PlannedPart]:
    before = live.definition
    now = define(topology, {})
    due = due_migrations(before, now)
    following = migrated_tables(topology, before, now)
    for _, node in topology.stores():
        if node.name == INBOX:
            continue  # It is part of all gathered views.
        is_new = changelog_topic(live.app, node.name) not in live.partition_counts
        action: PartAction
        if node.name not in kept:
            action = "recompute"
            reason = "it is new" if is_new else f"it is part of the {way}"
        elif is_new and (is_backfilled(node) or not live.positions):
            origin = "its parent's rows" if node.derived_from else "the first record"
            action = "fill"
            reason = f"it is new, and starts from {origin}"
        elif node.name in due:
            action = "migrate"
            reason = "its rows are converted to the new type"
        elif node.name in following:
            action = "migrate"
            reason = "it is computed again from migrated rows"
        else:
            action = "keep"
            reason = "it is new" if is_new else ""
        yield PlannedPart(
            node.name, "table" if node.is_table else "step", action, reasons.get(node.name, reason)
        )


def _sink_action(
    sink: DeclaredSink, live: Inventory, actions: Mapping[str, PartAction], way: Way
) -> tuple[PartAction, str]:
    table = sink.table
    is_new = sink.topic.name not in live.partition_counts
    if table is not None:
        if is_new and (way != "restart" or sink.topic.name in table.backfilled_outputs):
            return "fill", "gets all rows of its table"
        if actions.get(table.name, "keep") != "keep":
            return "fill" if is_new else "correct", "gets all rows of its table"
    elif way == "reset" and sink.repeats_after_reset:
        return "correct", "gets all results again, and then needs flowlog sink resync"
    elif is_new and way == "restart" and sink.node is not None and sink.node.backfill:
        return "fill", "gets the earlier results"
    return "keep", ""
