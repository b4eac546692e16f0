"""The base of `fl.App`: its settings, its topics and its graph of processing steps."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from types import UnionType
from typing import TYPE_CHECKING, Any, Final, Literal, overload

from flowlog.errors import ConfigError
from flowlog.streams import on_error as policies
from flowlog.streams.connection.attached import connection_of, find_connection
from flowlog.streams.durations import Duration, to_ms
from flowlog.streams.errors import RUN_CELLS_AGAIN, TopologyError
from flowlog.streams.on_error import OnError
from flowlog.streams.progress.horizon import LEADER_WAIT_MS, TimeRules
from flowlog.streams.queries.in_step import THIS_THREAD, is_in_step
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.formats.binding import key_serde_in, value_serde_in
from flowlog.streams.serdes.formats.link import RegistryLink
from flowlog.streams.serdes.serde import STR, Serde, plain_of, rewriter_of, rows_of
from flowlog.streams.time_units import TimeUnit
from flowlog.streams.topology.compile import compile_topology
from flowlog.streams.topology.graph.connectors import DeclaredConnector
from flowlog.streams.topology.graph.function_checks import require_result_class
from flowlog.streams.topology.graph.indexes import TableIndex
from flowlog.streams.topology.graph.names import application_id, checked_name, name_and_version
from flowlog.streams.topology.graph.nodes import (
    FoldNode,
    GlobalTableNode,
    Node,
    SourceNode,
    StoreNode,
    TableSourceNode,
)
from flowlog.streams.topology.graph.resources import DeclaredResource
from flowlog.streams.topology.graph.time_readers import timestamp_reader
from flowlog.streams.topology.graph.topics import Topic as DeclaredTopic
from flowlog.streams.topology.graph.topics import TopicPattern, checked_partitioner
from flowlog.streams.topology.graph.unimported import UnimportedSteps
from flowlog.streams.topology.passes.compilation import Root
from flowlog.streams.topology.topology import Topology
from flowlog.streams.windows.emit import EmitOption
from flowlog.streams.windows.kinds import WindowKind

from .decorators import (
    TableDecoratorBase,
    TableOptions,
    TopicTable,
    add_count,
    add_latest,
    add_window_rows,
)
from .ordering import Ordered, add_latest_by_time
from .ranked_tables import add_ranked_table
from .stream import Stream, StreamLike, Topic
from .stream_steps import add_merge, checked_emit
from .table import Table, WindowedTable

if TYPE_CHECKING:
    from flowlog.registry.client import Registry
    from flowlog.streams.connection.connection import Connection
    from flowlog.streams.connectors.protocols import Sink, Source
    from flowlog.streams.queries.local import QueryService

    from .connectors import SourceDecorator

log: Final = logging.getLogger("flowlog.streams")


Processing = Literal["exactly_once", "at_least_once"]


class AppCore:
    """The base class that holds an app's settings, topics and graph. Its subclasses declare the steps."""

    def __init__(
        self,
        name: str,
        *,
        on_error: OnError = policies.STOP,
        processing: Processing = "exactly_once",
        partitions: int | None = None,
        version: int = 1,
        wait: Duration | None = None,
        max_ahead: Duration | None = None,
        future_start: bool = True,
        leader_wait: Duration | None = None,
        replication_factor: int | None = None,
        registry: str | Registry | None = None,
        accept_missing_input: Collection[str] = (),
        accept_grown_input: Collection[str] = (),
    ) -> None:
        if processing not in ("exactly_once", "at_least_once"):
            raise ConfigError(
                f"processing={processing!r}", hint='"exactly_once" or "at_least_once"'
            )
        self.processing: Processing = processing
        if type(version) is not int or version < 1:
            raise ConfigError(f"version={version!r}", hint="1, 2, 3 and so on")
        self.name = checked_name(name, "app")
        if name_and_version(name) != (name, 1):
            raise ConfigError(
                f"app name {name!r} looks like a version of another app",
                hint='as in fl.App("shop", version=2)',
            )
        self.version = version
        self.on_error = policies.checked(on_error)
        self.partitions = partitions
        self._time_rules = TimeRules(
            wait_ms=None if wait is None else to_ms(wait),
            max_ahead_ms=None if max_ahead is None else to_ms(max_ahead),
            future_start=future_start,
            leader_wait_ms=LEADER_WAIT_MS if leader_wait is None else to_ms(leader_wait),
        )
        if replication_factor is not None and (
            type(replication_factor) is not int or not 0 < replication_factor < 2**15
        ):
            raise ConfigError(
                f"replication_factor={replication_factor!r}", hint="1, 2, 3 and so on"
            )
        self.replication_factor = replication_factor
        self._accepted_missing = _topic_names(accept_missing_input)
        self._accepted_grown = _topic_names(accept_grown_input)
        self._registry = RegistryLink(registry)
        self._rekeyed_tables: dict[str, FoldNode] = {}
        self._roots: dict[str, Root] = {}
        self._patterns: dict[str, SourceNode] = {}
        self._topics: dict[str, DeclaredTopic[Any, Any]] = {}
        self._global_tables: dict[str, GlobalTableNode] = {}
        self._topic_tables: list[TopicTable[Any, Any]] = []
        self._unused_decorators: list[TableDecoratorBase[Any]] = []
        self._resources: list[DeclaredResource] = []
        self._connectors: dict[str, DeclaredConnector] = {}
        self._unimported: tuple[UnimportedSteps, ...] = ()
        self._topology: Topology | None = None
        self._query_service: QueryService | None = None
        self._run_tables: Any = None
        """The `RunTables` of the last `run_once` in this process."""

    def __repr__(self) -> str:
        return f"<app {self.name}>"

    # Topics

    @overload
    def topic[V](
        self,
        name: str,
        *,
        value: type[V] | Serde[V],
        ts: str | Callable[[V], float | str | datetime] | None = None,
        ts_unit: TimeUnit | None = None,
        partitions: int | None = None,
        config: Mapping[str, str] | None = None,
        partitioner: Callable[[str, V, int], int] | None = None,
    ) -> Topic[str, V]: ...
    @overload
    def topic[K, V](
        self,
        name: str,
        *,
        key: type[K] | Serde[K],
        value: type[V] | Serde[V],
        ts: str | Callable[[V], float | str | datetime] | None = None,
        ts_unit: TimeUnit | None = None,
        partitions: int | None = None,
        config: Mapping[str, str] | None = None,
        partitioner: Callable[[K, V, int], int] | None = None,
    ) -> Topic[K, V]: ...
    # Type checkers do not accept `Paid | Refunded` as a `type`: annotate the variable.
    @overload
    def topic(
        self,
        name: str,
        *,
        value: UnionType,
        ts: str | Callable[[Any], float | str | datetime] | None = None,
        ts_unit: TimeUnit | None = None,
        partitions: int | None = None,
        config: Mapping[str, str] | None = None,
        partitioner: Callable[[str, Any, int], int] | None = None,
    ) -> Topic[str, Any]: ...
    @overload
    def topic[K](
        self,
        name: str,
        *,
        key: type[K] | Serde[K],
        value: UnionType,
        ts: str | Callable[[Any], float | str | datetime] | None = None,
        ts_unit: TimeUnit | None = None,
        partitions: int | None = None,
        config: Mapping[str, str] | None = None,
        partitioner: Callable[[K, Any, int], int] | None = None,
    ) -> Topic[K, Any]: ...
    def topic(
        self,
        name: str,
        *,
        key: Any = None,
        value: Any,
        ts: str | Callable[[Any], float | str | datetime] | None = None,
        ts_unit: TimeUnit | None = None,
        partitions: int | None = None,
        config: Mapping[str, str] | None = None,
        partitioner: Callable[[Any, Any, int], int] | None = None,
    ) -> Topic[Any, Any]:
        """Declare a topic; it is created when a worker starts, unless it exists.

            returns = app.topic("returns", value=Order, partitions=6)

        Args:
            key: the type of the keys; by default they are decoded as text when needed.
            value: the type of the values, which are JSON unless it is text, bytes or a number. Or a
                format, as `fl.avro(Order)`; keys may have one too.
            ts: the field of the value, or a function of it, that is the record's time: a datetime,
                ISO 8601 text, or a number since 1970. The record's own timestamp unless given.
            ts_unit: the unit of that number: "s", "ms", "us" or "ns". The number may then also be a
                float, or digits in text. Without it, the number must be an int of milliseconds.
            partitions: the partition count, if the topic is created.
            config: settings in Kafka's spelling, if the topic is created.
            partitioner: chooses the partition of each record that the app writes there, from its
                key, its value and the partition count. A missing key or value is None.

        Raises:
            ConfigError: an invalid topic name, a type without a serde, a field that
                the type does not have, or a topic declared twice.
        """
        if name in self._topics:
            raise ConfigError(
                f"topic {name!r} is declared twice",
                hint=f"call app.topic() once, and use the result in both places. {RUN_CELLS_AGAIN}",
            )
        topic: Topic[Any, Any] = Topic(
            self,
            name,
            key_serde=None if key is None else key_serde_in(name, key, self._registry),
            value_serde=value_serde_in(name, value, self._registry),
            timestamp_of=timestamp_reader(ts, value, ts_unit),
            partitions=partitions,
            config=config,
            partitioner=checked_partitioner(partitioner),
        )
        self._topics[name] = topic
        self._changed()
        return topic

    @overload
    def topics_matching[V](
        self,
        pattern: str | re.Pattern[str],
        *,
        value: type[V] | Serde[V],
        ts: str | Callable[[V], float | str | datetime] | None = None,
        ts_unit: TimeUnit | None = None,
    ) -> Stream[str, V]: ...
    @overload
    def topics_matching[K, V](
        self,
        pattern: str | re.Pattern[str],
        *,
        key: type[K] | Serde[K],
        value: type[V] | Serde[V],
        ts: str | Callable[[V], float | str | datetime] | None = None,
        ts_unit: TimeUnit | None = None,
    ) -> Stream[K, V]: ...
    @overload
    def topics_matching(
        self,
        pattern: str | re.Pattern[str],
        *,
        key: Any = None,
        value: UnionType,
        ts: str | Callable[[Any], float | str | datetime] | None = None,
        ts_unit: TimeUnit | None = None,
    ) -> Stream[Any, Any]: ...
    def topics_matching(
        self,
        pattern: str | re.Pattern[str],
        *,
        key: Any = None,
        value: Any,
        ts: str | Callable[[Any], float | str | datetime] | None = None,
        ts_unit: TimeUnit | None = None,
    ) -> Stream[Any, Any]:
        """The records of all topics whose whole name matches a regular expression.

        Each topic is read from its first record, also if it is created while workers run. Topics
        that the app writes, and Kafka's own, are left out. Put `by=` or `.repartition()` before any
        state. The other arguments are as in `topic`.

            all_returns = app.topics_matching(r"returns-.*", value=Order)

        Raises:
            ConfigError: an invalid pattern, or one that is declared twice; else as `topic`.
        """
        topic = TopicPattern(
            pattern,
            key_serde=None if key is None else key_serde_in(str(pattern), key, self._registry),
            value_serde=value_serde_in(str(pattern), value, self._registry),
            timestamp_of=timestamp_reader(ts, value, ts_unit),
            partitions=self.partitions,
        )
        if topic.name in self._patterns:
            raise ConfigError(
                f"pattern {topic.name} is declared twice",
                hint="call app.topics_matching() once, and use the result in both places."
                f" {RUN_CELLS_AGAIN}",
            )
        node = self._patterns[topic.name] = SourceNode(
            name=topic.name,
            key_serde=plain_of(topic.key_serde),
            value_serde=plain_of(topic.value_serde),
            topic=topic,
        )
        return Stream(self, node)

    @overload
    def source[K, V](
        self,
        name: str,
        source: Source[K, V],
        *,
        ts: str | Callable[[V], float | str | datetime] | None = None,
        ts_unit: TimeUnit | None = None,
        partitions: int | None = None,
        config: Mapping[str, str] | None = None,
        on_error: OnError | None = None,
        history: bool = False,
    ) -> Topic[K, V]: ...
    @overload
    def source(
        self,
        name: str,
        *,
        ts: str | Callable[[Any], float | str | datetime] | None = None,
        ts_unit: TimeUnit | None = None,
        partitions: int | None = None,
        config: Mapping[str, str] | None = None,
        on_error: OnError | None = None,
        history: bool = False,
    ) -> SourceDecorator: ...
    def source(
        self,
        name: str,
        source: Source[Any, Any] | None = None,
        *,
        ts: str | Callable[[Any], float | str | datetime] | None = None,
        ts_unit: TimeUnit | None = None,
        partitions: int | None = None,
        config: Mapping[str, str] | None = None,
        on_error: OnError | None = None,
        history: bool = False,
    ) -> Topic[Any, Any] | SourceDecorator:
        """Declare a topic that a source of `fl.io` fills, or decorate a generator function that does.

        The function takes the last committed position, None at first, and yields pairs of a value
        and the position after it. One worker runs the source. `app.test()` runs none.

            imported = app.source("imported", fl.io.files("orders/*.csv", value=Order, key="customer"))

        Args:
            ts, ts_unit, partitions, config: as in `topic`.
            on_error: for a row that cannot be read; the app's policy unless given.
            history: its records are old, and come in any order. No window closes before the source
                has ended, and its topic keeps the records for ever.
        """
        from .connectors import SourceDecorator

        self._check_connector_name(name)
        decorator = SourceDecorator(self, name, ts, ts_unit, partitions, config, on_error, history)
        return decorator if source is None else decorator.add(source)

    @property
    def topics(self) -> Mapping[str, Topic[Any, Any]]:
        """The topics that the app has declared or named so far."""
        return {name: topic for name, topic in self._topics.items() if isinstance(topic, Topic)}

    # Use

    def topology(self) -> Topology:
        """The app's compiled topology.

        Raises:
            TopologyError: its parts do not fit together.
        """
        if self._topology is None:
            for table in self._topic_tables:
                self._table_of(table._topic)
            for decorator in self._unused_decorators:
                log.warning("%s: %s", self.name, decorator._explain_disuse())
            self._topology = self._compile()
        return self._topology

    def _compile(self, needless_repartitions: frozenset[Node] = frozenset()) -> Topology:
        """A new topology of the steps that `topology` has completed; see `Compilation`."""
        compiled = compile_topology(
            application_id(self.name, self.version),
            [*self._roots.values(), *(node for node in self._patterns.values() if node.children)],
            on_error=self.on_error,
            declared=list(self._topics.values()),
            global_tables=list(self._global_tables.values()),
            time_rules=self._time_rules,
            resources=self._resources,
            connectors=list(self._connectors.values()),
            needless_repartitions=needless_repartitions,
        )
        return replace(
            compiled,
            accepted_missing=self._accepted_missing,
            accepted_grown=self._accepted_grown,
            unimported=self._unimported,
        )

    # For the parts of an app

    def set_query_service(self, queries: QueryService | None) -> None:
        """Set the object that serves table queries; the runtime calls this."""
        self._query_service = queries

    def _count[K](
        self,
        source: StreamLike[K, Any],
        *,
        name: str,
        on_error: OnError | None,
        ttl: Duration | None,
        window: WindowKind | None,
        emit: EmitOption,
        late: str | Topic[Any, Any] | None,
        idle_close: Duration | None,
        backfill: bool,
        drop_empty: bool,
    ) -> Table[K, int] | WindowedTable[K, int]:
        """Implement `source.count(...)`."""
        options = TableOptions(
            window=window,
            emit=checked_emit(emit, window, late, idle_close),
            late=late,
            idle_close=idle_close,
            name=name,
            on_error=None if on_error is None else policies.checked(on_error),
            ttl=ttl,
            backfill=backfill,
            drop_empty=drop_empty,
        )
        node = add_count(self, source, options)
        return Table(self, node) if window is None else WindowedTable(self, node)

    def _to_table[K, V](self, source: StreamLike[K, V], name: str) -> Table[K, V]:
        """Implement `source.to_table(...)`."""
        return Table(self, add_latest(self, source, name))

    def _to_table_by_time[K, V](
        self, source: StreamLike[K, V], name: str, ties: Any
    ) -> Table[K, V]:
        """Implement `source.to_table(by_time=True)`."""
        return Table(self, add_latest_by_time(self, source, name, ties))

    def _ordered(self, source: StreamLike[Any, Any], *options: Any) -> Ordered:
        """Implement `source.in_order(...)` and the methods that share its options."""
        return Ordered(self, source._as_node(), *options)

    def _window_rows(
        self, windows: FoldNode, name: str, row: Callable[[Any, Any], Any] | None
    ) -> Table[Any, Any]:
        """Implement `windowed_table.to_table(...)`."""
        return Table(self, add_window_rows(self, windows, name, row))

    def _ranked_rows(self, table: StoreNode, index: TableIndex, **options: Any) -> Table[Any, Any]:
        """Implement `ranking.to_table(...)`."""
        return Table(self, add_ranked_table(self, table, index, **options))

    def _changed(self) -> None:
        self._topology = None

    def _source_of(self, topic: Topic[Any, Any]) -> SourceNode:
        root = self._roots.get(topic.name)
        if root is None:
            root = self._roots[topic.name] = SourceNode(
                name=topic.name,
                key_serde=plain_of(topic.key_serde),
                value_serde=plain_of(topic.value_serde),
                topic=topic,
                rewrites_keys=rewriter_of(topic.key_serde) is not None,
            )
            self._changed()
        if not isinstance(root, SourceNode):
            raise TopologyError(
                f"topic {topic.name} is read as a table and as a stream",
                hint="take the table's changes: @app.stream(table)",
            )
        return root

    def _check_source(self, source: object, usage: str) -> None:
        """Check that steps of this app can read from `source`.

        Raises:
            ConfigError: it is not a topic, stream or table, or it belongs to another app.
        """
        if isinstance(source, StreamLike) and source._app is not self:
            raise ConfigError(
                f"{source!r} belongs to {source._app!r}, not to {self!r}",
                hint="apps share data through topics: declare the topic in both",
            )
        if isinstance(source, TableDecoratorBase):
            raise ConfigError(
                "app.table(...) with options such as name= is a decorator for a fold, not a table",
                hint="put it over a fold function; a topic read as a table takes only key= and value=",
            )
        if not isinstance(source, str | StreamLike):
            raise ConfigError(f"{source!r} is not a topic, stream or table", hint=usage)

    def _stream(self, source: str | StreamLike[Any, Any], usage: str) -> StreamLike[Any, Any]:
        """The source, or the declared topic of that name. Raises as `_check_source`."""
        self._check_source(source, usage)
        if not isinstance(source, str):
            return source
        if source not in self.topics:
            raise ConfigError(
                f"the type of the values in topic {source!r} is not known",
                hint=f'declare it first: app.topic("{source}", value=...)',
            )
        return self.topics[source]

    def _input(self, sources: Sequence[str | StreamLike[Any, Any]], value_type: Any) -> Node:
        """The step whose records a function gets.

        Args:
            value_type: the function's parameter type, used for topics given only by name.
        """
        streams = [
            self._named_topic(source, value_type) if isinstance(source, str) else source
            for source in sources
        ]
        nodes = [stream._as_node() for stream in streams]
        return add_merge(nodes) if len(nodes) > 1 else nodes[0]

    def _named_topic(self, name: str, value_type: Any) -> Topic[Any, Any]:
        known = self._topics.get(name)
        if isinstance(known, Topic):
            return known
        if value_type is UNSET:
            raise TopologyError(
                f"the type of the values in topic {name!r} is not known",
                code="TYPE_UNKNOWN",
                hint=f'annotate the function\'s parameter, or declare app.topic("{name}", value=...)',
            )
        return self.topic(name, value=value_type)

    def _sink_topic(self, topic: str | Topic[Any, Any], node: Node) -> Topic[Any, Any]:
        """The topic that a step writes; a topic given only by name gets the step's types."""
        if isinstance(topic, Topic):
            return topic
        known = self._topics.get(topic)
        if isinstance(known, Topic):
            return known
        if node.value_serde is None:
            require_result_class(node)
            raise TopologyError(
                f"the type of what {node.name} writes to topic {topic!r} is not known",
                code="TYPE_UNKNOWN",
                hint=f'annotate its result, or declare app.topic("{topic}", value=...)',
            )
        declared: Topic[Any, Any] = Topic(
            self, topic, key_serde=node.key_serde, value_serde=plain_of(node.value_serde)
        )
        self._topics[topic] = declared
        return declared

    def _declare(self, topic: DeclaredTopic[Any, Any]) -> None:
        self._topics.setdefault(topic.name, topic)

    def _add_sink(self, stream: StreamLike[Any, Any], sink: Sink, **options: Any) -> None:
        """Implement `stream.to(sink)`."""
        from .connectors import add_connector_sink

        add_connector_sink(self, stream, sink, **options)

    def _check_connector_name(self, name: str) -> None:
        if name in self._connectors:
            raise ConfigError(
                f"two connectors are named {name!r}",
                hint=f'rename one; a sink takes .to(sink, name="..."). {RUN_CELLS_AGAIN}',
            )

    def _add_connector(self, connector: DeclaredConnector) -> None:
        self._connectors[connector.name] = connector
        self._changed()

    def _connection(self) -> Connection:
        return connection_of(self)

    def _results_of(self, source: StreamLike[Any, Any]) -> Any:
        """Implement `source.rows()` and its like."""
        if isinstance(source, Topic):
            raise ConfigError(
                f"{source!r} is a topic, and a run keeps only the results of steps",
                hint="use client.to_pandas(topic) in the block of app.connect()",
            )
        if self._run_tables is None:
            raise ConfigError(
                f"{self.name} has no results in this process",
                hint="call app.run_once() first. For a running app, use client.to_pandas(table) in"
                " the block of app.connect()",
            )
        return self._run_tables.of(source._as_node())

    def _queries(self) -> QueryService:
        if self._query_service is not None:
            return self._query_service
        if (connection := find_connection(self)) is None:
            raise ConfigError(
                f"{self.name} does not run in this process",
                hint="tables can be queried inside a worker, in app.connect(), app.running() and"
                " app.test(), and after app.start(). After app.run_once(), use table.rows() or"
                " table.to_pandas()",
            )
        connection.check_open()
        return connection.queries

    def _live_queries(self) -> QueryService:
        """Like `_queries`, but only its steps see the tables of a version that is being built here."""
        queries = self._queries()
        if queries.is_being_built() and not (is_in_step() or THIS_THREAD.runs_plain_steps):
            connection = find_connection(self)
            return queries if connection is None else connection.queries
        return queries

    def _declared(self, source: str | Topic[Any, Any], key: Any, value: Any) -> Topic[Any, Any]:
        """The topic of a table; declare it if necessary."""
        if not isinstance(source, str):
            return source
        known = self.topics.get(source)
        if known is not None:
            return known
        if value is None:
            raise ConfigError(f"the type of table {source!r} is missing", hint="value=User")
        return self.topic(source, key=key, value=value) if key else self.topic(source, value=value)

    def _table_of(self, topic: Topic[Any, Any]) -> TableSourceNode | FoldNode:
        """The step that materializes a topic as a table; there is one per topic."""
        if rewriter_of(topic.key_serde):  # Its plain keys belong in other partitions.
            if topic.name not in self._rekeyed_tables:
                topic.config.setdefault("cleanup.policy", "compact")
                self._rekeyed_tables[topic.name] = add_latest(self, topic, topic.name)
                self._changed()
            return self._rekeyed_tables[topic.name]
        root = self._roots.get(topic.name)
        if root is None:
            key_serde = topic.key_serde or STR
            root = self._roots[topic.name] = TableSourceNode(
                name=topic.name,
                key_serde=key_serde,
                value_serde=rows_of(topic.value_serde),
                state_key_serde=key_serde,
                state_serde=rows_of(topic.value_serde),
                topic=topic,
            )
            self._changed()
        if not isinstance(root, TableSourceNode):
            raise TopologyError(
                f"topic {topic.name} is read as a stream and as a table",
                hint="read it as a table, and its changes with @app.stream(table)",
            )
        return root


def _topic_names(names: Collection[str]) -> frozenset[str]:
    return frozenset([names] if isinstance(names, str) else names)
