"""The topic in which records wait for their calls, and the changes of code that would strand them."""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from flowlog.client.errors import ClientError, is_transient
from flowlog.streams.control.creating import create
from flowlog.streams.control.segment_sizes import fit_segment_sizes
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin, TopicPart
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
                yield name, _refusal(message)


def records_without_step(step: str, stored: OpenCalls) -> StateError:
    return _refusal(
        f"records wait for the calls of {step}, and this code has no async step of that name"
        f" behind {stored.topic}"
    )


def _refusal(message: str) -> StateError:
    return StateError(
        message,
        code="STEP_CHANGED",
        hint="run the earlier code until it has caught up, and stop it with SIGTERM. To drop the"
        " records, let the step's function return at once for that run",
    )
