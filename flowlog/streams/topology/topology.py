"""What an app compiles to: sub-topologies, each with the topics, steps, stores of its tasks.

A *placement* says how the app's state is partitioned, and changes with `flowlog app repartition`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple, cast

from flowlog.streams.errors import TopologyError
from flowlog.streams.log_positions import TransactionalSource
from flowlog.streams.on_error import OnError
from flowlog.streams.operators.event_sourcing.command_records import AggregateTopics
from flowlog.streams.operators.gathering.frontiers import ViewSources
from flowlog.streams.partitioner import KeyPartitioner, partition_by_crc32, partition_of
from flowlog.streams.progress.horizon import TimeRules
from flowlog.streams.topology.graph.unimported import UnimportedSteps

from .describe import describe
from .graph.connectors import DeclaredConnector, DeclaredSink
from .graph.names import changelog_topic, cron_topic
from .graph.nodes import (
    DeciderNode,
    GlobalTableNode,
    MapNode,
    Node,
    OperatorNode,
    SourceNode,
    StoreNode,
    TableSourceNode,
)
from .graph.resources import DeclaredResource, Fakes, with_fakes
from .graph.topics import Exchange, Topic, TopicPattern, carrier_of
from .graph.walks import in_order, reaches
from .operator_chain import OperatorChain
from .placement import Placement

DELETES_KEPT_MS: Final = 86_400_000
"""How long a changelog keeps a delete, at least."""
NO_TIME_LIMIT: Final = str(2**63 - 1)
ANY_TIME: Final = dict.fromkeys(
    ("message.timestamp.after.max.ms", "message.timestamp.before.max.ms"), NO_TIME_LIMIT
)
"""Settings for topics whose timestamps are event times, which may lie far from now."""
EVENT_TIMES: Final = {"message.timestamp.type": "CreateTime", **ANY_TIME}
REPARTITION_CONFIG: Final = {
    "cleanup.policy": "delete",
    "retention.ms": "-1",
    "retention.bytes": "-1",
    **EVENT_TIMES,
}


@dataclass(frozen=True, slots=True, order=True)
class TaskId:
    """Names a task by its sub-topology and its partition."""

    sub_topology: int
    partition: int

    def __str__(self) -> str:
        return f"{self.sub_topology}_{self.partition}"


NO_TASK: Final = TaskId(-1, -1)
"""In a list of writers, a number that no task has now."""

PATTERN_PARTITIONS: Final = 4
"""The default for repartition topics behind a pattern, whose topics may all come later."""


@dataclass(frozen=True, slots=True)
class Match:
    """A partition of a topic whose name matches a pattern that the app subscribes to."""

    topic: str
    topic_id: str
    partition: int


Matches = tuple[Match | None, ...]
"""Each at the place that it keeps while its topic exists; None for a free place."""


@dataclass(frozen=True, slots=True)
class Stage:
    """A step that buffers rows, and the operator chain, if any, that takes its results.

    delay_ms: how far behind stream time its rows may be at a commit, because tables or joins of
        the same task held them back; None where no such step is before it, or time does not count.
    is_one_by_one: as for a `Source`; it sorts, and so emits many records at once.
    """

    node: OperatorNode | MapNode
    chain: OperatorChain | None
    delay_ms: int | None = None
    is_one_by_one: bool = False


@dataclass(frozen=True, slots=True)
class Source:
    """A topic that a sub-topology reads, and the operator chain that runs on its messages.

    is_repartition: written by this app only, trimmed after commits, with watermarks in it.
    is_one_by_one: finish each message before the next, which may read state that it changed.
    is_looked_up: its records update a table that other steps look values up in.
    moves_time: false for the rows of a table beside a stream.
    route: the repartition topic that it reads in place of its node's topic; see `input_routers`.
    is_partial: its chain leaves out steps or checks each record; see `switched_off`.
    """

    node: SourceNode | TableSourceNode
    chain: OperatorChain
    is_repartition: bool
    is_one_by_one: bool = False
    is_looked_up: bool = False
    moves_time: bool = True
    route: Topic[Any, Any] | None = None
    is_partial: bool = False

    @property
    def topic(self) -> Topic[Any, Any]:
        """The topic that the task reads."""
        return self.route or self.node.topic


@dataclass(frozen=True, slots=True)
class Repartition:
    """A repartition topic as its writers see it.

    delay_ms: how far behind the writer's stream time its records may be; None: they keep the
        order in which the writer reads them.
    grace_ms: the shortest grace of the downstream windows; None: there are none.
    node: the step whose records go there.
    is_awaited: a downstream step depends on time, and must wait for results that are held back.
    holders: the writer's steps that may hold such results.
    exchange: the step's own exchange, if the topic is the gather topic; see `passes/gathering.py`.
    """

    topic: Topic[Any, Any]
    delay_ms: int | None
    grace_ms: int | None
    node: Node
    is_awaited: bool
    holders: frozenset[Node]
    exchange: Exchange | None = None

    @property
    def destination(self) -> Topic[Any, Any]:
        """The topic or exchange that takes the records of this step alone."""
        return self.exchange or self.topic


@dataclass(frozen=True, slots=True)
class SubTopology:
    """A part of the graph without a repartition topic inside; task p reads partition p of all.

    stages: in an order in which each comes after those that it gets records from.
    writes: the repartition topics that its tasks write.
    pattern: it stands for this pattern, or is the copy for a matching topic; see `patterns`.
    exchanges: in the views' task, a source for each exchange that its gather topic carries.
    """

    number: int
    sources: tuple[Source, ...]
    stages: tuple[Stage, ...]
    writes: tuple[Repartition, ...] = ()
    pattern: TopicPattern | None = None
    exchanges: tuple[Source, ...] = ()

    @property
    def entries(self) -> tuple[Source, ...]:
        """The sources whose records its steps get: its exchanges, or else its topics."""
        return self.exchanges or self.sources

    @property
    def destinations(self) -> dict[Node, Topic[Any, Any]]:
        """By the step that writes it, each of its repartition topics and exchanges."""
        return {written.node: written.destination for written in self.writes}

    @property
    def chains(self) -> list[OperatorChain]:
        """The generated code of its entries and its stages."""
        of_stages = (stage.chain for stage in self.stages if stage.chain is not None)
        return [*(source.chain for source in self.entries), *of_stages]

    @property
    def written_topics(self) -> list[str]:
        """The topics that its generated code writes, including repartition topics."""
        topics = (topic for chain in self.chains for topic in chain.sinks.values())
        return list(dict.fromkeys(carrier_of(topic).name for topic in topics))

    @property
    def topics(self) -> list[str]:
        """The topics that it reads; none if it stands for a pattern."""
        return [source.topic.name for source in self.sources if source.topic is not self.pattern]

    @property
    def shares_time(self) -> bool:
        """Whether the timestamps of one topic cannot move its stream time alone."""
        return shares_time([(source.is_repartition, source.moves_time) for source in self.sources])

    def task_count(self, partition_counts: Mapping[str, int]) -> int:
        """How many tasks it has: as many as the largest of its topics has partitions."""
        return max((partition_counts[topic] for topic in self.topics), default=0)

    def topics_only_looked_up(self, steps: Collection[Node]) -> set[str]:
        """The tables' topics whose rows neither move time nor flow into these steps."""
        return {
            source.topic.name
            for source in self.sources
            if not source.moves_time and not any(reaches(source.node, step) for step in steps)
        }

    def independent_from(self, step: Node) -> set[Node]:
        """A stage and those after it, if they may run later than the others; else an empty set.

        They may if they get no other rows, read no other table, and no other step reads theirs.
        """
        after = {step}
        others = [source.chain for source in self.entries]
        for stage in self.stages:
            if stage.chain is None:
                continue
            if stage.node not in after:
                others.append(stage.chain)
            elif any(table.has_store for table in stage.chain.lookups.values()):
                return set()
            else:
                after.update(node for node, _ in stage.chain.stages.values())
        fed = {node for chain in others for node, _ in chain.stages.values()} - {step}
        read = {table for chain in others for table in chain.lookups.values()}
        if not after.isdisjoint(fed | read):
            return set()
        return after

    @property
    def stores(self) -> tuple[StoreNode, ...]:
        """The tables of its tasks."""
        return tuple(store for stage in self.stages if (store := stage.node.store))


