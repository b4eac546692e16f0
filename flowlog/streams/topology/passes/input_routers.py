"""Reroutes a compiled app's inputs, so that its state can have another partition count than they do.

An app needs this after `flowlog app repartition`.

A *router* is a task that copies one partition of an input to a *routed topic*, by key. The steps read that
topic instead of the input. It is a repartition topic whose records are described in `routed_input`.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any

from flowlog.streams.errors import TopologyError
from flowlog.streams.partitioner import partition_by_crc32
from flowlog.streams.progress.routed_input import routed_value
from flowlog.streams.records import TIMESTAMP_MAX_MS
from flowlog.streams.serdes.serde import BYTES
from flowlog.streams.topology.analysis.delays import is_awaited
from flowlog.streams.topology.analysis.progress import plan_input
from flowlog.streams.topology.analysis.view_promises import with_view_promises
from flowlog.streams.topology.code.fuse import Fuser
from flowlog.streams.topology.code.stages import compile_stage
from flowlog.streams.topology.code.writer import Cursor
from flowlog.streams.topology.graph.names import routed_topic
from flowlog.streams.topology.graph.nodes import RouterNode
from flowlog.streams.topology.graph.topics import Topic
from flowlog.streams.topology.graph.walks import steps_from
from flowlog.streams.topology.operator_chain import UNREAD, OperatorChain
from flowlog.streams.topology.placement import Placement
from flowlog.streams.topology.topology import (
    REPARTITION_CONFIG,
    InternalTopic,
    Repartition,
    Source,
    SubTopology,
    Topology,
)


def routable_inputs(sub_topology: SubTopology) -> list[str]:
    """The inputs that it reads directly, except the topics of patterns, crons, aggregates and routers."""
    if sub_topology.pattern or any(node.is_clock or node.events for node in sub_topology.stores):
        return []
    direct = (source for source in sub_topology.sources if not source.is_repartition)
    return [source.topic.name for source in direct if not source.node.is_router]


def with_placement(topology: Topology, placement: Placement) -> Topology:
    """Route the app's inputs. Its sub-topologies keep their numbers, and the routers follow them.

    Raises:
        TopologyError: PARTITIONERS_DIFFER.
    """
    if placement == topology.placement:
        return topology
    parts = list(topology.sub_topologies)
    routes = dict[str, str]()
    for part in topology.sub_topologies:
        names = set(routable_inputs(part)).difference(placement.direct)
        if not names:
            continue
        _check_partitioners(topology.app, part, placement)
        routes |= {name: routed_topic(topology.app, name) for name in sorted(names)}
        parts[part.number] = _behind_routers(part, routes, keeps_delays=placement.keeps_delays)
        for source in part.sources:
            if source.topic.name in names:
                parts.append(_router(topology, source, placement, len(parts)))
    internal = [
        InternalTopic(route, "repartition", REPARTITION_CONFIG, (name,), _given(topology, name))
        for name, route in routes.items()
    ]
    internal += [
        replace(topic, like=tuple(routes.get(name, name) for name in topic.like))
        for topic in topology.internal_topics
    ]
    routed = replace(
        topology, sub_topologies=tuple(parts), internal_topics=tuple(internal), placement=placement
    )
    return with_view_promises(routed)


def checks_key_order(topology: Topology, source: Source) -> bool:
    """Whether a task stops if the records of a key in this routed input overtake each other."""
    topic = source.node.topic.name
    return topic not in topology.accepted_grown and (
        topic in topology.table_topics()
        or any(step.needs_order for step in steps_from(source.node))
    )


def _given(topology: Topology, topic: str) -> int | None:
    """The `partitions=` of a repartition topic that is read together with this input."""
    together = topology.sub_topology_of(topic).topics
    return next(
        (topic.partitions for topic in topology.internal_topics if topic.name in together), None
    )


def _check_partitioners(app: str, part: SubTopology, placement: Placement) -> None:
    others = set(part.topics).difference(placement.by_crc32)
    if others and (by_crc32 := set(part.topics) - others):
        raise TopologyError(
            f"the state behind {min(by_crc32)} is partitioned by CRC-32 and {min(others)} by murmur2:"
            " most records would not match",
            code="PARTITIONERS_DIFFER",
            hint=f'read {min(by_crc32)} through .repartition(name="...") in the new step; or stop'
            " the workers and reset the app, which then partitions all state by murmur2",
            try_command=f"flowlog app reset {app}",
        )


def _behind_routers(
    part: SubTopology, routes: dict[str, str], *, keeps_delays: bool
) -> SubTopology:
    """Its code is generated again, because watermarks now move its time."""
    written = part.destinations
    sources = []
    for source in part.sources:
        topic = source.topic
        if not source.is_repartition:
            name = routes.get(topic.name, "")
            fuser = Fuser(topic.name, written, has_watermarks=True)
            chain = fuser.fuse_source(source.node, moves_time=source.moves_time, route=name)
            source = replace(source, chain=chain)
            if name:
                route = Topic[Any, Any](
                    name, key_serde=topic.key_serde, value_serde=topic.value_serde
                )
                source = replace(source, is_repartition=True, route=route)
        sources.append(source)
    stages = tuple(compile_stage(stage.node, written, has_watermarks=True) for stage in part.stages)
    if keeps_delays:
        pairs = zip(stages, part.stages, strict=True)
        stages = tuple(replace(stage, delay_ms=before.delay_ms) for stage, before in pairs)
    return replace(part, sources=tuple(sources), stages=stages)


def _router(topology: Topology, source: Source, placement: Placement, number: int) -> SubTopology:
    name = source.topic.name
    topic = Topic[Any, Any](
        name,
        key_serde=source.topic.key_serde,
        value_serde=source.topic.value_serde,
        timestamp_of=plan_input(topology, source).timestamp_of,
    )
    node = RouterNode(name=name, key_serde=None, value_serde=None, topic=topic)
    node.decodes_stream = source.node.decodes_stream
    route = Topic[Any, Any](routed_topic(topology.app, name), key_serde=BYTES, value_serde=BYTES)
    if name in placement.by_crc32:
        route.partitioner = lambda key, _, count: partition_by_crc32(key, count)
    chain = _RouterFuser(f"router of {name}", {}).fuse(node, route)
    written = Repartition(route, None, None, node, is_awaited(source.node), frozenset())
    return SubTopology(number, (Source(node, chain, is_repartition=False),), (), (written,))


class _RouterFuser(Fuser):
    """The code generator for a router."""

    def fuse(self, node: RouterNode, route: Topic[Any, Any]) -> OperatorChain:
        self._step = node
        self._input = UNREAD
        self._open("def run(messages, stream_time):")
        self._loop("for message in messages:")
        self._open("try:")
        sent = self._clock_of(route)
        self._line("key = message.key()")
        time_of = self._constant("time_of", partial(_event_time, node.topic))
        self._line(f"time = {time_of}(message, {sent})")
        cursor = Cursor(None, None, None, "key", None, "time", "headers", "message")
        is_ahead = self._move(sent, cursor, route.name)
        self._line(f"if {sent} > stream_time: stream_time = {sent}")
        value = f"{self._constant('routed', routed_value)}(message, {sent}, {is_ahead})"
        self._line("if time < 0: time = message.timestamp()[1]")
        time = f"max(1, {sent} if {is_ahead} else time)"
        self._line(
            f"{self._append_to(route)}((key or b'', {value}, {time}, message.headers(), message))"
        )
        self._end_of_record(self._fail)
        self._end_of_run()
        return self._finish()


def _event_time(topic: Topic[Any, Any], message: Any, router_ms: int) -> int:
    """A record's time for the router.

    A delete or an unreadable record has no time in its value, and must not move the router's.
    """
    if topic.timestamp_of is None:
        return int(message.timestamp()[1])
    try:
        time_ms = topic.timestamp_of(topic.value_serde.decode(message.value()))
    except Exception:  # The step that reads the record reports the error.
        return router_ms
    return time_ms if 0 <= time_ms <= TIMESTAMP_MAX_MS else router_ms
