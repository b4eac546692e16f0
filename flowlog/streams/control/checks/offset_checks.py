"""Compares an app's offsets with its topics: would records be skipped, or count twice?

It also warns of records that retention or compaction has removed from inputs.
These checks ask the cluster. `start_checks` has those that need only the inventory.

The *inventory* is what the app has on its cluster: its commits and its topics.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Mapping
from math import inf
from typing import Final

from flowlog.base.text_values import listed
from flowlog.client.bounded import read_records, stable_ranges
from flowlog.client.offsets import (
    OffsetRange,
    Partition,
)
from flowlog.streams.control.resources.input_holds import topics_held_by
from flowlog.streams.control.resources.inventory import Inventory, filled_topics, kind_of
from flowlog.streams.errors import StateError
from flowlog.streams.losses import note_loss
from flowlog.streams.ports import Admin
from flowlog.streams.refusals import offsets_moved, rebuild_command
from flowlog.streams.stored.open_calls import stranded
from flowlog.streams.topology.analysis.event_readers import moved_readers
from flowlog.streams.topology.graph.names import is_outbox_topic
from flowlog.streams.topology.graph.nodes import StoreNode, source_topics
from flowlog.streams.topology.topology import DELETES_KEPT_MS, SubTopology, Topology

from .lost_offsets import may_resume

log: Final = logging.getLogger("flowlog.streams.start")

_FIRST_RECORDS_DELETED: Final = (
    "the first records of {} were deleted: the new tables will lack them"
)


def moved_offsets(admin: Admin, topology: Topology, inventory: Inventory) -> Iterator[StateError]:
    """Errors for tables with state whose input offsets are missing or were set externally.

    A worker finds out more when it has restored the table; see `StateCheck`.
    """
    committed = {topic for topic, _ in inventory.positions}
    has_offsets = inventory.positions or inventory.foreign_offsets or inventory.fresh
    for sub_topology in topology.sub_topologies:
        topics = [source.topic.name for source in sub_topology.sources]
        is_direct = not any(source.is_repartition for source in sub_topology.sources)
        if not has_offsets and is_direct and may_resume(sub_topology):
            continue  # The next worker recovers them.
        for node in sub_topology.stores:
            if committed.isdisjoint(topics) and filled_topics(admin, [topology.changelog_of(node)]):
                yield offsets_moved(
                    topology.app,
                    f"table {node.name} has state, but the offsets of {', '.join(topics)} are gone"
                    " or were set by another program",
                    topics[0],
                )
    yield from foreign_offsets(admin, topology, inventory)


def foreign_offsets(admin: Admin, topology: Topology, inventory: Inventory) -> Iterator[StateError]:
    """Fetch the inputs of `counted_again` and run it, unless the app committed all offsets."""
    offsets = {**inventory.foreign_offsets, **_deleted_offsets(admin, topology, inventory)}
    if not offsets:
        return
    filled = filled_topics(admin, {topology.changelog_of(node) for _, node in topology.stores()})
    yield from counted_again(topology, offsets, admin.end_offsets(offsets), filled)


def _deleted_offsets(
    admin: Admin, topology: Topology, inventory: Inventory
) -> dict[Partition, int]:
    """Offset 0 for the topics that the app has read, and that have no offsets any more."""
    committed = {topic for topic, _ in inventory.positions}
    committed |= {part.topic for part in (*inventory.foreign_offsets, *inventory.fresh)}
    topics = [
        topic for topic in topology.stream_topics() - committed if inventory.is_same_topic(topic)
    ]
    if not topics or not admin.settings.reads_from_start or admin.members(topology.app):
        return {}  # A worker that has just joined has yet to commit.
    return {part: 0 for topic in topics for part in admin.partitions([topic])}


def counted_again(
    topology: Topology,
    offsets: Mapping[Partition, int],
    ends: Mapping[Partition, int],
    filled: Collection[str],
) -> Iterator[StateError]:
    """Errors for topics that stateless tasks would replay into tables, counting records twice.

    Stateful tasks record how far they have read, and are checked after restore; see `StateCheck`.

    Args:
        offsets: the group's offsets that another program has set.
        ends: the end offsets of those partitions.
        filled: the changelogs that are not empty.
    """
    for sub_topology in topology.sub_topologies:
        if not all(node.mirrors_topic for node in sub_topology.stores):
            continue  # A topic's table records offsets only when that topic has changed.
        tables = [
            node.name
            for node in _state_behind(topology, sub_topology)
            if topology.changelog_of(node) in filled
        ]
        for source in sub_topology.sources:
            parts = [part for part in sorted(offsets) if part.topic == source.topic.name]
            moved = [part for part in parts if offsets[part] < ends[part]]
            if tables and moved:
                yield offsets_moved(
                    topology.app,
                    f"the offsets of {source.topic.name} are gone or were set by another program:"
                    f" table {tables[0]} may already include records from offset"
                    f" {offsets[moved[0]]} on",
                    source.topic.name,
                )


def _state_behind(topology: Topology, start: SubTopology) -> Iterator[StoreNode]:
    """The stateful tables downstream of a sub-topology."""
    left = [start]
    seen = set[int]()
    while left:
        sub_topology = left.pop()
        if sub_topology.number not in seen:
            seen.add(sub_topology.number)
            yield from sub_topology.stores
            left += (
                topology.sub_topology_of(written.topic.name) for written in sub_topology.writes
            )


def stranded_records(
    admin: Admin, topology: Topology, inventory: Inventory
) -> Iterator[StateError]:
    """Errors for repartition topics that no step reads any more, with input for a remaining table.

    Without a table to go by, a new repartition topic indicates that the step was renamed. The events in
    an outbox always count, because nothing else would make their calls. Nor may a step leave or join
    its branch while they wait.
    """
    app = topology.app
    tables = {node.name for _, node in topology.stores()}
    has_new = any(
        kind_of(app, topic.name) == "repartition" and topic.name not in inventory.partition_counts
        for topic in topology.internal_topics
    )
    abandoned = {
        topic
        for (topic, _), position in inventory.positions.items()
        if topic in inventory.unused_topics and topic not in topology.outboxes
        if is_outbox_topic(topic)
        or (tables.intersection(position.stores) if position.stores else has_new)
    }
    for topic in sorted(abandoned):
        if _has_unread_records(admin, app, topic):
            yield StateError(
                f"no step reads {topic} any more, but it has unprocessed records",
                code="STEP_RENAMED",
                hint="keep the step's old name, or run the old code until its lag is 0; to discard"
                " the records, delete the topic",
                try_command=f"flowlog topics delete {topic}",
            )
    readers = (position.event_readers for position in inventory.positions.values())
    for topic, steps in sorted(moved_readers(topology, readers).items()):
        if topic in topology.outboxes and _has_unread_records(admin, app, topic):
            yield stranded(
                f"events wait in {topic}, and this code moves {listed(sorted(steps))} into or out of"
                " its branch, which would repeat or lose them"
            )


def _has_unread_records(admin: Admin, app: str, topic: str) -> bool:
    """Whether more than watermarks, which have no key, follow the app's offsets."""
    read = _offsets_of(admin, app)
    ranges = stable_ranges(admin, admin.partitions([topic]))
    unread = {part: OffsetRange(read.get(part, 0), offsets.end) for part, offsets in ranges.items()}
    return any(record.key is not None for record in read_records(admin, unread))


