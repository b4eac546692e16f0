"""Traces where each step's keys come from, and which stores have the same keys.

`flowlog app forget` needs that to find all state of the key that it erases.
"""

from __future__ import annotations

from collections.abc import Container, Iterator

from flowlog.base.code_constants import constants_of
from flowlog.streams.serdes.serde import BYTES
from flowlog.streams.topology.graph.connectors import DeclaredSink
from flowlog.streams.topology.graph.nodes import (
    Node,
    StoreNode,
)
from flowlog.streams.topology.graph.nodes.sources import source_topics
from flowlog.streams.topology.graph.sends import sent_topics
from flowlog.streams.topology.identity.definition import output_topics
from flowlog.streams.topology.topology import Topology, all_steps


def keyed_stores(topology: Topology) -> list[StoreNode]:
    """The steps that keep state by key, each after the steps that feed it."""
    steps = all_steps(topology)
    return [node.store for node in steps if node.store and node.store.has_keys]


def record_sides(node: Node) -> tuple[int, ...]:
    """See `RowFacts`; none for any other step."""
    return rows.record_sides if (rows := node.rows) else ()


def unerasable_records(node: Node) -> Node | None:
    """A step that gives this store the records of a stream, as rows that no erasure can find."""
    for side, parent in enumerate(node.parents if node.takes_changes else ()):
        if side in record_sides(node) or (rows := parent.rows) is None:
            continue
        if rows.only_grows:
            return parent
        if not parent.has_store and (origin := unerasable_records(parent)):
            return origin
    return None


def has_packed_keys(node: StoreNode) -> bool:
    """Whether a view has made its keys of several values."""
    joins_by_time = any(step.pairing for step in (node, *node.children))
    is_packed = record_sides(node) or (node.in_view and joins_by_time)
    return bool(is_packed) and node.state_key_serde == BYTES


def record_parents(node: Node) -> list[Node]:
    """Its parents, except those that give a store of records the rows of tables."""
    return [node.parents[side] for side in record_sides(node)] or node.parents


def origins_of(node: Node) -> set[str]:
    """What the keys that a step gets stand for: a topic's name, or a text like "orders by customer".

    The erasure log stores these texts, to recognize the same keys in tables that are added later.
    """
    if read := node.read_topic:
        return {read.name}
    origins = set()
    for parent in record_parents(node):
        if _sets_keys(parent):
            origins |= {f"{topic} by {_key_name(parent)}" for topic in source_topics(parent)}
        else:
            origins |= origins_of(parent)
    return origins


def stream_sinks(topology: Topology) -> list[DeclaredSink]:
    """The sinks of streams and of topics."""
    return [
        connector
        for connector in topology.connectors
        if isinstance(connector, DeclaredSink) and not connector.is_table
    ]


def origins_of_sink(sink: DeclaredSink) -> set[str]:
    """See `origins_of`."""
    return origins_of(sink.node) if sink.node else {sink.topic.name}


def late_writers(topology: Topology) -> dict[str, list[Node]]:
    """By `late=` topic, the steps whose late records go there."""
    writers: dict[str, list[Node]] = {}
    for step in all_steps(topology):
        if step.late_topic:
            writers.setdefault(step.late_topic.name, []).append(step)
    return writers


def topics_in_use(topology: Topology) -> set[str]:
    """The topics that the app reads, or writes results to."""
    steps = *all_steps(topology), *topology.global_tables
    topics = [topic for step in steps for topic in (step.read_topic, step.written_topic) if topic]
    topics += (connector.topic for connector in topology.connectors)
    return {topic.name for topic in topics}


def stream_outputs(topology: Topology) -> dict[str, list[Node]]:
    """The declared topics that may get the records of streams, each with the steps known to write it.

    Tables' outputs, dead letters, and the topics of aggregates and connectors are not among them.
    """
    others = {
        *topology.dead_letter_topics,
        *topology.topics_of_any_time(),
        *(name for topics in topology.aggregate_topics() for name in topics),
        *(name for _, table in topology.stores() for name in output_topics(table)),
    }
    late = late_writers(topology)
    names = (topic.name for topic in topology.external_topics)
    writers = {name: late.get(name, []) for name in names if name not in others}
    for step in all_steps(topology):
        if step.written_topic and step.written_topic.name in writers:
            writers[step.written_topic.name].append(step)
    return writers


