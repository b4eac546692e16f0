"""Derives from the compiled app the plan by which a task orders its inputs and tracks event time."""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping
from typing import Final

from flowlog.base.logs import RARELY
from flowlog.streams.errors import TopologyError
from flowlog.streams.progress.input_plan import InputKind, InputPlan
from flowlog.streams.progress.plan import Backdating, IdleClose, Plan, ReadTopic, WrittenTopic
from flowlog.streams.progress.timing import Timing
from flowlog.streams.progress.watermarks import EVERYTHING
from flowlog.streams.progress.writers import SORTED_WRITERS_MAX, WRITERS_MAX
from flowlog.streams.serdes.stand_ins import partial_decoder
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.walks import reaches, steps_from
from flowlog.streams.topology.topology import (
    NO_TASK,
    Repartition,
    Source,
    SubTopology,
    TaskId,
    Topology,
)

from .calls import steps_behind
from .delays import (
    backdated_ms,
    holders,
    is_awaited,
    may_backdate,
    outlasts_silence,
    waits_for_stream_time,
)
from .joined_rows import has_independent_writers
from .loops import inputs_behind, waiting_pairs
from .used_fields import time_fields
from .watched_writers import writer_inputs

log: Final = logging.getLogger("flowlog.streams.tasks")

_TOO_MANY: Final = (
    "%d tasks write %s, and only the records of %d can be sorted by time: on a backlog, joins and"
    " folds get them out of order. Read fewer partitions"
)


def plan_progress(
    topology: Topology,
    task_id: TaskId,
    topics: Collection[str],
    counts: Mapping[str, int],
    timing: Timing,
) -> Plan:
    """The plan of a task that is assigned these topics; `counts`: of all topics' partitions.

    Raises:
        TopologyError: too many tasks write one of them.
    """
    sub_topology = topology.sub_topologies[task_id.sub_topology]
    sources = [source for source in sub_topology.sources if source.is_repartition]
    reads = {source.topic.name: _read(topology, source, topics, counts) for source in sources}
    follows_watermarks = topology.needs_marks(sub_topology, counts)
    for read in reads.values():
        if follows_watermarks and len(read.writers) > WRITERS_MAX:
            raise TopologyError(
                f"{len(read.writers)} tasks write {read.name}; the maximum is {WRITERS_MAX}",
                hint="read topics with fewer partitions, or send them through one that has fewer",
            )
    # Several steps may write the gather topic, and its reader does not go by time.
    writes = {written.topic.name: written for written in sub_topology.writes}.values()
    steps = steps_from(*(source.node for source in sub_topology.sources))
    return Plan(
        task=task_id,
        reads=reads,
        writes=[_written(topology, task_id, written, counts) for written in writes],
        partition_counts=counts,
        follows_watermarks=follows_watermarks,
        needs_time=any(is_awaited(source.node) for source in sub_topology.sources),
        waits_for_time=any(map(waits_for_stream_time, steps)),
        streams=[
            source.topic.name
            for source in sub_topology.sources
            if source.moves_time and not source.is_repartition and source.topic.name in topics
            if sub_topology.shares_time
        ],
        backdated_streams={
            source.topic.name
            for source in sub_topology.sources
            if any(map(may_backdate, steps_behind(sub_topology, source.node)))
        },
        plain_writes=[
            written.topic.name
            for written in sub_topology.writes
            if len(topics) == 1 and not (sources or written.holders or written.delay_ms)
            if topology.is_merged_by_time(written.topic.name)
        ],
        tables={
            source.topic.name
            for source in sub_topology.sources
            if not source.moves_time and not any(node.events for node in source.node.children)
        },
        lookups=sub_topology.topics_only_looked_up(
            [written.node for written in sub_topology.writes]
        ),
        idle_close=_idle_close(topology, sub_topology),
        timing=timing,
        reach_ms=_reach_ms(steps),
        has_join_time=any(outlasts_silence(node) for node in sub_topology.stores),
    )


def _reach_ms(steps: Collection[Node]) -> int:
    """See `Plan.reach_ms`. A step's time trails those before it, so the waits add up."""
    if any(step.time.is_per_key for step in steps):
        return EVERYTHING
    return sum(
        step.window.wait_ms if step.window else step.time.own_delay_ms or 0 for step in steps
    )


def _read(
    topology: Topology, source: Source, topics: Collection[str], counts: Mapping[str, int]
) -> ReadTopic:
    name = source.topic.name
    writers = topology.writer_tasks(name, counts)
    return ReadTopic(
        name=name,
        writers=writers,
        absent={number for number, task in enumerate(writers) if task == NO_TASK},
        writer_inputs=writer_inputs(topology, name),
        is_sorted=name in topics and topology.is_merged_by_time(name),
        has_equal_writers=len(topology.writers_of(name)) == 1,
        is_in_loop=topology.is_in_loop(name),
        backdating=_backdating(topology, name),
        has_independent_writers=has_independent_writers(topology, name),
    )