@dataclass(frozen=True, slots=True)
class InternalTopic:
    """A topic that the app makes for itself.

    like: the topics whose largest partition count it takes, unless `partitions` is given.
    """

    name: str
    kind: str  # repartition or changelog
    config: Mapping[str, str]
    like: tuple[str, ...]
    partitions: int | None = None


@dataclass(frozen=True, slots=True)
class ViewPlan:
    """How an SQL view with exchanges runs; see `analysis/view_plans.py`.

    flaw: why it may show rows that were never true; "" if it cannot.
    exchange_steps: those of its steps that hand their records to another task.
    stores: the names of those of its steps that have a store.
    obstacle: why it cannot be gathered; "" if it can.
    remedy: the change of the code that removes the flaw; "" if none does.
    """

    is_gathered: bool
    flaw: str
    exchange_steps: tuple[Node, ...]
    stores: tuple[str, ...]
    obstacle: str
    remedy: str


class ViewFlaw(NamedTuple):
    """The reason why an SQL view may show rows that were never true.

    remedy: the change of the code that removes it; "" if a rebuild does.
    """

    reason: str
    remedy: str


class SourceWay(NamedTuple):
    """The exchanges that a transactional source's rows leave its tasks by, and the tables before those."""

    exchanges: tuple[str, ...]
    tables: tuple[Node, ...]


