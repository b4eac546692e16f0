"""Finds the outputs that an edit does not affect, so that `flowlog dev` and `flowlog run` keep them.

A recompute resets the whole app. The worker then reads the earlier input again without writing to these
outputs, which is right only if they have got all results of that input. See `runtime/jobs/backlog.py`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from hashlib import sha256

from flowlog.client.bounded import BoundedReader, skip_deleted, stable_ranges
from flowlog.client.offsets import OffsetRange
from flowlog.streams.connectors.clearing import ClearableSink
from flowlog.streams.control.planning.repeated_calls import calling_steps
from flowlog.streams.control.resources.letters import open_letters
from flowlog.streams.ports import Admin, TopicPart
from flowlog.streams.stored.kept_results import KeptResults
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.analysis.upstream import Upstream, topics_read_by, written_by
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.walks import has_state, steps_from
from flowlog.streams.topology.identity.step_digests import WHOLE_APP, StepDigests, part_of, parts_of
from flowlog.streams.topology.topology import Topology, all_steps
from flowlog.streams.topology.upkeep.build_scope import steps_left_out


@dataclass(frozen=True, slots=True)
class Outlet:
    """An output topic, or a step that calls other systems and leads to no state.

    steps: all that its results or its calls depend on.
    topics: those that these steps read, also repartition topics.
    lineage: a digest of these steps, of their sources, and of the sinks of its target.
    later: for a step, the topics that it leads to.
    """

    steps: set[Node]
    topics: set[str]
    lineage: str
    later: Collection[str | None] = ()


def outlets_of(topology: Topology, digests: StepDigests) -> dict[str, Outlet]:
    """The outlets that a recompute could leave alone, by names such as "topic totals" or "step mail"."""
    if topology.patterns or topology.aggregates():
        return {}
    upstream = Upstream(topology)
    outlets = dict[str, Outlet]()
    read = {*topology.source_topics(), *(table.topic.name for table in topology.global_tables)}
    of_sinks = {
        connector.topic.name
        for connector in topology.connectors
        if connector.kind == "sink" and connector.owns_topic
    }

    def add(name: str, last: Collection[Node], later: Collection[str | None] = ()) -> None:
        steps = upstream.of(last, digests.named_by)
        topics = upstream.topics_between(steps)
        if not any(map(_depends_on_commits, steps)):
            texts = digests.of_steps(steps), *_other_digests(topology, digests, name, steps)
            outlets[name] = Outlet(
                steps, topics, sha256("".join(texts).encode()).hexdigest(), later
            )

    for topic, writers in upstream.writers.items():
        if topic and topic not in read and (topic in of_sinks or None not in upstream.writers):
            add(f"topic {topic}", writers)
    calling = calling_steps(topology, ())
    for node in all_steps(topology):
        if node.name in calling and node.record_function and not has_state(node):
            later = steps_from(node)
            add(f"step {node.name}", later, {topic for step in later for topic in written_by(step)})
    return outlets


def _depends_on_commits(node: Node) -> bool:
    """Whether it may emit other results for the same input, as `emit=fl.every(...)` does."""
    by_clock = node.time.uses_wall_clock or node.time.shows_present or node.is_clock
    return by_clock or (node.emits_updates and bool(node.schedule))


def _other_digests(
    topology: Topology, digests: StepDigests, name: str, steps: set[Node]
) -> Iterator[str]:
    yield digests.parts[WHOLE_APP]
    if any(function.resources for node in steps for function in node.functions):
        yield from (digests.parts[f"resource {resource.name}"] for resource in topology.resources)
    sinks = [connector for connector in topology.connectors if connector.kind == "sink"]
    for source in (connector for connector in topology.connectors if connector.kind == "source"):
        if source.info.can_reread and source.name in topics_read_by(steps):
            yield from (digests.parts[part] for part in parts_of(source))
    for sink in (sink for sink in sinks if sink.owns_topic and name == f"topic {sink.topic.name}"):
        if isinstance(sink.sink, ClearableSink):
            yield digests.parts[part_of(sink)]
            yield from sorted(
                other.name for other in sinks if other.info.description == sink.info.description
            )


def find_kept(
    admin: Admin,
    topology: Topology,
    unchanged: Mapping[str, Outlet],
    changed_topics: Collection[str],
    unfinished: KeptResults | None,
) -> KeptResults | None:
    """The unchanged outlets that have had all results of what the app has read.

    `unfinished`: of an earlier recompute. The app's commits then say nothing of its outlets.
    """
    outlets = {
        name: outlet
        for name, outlet in unchanged.items()
        if outlet.topics.isdisjoint(changed_topics)
    }
    if unfinished is None:
        positions = admin.positions(topology.app)
        busy = _busy_topics(admin, topology, positions) if outlets else ()
        read = {topic for topic, _ in positions}
        outlets = {
            name: outlet
            for name, outlet in outlets.items()
            if outlet.topics.isdisjoint(busy) and not outlet.topics.isdisjoint(read)
        }
        offsets, times_ms = _progress(topology, positions)
    else:
        names = {
            *(f"topic {topic}" for topic in unfinished.topics),
            *(f"step {step}" for step in unfinished.steps),
        }
        outlets = {name: outlet for name, outlet in outlets.items() if name in names}
        offsets = unfinished.offsets
        times_ms = unfinished.times_ms
    failed = {
        letter.exact_step for letter in open_letters(admin, topology.app, topology) if letter.origin
    }
    topics, steps = _consistent(topology, outlets, failed)
    offsets = {
        topic: by_partition
        for topic, by_partition in offsets.items()
        if topic not in changed_topics
    }
    return KeptResults(topics, steps, offsets, times_ms) if topics or steps else None


def _consistent(
    topology: Topology, outlets: Mapping[str, Outlet], failed: Collection[str]
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The topics and the steps among these outlets that can be left alone together.

    A record with a dead letter may not fail again, and its result would be lost, unless the step does
    not run. A target is emptied as a whole, so its sinks go together.
    """
    sinks = [connector for connector in topology.connectors if connector.kind == "sink"]
    kept = set(outlets)
    while True:
        off = steps_left_out(topology, _named("step", kept))
        reached = {
            sink.info.description for sink in sinks if f"topic {sink.topic.name}" not in kept
        }
        lost = {f"topic {sink.topic.name}" for sink in sinks if sink.info.description in reached}
        for name in kept:
            has_failed = any(step.name in failed for step in outlets[name].steps - off)
            if has_failed or not kept.issuperset(f"topic {topic}" for topic in outlets[name].later):
                lost.add(name)
        if kept.isdisjoint(lost):
            break
        kept -= lost
    return _named("topic", kept), _named("step", kept)