def _offsets_of(admin: Admin, app: str) -> dict[Partition, int]:
    return {
        Partition(commit.topic, commit.partition): commit.offset for commit in admin.commits(app)
    }


def missing_input(
    admin: Admin, sources: Collection[str], topology: Topology | None
) -> Iterator[str]:
    """Warnings of input topics that have lost records, which recomputed tables will lack."""
    if topology:
        for topic in sorted(topology.stream_topics().intersection(sources)):
            if "compact" in admin.topic_settings(topic).get("cleanup.policy", ""):
                yield f"{topic} is compacted: the new tables will lack the records that it has dropped"
    for topic in _trimmed_topics(admin, sources):
        yield _FIRST_RECORDS_DELETED.format(topic)


def _trimmed_topics(admin: Admin, topics: Collection[str]) -> list[str]:
    """The given topics whose first records were deleted."""
    if not topics:
        return []
    ranges = admin.offset_ranges(admin.partitions(topics))
    return sorted({part.topic for part, held in ranges.items() if held.start})


def report_expired_input(admin: Admin, topology: Topology, inventory: Inventory) -> None:
    """At an app's first start, warn of the inputs of its tables that have already lost records."""
    has_offsets = inventory.positions or inventory.foreign_offsets or inventory.fresh
    if has_offsets or not admin.settings.reads_from_start:
        return
    inputs = {topic for _, node in topology.tables() for topic in source_topics(node)}
    for topic in _trimmed_topics(admin, inputs & inventory.partition_counts.keys()):
        if admin.topic_settings(topic).get("cleanup.policy") != "compact":
            log.warning("%s: %s", topology.app, _FIRST_RECORDS_DELETED.format(topic))


def report_expired_deletes(admin: Admin, topology: Topology, inventory: Inventory) -> None:
    """Log the tables whose topics may have dropped deletes while the app was down."""
    last_ms = max((position.at_ms for position in inventory.positions.values()), default=0)
    down_ms = admin.clock.now_ms() - last_ms
    tables = topology.table_topics()
    for topic in sorted(tables & inventory.tables & inventory.partition_counts.keys()):
        if not last_ms or down_ms < deletes_kept_ms(admin, topic):
            continue
        ends = admin.end_offsets(admin.partitions([topic]))
        read = _offsets_of(admin, topology.app)
        changed = [part for part, end in ends.items() if end > read.get(part, 0) + 1]  # 1: a marker
        if topic in topics_held_by(admin, topology.app):  # Only a full disk ends the hold.
            changed = [
                part for part in changed if admin.is_compacted(part, read.get(part, 0), ends[part])
            ]
        if changed and not admin.members(topology.app):
            note_loss("deletes")
            log.error(
                "%s: the app was down for longer than %s keeps deletes (delete.retention.ms), so its"
                " table may keep rows that were deleted meanwhile. To recompute it, raise version="
                " and run: %s%s",
                topology.app,
                topic,
                rebuild_command([topic]),
                admin.settings.option,
            )


def deletes_kept_ms(admin: Admin, topic: str) -> float:
    """How long compaction leaves a delete in the topic."""
    settings = admin.topic_settings(topic)
    is_compacted = "compact" in settings.get("cleanup.policy", "compact")
    return int(settings.get("delete.retention.ms") or DELETES_KEPT_MS) if is_compacted else inf