@dataclass(frozen=True, slots=True)
class TransactionPlan:
    """The gathered views that show their databases' transactions whole; see `jobs.transactions`.

    exchanges: those of these views, each with its view.
    ways: by the topic of each of their sources.
    """

    views: Mapping[str, ViewSources] = field(default_factory=dict)
    exchanges: Mapping[str, str] = field(default_factory=dict)
    ways: Mapping[str, SourceWay] = field(default_factory=dict)

    def topics_in_step(self) -> set[str]:
        """The topics whose sources other sources may have to wait for."""
        groups = (sources.connected_topics for sources in self.views.values())
        return {topic for group in groups if len(group) > 1 for topic in group}


class PlacedStore(NamedTuple):
    """A store, and the sub-topology whose tasks keep it."""

    sub_topology: SubTopology
    node: StoreNode


class _Index:
    """Sub-topologies and their stores by name. Each task asks for some, and an app may have thousands."""

    def __init__(self, sub_topologies: Sequence[SubTopology]) -> None:
        self.readers: dict[str, SubTopology] = {}
        self.writers: dict[str, list[SubTopology]] = {}
        self.stores = [PlacedStore(sub, node) for sub in sub_topologies for node in sub.stores]
        self.tables = {
            store.node.name: store for store in reversed(self.stores) if store.node.is_table
        }
        self.aggregates = [cast(DeciderNode, node) for _, node in self.stores if node.events]
        self.gathered_tables = {
            node.staged_table.name for _, node in self.stores if node.staged_table
        }
        for sub in sub_topologies:
            for source in (*sub.sources, *sub.exchanges):
                self.readers.setdefault(source.topic.name, sub)
            for name in {written.topic.name for written in sub.writes}:
                self.writers.setdefault(name, []).append(sub)


