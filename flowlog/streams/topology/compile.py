"""Compiles the user's steps into a topology.

Where the key changed and state follows, a repartition topic is written and read again. What stays
connected is a sub-topology: it reads all its topics together, partition by partition.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from flowlog.streams.errors import RUN_CELLS_AGAIN, TopologyError
from flowlog.streams.on_error import SKIP, Dlq, OnError
from flowlog.streams.progress.horizon import TimeRules
from flowlog.streams.serdes.round_trip import with_round_trips
from flowlog.streams.serdes.serde import BYTES

from .analysis.delays import check_idle_close, holders, input_delay_ms, is_awaited, output_delay_ms
from .analysis.history import check_histories
from .analysis.loops import check_loops, late_joins, warn_of_order
from .analysis.rekeying import find_repartitions, grace_behind_ms, leads_to_state
from .code.fuse import Fuser
from .graph.connectors import DeclaredConnector
from .graph.names import changelog_topic, dlq_topic, repartition_topic
from .graph.nodes import (
    FilterNode,
    GlobalTableNode,
    HistoryNode,
    JoinInputNode,
    KeyNode,
    MapNode,
    MergeNode,
    Node,
    OperatorNode,
    RouterNode,
    SinkNode,
    SourceNode,
    StoreNode,
    TableKeyNode,
    TableSourceNode,
    source_topics,
)
from .graph.nodes.changes import RowKeyNode
from .graph.resources import DeclaredResource, check_resources
from .graph.topics import Topic, TopicPattern
from .graph.walks import in_order as in_order
from .passes.lookups import load_looked_up_files_first, update_joined_tables_at_once
from .passes.patterns import check_patterns
from .passes.regrouped_windows import match_regrouped_windows
from .topology import (
    ANY_TIME,
    DELETES_KEPT_MS,
    InternalTopic,
    Repartition,
    Source,
    Stage,
    SubTopology,
    Topology,
    shares_time,
)
from .upkeep.backfill import check_backfills

Root = SourceNode | TableSourceNode
_Rekeying = KeyNode | TableKeyNode | RowKeyNode
Repartitions = Mapping[Node, Topic[Any, Any]]

log: Final = logging.getLogger("flowlog.streams.topology")

_EVENT_TIMES: Final = {"message.timestamp.type": "CreateTime", **ANY_TIME}
REPARTITION_CONFIG: Final = {"cleanup.policy": "delete", "retention.ms": "-1", **_EVENT_TIMES}
_CHANGELOG: Final = {
    "cleanup.policy": "compact",
    "delete.retention.ms": str(DELETES_KEPT_MS),
    **_EVENT_TIMES,
}


def compile_topology(
    app: str,
    roots: Sequence[Root],
    *,
    on_error: OnError,
    declared: Sequence[Topic[Any, Any]] = (),
    global_tables: Sequence[GlobalTableNode] = (),
    time_rules: TimeRules | None = None,
    resources: Sequence[DeclaredResource] = (),
    connectors: Sequence[DeclaredConnector] = (),
) -> Topology:
    """Compile.

    Raises:
        TopologyError: two steps or stores of one name, a type that is not known.
    """
    nodes = in_order(roots)
    for node in nodes:
        for side_store in node.side_stores:
            side_store.step = node
    _check_names(list(_with_side_stores(nodes)))
    for node in _with_side_stores(nodes):
        node.check()
    check_resources(resources, nodes)
    _check_aggregate_topics(nodes)
    _check_own_topics(nodes)
    update_joined_tables_at_once(nodes)
    load_looked_up_files_first(nodes, connectors)
    match_regrouped_windows(nodes)
    policies = [on_error, *(node.on_error for node in nodes), *(c.on_error for c in connectors)]
    dead_letters = {one.topic or dlq_topic(app) for one in policies if isinstance(one, Dlq)}
    _check_partitioners([*nodes, *global_tables], declared, dead_letters)
    external = tuple(_external([*nodes, *global_tables], declared))
    check_patterns(nodes, external, dead_letters)
    repartitions = {node: _repartition(app, node) for node in find_repartitions(nodes)}
    readers = {_reader(topic, node): node for node, topic in repartitions.items()}
    parts = _connected([*roots, *readers], repartitions)
    position = {node: at for at, node in enumerate(nodes)}

    def cut() -> tuple[SubTopology, ...]:
        return tuple(
            _sub_topology(number, part, repartitions, readers, position)
            for number, part in enumerate(parts)
        )

    draft = Topology(
        app, on_error, cut(), (), (), connectors=tuple(connectors)
    )  # loops show only now
    check_loops(draft)
    check_backfills(draft)
    check_histories(draft)
    for sub_topology in draft.sub_topologies:
        check_idle_close(sub_topology.stores)
    histories = _add_histories(late_joins(draft))
    _check_names([*nodes, *histories])
    sub_topologies = cut() if histories else draft.sub_topologies
    return Topology(
        app=app,
        on_error=on_error,
        sub_topologies=sub_topologies,
        internal_topics=(
            *_repartition_topics(sub_topologies, repartitions, readers),
            *_changelogs(app, sub_topologies),
        ),
        external_topics=external,
        global_tables=tuple(global_tables),
        combined_topics={
            topic: node.name for node, topics in _combining_steps(nodes) for topic in topics
        },
        dead_letter_topics=frozenset(dead_letters),
        may_skip=SKIP in (on_error, *(node.on_error for node in nodes)),
        time_rules=time_rules or TimeRules(),
        resources=tuple(resources),
        connectors=tuple(connectors),
    )


def _add_histories(joins: Iterable[MapNode]) -> list[HistoryNode]:
    """Have these joins look rows up by time, in one history for each table."""
    histories: dict[StoreNode, HistoryNode] = {}
    for join in joins:
        assert join.table is not None, join.name
        history = HistoryNode(
            name=f"{join.table.name}-history",
            key_serde=None,
            value_serde=None,
            state_key_serde=BYTES,
            state_serde=BYTES,
            table=join.table,
        )
        join.history = histories.setdefault(join.table, history)
    return list(histories.values())


def _check_names(nodes: Sequence[Node]) -> None:
    """Check that names are unique, except for steps that name neither a topic nor a store."""
    seen: dict[str, Node] = {}
    for node in nodes:
        if isinstance(node, SourceNode | SinkNode | FilterNode | MergeNode | JoinInputNode):
            continue
        other = seen.setdefault(node.name, node)
        is_own_key = isinstance(other, _Rekeying) and node in other.children
        if other is not node and not is_own_key:
            raise TopologyError(
                f"two steps are named {node.name}",
                code="NAME_TAKEN",
                hint=f"topics and stores are named after steps: rename one with name=. {RUN_CELLS_AGAIN}",
            )


def _check_aggregate_topics(nodes: Sequence[Node]) -> None:
    """A result keeps its record's headers, such as a command's id, and a reset writes it again."""
    owners = {n.topic.name: n.owner for n in nodes if isinstance(n, SourceNode) and n.owner}
    for node in nodes:
        if isinstance(node, SinkNode) and (owner := owners.get(node.topic.name)):
            raise TopologyError(
                f"{node.parents[0].name} writes {node.topic.name}, a topic of aggregate {owner.name}",
                hint=f"send commands with ctx.execute({owner.name}, key, command)",
            )


def _check_own_topics(nodes: Sequence[Node]) -> None:
    """Check that no step orders a topic that the app writes against another topic by time.

    Such a topic has no marks. On a backlog it looks empty while the other topic is read to its end.
    """
    writers = {node.topic.name: node.parents[0] for node in nodes if isinstance(node, SinkNode)}
    for node, topics in _combining_steps(nodes):
        if topic := min(topics & writers.keys(), default=None):
            raise TopologyError(
                f"{node.name} combines {min(topics - {topic})} with {topic}, which this app writes:"
                " on a backlog their records would meet in the wrong order",
                code="OWN_TOPIC_JOINED",
                hint=f"read the step {writers[topic].name} instead of the topic; for a table, fold"
                " that step with @app.table, or keep the value in an fl.State",
            )
    for node in (one for one in nodes if one.needs_order):
        topics = set(source_topics(node))
        for topic in sorted(topics & writers.keys()):
            sinks = [one for one in nodes if isinstance(one, SinkNode) and one.topic.name == topic]
            if len(topics) > 1 or len(sinks) > 1 or _mixes_partitions(sinks[0]):
                step = writers[topic].name
                warn_of_order(node, f"the app writes {topic} itself. Read the step {step} instead")


def _check_partitioners(
    nodes: Sequence[Node], declared: Sequence[Topic[Any, Any]], dead_letters: set[str]
) -> None:
    """Check that topics with a partitioner are read without state, and get no dead letters."""
    for node in nodes:
        if not isinstance(node, Root | GlobalTableNode) or node.topic.partitioner is None:
            continue
        if isinstance(node, GlobalTableNode) or leads_to_state(node):
            raise TopologyError(
                f"the app keeps state by the keys of {node.topic.name}, whose partitioner may put"
                " one key into several partitions",
                code="CUSTOM_PARTITIONER",
                hint='read it as a stream, through by= or .repartition(name="..."); for a table,'
                " fold that stream with @app.table",
            )
    for topic in declared:
        if topic.partitioner is not None and topic.name in dead_letters:
            raise TopologyError(
                f"{topic.name} has a partitioner, but gets dead letters, which it may not be able"
                " to decode",
                code="CUSTOM_PARTITIONER",
                hint="leave the partitioner out, or give fl.dlq() another topic",
            )


def _mixes_partitions(node: Node) -> bool:
    """Whether several tasks may emit the same key at this step."""
    if node.changes_key or isinstance(node, StoreNode) or node.tables_read:
        return node.changes_key
    return len(node.parents) > 1 or any(map(_mixes_partitions, node.parents))


def _combining_steps(nodes: Sequence[Node]) -> Iterator[tuple[Node, set[str]]]:
    """The steps that order several input topics by time, with those topics."""
    for node in nodes:
        tables = node.tables_read if isinstance(node, MapNode) else ()
        topics = {name for one in (node, *tables) for name in source_topics(one)}
        if len(topics) > 1 and (tables or node.depends_on_time):
            yield node, topics


def _repartition(app: str, node: Node) -> Topic[Any, Any]:
    if node.key_serde is None or node.value_serde is None:
        raise TopologyError(
            f"the output types of {node.name} are not known",
            code="TYPE_UNKNOWN",
            hint="annotate the result of the step before, and pass key= for the key",
        )
    return Topic(
        repartition_topic(app, node.name),
        key_serde=node.key_serde,
        value_serde=with_round_trips(node.value_serde, "value", node.name),
    )


def _reader(topic: Topic[Any, Any], writer: Node) -> SourceNode:
    """The step that reads a repartition topic and feeds the writer's stateful branches."""
    return SourceNode(
        name=writer.name,
        key_serde=topic.key_serde,
        value_serde=topic.value_serde,
        topic=topic,
        children=[child for child in writer.children if leads_to_state(child)],
    )


