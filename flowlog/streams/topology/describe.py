"""Describes a compiled app's steps, topics and stores as JSON data, as for `flowlog topology`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import fields
from typing import TYPE_CHECKING, Any

from flowlog.streams.windows.kinds import WindowKind

from .graph.connectors import DeclaredConnector
from .graph.names import INBOX, STAGED_SUFFIX
from .graph.nodes import Node, StoreNode
from .graph.sends import sent_topics
from .graph.topics import carrier_of
from .graph.walks import in_order, leads_to_state

if TYPE_CHECKING:
    from .topology import SubTopology, Topology, ViewPlan


def describe(topology: Topology) -> dict[str, Any]:
    """The topology in dictionaries and lists.

    `{"app", "sub_topologies": [{"number", "sources": [topic], "steps": [{"name", "kind",
    "inputs": [name], "writes": [topic], "may_write_more", "store"}],
    "sinks": [topic], "stores": [name]}],
    "internal_topics": [{"name", "kind", "partitions_like": [topic], "config"}],
    "stores": [{"name", "kind", "changelog", "key", "value", "window", "sub_topology"}]}`.
    An app with sources or sinks also has `"connectors": [{"name", "kind", "description", "guarantee",
    "topic"}]`.

    One with SQL views has `"views": [{"name", "plan", "bounds": {store: text}, "is_gathered",
    "why_not_gathered", "flaw"}]`; see `ViewPlan`. The sub-topology of the gathered views has a `"note"`, and so
    have the stores that only it needs. An internal topic with a fixed count has `"partitions"`.

    `inputs` of a step are names of steps or of topics. `may_write_more`: it passes a topic to
    `ctx.send` that its source code does not show.
    """
    return {
        "app": topology.app,
        "sub_topologies": [_sub_topology(sub) for sub in topology.sub_topologies],
        "internal_topics": [
            {
                "name": topic.name,
                "kind": topic.kind,
                "partitions_like": list(topic.like),
                **({"partitions": topic.partitions} if topic.partitions else {}),
                "config": dict(topic.config),
            }
            for topic in topology.internal_topics
        ],
        "stores": [_store(topology, sub, node) for sub, node in topology.stores()],
        **(
            {"connectors": list(map(_connector, topology.connectors))}
            if topology.connectors
            else {}
        ),
        **({"views": views} if (views := describe_views(topology)) else {}),
    }


def describe_views(topology: Topology) -> list[dict[str, Any]]:
    """Each SQL view's plan, and what bounds each of its stores."""
    views: dict[str, dict[str, Any]] = {}
    for node in in_order(
        [source.node for sub_topology in topology.sub_topologies for source in sub_topology.sources]
    ):
        if (part := node.in_view) is None:
            continue
        view = views.setdefault(part.view, {"name": part.view, "plan": part.plan, "bounds": {}})
        stores = [node] * node.has_store + [*node.side_stores]
        view["bounds"] |= {store.name: part.bound for store in stores}
    for name, view in views.items():
        flaw = topology.view_flaws.get(name)
        view |= _gathering(topology.view_plans.get(name)) | {"flaw": flaw.reason if flaw else ""}
    return list(views.values())


def _gathering(plan: ViewPlan | None) -> dict[str, Any]:
    if plan is None:
        why_not = "it runs in the tasks of its input"
        return {"is_gathered": False, "why_not_gathered": why_not}
    why_not = "" if plan.is_gathered else plan.obstacle or "it shows only true rows anyway"
    return {"is_gathered": plan.is_gathered, "why_not_gathered": why_not}


def _connector(connector: DeclaredConnector) -> dict[str, Any]:
    return {
        "name": connector.name,
        "kind": connector.kind,
        "description": connector.info.description,
        "guarantee": connector.info.guarantee,
        "topic": connector.topic.name,
    }


def _sub_topology(sub_topology: SubTopology) -> dict[str, Any]:
    steps: list[dict[str, Any]] = []
    sinks = sub_topology.written_topics
    written = {write.node: write.topic.name for write in sub_topology.writes}
    for source in sub_topology.entries:
        parent = carrier_of(source.topic).name
        if source.node.mirrors_topic:
            steps.append(_step(source.node, parent))
            parent = source.node.name
        for child in source.node.children:
            _collect(child, parent, steps, written)
    return {
        "number": sub_topology.number,
        "sources": [source.topic.name for source in sub_topology.sources],
        "steps": steps,
        "sinks": list(
            dict.fromkeys([*sinks, *(topic for step in steps for topic in step["writes"])])
        ),
        "stores": [node.name for node in sub_topology.stores],
        **({"note": "one task for all gathered views"} if sub_topology.exchanges else {}),
    }


def _collect(
    node: Node, parent: str, steps: list[dict[str, Any]], written: Mapping[Node, str]
) -> None:
    """Add a step and what follows it, up to the repartition topics that are `written`."""
    if topic := node.written_topic:
        for step in steps:
            if step["name"] == parent and topic.name not in step["writes"]:
                step["writes"].append(topic.name)
        return
    if node.is_side or (node.is_by and node not in written):  # It is a part of the next step.
        for child in node.children:
            _collect(child, parent, steps, written)
        return
    known = next((step for step in steps if step["name"] == node.name), None)
    if known is not None:  # it has several inputs
        if parent not in known["inputs"]:
            known["inputs"].append(parent)
        return
    step = _step(node, parent)
    steps.append(step)
    if node in written:
        step["writes"].append(written[node])
    for child in node.children:
        if not (node in written and leads_to_state(child)):
            _collect(child, node.name, steps, written)


def side_topics(node: Node) -> list[str | None]:
    """The topics that get a step's late records, and those of its `sent_topics`."""
    late = [] if node.late_topic is None else [node.late_topic.name]
    return [*late, *(topic for function in node.senders for topic in sent_topics(function))]


def _step(node: Node, parent: str) -> dict[str, Any]:
    sent = side_topics(node)
    return {
        "name": node.name,
        "kind": node.kind,
        "inputs": [parent, *(table.name for table in node.tables_read if table.name != parent)],
        "writes": list(dict.fromkeys(filter(None, sent))),
        "may_write_more": None in sent,
        "store": node.name if node.has_store else None,
    }


def _store(topology: Topology, sub_topology: SubTopology, node: StoreNode) -> dict[str, Any]:
    window = node.window
    return {
        "name": node.name,
        "kind": "window" if window is not None else "key-value",
        "changelog": topology.changelog_of(node),
        "key": node.state_key_serde.name,
        "value": node.result_serde.name,
        "window": None if window is None else _window(window),
        "sub_topology": sub_topology.number,
        **_note_of_store(node.name),
    }


def _note_of_store(name: str) -> dict[str, str]:
    if name == INBOX:
        return {"note": "the input that waits for the gathered views"}
    if name.endswith(STAGED_SUFFIX):
        return {"note": f"the rows that {name.removesuffix(STAGED_SUFFIX)} has yet to publish"}
    return {}


def _window(window: WindowKind) -> dict[str, Any]:
    return {
        field.name: getattr(window, field.name)
        for field in fields(window)
        if field.name != "bounds"
    }