@dataclass(frozen=True, slots=True)
class Topology:
    """The whole app, compiled.

    combined_topics: input topics that a step orders against another by time, with its name.
    sorted_before: repartition topics that an earlier version read in timestamp order. They stay
        sorted, because their records are signed and some beyond the committed offset are processed.
    refilled: see `refilled_sinks` in `control/checks/returned_sinks`.
    may_skip: the app or one of its steps has on_error="skip".
    pattern_partitions: in a test, the partition count that each pattern stands for.
    matches: the partitions that it reads through patterns; none until `with_matches`.
    placement: the default until `with_placement`.
    off: the steps that do not run, because the version is being built; see `build_scope`.
    roots: the steps that read the app's topics, in the order of their declaration.
    view_plans: of the views that have exchanges. They are those of new views until `with_stored_views`.
    stored_views: what that function was given, if it had to change a plan.
    view_flaws: of all views that have one, whether it comes from their plans or from their input.
    outboxes: the topics through which async steps can get events, each with the name of its aggregate.
    unused_outboxes: those that this cluster does not have in use; none until `without_outboxes`.
    accepted_missing, accepted_grown: the app's `accept_missing_input` and `accept_grown_input`.
    unimported: the modules with further steps that the command line has found in the app's project.
    """

    app: str
    on_error: OnError
    sub_topologies: tuple[SubTopology, ...]
    internal_topics: tuple[InternalTopic, ...]
    external_topics: tuple[Topic[Any, Any], ...]
    global_tables: tuple[GlobalTableNode, ...] = ()
    combined_topics: Mapping[str, str] = field(default_factory=dict)
    sorted_before: frozenset[str] = frozenset()
    refilled: frozenset[str] = frozenset()
    dead_letter_topics: frozenset[str] = frozenset()
    may_skip: bool = False
    pattern_partitions: int | None = None
    matches: Matches = ()
    placement: Placement = field(default_factory=Placement)
    time_rules: TimeRules = field(default_factory=TimeRules)
    resources: tuple[DeclaredResource, ...] = ()
    connectors: tuple[DeclaredConnector, ...] = ()
    off: frozenset[Node] = frozenset()
    roots: tuple[SourceNode | TableSourceNode, ...] = ()
    view_plans: Mapping[str, ViewPlan] = field(default_factory=dict)
    stored_views: Mapping[str, bool] = field(default_factory=dict)
    view_flaws: Mapping[str, ViewFlaw] = field(default_factory=dict)
    transactions: TransactionPlan = field(default_factory=TransactionPlan)
    outboxes: Mapping[str, str] = field(default_factory=dict)
    unused_outboxes: frozenset[str] = frozenset()
    accepted_missing: frozenset[str] = frozenset()
    accepted_grown: frozenset[str] = frozenset()
    unimported: tuple[UnimportedSteps, ...] = ()
    _index: _Index = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "_index", _Index(self.sub_topologies))

    def for_tests(self, fakes: Fakes | None = None) -> Topology:
        """The topology as `app.test()` runs it. Raises as `with_fakes`."""
        resources = with_fakes(self.resources, fakes or {})
        return replace(self, time_rules=replace(self.time_rules, is_test=True), resources=resources)

    def describe(self) -> dict[str, Any]:
        """The topology as plain data; see `describe.describe`."""
        return describe(self)

    @property
    def patterns(self) -> list[TopicPattern]:
        """The patterns that the app reads."""
        return [sub.pattern for sub in self.sub_topologies if sub.pattern and not sub.topics]

    def topics_matching(self, pattern: str) -> list[str]:
        """The topics that it reads through the pattern of this name."""
        copies = (sub for sub in self.sub_topologies if sub.pattern and sub.pattern.name == pattern)
        return [topic for sub in copies for topic in sub.topics]

    def matched_counts(self) -> dict[str, int]:
        """The topics that it reads through patterns, with the partition counts that it knows."""
        return Counter(match.topic for match in self.matches if match is not None)

    def source_topics(self) -> tuple[str, ...]:
        """The topics to subscribe to."""
        return tuple(topic for sub in self.sub_topologies for topic in sub.topics)

    def stream_topics(self) -> set[str]:
        """The external topics that are read as streams, not as tables or by an aggregate."""
        return {
            source.topic.name
            for sub in self.sub_topologies
            for source in sub.sources
            if source.node.decodes_stream
            and not source.is_repartition
            and source.node.owner is None
        }

    def transactional_topics(self) -> set[str]:
        """The topics of the sources whose records say which transaction of a database they belong to."""
        sources = (connector for connector in self.connectors if connector.kind == "source")
        return {
            declared.name
            for declared in sources
            if isinstance(declared.source, TransactionalSource)
        }

    def table_topics(self) -> set[str]:
        """The topics that its tasks read as tables."""
        return {node.name for _, node in self.stores() if node.mirrors_topic}

    def compactable_topics(self) -> set[str]:
        """The topics of its tables, and those of its global tables that are no streams too."""
        of_global_tables = {table.topic.name for table in self.global_tables}
        return self.table_topics() | (of_global_tables - set(self.source_topics()))

    def aggregates(self) -> dict[str, DeciderNode]:
        """The aggregates of event sourcing, by name."""
        return {node.name: node for node in self._index.aggregates}

    def aggregate_topics(self) -> list[AggregateTopics]:
        """The topics of each of its aggregates."""
        return [node.model.topics for node in self.aggregates().values()]

    def topics_of_any_time(self) -> set[str]:
        """The topics that only its workers write, with event times; see `ANY_TIME`."""
        return {
            *(topic.name for topic in self.internal_topics),
            *(
                connector.topic.name
                for connector in self.connectors
                if connector.kind == "sink" and connector.owns_topic
            ),
            *self.echo_topics(),
        }

    def echo_topics(self) -> set[str]:
        """The topics that its aggregates write and read again: their events and outcomes."""
        aggregates = self.aggregate_topics()
        return {name for aggregate in aggregates for name in (aggregate.events, aggregate.outcomes)}

    def irreplaceable_topics(self) -> set[str]:
        """The topics of its aggregates' events and secrets."""
        models = [node.model for node in self.aggregates().values()]
        return {
            name for model in models for name in (model.topics.events, model.secrets_topic) if name
        }

    def joined_table_topics(self) -> set[str]:
        """The topics of tables that meet a stream, whose records need each row as of their time."""
        return {
            source.node.topic.name
            for sub in self.sub_topologies
            for source in sub.sources
            if source.node.mirrors_topic and not source.moves_time
        }

    def own_inputs(self) -> set[str]:
        """The external topics that the app both writes and reads; `ctx.send` is not visible here."""
        written = {name for sub in self.sub_topologies for name in sub.written_topics}
        return written & set(self.source_topics()) - {topic.name for topic in self.internal_topics}

    def own_topics(self) -> set[str]:
        """The topics that belong to this version alone."""
        crons = {cron_topic(self.app, node.name) for _, node in self.stores() if node.is_clock}
        return crons | {topic.name for topic in self.internal_topics}

    def topic_in(self, other: str, topic: str) -> str:
        """The name that one of its topics has in the version with that application id."""
        is_own = topic in self.own_topics() or topic in self.channel_names()
        return other + topic.removeprefix(self.app) if is_own else topic

    def channel_names(self) -> set[str]:
        """The names by which dead letters and backfills know the exchanges of the gather topic."""
        return {source.topic.name for sub in self.sub_topologies for source in sub.exchanges}

    def topic_sets(self) -> tuple[frozenset[str], ...]:
        """The topics of each sub-topology: partition p of all of them has to go to one worker."""
        return tuple(frozenset(sub.topics) for sub in self.sub_topologies if sub.topics)

    def stores(self) -> Iterator[PlacedStore]:
        """All tables, with the sub-topology whose tasks keep them."""
        return iter(self._index.stores)

    def store_groups(self) -> list[list[str]]:
        """The names of the stores of each sub-topology."""
        return [[node.name for node in part.stores] for part in self.sub_topologies]

    def tables(self) -> Iterator[PlacedStore]:
        """The stores that can be queried."""
        return (store for store in self.stores() if store.node.is_table)

    def store(self, name: str) -> PlacedStore | None:
        """The table of that name."""
        return self._index.tables.get(name)

    def shows_answers(self, table: str) -> bool:
        """Whether a table is that of a view in the views' task, whose readers get whole answers."""
        return table in self._index.gathered_tables

    def answer_sinks(self) -> list[DeclaredSink]:
        """The sinks of such tables that ask for whole answers."""
        return [
            sink
            for sink in self.connectors
            if isinstance(sink, DeclaredSink) and sink.table and self.shows_answers(sink.table.name)
            if sink.info.takes_answers
        ]

    def writers_of(self, repartition_topic: str) -> list[SubTopology]:
        """The sub-topologies whose tasks write a repartition topic."""
        return list(self._index.writers.get(repartition_topic, ()))

    def topics_before(self, sub_topology: SubTopology) -> set[str]:
        """Its repartition topics, and the topics that their writers read, except by a pattern."""
        own = [source.topic.name for source in sub_topology.sources if source.is_repartition]
        writers = (
            writer for topic in own for writer in self.writers_of(topic) if not writer.pattern
        )
        return {*own, *(topic for writer in writers for topic in writer.topics)}

    def writer_tasks(self, topic: str, partition_counts: Mapping[str, int]) -> list[TaskId]:
        """The tasks that write a repartition topic, in the order of their numbers in its watermarks.

        Those of patterns come last, at the places of their matches, with `NO_TASK` in the gaps.
        """
        writers = self.writers_of(topic)
        tasks = [
            TaskId(sub_topology.number, partition)
            for sub_topology in writers
            if sub_topology.pattern is None
            for partition in range(sub_topology.task_count(partition_counts))
        ]
        if not any(sub.pattern for sub in writers):
            return tasks
        numbers = {name: sub.number for sub in writers if sub.pattern for name in sub.topics}
        tasks += [
            TaskId(numbers[match.topic], match.partition)
            if match and match.topic in numbers
            else NO_TASK
            for match in self.matches
        ]
        return tasks + [NO_TASK] * (2 - len(tasks))  # None of them may act as the only writer.

    def has_one_partition(
        self, sub_topology: SubTopology, partition_counts: Mapping[str, int]
    ) -> bool:
        """Whether the records of each of its tasks come from a single partition, in that order."""
        streams = sum(source.moves_time for source in sub_topology.sources)
        return streams <= 1 and not self.needs_marks(sub_topology, partition_counts)

    def needs_marks(self, sub_topology: SubTopology, partition_counts: Mapping[str, int]) -> bool:
        """Whether its stream time follows watermarks: records may arrive reordered, or filtered for an outbox."""
        for topic in (
            source.topic.name for source in sub_topology.sources if source.is_repartition
        ):
            writer, *others = self.writers_of(topic)
            if (
                others
                or topic in self.outboxes
                or writer.pattern is not None
                or sum(source.moves_time for source in sub_topology.sources) > 1
                or sum(source.moves_time for source in writer.sources) > 1
                or writer.task_count(partition_counts) > 1
                or any(
                    written.topic.name == topic and written.delay_ms is not None
                    for written in writer.writes
                )
                or self.is_in_loop(topic)
                or self.needs_marks(writer, partition_counts)
            ):
                return True
        return False

    def is_merged_by_time(self, repartition_topic: str) -> bool:
        """Whether the topic's records are merged with those of other topics in timestamp order.

        They are also sorted for a step that `needs_order`, and upstream of another sorted topic,
        which keeps each writer's order. Never in a loop: tasks that read their own output would
        wait for themselves. Nor the gather topic, whose commit batches must stay whole. Nor an outbox, each
        partition of which has the records of one writer.
        """
        reader = self.sub_topology_of(repartition_topic)
        is_outbox = repartition_topic in self.outboxes
        if reader.exchanges or is_outbox or self.is_in_loop(repartition_topic):
            return False
        return (
            len(reader.sources) > 1
            or repartition_topic in self.sorted_before
            or self.needs_order(repartition_topic)
            or any(
                written.delay_ms is None and self.is_merged_by_time(written.topic.name)
                for written in reader.writes
            )
        )

    def needs_order(self, repartition_topic: str) -> bool:
        """Whether the topic's records reach a step that depends on their order."""
        reader = self.sub_topology_of(repartition_topic)
        if reader.exchanges or self.is_in_loop(repartition_topic):
            return False
        if any(
            source.route and source.route.name == repartition_topic for source in reader.sources
        ):
            return True  # A key's records may be in several partitions of a grown input.
        return any(stage.node.needs_order for stage in reader.stages) or any(
            written.delay_ms is None and self.needs_order(written.topic.name)
            for written in reader.writes
        )

    def reports_progress(self, repartition_topic: str) -> bool:
        """Whether the topic's writers report progress: it or a downstream topic `is_merged_by_time`."""
        if self.is_in_loop(repartition_topic):
            return False
        behind = self.sub_topology_of(repartition_topic).writes
        return self.is_merged_by_time(repartition_topic) or any(
            self.reports_progress(written.topic.name) for written in behind
        )

    def is_in_loop(self, repartition_topic: str) -> bool:
        """Whether the topic's writers read results derived from its records."""
        left = [self.sub_topology_of(repartition_topic)]
        seen = set[int]()
        while left:
            sub_topology = left.pop()
            if sub_topology.number not in seen:
                seen.add(sub_topology.number)
                topics = [written.topic.name for written in sub_topology.writes]
                if repartition_topic in topics:
                    return True
                left += map(self.sub_topology_of, topics)
        return False

    def sub_topology_of(self, topic: str) -> SubTopology:
        """The sub-topology that reads a topic."""
        if (reader := self._index.readers.get(topic)) is None:
            raise TopologyError(f"no step of {self.app} reads {topic}")
        return reader

    def partitioner_of(self, sub_topology: SubTopology) -> KeyPartitioner:
        """How the app assigns keys to these tasks, where their producers do not."""
        by_crc32 = sub_topology.sources[0].node.topic.name in self.placement.by_crc32
        return partition_by_crc32 if by_crc32 else partition_of

    def changelog_of(self, node: StoreNode) -> str:
        """The topic that a table is restored from."""
        return changelog_topic(self.app, node.name)


