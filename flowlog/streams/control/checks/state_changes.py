"""Checks whether new code can migrate an app's stored rows, and read its old records and events.

It also tells which migrations are unfinished. It does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import chain

from flowlog.streams.control.resources.findings import ChangeFinding, needs_recompute
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.errors import StateError
from flowlog.streams.ports import TopicPart
from flowlog.streams.refusals import unfinished_scan, unknown_migration
from flowlog.streams.stored.due_scans import due_migrations, due_scans, resumed_scan
from flowlog.streams.stored.positions import TableScan, TaskPosition, last_definition
from flowlog.streams.topology.graph.former_lists import list_paths
from flowlog.streams.topology.graph.nodes import Node, StoreNode
from flowlog.streams.topology.graph.type_forms import misread_fields, removed_classes
from flowlog.streams.topology.graph.wiring import Erasable
from flowlog.streams.topology.identity.definition import Definition, define
from flowlog.streams.topology.identity.enum_members import (
    KEEP_VALUES,
    Enums,
    doubtful_renames,
    enums_of,
    moved_members,
)
from flowlog.streams.topology.topology import Topology
from flowlog.streams.topology.upkeep.row_paths import (
    backfilled_steps,
    following_tables,
    has_scans,
    migrations_id,
    stores_behind,
)

from .open_calls import stranded_records


def migrated_tables(topology: Topology, before: Definition, now: Definition) -> set[str]:
    """The stores that are migrated, and those that follow them."""
    due = due_migrations(before, now)
    tables = [node for _, node in topology.stores() if node.name in due]
    return {*due, *(follower.name for table in tables for follower in following_tables(table))}


def has_other_code(topology: Topology, positions: Mapping[TopicPart, TaskPosition]) -> bool:
    """Whether a task was last committed by code that lacks the app's migrations."""
    wanted = migrations_id(topology)
    topics = topology.source_topics()
    committed_ids = (
        position.migrations for (topic, _), position in positions.items() if topic in topics
    )
    return bool(wanted) and any(committed_id != wanted for committed_id in committed_ids)


def is_migrating(topology: Topology, positions: Mapping[TopicPart, TaskPosition]) -> bool:
    """Whether a store may hold rows of an earlier type."""
    topics = topology.source_topics() if migrations_id(topology) else ()
    is_scanning = any(
        position.scans for (topic, _), position in positions.items() if topic in topics
    )
    return is_scanning or has_other_code(topology, positions)


def unfinished_scans(
    topology: Topology,
    positions: Mapping[TopicPart, TaskPosition],
    definitions: Iterable[Definition],
) -> Iterator[TableScan]:
    """The scans that tasks have begun, and those that they will begin with this code."""
    now = define(topology, {})
    by_id = {definition.id: definition for definition in definitions}
    for sub_topology in filter(has_scans, topology.sub_topologies):
        for last in (
            position for part, position in positions.items() if part[0] in sub_topology.topics
        ):
            yield from last.scans
            before, _ = last_definition([last], by_id.get)
            if before.stores:
                yield from due_scans(sub_topology, before, now, last)


# Refusals


def row_problems(
    topology: Topology, inventory: Inventory, now: Definition
) -> Iterator[ChangeFinding]:
    """The errors for migrations, and for backfills from tables, that would not be right."""
    before = inventory.definition
    topics = topology.source_topics()
    due = due_migrations(before, now)
    for step_name, error in stranded_records(topology, inventory.positions, due):
        yield ChangeFinding.of(error, step_name)
    for last in (position for part, position in inventory.positions.items() if part[0] in topics):
        is_overtaken = bool(due) and last.migrations != migrations_id(topology)
        for scan in last.scans:
            if is_overtaken or resumed_scan(scan, before, now) is None:
                yield ChangeFinding.of(unfinished_scan(scan.table), scan.table)
    moved = {part.topic for part in inventory.foreign_offsets}
    for sub_topology, node in topology.stores():
        has_no_commit = node.name not in inventory.tables or moved.issuperset(sub_topology.topics)
        if node.name in due and has_no_commit:
            yield ChangeFinding.of(unknown_migration(node.name), node.name)
        elif node.name in due and not node.emits_results:
            yield from _holders_of_old_rows(topology, node, before, now)
        if has_no_commit and node.name in before.stores:
            for step in backfilled_steps(node):
                if new := [
                    store.name for store in stores_behind(step) if store.name not in before.stores
                ]:
                    yield ChangeFinding(
                        new[0],
                        f"{new[0]} cannot be backfilled: the app's commits are lost",
                        code="CANNOT_BACKFILL",
                        hint="run the app once without this table, which commits its offsets; then add it",
                    )


def _holders_of_old_rows(
    topology: Topology, table: StoreNode, before: Definition, now: Definition
) -> Iterator[ChangeFinding]:
    """Errors for the steps that keep rows of the old type, or have them in a repartition topic."""

    def refusal(reason: str, hint: str = "") -> ChangeFinding:
        message = f"{table.name} cannot be migrated: {reason}"
        return needs_recompute(table.name, message, code="CANNOT_MIGRATE", cheaper=hint)

    histories = {node.served_step for _, node in topology.stores() if node.keeps_earlier_rows}
    for node in table, *following_tables(table):
        old = before.stores.get(node.name)
        new = now.stores[node.name]
        if old is None or not node.is_table or old.type_id == new.type_id:
            continue
        if node.schedule is not None and node.schedule.name in before.stores:
            yield refusal(f"emit=fl.every() of {node.name} holds back rows of the old type")
        if node in histories:
            yield refusal(f"a join keeps earlier rows of {node.name}")
        for step in node.children:
            known = [store.name for store in stores_behind(step) if store.name in before.stores]
            if step.carries_rows and known:
                yield refusal(
                    f"{known[0]} was computed from the old rows of {node.name}, and could not retract them",
                    "give that table or join, and its group_by, a new name= and backfill=True",
                )
            elif not stores_behind(step) and (holder := next(_value_holders(step), None)):
                yield refusal(f"{holder.name} may hold rows of {node.name} that have the old type")