def _named(kind: str, outlets: Collection[str]) -> tuple[str, ...]:
    return tuple(
        name.removeprefix(f"{kind} ") for name in sorted(outlets) if name.startswith(f"{kind} ")
    )


def _busy_topics(
    admin: Admin, topology: Topology, positions: Mapping[TopicPart, TaskPosition]
) -> set[str]:
    """The topics with records in flight, and the inputs of tasks that owe results."""
    busy = {
        topic
        for (topic, _), position in positions.items()
        if position.due or position.backfills or position.scans or position.loading or position.held or position.routed
        or position.settled or not all(position.histories.values())
    }  # fmt: skip
    between = {topic.name for topic in topology.internal_topics if topic.kind == "repartition"}
    between |= topology.own_inputs()
    for part, held in stable_ranges(admin, admin.partitions(between)).items():
        position = positions.get((part.topic, part.number))
        unread = OffsetRange(max(held.start, position.offset if position else 0), held.end)
        if unread.start < unread.end:
            records = BoundedReader(admin, {part: unread}, on_deleted=skip_deleted)
            is_own = part.topic in topology.own_topics()
            if any(
                message.key() is not None or not is_own for message in records
            ):  # A watermark has no key.
                busy.add(part.topic)
    return busy


def _progress(
    topology: Topology, positions: Mapping[TopicPart, TaskPosition]
) -> tuple[dict[str, dict[int, int]], dict[str, dict[int, int]]]:
    """The `offsets` and `times_ms` of `KeptResults`."""
    offsets = defaultdict[str, dict[int, int]](dict)
    times_ms = defaultdict[str, dict[int, int]](dict)
    inputs = set(topology.source_topics()) - topology.own_topics() - {*Upstream(topology).writers}
    for (topic, number), position in positions.items():
        times_ms[topic][number] = position.stream_time_ms
        if topic in inputs:
            offsets[topic][number] = max(0, position.offset)
    return dict(offsets), dict(times_ms)