def _reachable(root: Node, repartitions: Repartitions) -> Iterator[Node]:
    """The steps that get records from here without a topic in between."""
    left, seen = [root], set[Node]()
    while left:
        node = left.pop()
        if node not in seen:
            seen.add(node)
            yield node
            left += [c for c in node.children if node not in repartitions or not leads_to_state(c)]


def _connected(roots: Sequence[Root], repartitions: Repartitions) -> list[list[Root]]:
    """Group the sources whose records meet in a table or join; order groups by first source.

    Streams that are only merged do not have to be read together, nor to have as many partitions.
    """
    parts: list[tuple[list[Root], set[Node]]] = []
    for root in roots:
        nodes = list(_reachable(root, repartitions))
        stores: set[Node] = {node for node in nodes if isinstance(node, StoreNode)}
        stores |= {table for node in nodes for table in node.tables_read}
        own: tuple[list[Root], set[Node]] = ([root], stores)
        separated = []
        for part in parts:
            if part[1].isdisjoint(own[1]):
                separated.append(part)
            else:
                own = part[0] + own[0], part[1] | own[1]
        parts = [*separated, own]
    order = {root: at for at, root in enumerate(roots)}
    found = [sorted(part, key=lambda root: order[root]) for part, _ in parts]
    return sorted(found, key=lambda part: order[part[0]])


