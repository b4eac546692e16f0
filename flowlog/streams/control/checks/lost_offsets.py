"""Recovers the offsets that an app's group has lost.

On Apache Kafka, they expire a week after its last worker has stopped.

Each changelog says how far its table has read, so a task with tables goes on from there. Nothing says
that of a task without tables.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from flowlog.client.bounded import read_records
from flowlog.client.errors import GROUP_NOT_EMPTY, ClientError
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.topics import ids_differ
from flowlog.streams.control.checks.open_calls import with_waiting_records
from flowlog.streams.control.checks.start_checks import next_definition
from flowlog.streams.control.logs.app_logs import record_definition
from flowlog.streams.control.resources.changelog_reading import changelog_messages
from flowlog.streams.control.resources.inventory import Inventory, filled_topics
from flowlog.streams.ports import Admin
from flowlog.streams.refusals import move_command
from flowlog.streams.stored.changelog import INPUTS_KEY, Inputs, decode_inputs
from flowlog.streams.stored.positions import START_UNKNOWN, TaskPosition, encode_position
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.topology import SubTopology, Topology
from flowlog.streams.topology.upkeep.row_paths import has_scans

log: Final = logging.getLogger("flowlog.streams.start")


@dataclass(slots=True)
class ChangelogEnd:
    """A task's input offsets and event time, as recovered from one partition of a changelog.

    inputs: as of the table's last change; empty if the changelog does not say.
    time_ms: the latest timestamp of its rows.
    """

    inputs: Inputs = field(default_factory=dict)
    time_ms: int = -1


def read_changelog_ends(
    admin: Admin, topology: Topology, inventory: Inventory
) -> dict[Partition, ChangelogEnd]:
    """Read all of the app's changelogs; empty partitions are left out."""
    topics = {topology.changelog_of(node) for _, node in topology.stores()}
    ranges = admin.offset_ranges(admin.partitions(topics))
    ends: dict[Partition, ChangelogEnd] = {}
    for record in changelog_messages(admin, ranges):
        end = ends.setdefault(Partition(record.topic(), record.partition()), ChangelogEnd())
        if record.key() == INPUTS_KEY:
            end.inputs = decode_inputs(record.value() or b"")
        else:
            end.time_ms = max(end.time_ms, record.timestamp()[1])
    return ends


def recover_offsets(
    admin: Admin,
    topology: Topology,
    inventory: Inventory,
    ends: Mapping[Partition, ChangelogEnd],
) -> None:
    """Commit the offsets that the changelogs have, for the tasks that can safely go on from them."""
    positions: dict[Partition, TaskPosition] = {}
    for sub_topology in filter(may_resume, topology.sub_topologies):
        recovered = _positions(topology, sub_topology, inventory, ends)
        if not _has_records_out_of_order(admin, topology, sub_topology, recovered):
            positions |= recovered
    if not positions:
        return
    positions = with_waiting_records(admin, topology, positions)
    offsets = {part: position.offset for part, position in positions.items()}
    definition = next_definition(topology, inventory, inventory.topic_ids)
    record_definition(admin, topology.app, definition, inventory.definitions)
    now_ms = admin.clock.now_ms()
    # The changelogs do not say how far a scan had come, so its task must not seem to have this code.
    ids = {
        part: "" if has_scans(topology.sub_topology_of(part.topic)) else definition.id
        for part in positions
    }
    metadata = {
        part: encode_position(replace(position, definition=ids[part], commit_number=now_ms))
        for part, position in positions.items()
    }
    try:
        admin.set_offsets(topology.app, offsets, metadata)
    except ClientError as error:
        if error.code == GROUP_NOT_EMPTY:  # Another worker was quicker.
            return
        raise
    log.warning(
        "%s: its offsets expired or were deleted. It goes on in %s where its tables last changed;"
        " results that it wrote after that may be written again",
        topology.app,
        ", ".join(sorted({part.topic for part in positions})),
    )


def may_resume(sub_topology: SubTopology) -> bool:
    """Whether the records after its tables' last change have reached no table of another task."""
    tables = [node for node in sub_topology.stores if not node.mirrors_topic]
    has_state = tables or (sub_topology.stores and len(sub_topology.sources) == 1)
    return bool(has_state) and all(_follows_store(write.node) for write in sub_topology.writes)


def _follows_store(node: Node) -> bool:
    return node.has_store or (bool(node.parents) and all(map(_follows_store, node.parents)))


def _positions(
    topology: Topology,
    sub_topology: SubTopology,
    inventory: Inventory,
    ends: Mapping[Partition, ChangelogEnd],
) -> dict[Partition, TaskPosition]:
    ids = inventory.topic_ids
    changelogs = {topology.changelog_of(node): node for node in sub_topology.stores}
    timeless_topics = {
        source.topic.name for source in sub_topology.sources if not source.moves_time
    }
    outboxes = [written.topic.name for written in sub_topology.writes if written.node.is_outbox]
    positions = {}
    for number in {part.number for part in ends if part.topic in changelogs}:
        known = {
            node.name: end
            for changelog, node in changelogs.items()
            if (end := ends.get(Partition(changelog, number)))
        }
        times = [end.time_ms for name, end in known.items() if name not in timeless_topics]
        for topic in sub_topology.topics:
            read = [end.inputs[topic] for end in known.values() if topic in end.inputs]
            if offsets := [
                offset
                for old_id, offset in read
                if topic in ids and not ids_differ(old_id, ids[topic])
            ]:
                positions[Partition(topic, number)] = TaskPosition(
                    max(times, default=-1),
                    stores=tuple(
                        node.name for changelog, node in changelogs.items() if changelog in ids
                    ),
                    sent=dict.fromkeys(outboxes, -1),
                    offset=max(offsets),
                    log_start=0 if max(offsets) else START_UNKNOWN,
                    topic_id=ids[topic],
                )
    return positions


def _has_records_out_of_order(
    admin: Admin,
    topology: Topology,
    sub_topology: SubTopology,
    positions: Mapping[Partition, TaskPosition],
) -> bool:
    """Whether records wait in a topic that is read by time: only the commit knew which are processed."""
    own = {source.topic.name for source in sub_topology.sources if source.is_repartition}
    parts = [
        part for part in positions if part.topic in own and topology.is_merged_by_time(part.topic)
    ]
    ranges = {
        part: OffsetRange(positions[part].offset, end)
        for part, end in admin.end_offsets(parts).items()
    }
    return any(record.key is not None for record in read_records(admin, ranges))


def warn_of_repeated_results(admin: Admin, topology: Topology, inventory: Inventory) -> None:
    """Warn if an app without offsets and state would write its results again.

    The app may simply be new, but then its outputs are empty.
    """
    inputs = set(topology.source_topics())
    outputs = {topic.name for topic in topology.external_topics} - inputs
    outputs -= {table.topic.name for table in topology.global_tables}
    outputs -= {
        connector.topic.name for connector in topology.connectors if connector.kind == "source"
    }
    if not outputs & inventory.partition_counts.keys() or not admin.settings.reads_from_start:
        return
    filled = filled_topics(admin, inputs | outputs)
    if filled & inputs and filled & outputs and not admin.members(topology.app):
        log.warning(
            "%s has no offsets and reads %s from the start, but %s has records already. If the app"
            " wrote them, it writes them again, as it should after flowlog app reset. If instead its"
            " offsets have expired, you can skip old input: stop the app, and run: %s%s",
            topology.app,
            min(filled & inputs),
            min(filled & outputs),
            move_command(topology.app, min(filled & inputs)),
            admin.settings.option,
        )