def all_steps(topology: Topology) -> list[Node]:
    """All steps of a compiled app."""
    roots = [
        source.node for sub_topology in topology.sub_topologies for source in sub_topology.sources
    ]
    return in_order([root for root in roots if not root.is_router])


def step_names(topology: Topology) -> tuple[str, ...]:
    """The names of the steps, tables, views and connectors, as the user knows them."""
    names = {step.public_name for step in all_steps(topology)}
    return tuple(sorted(names.union(connector.name for connector in topology.connectors)))


def shares_time(sources: Sequence[tuple[bool, bool]]) -> bool:
    """See `SubTopology.shares_time`. For each source: is it a repartition topic, does it move time?"""
    return any(is_own for is_own, _ in sources) or sum(moves for _, moves in sources) > 1


def internal_partition_counts(topology: Topology, known: Mapping[str, int]) -> dict[str, int]:
    """How many partitions each internal topic has to have.

    Args:
        known: partition counts of the external topics, and of the internal ones that exist.

    Raises:
        TopologyError: a source topic that is not in `known`, or topics that one task reads
            together and that are not partitioned alike.
    """
    counts = {
        pattern.name: topology.pattern_partitions or pattern.partitions or PATTERN_PARTITIONS
        for pattern in topology.patterns
    }
    counts.update(known)
    for topic in topology.internal_topics:
        for name in topic.like:
            if name not in counts:
                raise TopologyError(f"topic {name} does not exist", code="TOPIC_NOT_FOUND")
        kept = _kept_count(topology, topic.name, known) if topic.kind == "repartition" else 0
        counts[topic.name] = topic.partitions or kept or max(counts[name] for name in topic.like)
    for sub_topology in topology.sub_topologies:
        _check_copartitioned(sub_topology, counts)
    return {topic.name: counts[topic.name] for topic in topology.internal_topics}


