"""Creates the topic that stores the unfinished records of async steps, and checks new code against it.

A change that would leave such records unprocessed, such as removing their step, *strands* them.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from flowlog.client.bounded import BoundedReader, stable_ranges
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.offsets import Partition
from flowlog.streams.control.creating import create
from flowlog.streams.control.segment_sizes import fit_segment_sizes
from flowlog.streams.errors import StateError
from flowlog.streams.formats import CALLS_FORMAT
from flowlog.streams.ports import Admin, TopicPart
from flowlog.streams.stored.open_calls import decode_call, stranded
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
    for prefix, holds_ms in _waiting_records(admin, topology.app).items():
        step, topic, partition, commit_number = prefix.decode().split("/")
        if not holds_ms or Partition(topic, int(partition)) not in positions:
            continue
        calls = OpenCalls(topic, int(commit_number), 0, len(holds_ms), True, min(holds_ms.values()))
        topics = topology.sub_topology_of(topic).topics
        for part in positions.keys() & {Partition(name, int(partition)) for name in topics}:
            completed[part] = replace(
                completed[part],
                calls={**completed[part].calls, step: calls},
                settled=dict.fromkeys(topics, 0),
                format=CALLS_FORMAT,
            )
    return completed


def _waiting_records(admin: Admin, app: str) -> dict[bytes, dict[bytes, int]]:
    """By prefix and number, the stream time that each stored record holds."""
    holds_ms: dict[bytes, dict[bytes, int]] = defaultdict(dict)
    part = Partition(calls_topic(app), 0)
    if part.topic in admin.partition_counts():
        for message in BoundedReader(admin, stable_ranges(admin, [part])):
            prefix, _, number = message.key().rpartition(b"/")
            holds_ms[prefix].pop(number, None)
            if message.value() and (record := decode_call(message.value()).record):
                holds_ms[prefix][number] = record.hold_ms
    return holds_ms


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
