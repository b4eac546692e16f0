"""Streams of all topics whose names match a pattern.

A pattern compiles to a sub-topology without tasks and without state. Each matching topic gets a
copy of it, after all other sub-topologies, so topics need not have the same partition count.

The readers of a repartition topic know its writers by number. So that numbers do not move when
topics come and go, every matching partition keeps its place in a list, which all workers share.
When other topics match, the worker starts again: adding tasks to a running worker would touch many
parts for a rare event. It does not subscribe by expression, because the group would then assign
partitions that the readers of a repartition topic do not wait for.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from itertools import count
from typing import Any

from flowlog.streams.errors import TopologyError
from flowlog.streams.topology.graph.names import (
    CONNECTORS_SUFFIX,
    ERASURES_SUFFIX,
    PLACEMENT_SUFFIX,
    RESET_SUFFIX,
    TYPES_SUFFIX,
    name_and_version,
)
from flowlog.streams.topology.graph.topics import Topic, TopicPattern
from flowlog.streams.topology.graph.walks import leads_to_state
from flowlog.streams.topology.topology import Match, Matches, SubTopology, Topology

from .compilation import Compilation

Changes = Mapping[str, tuple[str, int]]
"""By topic, its id and its partition count; 0 if the topic with this id was deleted."""


def check_patterns(app: Compilation) -> None:
    """State must be behind a repartition topic, and no input that is declared by name may match."""
    topics = (
        topic for step in app.steps for topic in (step.written_topic, step.late_topic) if topic
    )
    written = {*app.topology.dead_letter_topics, *(topic.name for topic in topics)}
    for node in app.steps:
        if not isinstance(pattern := node.read_topic, TopicPattern):
            continue
        if leads_to_state(node):
            raise TopologyError(
                f"the topics that match {node.name} may have a key in different partitions, and the"
                " app keeps state by that key",
                code="NOT_COPARTITIONED",
                hint='put by= or .repartition(name="...") before the table, join or fl.State',
            )
        for topic in app.topology.external_topics:
            if topic.name not in written and pattern.regex.fullmatch(topic.name):
                raise TopologyError(
                    f"{topic.name} is declared by name, and also matches {node.name}",
                    code="PATTERN_OVERLAPS",
                    hint=f"remove the declaration, or begin the pattern with (?!{topic.name}$)",
                )


def pattern_of(topology: Topology, topic: str) -> TopicPattern | None:
    """The pattern through which the app reads a topic; None for its own and internal topics.

    Raises:
        TopologyError: two patterns match.
    """
    matching = [pattern for pattern in topology.patterns if pattern.regex.fullmatch(topic)]
    is_internal = topic.startswith("__") or topic.endswith(
        (CONNECTORS_SUFFIX, ERASURES_SUFFIX, RESET_SUFFIX, PLACEMENT_SUFFIX, TYPES_SUFFIX)
    )
    if not matching or is_internal or _is_own(topology, topic):
        return None
    if len(matching) > 1:
        raise TopologyError(
            f"{topic} matches both {matching[0].name} and {matching[1].name}",
            code="PATTERN_OVERLAPS",
            hint="use one pattern, and tell its topics apart by ctx.topic",
        )
    return matching[0]


def _is_own(topology: Topology, topic: str) -> bool:
    """Whether the app writes the topic, or any version of it may have made the topic for itself."""
    app = re.escape(name_and_version(topology.app).name)
    own = rf"{app}(\.v\d+)?(-.+-changelog|-.+-repartition|-dlq(-replays)?|\.versions|\.matches|\.key-spelling)"
    return (
        re.fullmatch(own, topic) is not None
        or topic in topology.dead_letter_topics
        or any(topic == named.name for named in topology.external_topics)
    )


def with_changes(matches: Matches, changes: Changes) -> Matches:
    """Free the places of deleted topics, and give new partitions one; repeating it does nothing.

    A place is not freed and taken at once: its old task may still run in another worker.
    """
    places = dict(enumerate(matches))
    for place, match in enumerate(matches):
        if match is not None and match.topic in changes:
            topic_id, partition_count = changes[match.topic]
            is_same = topic_id == match.topic_id
            if (is_same and not partition_count) or (partition_count and not is_same):
                places[place] = None
    free = (place for place in count() if place >= len(matches) or matches[place] is None)
    known = set(matches)
    for topic, (topic_id, partition_count) in sorted(changes.items()):
        for partition in range(partition_count):
            if (match := Match(topic, topic_id, partition)) not in known:
                places[next(free)] = match
    return tuple(places.values())


def with_matches(topology: Topology, matches: Matches) -> Topology:
    """Add a sub-topology for each matching topic to a compiled topology.

    Raises:
        TopologyError: as `pattern_of`.
    """
    topics = sorted({match.topic for match in matches if match is not None})
    # Earlier code may have had other patterns.
    patterns = {topic: pattern for topic in topics if (pattern := pattern_of(topology, topic))}
    copies = [
        _copy(topology.sub_topology_of(pattern.name), pattern.topic(topic), number)
        for number, (topic, pattern) in enumerate(patterns.items(), len(topology.sub_topologies))
    ]
    return replace(
        topology,
        sub_topologies=(*topology.sub_topologies, *copies),
        matches=tuple(match if match and match.topic in patterns else None for match in matches),
    )


def _copy(original: SubTopology, topic: Topic[Any, Any], number: int) -> SubTopology:
    [source] = original.sources
    source = replace(source, node=replace(source.node, topic=topic))
    return replace(original, number=number, sources=(source,))
