"""Creates the topic that stores the unfinished records of async steps, and checks new code against it.

A change that would leave such records unprocessed, such as removing their step, *strands* them.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing
from typing import Any, Final

from msgspec.structs import replace

from flowlog.client.bounded import BoundedReader, skip_deleted, stable_ranges
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.control.creating import create
from flowlog.streams.control.segment_sizes import fit_segment_sizes
from flowlog.streams.errors import StateError
from flowlog.streams.operators.event_sourcing.command_records import is_event, is_replayed
from flowlog.streams.ports import Admin, TopicPart
from flowlog.streams.stored.open_calls import StoredRecord, decode_call, stranded
from flowlog.streams.stored.positions import OpenCalls, TaskPosition
from flowlog.streams.topology.graph.names import calls_topic
from flowlog.streams.topology.graph.walks import steps_from
from flowlog.streams.topology.passes.patterns import pattern_of
from flowlog.streams.topology.topology import Topology

log: Final = logging.getLogger("flowlog.streams.start")

_NO_TOPIC: Final = (
    "%s. Without it, a slow call may hold up its partition, and a restart repeats finished calls."
    " An administrator can run: flowlog topics create %s --partitions 1 -s cleanup.policy=compact%s"
)


def prepare_calls_topic(admin: Admin, topology: Topology) -> bool:
    """Create the topic if the app has async steps; return whether it can be used. An app can do without."""
    name = calls_topic(topology.app)
    if not any(stage.node.concurrency for part in topology.sub_topologies for stage in part.stages):
        return False
    try:
        if name not in admin.partition_counts():
            create(admin, name, 1, {"cleanup.policy": "compact"})
            fit_segment_sizes(admin, [name])
    except ClientError as error:
        if is_transient(error):
            raise
        log.warning(_NO_TOPIC, error, name, admin.settings.option)
        return False
    return True


def with_waiting_records(
    admin: Admin, topology: Topology, positions: Mapping[Partition, TaskPosition]
) -> dict[Partition, TaskPosition]:
    """Complete positions that were recovered from changelogs with the records that the topic still has."""
    completed = dict(positions)
    for prefix, records in waiting_records(admin, topology.app).items():
        step, key_topic, partition, commit_number = prefix.decode().split("/")
        topic = _input_of(topology, step, key_topic)
        if not records or Partition(topic, int(partition)) not in positions:
            continue
        time_ms = min(record.hold_ms for record in records.values())
        calls = OpenCalls(
            topic, int(commit_number), 0, len(records), True, time_ms, key_topic=key_topic
        )
        topics = topology.sub_topology_of(topic).topics
        for part in positions.keys() & {Partition(name, int(partition)) for name in topics}:
            completed[part] = replace(
                completed[part],
                calls={**completed[part].calls, step: calls},
                settled=dict.fromkeys(topics, 0),
            )
    return completed


def _input_of(topology: Topology, step: str, topic: str) -> str:
    """The outbox that a step has moved behind since its records came from this topic; else that topic."""
    for outbox in topology.outboxes.keys() - topology.unused_outboxes:
        is_behind = any(
            stage.node.name == step for stage in topology.sub_topology_of(outbox).stages
        )
        if is_behind and topic in topology.aggregates()[topology.outboxes[outbox]].model.topics:
            return outbox
    return topic


def waiting_records(admin: Admin, app: str) -> dict[bytes, dict[bytes, StoredRecord]]:
    """The stored records, by the prefix and the number in their rows' keys."""
    records: dict[bytes, dict[bytes, StoredRecord]] = defaultdict(dict)
    part = Partition(calls_topic(app), 0)
    if part.topic in admin.partition_counts():
        for message in BoundedReader(admin, stable_ranges(admin, [part])):
            prefix, _, number = message.key().rpartition(b"/")
            records[prefix].pop(number, None)
            if message.value() and (record := decode_call(message.value()).record):
                records[prefix][number] = record
    return records


def unread_events(admin: Admin, part: Partition, offset: int) -> Iterator[Any]:
    """The messages of a repartition topic, from an offset on, that come from events which are not replayed."""
    held = stable_ranges(admin, [part])[part]
    unread = OffsetRange(min(max(offset, held.start), held.end), held.end)
    with closing(BoundedReader(admin, {part: unread}, on_deleted=skip_deleted)) as reader:
        yield from (message for message in reader if is_event(message) and not is_replayed(message))


def stranded_records(
    topology: Topology, positions: Mapping[TopicPart, TaskPosition], migrated: Collection[str]
) -> Iterator[tuple[str, StateError]]:
    """The steps whose waiting records this code could not process. `migrated`: the tables that it migrates."""
    readers = {topic: part for part in topology.sub_topologies for topic in part.topics}
    tables = [node for _, node in topology.stores() if node.name in migrated]
    retyped = steps_from(*(step for table in tables for step in table.children))
    for (topic, _), position in positions.items():
        if topic not in readers and pattern_of(topology, topic):
            continue  # Its task checks that when it starts.
        stages = readers[topic].stages if topic in readers else ()
        steps = {stage.node.name: stage.node for stage in stages if stage.node.concurrency}
        for name, stored in position.calls_of([topic]).items():
            if not stored.has_records:
                continue
            if name not in steps:
                yield name, records_without_step(name, stored)
            elif steps[name] in retyped or set(tables).intersection(steps[name].tables_read):
                message = (
                    f"records wait for the calls of {name}, and a migration would not reach them"
                )
                yield name, stranded(message)


def records_without_step(step: str, stored: OpenCalls) -> StateError:
    return stranded(
        f"records wait for the calls of {step}, and this code has no async step of that name"
        f" behind {stored.topic}"
    )
