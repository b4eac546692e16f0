"""Refuses to compute new state from a topic whose old records would give wrong results.

They may be deleted, in the wrong partitions, or a history that is no longer declared as one.

A *history* is the old records, in any order, that a source with `history=True` begins with.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from flowlog.streams.control.logs.connector_log import ConnectorLog, HistoryEnded
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.refusals import RESET, input_missing
from flowlog.streams.topology.analysis.history import history_topics
from flowlog.streams.topology.graph.names import types_topic
from flowlog.streams.topology.graph.nodes import Node, source_topics
from flowlog.streams.topology.graph.walks import leads_to_state
from flowlog.streams.topology.passes.input_routers import routable_inputs
from flowlog.streams.topology.topology import Topology
from flowlog.streams.topology.upkeep.backfill import is_backfilled, targets_of

from .input_gaps import unaccepted_gaps
from .input_growth import find_growth

LOST_DELETES: Final = (
    "{} is compacted and has grown, so its old partitions may have rows that were deleted"
)


def input_problems(admin: Admin, topology: Topology, inventory: Inventory) -> Iterator[StateError]:
    """Errors for a live version's gaps and backfills, and for the inputs that it reads from the start."""
    yield from unaccepted_gaps(admin, topology, inventory.positions)
    set_by_command = {part.topic for part in (*inventory.fresh, *inventory.foreign_offsets)}
    keyed = keyed_inputs(topology)
    tables = topology.table_topics()
    # A reset deletes the definitions, and keeps the published types.
    was_reset = (
        types_topic(topology.app) in inventory.partition_counts and not inventory.definitions
    )
    for sub_topology in topology.sub_topologies:
        for source in sub_topology.sources:
            if source.node.owner or (source.is_repartition and source.route is None):
                continue
            topic = source.node.topic.name
            positions = [
                position
                for (name, _), position in inventory.positions.items()
                if name == source.topic.name
            ]
            known = {
                name
                for position in positions
                for name in (*position.stores, *position.destinations, *position.sinks)
            }
            new_targets = {
                name: node
                for name, node in targets_of(sub_topology, source).items()
                if name not in known
            }
            if new_targets and any(position.offset > 0 for position in positions):
                yield from _backfill_gaps(
                    admin, topology, topic, min(node.name for node in new_targets.values())
                )
            is_unread = (
                not positions and topic not in set_by_command and admin.settings.reads_from_start
            )
            is_read = is_unread or (
                positions and any(node.has_store for node in new_targets.values())
            )
            may_matter = topic in keyed or (topic in tables and source.route is not None)
            if not (is_read and may_matter):
                continue
            if not (growth := find_growth(admin, topic, may_search=was_reset or bool(positions))):
                continue
            if topic in keyed:
                count = inventory.partition_counts[topic]
                yield split_keys(topic, count, has_state=bool(inventory.positions))
            elif growth.may_lack_deletes and topic not in topology.accepted_missing:
                yield input_missing(
                    topic, LOST_DELETES.format(topic), "copy its current rows to a new topic"
                )


def _backfill_gaps(admin: Admin, topology: Topology, topic: str, name: str) -> Iterator[StateError]:
    if topic in topology.accepted_missing:
        return
    if any(offsets.start for offsets in admin.offset_ranges(admin.partitions([topic])).values()):
        reason = (
            f"the first records of {topic} are deleted, so the backfill of {name} would lack them"
        )
    elif "compact" in admin.topic_settings(topic).get("cleanup.policy", ""):
        reason = f"{topic} is compacted, so the backfill of {name} may get only the last record of each key"
    else:
        return
    yield input_missing(topic, reason, "leave out backfill=True")


def keyed_inputs(topology: Topology, off: Collection[Node] = ()) -> set[str]:
    """The inputs whose partitions decide which task has a key's state, unless the app accepts a growth."""
    inputs = set()
    for sub_topology in topology.sub_topologies:
        if any(node not in off for node in sub_topology.stores):
            keyed = {
                source.topic.name for source in sub_topology.sources if leads_to_state(source.node)
            }
            inputs |= keyed.intersection(routable_inputs(sub_topology))
    return inputs - topology.accepted_grown


def split_keys(topic: str, partition_count: int, *, has_state: bool) -> StateError:
    """The error for new state on the keys of an input that has grown."""
    command = f"flowlog app repartition APP {partition_count}"
    accept = f'If no key occurs again, add accept_grown_input=["{topic}"] to fl.App'
    hint = (
        f'read the topic through .repartition(name="..."). {accept}. Or {RESET}, and then run {command}'
        if has_state
        else f"repartition the app, which then brings each key's records together. {accept}"
    )
    return StateError(
        f"{topic} had fewer partitions when its first records were written, or its producers"
        " place keys in several ways: a key's records would go to different rows",
        code="INPUT_GROWN",
        hint=hint,
        try_command="" if has_state else command,
    )


def undeclared_histories(
    admin: Admin, topology: Topology, inventory: Inventory
) -> Iterator[StateError]:
    """Errors for new windows and expiring keys that would read a history without `history=True`."""
    set_by_command = {part.topic for part in (*inventory.fresh, *inventory.foreign_offsets)}
    readers = {
        topic: node.name
        for _, node in topology.stores()
        if node.time.affects_results
        and node.name not in inventory.tables
        and node not in topology.off
        if not inventory.positions or is_backfilled(node)
        for topic in source_topics(node)
    }
    topics = (
        readers.keys() & inventory.topic_ids.keys() - set_by_command - topology.accepted_missing
    )
    for topic in sorted(topics.difference(history_topics(topology))):
        log = ConnectorLog(admin, topology.app).read()
        if log.find(HistoryEnded, topic, inventory.topic_ids[topic]):
            reason = (
                f"{topic} was loaded as a history, whose records would be late for {readers[topic]}"
            )
            yield input_missing(topic, reason, "declare its source with history=True again")