def _value_holders(step: Node) -> Iterator[Node]:
    if step.keeps_values:
        if step.changes_key or step.is_side:
            yield step
        for child in step.children:
            yield from _value_holders(child)


# Warnings


def moved_enums(before: Enums, now: Enums) -> Iterator[ChangeFinding]:
    """Warnings for the records that may still have the earlier values of an enum."""
    for reason in moved_members(before, now):
        message = (
            f"the {reason}, in the records that topics, waiting calls and dead letters still hold"
        )
        yield ChangeFinding("", message, hint=KEEP_VALUES)
    for reason in doubtful_renames(before, now):
        hint = f"ignore this if you have renamed it so. Otherwise {KEEP_VALUES}"
        yield ChangeFinding("", f"the {reason}", hint=hint)


def earlier_list_paths(
    topology: Topology, definitions: Iterable[Definition]
) -> dict[str, frozenset[str]]:
    """By store with deques, the paths at which one of these definitions gives it a list."""
    stores = [definition.stores for definition in definitions]
    return {
        node.name: list_paths(
            form for old in stores if node.name in old and (form := old[node.name].type)
        )
        for _, node in topology.stores()
        if node.deque_places
    }


def unbounded_lists(
    topology: Topology, before: Definition, now: Definition
) -> Iterator[ChangeFinding]:
    """Warnings for the lists that have become deques, where the code does not show their `maxlen`."""
    paths = earlier_list_paths(topology, [before])
    migrated = due_migrations(before, now)
    for _, node in topology.stores():
        if node.name in paths and node.name not in migrated:
            for path, _, maxlen in node.deque_places:
                if maxlen is None and path in paths[node.name]:
                    place = f"field {path} of {node.name}" if path else f"the state of {node.name}"
                    yield ChangeFinding(
                        node.name,
                        f"{place} was a list, and its stored items are read as a deque without a maxlen",
                        hint="ignore this if it needs none. Otherwise let the function that uses it"
                        " replace it, as with deque(items, maxlen=3), if its maxlen is None",
                    )


# History


def event_problems(topology: Topology, before: Definition) -> Iterator[StateError]:
    """Errors for stored events that would be misread. Neither a rebuild nor a reset would help."""
    stores = define(topology, {}).stores if topology.aggregate_topics() else {}
    for name, new in stores.items():
        old = before.stores.get(name, new)
        if Erasable().text in {*old.wiring} - {*new.wiring}:
            yield StateError(
                f"aggregate {name} has encrypted events, which it cannot read without erasable=True",
                code="STEP_CHANGED",
                hint="add erasable=True to this code too",
            )
        for reason in moved_members(old.event_enums, new.event_enums):
            message = f"aggregate {name} would misread its stored events: its {reason}"
            yield StateError(message, code="EVENT_TYPE_CHANGED", hint=KEEP_VALUES)
        if old.events and new.events:
            for reason in misread_fields(old.events, new.events):
                yield StateError(
                    f"aggregate {name} would misread its stored events: {reason}",
                    code="EVENT_TYPE_CHANGED",
                    hint="keep the old class as it was, give the new class another name, and convert"
                    f" with @{name.replace('-', '_')}.upcast",
                )


def removed_events(before: Definition, now: Definition) -> Iterator[ChangeFinding]:
    """Warnings for event classes that are gone. States stay right, and none may have been stored."""
    for name, new in now.stores.items():
        old = before.stores.get(name, new)
        if old.events and new.events:
            for tag in removed_classes(old.events, new.events):
                yield ChangeFinding(
                    name,
                    f"aggregate {name} no longer has the event class {tag}: its history, a rebuild and a"
                    " reset fail at each stored event of that class",
                    hint=f"keep the class {tag}, and convert it with @{name.replace('-', '_')}.upcast",
                )


def unreadable_history(topology: Topology, definitions: Iterable[Definition]) -> dict[str, str]:
    """By input topic, why records that the app's earlier types describe would fail or be misread.

    Only the types are compared. The topic may no longer hold such records, and they may have fields
    that the app did not declare.

    Args:
        definitions: all that the app has run with, as in `Inventory.definitions`.
    """
    now = define(topology, {})
    reasons = dict[str, str]()
    enums = {topic.name: enums_of([topic.value_serde]) for topic in topology.external_topics}
    for before in definitions:
        for topic in before.inputs.keys() & now.inputs.keys():
            old = before.inputs[topic]
            new = now.inputs[topic]
            gone = (f"class {tag} was removed" for tag in removed_classes(old, new))
            moved = moved_members(before.enums, enums.get(topic, {}))
            if reason := next(chain(misread_fields(old, new), gone, moved), ""):
                reasons[topic] = reason
    return reasons


def misread_inputs(
    topology: Topology, definitions: Iterable[Definition], read_again: Collection[str]
) -> Iterator[str]:
    """The notes on those of these topics that have an `unreadable_history`."""
    for topic, reason in sorted(unreadable_history(topology, definitions).items()):
        if topic in read_again:
            yield f"earlier records of {topic} may fail or be misread: {reason}"