def _backdating(topology: Topology, topic: str) -> Backdating | None:
    writes = [
        written
        for writer in topology.writers_of(topic)
        for written in writer.writes
        if written.topic.name == topic
    ]
    if not (records_ms := max((backdated_ms(written.node, max) for written in writes), default=0)):
        return None
    watermarks_ms = min(
        max(backdated_ms(written.node, min), written.delay_ms or 0) for written in writes
    )
    return Backdating(records_ms=records_ms, watermarks_ms=min(watermarks_ms, records_ms))


def _written(
    topology: Topology, task_id: TaskId, written: Repartition, counts: Mapping[str, int]
) -> WrittenTopic:
    name = written.topic.name
    writers = topology.writer_tasks(name, counts)
    grace_ms = written.grace_ms if len(writers) > 1 else None
    sub_topology = topology.sub_topologies[task_id.sub_topology]
    return WrittenTopic(
        name=name,
        number=writers.index(task_id),
        is_signed=_needs_signature(topology, name, len(writers)),
        grace_ms=EVERYTHING if grace_ms is None else grace_ms,
        delay_ms=written.delay_ms or 0,
        holders=written.holders,
        is_awaited=written.is_awaited,
        reports_progress=topology.reports_progress(name),
        loop_inputs=inputs_behind(topology, sub_topology, written),
        has_own_clock=bool(waiting_pairs(topology, sub_topology, written)),
        is_in_loop=topology.is_in_loop(name),
        is_outbox=written.node.is_outbox,
    )


def _needs_signature(topology: Topology, topic: str, writer_count: int) -> bool:
    """Whether the topic's readers tell its writers apart; their commits have limited room."""
    if not topology.is_merged_by_time(topic):
        return False
    sources = topology.sub_topology_of(topic).sources
    most = SORTED_WRITERS_MAX // sum(source.is_repartition for source in sources)
    if writer_count > most:
        log.warning(_TOO_MANY, writer_count, topic, most, extra=RARELY)
    return 1 < writer_count <= most


def _idle_close(topology: Topology, sub_topology: SubTopology) -> IdleClose:
    waits = _idle_waits_ms(sub_topology)
    holding = {}
    for node in waits:
        read = {source.topic.name for source in sub_topology.sources if reaches(source.node, node)}
        holding[node.name] = _holding_writers(topology, read)
    return IdleClose(
        waits_ms={node.name: wait_ms for node, wait_ms in waits.items()},
        lookups=frozenset(sub_topology.topics_only_looked_up(waits)),
        holders=holding,
        total_ms=sum(node.idle_close_ms or 0 for _, node in topology.stores()),
        own_clocks=frozenset(
            first.name
            for written in sub_topology.writes
            for first, _ in waiting_pairs(topology, sub_topology, written)
        ),
    )


def _idle_waits_ms(sub_topology: SubTopology) -> dict[Node, int]:
    stores = sub_topology.stores
    return {node: node.idle_close_ms for node in stores if node.idle_close_ms is not None}


def _holding_writers(topology: Topology, topics: Collection[str]) -> dict[str, str]:
    """See `IdleClose.holders`. Timers do not count: they hold no records."""
    by_topic = {}
    for sub_topology in topology.sub_topologies:
        for written in sub_topology.writes:
            steps = [step for step in holders(written.node, ()) if not step.time.has_timers]
            if steps and written.topic.name in topics:
                endless = (step.name for step in steps if not step.idle_close_ms)
                by_topic[written.topic.name] = min(endless, default="")
    return by_topic


def plan_input(topology: Topology, source: Source) -> InputPlan:
    """How a task orders the records of one of its topics."""
    node = source.node
    topic = source.topic
    kind: InputKind = "plain"
    if node.owner is not None:
        has_commands = any(
            topic.name == aggregate.commands for aggregate in topology.aggregate_topics()
        )
        kind = "commands" if has_commands else "events"
    elif node.mirrors_topic and not source.moves_time:
        kind = "timeless table"
    elif source.is_looked_up and not node.mirrors_topic and not source.is_repartition:
        kind = "plain" if all(child.sorted_by for child in node.children) else "folded"
    is_plain_table = node.mirrors_topic and not node.has_history
    timestamp_of = None if is_plain_table else topic.timestamp_of
    is_table = node.mirrors_topic or source.is_looked_up
    decode = partial_decoder(topic.value_serde, time_fields(topic) if timestamp_of else None)
    return InputPlan(topic.name, kind, decode, timestamp_of, is_table)
