"""Finds the upstream tasks whose commits a worker monitors, to know how far their output has come.

Downstream tasks need that to advance event time and to read records in timestamp order.

A watched task writes a repartition topic, or an *own input*: an output that the app also reads.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from flowlog.streams.topology.graph.sends import sent_topics
from flowlog.streams.topology.topology import NO_TASK, SubTopology, TaskId, Topology

from .delays import is_awaited
from .loops import inputs_behind
from .waiting_calls import calls_beside


class WatchedWriter(NamedTuple):
    """A task that writes a topic, its number among the writers, and the inputs that it waits for.

    circular: those of its inputs that are downstream of the own input that it writes.
    calls_beside: its async steps whose results cannot reach the topic.
    """

    number: int
    task: TaskId
    inputs: Sequence[str]
    circular: Collection[str] = ()
    calls_beside: Collection[str] = ()


def watched_writers(
    topology: Topology, counts: Mapping[str, int], *, with_own_inputs: bool
) -> dict[str, list[WatchedWriter]]:
    """The writers of the topics that lead to a step which goes by time or order.

    A topic comes after those that its writers wait for.
    """
    by_topic: dict[str, list[WatchedWriter]] = {}
    visited: set[str] = set()
    streams = topology.stream_topics() if with_own_inputs else set()
    own_inputs = {
        part.number: _topics_written_by(part) & streams for part in topology.sub_topologies
    }

    def add(topic: str) -> None:
        if topic in visited:
            return
        visited.add(topic)
        if topology.writers_of(topic):
            writers = _repartition_writers(topology, topic, counts)
        else:
            writers = _own_input_writers(topology, topic, counts, own_inputs)
        for name in sorted({name for writer in writers for name in writer.inputs}):
            add(name)
        if writers or topology.writers_of(topic):
            by_topic[topic] = writers

    for part in topology.sub_topologies:
        follows_clock = any(stage.node.time.has_wall_timers for stage in part.stages)
        needs_time = any(is_awaited(source.node) for source in part.sources)
        for source in part.sources:
            name = source.topic.name
            if source.is_repartition:
                is_ordered = topology.is_merged_by_time(name) or topology.is_in_loop(name)
                if needs_time or follows_clock or is_ordered:
                    add(name)
            elif needs_time and part.shares_time:
                add(name)
    return by_topic


def writer_inputs(topology: Topology, topic: str) -> dict[int, list[str]]:
    """By sub-topology that writes a repartition topic, its inputs except those that wait for it."""
    return {
        part.number: [
            name for name in part.topics if name not in inputs_behind(topology, part, written)
        ]
        for part in topology.writers_of(topic)
        for written in part.writes
        if written.topic.name == topic
    }


def _repartition_writers(
    topology: Topology, topic: str, counts: Mapping[str, int]
) -> list[WatchedWriter]:
    inputs = writer_inputs(topology, topic)
    beside = {part.number: calls_beside(part, topic) for part in topology.writers_of(topic)}
    return [
        WatchedWriter(
            number,
            task,
            _read_by(task, inputs[task.sub_topology], counts),
            calls_beside=beside[task.sub_topology],
        )
        for number, task in enumerate(topology.writer_tasks(topic, counts))
        if task != NO_TASK
    ]


def _own_input_writers(
    topology: Topology, topic: str, counts: Mapping[str, int], own_inputs: Mapping[int, set[str]]
) -> list[WatchedWriter]:
    """The writers of an ordinary topic. `own_inputs`: those that each sub-topology writes."""
    writers: list[WatchedWriter] = []
    for part in topology.sub_topologies:
        if topic not in own_inputs[part.number]:
            continue
        circular = _topics_behind(topology, topic, own_inputs)
        beside = calls_beside(part, topic)
        for partition in range(part.task_count(counts)):
            task = TaskId(part.number, partition)
            inputs = _read_by(task, part.topics, counts)
            writers.append(WatchedWriter(len(writers), task, inputs, circular, beside))
    return writers


def _read_by(task: TaskId, topics: Sequence[str], counts: Mapping[str, int]) -> list[str]:
    return [topic for topic in topics if task.partition < counts[topic]]


def _topics_behind(topology: Topology, topic: str, own_inputs: Mapping[int, set[str]]) -> set[str]:
    """A topic, and all of the app's inputs that results of its records may reach."""
    reached = {topic}
    left = [topic]
    while left:
        reader = topology.sub_topology_of(left.pop())
        written = own_inputs[reader.number] | {write.topic.name for write in reader.writes}
        left += written - reached
        reached |= written
    return reached


def _topics_written_by(part: SubTopology) -> set[str]:
    """The topics that its steps write, with `to=`, `late=` or a `ctx.send` that names the topic."""
    names = set(part.written_topics)
    steps = [step for chain in part.chains for step, _ in chain.contexts.values()]
    for step in (*steps, *(stage.node for stage in part.stages)):
        if step.late_topic is not None:
            names.add(step.late_topic.name)
        for function in step.senders:
            names.update(filter(None, sent_topics(function)))
    return names
