"""Plans which table rows are written to the outputs again once a rebuilt app version is live.

Such a rewrite is a *resync*. This module also finds what resyncs cannot correct.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from flowlog.streams.control.checks.input_growth import first_records
from flowlog.streams.control.logs.resync import last_positions
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.durations import to_text
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.refusals import RESET
from flowlog.streams.stored.resyncs import EarlierTable, Resync, RowLayout
from flowlog.streams.topology.graph.connectors import DeclaredSink
from flowlog.streams.topology.graph.names import changelog_topic
from flowlog.streams.topology.graph.nodes import Node, StoreNode
from flowlog.streams.topology.graph.wiring import ClosesAfter
from flowlog.streams.topology.identity.definition import (
    Definition,
    StoreDefinition,
    compare,
    define,
    output_topics,
)
from flowlog.streams.topology.identity.state_forms import window_of_form
from flowlog.streams.topology.topology import Topology
from flowlog.streams.windows.keys import START_BYTES
from flowlog.streams.windows.kinds import GridWindow

_KEY_TIMES: Final = {"keyed": 0, "foreign key": 0, "grid": 1, "sliding": 1, "session": 2}
"""How many times of a window the keys in the outputs have."""


def plan_corrections(topology: Topology, earlier: Inventory) -> list[Resync]:
    """What makes the outputs equal to the tables, after a switch from another version.

    Args:
        earlier: that version's inventory, with its `definitions`, taken after its last commit. Its
            changelogs must stay as they are until the requests are done.
    """
    now = define(topology, {})
    resyncs = []
    for _, node in topology.tables():
        topics = output_topics(node)
        table = _earlier_table(node, now, earlier)
        known = earlier.definition.stores.get(node.name, StoreDefinition()).outputs
        kept = tuple(topic for topic in topics if table and (known is None or topic in known))
        if kept:
            resyncs.append(Resync(node.name, kept, table))
        if new := tuple(topic for topic in topics if topic not in kept):
            resyncs.append(Resync(node.name, new))
    return resyncs


def correction_gaps(topology: Topology, earlier: Inventory, kept: Collection[str]) -> Iterator[str]:
    """What `plan_corrections` cannot correct. A command shows it before the switch."""
    now = define(topology, {})
    for _, node in topology.tables():
        if node.name not in earlier.tables or not (topics := ", ".join(output_topics(node))):
            continue
        table = _earlier_table(node, now, earlier)
        if table is None:
            yield f"{node.name} has another kind of keys, so its old rows are not deleted from {topics}"
        elif table.has_other_windows:
            yield f"windows that are past the retention of {node.name} keep their old size and values in {topics}"
        elif (window := node.window or node.window_of_rows) and node.name not in kept:
            yield (
                f"windows that are past the retention of {node.name} keep their old values in {topics};"
                f" with this code's retention=, those of the last {to_text(window.retention_ms)} are corrected"
            )


def refuse_stale_rows(admin: Admin, topology: Topology, earlier: Inventory) -> None:
    """Raises StateError, CANNOT_REBUILD, if a sink's target would mix two kinds of keys or windows."""
    now = define(topology, {})
    for sink, node in _sinks_of_live_tables(topology, earlier):
        topic = sink.topic.name
        table = _earlier_table(node, now, earlier)
        if table is None and any(admin.end_offsets(admin.partitions([topic])).values()):
            rows = "the rows with the old kind of keys"
        elif table and table.has_other_windows and _has_expired_rows(admin, topic, node, earlier):
            rows = f"windows of the old size, which are past the retention of {node.name}"
        else:
            continue
        raise StateError(
            f"the target of sink {sink.name} would keep {rows}",
            code="CANNOT_REBUILD",
            hint="give the sink a new name= and an empty target; or pass --accept-stale-rows",
        )