def _sub_topology(
    number: int,
    roots: Sequence[Root],
    repartitions: Repartitions,
    readers: Mapping[SourceNode, Node],
    position: Mapping[Node, int],
) -> SubTopology:
    has_marks = any(root in readers for root in roots)
    found = {root: list(_reachable(root, repartitions)) for root in roots}
    nodes = sorted({n for some in found.values() for n in some if n in position}, key=position.get)  # type: ignore[arg-type]
    nodes += dict.fromkeys(n.history for n in nodes if isinstance(n, MapNode) and n.history)
    looked_up = {table for node in nodes if isinstance(node, MapNode) for table in node.tables_read}
    moves_time = {
        root: _moves_time(readers.get(root, root) if isinstance(root, SourceNode) else root, nodes)
        for root in roots
    }
    is_shared = shares_time([(root in readers, moves_time[root]) for root in roots])
    _check_aggregate_alone(roots, nodes)
    if not all(moves_time.values()):
        _warn_of_borrowed_time(nodes)
    sources = tuple(
        Source(
            root,
            Fuser(
                root.topic.name, repartitions, has_marks=has_marks, shares_time=is_shared
            ).fuse_source(root, is_repartition=root in readers, moves_time=moves_time[root]),
            is_repartition=root in readers,
            is_one_by_one=_joins_own_table(found[root]),
            is_looked_up=not looked_up.isdisjoint(found[root]),
            moves_time=moves_time[root],
        )
        for root in roots
    )
    return SubTopology(
        number,
        sources,
        stages=tuple(
            compile_stage(node, repartitions, has_marks=has_marks, shares_time=is_shared)
            for node in _with_side_stores(nodes)
            if node.buffers
        ),
        writes=tuple(_written(node, repartitions) for node in repartitions if node in nodes),
        pattern=roots[0].topic if isinstance(roots[0].topic, TopicPattern) else None,
    )


