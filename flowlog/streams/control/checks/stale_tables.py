"""Remembers the tables whose rows are not those that a fresh run of the code would give. It is pure.

A start check sees a change only until the new code commits. So each entry of the definition log takes
over the stale tables of the entry before it, and adds those of the change. A rebuild and a reset begin
another log.

The *definition log* is a topic that records what the stored state depends on in the app's code.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final

from flowlog.streams.control.resources.findings import ChangeFinding
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.topology.graph.names import changelog_topic, name_and_version
from flowlog.streams.topology.graph.nodes import StoreNode, source_topics
from flowlog.streams.topology.identity.definition import (
    Definition,
    Staleness,
    StoreDefinition,
    compare,
    stores_with_edits,
)
from flowlog.streams.topology.identity.table_code import edited_names
from flowlog.streams.topology.topology import Topology

OTHER_CODE: Final = "it has rows that earlier code computed"
OTHER_DEPENDENCIES: Final = "it has rows that were computed with an earlier constant or helper"
OTHER_TIMES: Final = "it has records at the times of an earlier ts="
MISSED_RECORDS: Final = "it lacks records that the app read without it"


def logged_stale(inventory: Inventory) -> dict[str, Staleness]:
    """The stale tables in the log's last entry, unless their changelog has been deleted since."""
    last = inventory.last_logged
    return {
        name: staleness
        for name, staleness in (last.stale or {}).items()
        if (topic := changelog_topic(inventory.app, name)) in inventory.partition_counts
        and last.is_same_topic(topic, inventory.topic_ids.get(topic, "")) is not False
    }


def still_stale(topology: Topology, inventory: Inventory, now: Definition) -> dict[str, Staleness]:
    """The tables that were stale before this code, and stay so."""
    logged = logged_stale(inventory)
    return {
        node.name: logged[node.name]
        for _, node in topology.stores()
        if node.name in logged and not _is_undone(topology, inventory, node, now)
    }


def cleared_tables(topology: Topology, inventory: Inventory, now: Definition) -> set[str]:
    """The tables whose functions need no warning, even if their last commits are those of other code.

    The user has accepted this code, or it is back before the other code has processed a record.
    """
    logged = logged_stale(inventory)
    last = inventory.last_logged
    return {
        node.name
        for _, node in (() if last.stale is None else topology.stores())
        if (
            _is_undone(topology, inventory, node, now)
            if node.name in logged
            else _has_same_functions(last.stores.get(node.name), now.stores[node.name])
        )
    }


def stale_after_start(
    topology: Topology, inventory: Inventory, now: Definition, findings: Iterable[ChangeFinding]
) -> dict[str, Staleness]:
    """What a worker that starts with these warnings has to log."""
    stale = still_stale(topology, inventory, now)
    nodes = {node.name: node for _, node in topology.stores()}
    for finding in (finding for finding in findings if finding.stale_because):
        name = finding.subject
        reason = finding.stale_because
        if (progress := _progress(topology, inventory, nodes[name])) == 0:
            continue
        if reason == MISSED_RECORDS or progress is None:
            stale[name] = Staleness(reason)
        else:
            stale.setdefault(
                name, Staleness(reason, inventory.definition.stores.get(name), progress)
            )
    return stale


def stale_copies(live: Inventory, now: Definition, kept: Collection[str]) -> dict[str, Staleness]:
    """The stores that are stale after a rebuild has copied them from the live version."""
    changed = {change.store for change in compare(live.definition, now) if change.kind == "code"}
    reasons = dict.fromkeys(stores_with_edits(live.definition, now), OTHER_DEPENDENCIES)
    reasons |= dict.fromkeys(changed, OTHER_CODE)
    reasons |= {name: staleness.reason for name, staleness in logged_stale(live).items()}
    return {name: Staleness(reason) for name, reason in reasons.items() if name in kept}


def stale_findings(app: str, stale: Iterable[tuple[str, Staleness]]) -> Iterator[ChangeFinding]:
    """A warning for each stale table. The planner adds how to recompute them."""
    for name, staleness in sorted(stale):
        accept = f"flowlog app accept {name_and_version(app).name} {name}"
        yield ChangeFinding(
            name,
            f"{name} is stale: {staleness.reason}",
            hint=f"if its rows may stay as they are, run {accept}",
            recomputes=True,
            stale_because=staleness.reason,
            is_remembered=True,
        )


def accept_hint(app: str, table: str) -> str:
    """The remedy for an edit that leaves a table's rows right."""
    accept = f"flowlog app accept {name_and_version(app).name} {table}"
    return f"if the edit changes no result, start the workers and then run {accept}"


def _is_undone(topology: Topology, inventory: Inventory, node: StoreNode, now: Definition) -> bool:
    stale = (inventory.last_logged.stale or {})[node.name]
    if stale.reason == OTHER_DEPENDENCIES and not (
        stale.computed_by and stale.computed_by.used_code
    ):
        return False  # The log does not say what the constant was.
    is_back = _has_same_functions(stale.computed_by, now.stores[node.name])
    return is_back and stale.progress == _progress(topology, inventory, node)


def _has_same_functions(old: StoreDefinition | None, new: StoreDefinition) -> bool:
    if old is None or edited_names(old.used_code, new.used_code):
        return False
    changes = compare(Definition({"": old}), Definition({"": new}))
    return not any(change.kind in ("code", "time") for change in changes)


def _progress(topology: Topology, inventory: Inventory, node: StoreNode) -> int | None:
    """A number that grows with each record that reaches the store or is dropped on its way.

    The changelog counts for timers, and for records that waited in a repartition topic. None if the
    commits are lost.
    """
    if not inventory.positions:
        return None
    topics = source_topics(node)
    topics += [topic for name in topics for topic in topology.topics_matching(name)]
    offsets = (
        position.offset for (topic, _), position in inventory.positions.items() if topic in topics
    )
    return sum(max(0, offset) for offset in offsets) + inventory.changelog_ends.get(node.name, 0)