def refuse_stale_windows(
    admin: Admin, topology: Topology, earlier: Inventory, kept: Collection[str]
) -> None:
    """Raises StateError, CANNOT_REBUILD, if a sink's target would mix the windows of old and new code."""
    changes = compare(earlier.definition, define(topology, {}))
    names = {change.store for change in changes if change.kind != "output"}.difference(kept)
    changed = {node for _, node in topology.stores() if node.name in names}
    for sink, node in _sinks_of_live_tables(topology, earlier):
        if (
            (node.window or node.window_of_rows)
            and _depends_on(node, changed)
            and _has_expired_rows(admin, sink.topic.name, node, earlier)
        ):
            raise StateError(
                f"the target of sink {sink.name} may have windows that are past the retention of"
                f" {node.name}, and these would keep the values of the earlier code",
                code="CANNOT_REBUILD",
                hint="to correct them, raise the window's retention= in the new version. Pass"
                " --accept-stale-rows if windows beyond the retention may stay as they are. Or keep the"
                f" version, {RESET}",
            )


def _sinks_of_live_tables(
    topology: Topology, earlier: Inventory
) -> Iterator[tuple[DeclaredSink, StoreNode]]:
    """Each sink that gets the rows of a table which the earlier version has too, with that table."""
    for sink in (
        connector for connector in topology.connectors if isinstance(connector, DeclaredSink)
    ):
        node = sink.table
        if node and node.name in earlier.tables and sink.topic.name in output_topics(node):
            yield sink, node


def _depends_on(node: Node, stores: Collection[Node]) -> bool:
    return node in stores or any(_depends_on(parent, stores) for parent in node.parents)


def _has_expired_rows(admin: Admin, topic: str, node: StoreNode, earlier: Inventory) -> bool:
    """Whether a sink may have had windows that the new table does not keep."""
    window = node.window or node.window_of_rows
    held = admin.offset_ranges(admin.partitions([topic])).values()
    if window is None or any(offsets.start for offsets in held):
        return bool(held)
    times = (
        position.time_of(node.name)
        for position in last_positions(earlier.positions, node.name).values()
    )
    limit_ms = max(times, default=-1) - window.retention_ms
    every_ms = window.every_ms if isinstance(window, GridWindow) else 1
    keys = (key for key, _, _ in first_records(admin, topic) if key)
    starts = (int.from_bytes(key[-START_BYTES:]) for key in keys)
    return any(start_ms - start_ms % every_ms <= limit_ms for start_ms in starts)


def _earlier_table(node: StoreNode, now: Definition, earlier: Inventory) -> EarlierTable | None:
    """The table that this one replaces.

    None if there is none, or if the readers of the outputs could not decode its keys.
    """
    before = earlier.definition
    changelog = changelog_topic(earlier.app, node.name)
    if changelog not in earlier.partition_counts:
        return None
    if is_removed := node.name not in earlier.tables:  # Its outputs still have its last rows.
        if not (
            definitions := [
                definition for definition in earlier.definitions if node.name in definition.stores
            ]
        ):
            return None
        before = definitions[-1]
    old = before.stores.get(node.name)
    new = now.stores[node.name]
    layout = row_layout(node.name, before if old else now)
    if _KEY_TIMES[layout] != _KEY_TIMES[row_layout(node.name, now)]:
        return None
    has_other_windows = _has_other_windows(node, before, now)
    closes = old is not None and any(map(ClosesAfter.fields_in, old.wiring))
    positions = last_positions(earlier.positions, node.name) if closes else {}
    is_same = (
        old is not None
        and not is_removed
        and (old.form, old.columns) == (new.form, new.columns)
        and old.type_id in ("", new.type_id)
        # A view's query and its rounding decide which row a state gives.
        and (node.in_view is None or old.wiring == new.wiring)
    )
    return EarlierTable(
        changelog,
        layout,
        is_comparable=is_same and not has_other_windows and closes == node.emits_on_close,
        has_other_windows=has_other_windows,
        closed_at_ms={
            number: position.time_of(node.name) for number, position in positions.items()
        },
    )


def _has_other_windows(node: StoreNode, before: Definition, now: Definition) -> bool:
    if node.window_of_rows is not None:
        return any(_has_other_windows(table, before, now) for table in node.derived_from)
    new = now.stores[node.name]
    return window_of_form(before.stores.get(node.name, new).form) != window_of_form(new.form)


def row_layout(table: str, definition: Definition) -> RowLayout:
    match window_of_form(definition.stores[table].form).partition("(")[0]:
        case "none":
            other = definition.stores.get(f"{table}-subscriptions")
            return "foreign key" if other and not definition.stores[table].wiring else "keyed"
        case "session":
            return "session"
        case "sliding":
            return "sliding"
    return "grid"