def _kept_count(topology: Topology, topic: str, known: Mapping[str, int]) -> int:
    """Where the app places all keys itself, its state stays as it is when an input grows; else 0."""
    reader = topology.sub_topology_of(topic)
    is_routed = any(source.route and source.route.name == topic for source in reader.sources)
    if not is_routed and not all(source.is_repartition for source in reader.sources):
        return 0
    names = topic, *map(topology.changelog_of, reader.stores), *reader.topics
    return next((known[name] for name in names if name in known), topology.placement.partitions)


def _check_copartitioned(sub_topology: SubTopology, counts: Mapping[str, int]) -> None:
    names: Sequence[str] = [source.topic.name for source in sub_topology.sources]
    for name in names[1:]:
        if sub_topology.stores and counts[name] != counts[names[0]]:
            raise TopologyError(
                f"{names[0]} has {counts[names[0]]} partitions and {name} has {counts[name]}:"
                " topics that are joined or folded together need the same number",
                code="NOT_COPARTITIONED",
                hint=_copartition_hint(sub_topology, (name, names[0])),
            )


def _copartition_hint(sub_topology: SubTopology, topics: Sequence[str]) -> str:
    if any(node.events for node in sub_topology.stores):
        return "give all topics of the aggregate the larger number, with flowlog app repartition"
    tables = {read.name for node in sub_topology.stores if (read := node.read_topic)}
    for topic in topics:
        if topic not in tables:
            return (
                f'send one through a topic of the app: {_variable(topic)}.repartition(name="...")'
            )
    return "join the tables with on=, or copy one to a topic with as many partitions as the other"


def _variable(topic: str) -> str:
    return topic.replace("-", "_").replace(".", "_")