def rekeyed_for_outputs(topology: Topology) -> set[str]:
    """The names of the steps whose results get other keys on their way to a stream's sink or topic."""
    writers = [sink.node for sink in stream_sinks(topology) if sink.node]
    writers += (step for steps in stream_outputs(topology).values() for step in steps)
    steps = {step for writer in writers for step in steps_before(writer)}
    return {earlier.name for step in steps if _sets_keys(step) for earlier in steps_before(step)}


def stores_before(node: Node, *, keeping_keys: bool) -> Iterator[StoreNode]:
    """The nearest earlier stores that take records, and do not only follow tables."""
    for parent in node.parents:
        if keeping_keys and _sets_keys(parent):
            continue
        if parent.store and not parent.follows_tables:
            yield parent.store
            if record_sides(parent) and not keeping_keys:
                yield from followed_stores(parent)
        else:
            yield from stores_before(parent, keeping_keys=keeping_keys)


def followed_stores(node: Node) -> Iterator[StoreNode]:
    """The stores whose deletes take rows out of this one."""
    if node.follows_tables:
        yield from stores_before(node, keeping_keys=False)
    for side, parent in enumerate(node.parents if record_sides(node) else ()):
        if side not in record_sides(node):
            yield from stores_before(parent, keeping_keys=False)


def steps_before(node: Node) -> set[Node]:
    """All steps whose records or rows go into a step's results."""
    nearest = {*node.parents, *node.tables_read}
    return nearest.union(*map(steps_before, nearest))


def rewritten_topics(topology: Topology) -> set[str]:
    """The inputs that the app writes itself. There an old record may get a new offset."""
    functions = (function for node in all_steps(topology) for function in node.senders)
    sent = {topic for function in functions for topic in sent_topics(function) if topic}
    return topology.own_inputs() | sent


def is_traceable(node: Node, erased: Container[str], rewritten: Container[str]) -> bool:
    """Whether each record that reaches the step can be traced to an offset of an input.

    `erased`: the stores that lose the key. All that they emit for the key afterwards is new.
    """
    if read := node.read_topic:
        return read.name not in rewritten
    for parent in record_parents(node):
        same_key = () if _sets_keys(parent) else erased
        if parent.has_store and parent.name in same_key:
            continue
        gives_versions = parent.has_store and node.keeps_versions
        if _emits_without_record(parent) and not gives_versions:
            return False
        if not is_traceable(parent, same_key, rewritten):
            return False
    return True


def _emits_without_record(node: Node) -> bool:
    if pairing := node.pairing:
        return pairing.grace_ms > 0 if node.keeps_versions else not pairing.is_inner
    emits_rows = node.has_store and not node.emits_results and not node.follows_tables
    by_clock = node.time.has_wall_timers or node.time.shows_present
    return emits_rows or node.takes_frames or by_clock or node.schedule is not None


def _sets_keys(node: Node) -> bool:
    if node.keying and node.keying.only_repartitions:
        return False
    return node.changes_key and not node.decodes_stream


def _key_name(node: Node) -> str:
    """The fields that a `by=` function reads; else the name of the step."""
    if (keying := node.keying) and keying.fields:
        return keying.fields
    takes_records = keying is not None and keying.takes == "records"
    code = getattr(node.code.key_of, "__code__", None) if takes_records else None
    if code is None or code.co_freevars:
        return node.name
    fields = [
        constant
        for constant in code.co_consts
        if isinstance(constant, str) and constant.isidentifier()
    ]
    is_indexed = any(isinstance(constant, int) for constant in constants_of(code))
    return ("" if is_indexed else ".".join([*code.co_names, *fields])) or node.name
