"""Turns a compiled app into the graph of a worker's activity report: steps, topics and edges. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from flowlog.streams.activity.report import (
    Edge,
    Graph,
    GraphStep,
    GraphTable,
    GraphTopic,
    GraphView,
    GraphViewsTask,
    TopicRole,
)
from flowlog.streams.control.planning.flawed_views import FlawedView
from flowlog.streams.on_error import Dlq
from flowlog.streams.topology.describe import describe_views
from flowlog.streams.topology.graph.names import dlq_topic
from flowlog.streams.topology.graph.nodes import Node, source_topics
from flowlog.streams.topology.graph.sends import sent_topics
from flowlog.streams.topology.graph.walks import leads_to_state
from flowlog.streams.topology.topology import SubTopology, Topology
from flowlog.streams.topology.upkeep.replay import routes


def graph_of(topology: Topology, flawed: Iterable[FlawedView] = ()) -> Graph:
    """The graph of a topology, with the steps in the order in which records reach them."""
    steps: dict[str, GraphStep] = {}
    edges: dict[Edge, None] = {}
    for sub in topology.sub_topologies:
        for node in _in_order(sub):
            if node.written_topic is not None or node.is_side:
                continue
            edges.update(dict.fromkeys(_edges(topology.app, sub, node)))
            if not (node.decodes_stream or node.is_by):
                places = node.concurrency if node.buffers else 0
                view = node.in_view.view if node.in_view else ""
                step = GraphStep(_id_of(node), node.name, node.kind, sub.number, places, view)
                steps.setdefault(node.name, step)
    tables = (
        GraphTable(
            node.name,
            "key-value" if node.window is None else "window",
            topology.changelog_of(node),
            node.state_key_serde.name,
            node.result_serde.name,
            sub.number,
            events=node.events.topic if node.events else "",
            secrets=node.events.secrets_topic if node.events else "",
            indexes=tuple(index.listed() for index in node.indexes.values()),
        )
        for sub, node in topology.tables()
    )
    topics = _topics(topology, list(edges))
    advice: dict[str, dict[str, Any]] = {
        view.name: {"flaw": view.reason, "hint": view.hint, "command": view.command}
        for view in flawed
    }
    described = describe_views(topology)
    views = tuple(GraphView(**view | advice.get(view["name"], {})) for view in described)
    gathering = (sub for sub in topology.sub_topologies if sub.exchanges)
    task = next((GraphViewsTask(sub.number, sub.topics[0]) for sub in gathering), None)
    return Graph(tuple(steps.values()), tuple(topics), tuple(tables), tuple(edges), views, task)


def _in_order(sub: SubTopology) -> list[Node]:
    """The steps to draw. An exchange is drawn as an arrow from its writer, so its reader is left out."""
    own = {node for node, _ in routes(sub, (source.node for source in sub.entries))}
    ordered: list[Node] = [source.node for source in sub.sources if not sub.exchanges]
    ordered += dict.fromkeys(child for source in sub.exchanges for child in source.node.children)
    for node in ordered:
        ordered += [child for child in node.children if child in own and child not in ordered]
    return ordered


def _id_of(node: Node) -> str:
    if node.is_side:
        return _id_of(node.children[0])
    if node.written_topic is not None:
        return _topic(node.written_topic.name)
    return _topic(*source_topics(node)) if node.decodes_stream else f"step:{node.name}"


def _topic(name: str) -> str:
    return f"topic:{name}"


def _edges(app: str, sub: SubTopology, node: Node) -> Iterator[Edge]:
    """What a step reads beside its records, and where its records go."""
    own = _id_of(node)
    if node.mirrors_topic:
        yield Edge(_topic(node.name), own)
    yield from (Edge(_id_of(table), own, is_lookup=True) for table in node.tables_read)
    if (table := node.global_table_read) and table.read_topic:
        yield Edge(_topic(table.read_topic.name), own, is_lookup=True)
    targets = () if node.is_by else _targets(sub, node)
    yield from (Edge(own, target) for target in targets)
    topics = [name for function in node.senders for name in sent_topics(function) if name]
    if node.late_topic is not None:
        topics.append(node.late_topic.name)
    if isinstance(node.on_error, Dlq):
        topics.append(node.on_error.topic or dlq_topic(app))
    yield from (Edge(own, _topic(name)) for name in topics)


def _targets(sub: SubTopology, node: Node) -> Iterator[str]:
    """A `by=` has no box of its own: the records go straight to its repartition topic."""
    topics = [
        written.topic.name
        for written in sub.writes
        if written.node is node and not written.exchange
    ]
    for child in node.children:
        if not (topics and leads_to_state(child)):
            yield from _targets(sub, child) if child.is_by else (_id_of(child),)
    yield from map(_topic, topics)


def _topics(topology: Topology, edges: list[Edge]) -> Iterator[GraphTopic]:
    read = {edge.source for edge in edges}
    written = {edge.target for edge in edges}
    repartitions = {write.topic.name for sub in topology.sub_topologies for write in sub.writes}
    ends = (end for edge in edges for end in (edge.source, edge.target))
    names = [end.removeprefix("topic:") for end in ends if end.startswith("topic:")]
    for name in dict.fromkeys([*names, *sorted(topology.dead_letter_topics)]):
        role: TopicRole
        if name in repartitions:
            role = "repartition"
        elif name in topology.dead_letter_topics:
            role = "dead_letters"
        elif _topic(name) in read:
            role = "through" if _topic(name) in written else "input"
        else:
            role = "output"
        yield GraphTopic(_topic(name), name, role)
