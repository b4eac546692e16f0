"""Compiler passes that list and check the topics which an app uses, other than its internal ones."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from flowlog.streams.errors import TopologyError
from flowlog.streams.on_error import SKIP, Dlq
from flowlog.streams.topology.code.stages import tables_looked_up
from flowlog.streams.topology.graph.names import dlq_topic
from flowlog.streams.topology.graph.nodes import (
    Node,
    source_topics,
)
from flowlog.streams.topology.graph.topics import Topic, TopicPattern
from flowlog.streams.topology.graph.walks import (
    leads_to_state,
)

from .compilation import Compilation
from .loops import warn_of_order


def find_external_topics(app: Compilation) -> None:
    """List each external topic once, the used ones first."""
    by_name: dict[str, Topic[Any, Any]] = {}
    # An aggregate's steps read bytes; the declared topics have the types.
    steps = [step for step in (*app.steps, *app.topology.global_tables) if step.owner is None]
    used = (
        topic
        for step in steps
        for topic in (step.read_topic, step.written_topic, step.late_topic)
        if topic
    )
    for topic in (*used, *app.declared):
        if not isinstance(topic, TopicPattern):
            by_name.setdefault(topic.name, topic)
    app.update(external_topics=tuple(by_name.values()))


def find_error_policies(app: Compilation) -> None:
    """Note where failed records go."""
    topology = app.topology
    of_steps = [topology.on_error, *(step.on_error for step in app.steps)]
    policies = [*of_steps, *(connector.on_error for connector in topology.connectors)]
    topics = {
        policy.topic or dlq_topic(topology.app) for policy in policies if isinstance(policy, Dlq)
    }
    app.update(dead_letter_topics=frozenset(topics), may_skip=SKIP in of_steps)


def find_combined_topics(app: Compilation) -> None:
    """Note the inputs that a step orders against each other by time."""
    combined = {
        topic: step.name for step, topics in _combining_steps(app.steps) for topic in topics
    }
    app.update(combined_topics=combined)


def check_aggregate_topics(app: Compilation) -> None:
    """Refuse a step that writes a topic of an aggregate.

    A result keeps its record's headers, such as a command's id, and a reset writes it again.
    """
    owners = {
        step.read_topic.name: step.owner for step in app.steps if step.owner and step.read_topic
    }
    for topic, sinks in _sinks_by_topic(app.steps).items():
        if owner := owners.get(topic):
            raise TopologyError(
                f"{sinks[0].parents[0].name} writes {topic}, a topic of aggregate {owner.name}",
                hint=f"send commands with ctx.execute({owner.name}, key, command)",
            )


def check_own_topics(app: Compilation) -> None:
    """No step may order a topic that the app writes against another topic by time.

    Such a topic has no watermarks. On a backlog it looks empty while the other topic is read to its end.
    """
    sinks = _sinks_by_topic(app.steps)
    writers = {topic: topic_sinks[-1].parents[0].name for topic, topic_sinks in sinks.items()}
    for step, topics in _combining_steps(app.steps):
        if topic := min(topics & writers.keys(), default=None):
            raise TopologyError(
                f"{step.name} combines {min(topics - {topic})} with {topic}, which this app writes:"
                " on a backlog their records would meet in the wrong order",
                code="OWN_TOPIC_JOINED",
                hint=f"read the step {writers[topic]} instead of the topic; for a table, fold"
                " that step with @app.table, or keep the value in an fl.State",
            )
    for step in app.steps:
        if not step.needs_order:
            continue
        topics = set(source_topics(step))
        for topic in sorted(topics & writers.keys()):
            if len(topics) > 1 or len(sinks[topic]) > 1 or _mixes_partitions(sinks[topic][0]):
                remedy = f"Read the step {writers[topic]} instead"
                warn_of_order(step, f"the app writes {topic} itself. {remedy}")


def check_partitioners(app: Compilation) -> None:
    """A topic with a partitioner must be read without state, and must get no dead letters."""
    for step in (*app.steps, *app.topology.global_tables):
        topic = step.read_topic
        if (
            topic
            and topic.partitioner is not None
            and (step in app.topology.global_tables or leads_to_state(step))
        ):
            raise TopologyError(
                f"the app keeps state by the keys of {topic.name}, whose partitioner may put"
                " one key into several partitions",
                code="CUSTOM_PARTITIONER",
                hint='read it as a stream, through by= or .repartition(name="..."); for a table,'
                " fold that stream with @app.table",
            )
    for topic in app.declared:
        if topic.partitioner is not None and topic.name in app.topology.dead_letter_topics:
            raise TopologyError(
                f"{topic.name} has a partitioner, but gets dead letters, which it may not be able"
                " to decode",
                code="CUSTOM_PARTITIONER",
                hint="leave the partitioner out, or give fl.dlq() another topic",
            )


def _sinks_by_topic(steps: Iterable[Node]) -> dict[str, list[Node]]:
    sinks: dict[str, list[Node]] = {}
    for step in steps:
        if topic := step.written_topic:
            sinks.setdefault(topic.name, []).append(step)
    return sinks


def _mixes_partitions(step: Node) -> bool:
    """Whether several tasks may emit the same key at this step."""
    if step.changes_key or step.has_store or step.tables_read:
        return step.changes_key
    return len(step.parents) > 1 or any(map(_mixes_partitions, step.parents))


def _combining_steps(steps: Iterable[Node]) -> Iterator[tuple[Node, set[str]]]:
    """The steps that order several input topics by time, with those topics."""
    for step in steps:
        tables = tables_looked_up([step])
        topics = {name for node in (step, *tables) for name in source_topics(node)}
        if len(topics) > 1 and (tables or step.time.affects_results):
            yield step, topics