def _check_aggregate_alone(roots: Sequence[Root], nodes: Sequence[Node]) -> None:
    """An aggregate's topics are not read in the order of time, which a join would need."""
    owners = {root.owner if isinstance(root, SourceNode) else None for root in roots}
    for node in (one for one in nodes if one.replays and owners != {one}):
        raise TopologyError(
            f"the events of {node.name} are combined with other input in the same task",
            hint=f'use {node.name}.events.repartition(name="...") there',
        )


def _with_side_stores(nodes: Iterable[Node]) -> Iterator[Node]:
    """The steps, each followed by its other stores."""
    for node in nodes:
        yield node
        yield from node.side_stores


def _moves_time(origin: Node, nodes: Sequence[Node]) -> bool:
    """Whether a topic's timestamps move stream time: not those of a table beside a stream.

    A table is loaded first. Customers that were written today would make all older orders late.
    """
    if isinstance(origin, SourceNode) and origin.owner is not None:
        return False
    return _has_stream(origin) or not any(map(_has_stream, nodes))


def _warn_of_borrowed_time(nodes: Sequence[Node]) -> None:
    for node in nodes:
        if node.waits_for_time and not _has_stream(node):
            log.warning(
                "%s gets only the changes of a table, but a stream that meets the table moves its time:"
                ' it stands still while that stream is quiet. Put .repartition(name="...") before it',
                node.name,
            )


def _has_stream(node: Node) -> bool:
    """Whether a step receives any records other than the changes of a table's topic."""
    return isinstance(node, SourceNode) or any(map(_has_stream, node.parents))


def _joins_own_table(nodes: Sequence[Node]) -> bool:
    """Whether records are joined with a table that they have changed themselves just before."""
    return any(
        table in nodes for node in nodes if isinstance(node, MapNode) for table in node.tables_read
    )


def compile_stage(
    node: Node, repartitions: Repartitions, *, has_marks: bool, shares_time: bool = False
) -> Stage:
    """A step that gathers rows, with the code that runs on its results."""
    assert isinstance(node, OperatorNode | MapNode), node
    fuser = Fuser(node.name, repartitions, has_marks=has_marks, shares_time=shares_time)
    segment = None
    if node.children:
        if isinstance(node, OperatorNode) and not node.emits_results:
            segment = fuser.fuse_updates(node)
        else:
            segment = fuser.fuse_results(node)
    return Stage(
        node,
        segment,
        input_delay_ms(node, repartitions) if node.depends_on_time else None,
        is_one_by_one=bool(node.sorted_by) and _joins_own_table([*_reachable(node, repartitions)]),
    )


def _written(node: Node, repartitions: Repartitions) -> Repartition:
    return Repartition(
        repartitions[node],
        output_delay_ms(node, repartitions),
        grace_behind_ms(node),
        node,
        is_awaited=is_awaited(node),
        holders=frozenset(holders(node, repartitions)),
    )


def _repartition_topics(
    sub_topologies: Sequence[SubTopology],
    repartitions: Repartitions,
    readers: Mapping[SourceNode, Node],
) -> Iterator[InternalTopic]:
    """Yield repartition topics, partitioned like the topics read with them or their source."""
    upstream = {node: source_topics(node) for node in repartitions}
    for sub_topology in sub_topologies:
        own = [source for source in sub_topology.sources if source.is_repartition]
        writers = [readers[source.node] for source in own if isinstance(source.node, SourceNode)]
        direct_topics = [
            source.topic.name for source in sub_topology.sources if not source.is_repartition
        ]
        given = [
            writer.partitions
            for writer in writers
            if isinstance(writer, _Rekeying) and writer.partitions is not None
        ]
        like = direct_topics or list(
            dict.fromkeys(name for writer in writers for name in upstream[writer])
        )
        for source in own:
            yield InternalTopic(
                source.topic.name,
                "repartition",
                REPARTITION_CONFIG,
                tuple(like),
                next(iter(given), None),
            )


def _changelogs(app: str, sub_topologies: Sequence[SubTopology]) -> Iterator[InternalTopic]:
    for sub_topology in sub_topologies:
        like = tuple(source.topic.name for source in sub_topology.sources)
        for node in sub_topology.stores:
            yield InternalTopic(changelog_topic(app, node.name), "changelog", _CHANGELOG, like)


def _external(
    nodes: Sequence[Node], declared: Sequence[Topic[Any, Any]]
) -> Iterator[Topic[Any, Any]]:
    """Topics that the app reads or writes but does not own, each once."""
    seen: set[str] = set()
    used: list[Topic[Any, Any]] = []
    for node in nodes:
        if isinstance(node, SourceNode) and node.owner is not None:
            continue  # It reads bytes; the declared topic has the types.
        if isinstance(node, SourceNode | TableSourceNode | SinkNode | GlobalTableNode):
            used.append(node.topic)
        if node.late_topic is not None:
            used.append(node.late_topic)
    for topic in (*used, *declared):
        if topic.name not in seen and not isinstance(topic, TopicPattern):
            seen.add(topic.name)
            yield topic


def all_steps(topology: Topology) -> list[Node]:
    """All steps of a compiled app."""
    roots = [source.node for one in topology.sub_topologies for source in one.sources]
    return in_order([root for root in roots if not isinstance(root, RouterNode)])
