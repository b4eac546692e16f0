"""The topics, streams and tables of a user's program, under one name."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from functools import partial
from types import UnionType
from typing import TYPE_CHECKING, Any, Literal, TypeVar, overload

from flowlog.errors import ConfigError
from flowlog.streams import on_error as policies
from flowlog.streams.aggregates import Aggregation
from flowlog.streams.call_options import Retry, checked_options
from flowlog.streams.connection.attached import connection_of, find_connection
from flowlog.streams.deprecated import regroup_changes, warn_deprecated
from flowlog.streams.durations import Duration, to_ms
from flowlog.streams.errors import TopologyError
from flowlog.streams.functions import caller_locals
from flowlog.streams.on_error import OnError
from flowlog.streams.progress.horizon import TimeRules
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.formats.binding import key_serde_in, value_serde_in
from flowlog.streams.serdes.formats.link import RegistryLink
from flowlog.streams.serdes.serde import STR, Serde, plain_of, rewriter_of, rows_of
from flowlog.streams.topology.compile import Root, compile_topology
from flowlog.streams.topology.connectors import DeclaredConnector
from flowlog.streams.topology.names import application_id, checked_name, name_and_version
from flowlog.streams.topology.nodes import (
    FoldNode,
    GlobalTableNode,
    How,
    Node,
    SourceNode,
    TableSourceNode,
)
from flowlog.streams.topology.resources import DeclaredResource, read_resource
from flowlog.streams.topology.topics import Topic as DeclaredTopic
from flowlog.streams.topology.topics import TopicPattern, checked_partitioner, timestamp_reader
from flowlog.streams.topology.topology import Topology
from flowlog.streams.windows.emit import EmitOption
from flowlog.streams.windows.kinds import WindowKind

from .cron import CronDecorator
from .decorators import (
    BatchDecorator,
    StreamDecorator,
    TableDecorator,
    TableOptions,
    TopicTable,
    WindowedTableDecorator,
    add_aggregation,
    add_count,
    add_latest,
    add_window_rows,
)
from .event_sourcing import Aggregate
from .joining import JoinDecorator, JoinOptions, TableJoinDecorator, Within, join_decorator
from .stream import Stream, StreamLike, Topic, add_merge, checked_emit
from .table import GlobalTable, Table, WindowedTable

if TYPE_CHECKING:
    from flowlog.registry.client import Registry
    from flowlog.streams.connection.connection import Connection
    from flowlog.streams.connectors.protocols import Sink, Source
    from flowlog.streams.control.forget_plan import ForgetStep
    from flowlog.streams.queries.local import QueryService

    from .connectors import SourceDecorator

K = TypeVar("K")
K2 = TypeVar("K2")
V = TypeVar("V")
W = TypeVar("W")
R = TypeVar("R")
F = TypeVar("F", bound=Callable[..., Any])
S = TypeVar("S")

Processing = Literal["exactly_once", "at_least_once"]
Order = Literal["key", "partition", "none"]


class DeclaredApp:
    """What `fl.App` declares; that class describes the arguments."""

    def __init__(
        self,
        name: str,
        *,
        on_error: OnError = policies.STOP,
        processing: Processing = "exactly_once",
        partitions: int | None = None,
        version: int = 1,
        max_ahead: Duration | None = None,
        future_start: bool = True,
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
        self._time_rules = TimeRules(None if max_ahead is None else to_ms(max_ahead), future_start)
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
        self._resources: list[DeclaredResource] = []
        self._connectors: dict[str, DeclaredConnector] = {}
        self._topology: Topology | None = None
        self._query_service: QueryService | None = None

    def __repr__(self) -> str:
        return f"<app {self.name}>"

    # Topics

    @overload
    def topic(
        self,
        name: str,
        *,
        value: type[V] | Serde[V],
        ts: str | Callable[[V], int | datetime] | None = None,
        partitions: int | None = None,
        config: Mapping[str, str] | None = None,
        partitioner: Callable[[str, V, int], int] | None = None,
    ) -> Topic[str, V]: ...
    @overload
    def topic(
        self,
        name: str,
        *,
        key: type[K] | Serde[K],
        value: type[V] | Serde[V],
        ts: str | Callable[[V], int | datetime] | None = None,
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
        ts: str | Callable[[Any], int | datetime] | None = None,
        partitions: int | None = None,
        config: Mapping[str, str] | None = None,
        partitioner: Callable[[str, Any, int], int] | None = None,
    ) -> Topic[str, Any]: ...
    @overload
    def topic(
        self,
        name: str,
        *,
        key: type[K] | Serde[K],
        value: UnionType,
        ts: str | Callable[[Any], int | datetime] | None = None,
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
        ts: str | Callable[[Any], int | datetime] | None = None,
        partitions: int | None = None,
        config: Mapping[str, str] | None = None,
        partitioner: Callable[[Any, Any, int], int] | None = None,
    ) -> Topic[Any, Any]:
        """Declare a topic; it is created when a worker starts, unless it exists.

        Args:
            key: the type of the keys; by default they are decoded as text when needed.
            value: the type of the values, which are JSON unless it is text, bytes or a number. Or a
                format, as `fl.avro(Order)`; keys may have one too.
            ts: the field of the value, or a function of it, that is the record's time (ms since
                1970 or a datetime); the record's own timestamp unless given.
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
                hint="call app.topic() once, and use the result in both places",
            )
        topic: Topic[Any, Any] = Topic(
            self,
            name,
            key_serde=None if key is None else key_serde_in(name, key, self._registry),
            value_serde=value_serde_in(name, value, self._registry),
            timestamp_of=timestamp_reader(ts, value),
            partitions=partitions,
            config=config,
            partitioner=checked_partitioner(partitioner),
        )
        self._topics[name] = topic
        self._changed()
        return topic

    @overload
    def topics_matching(
        self,
        pattern: str | re.Pattern[str],
        *,
        value: type[V] | Serde[V],
        ts: str | Callable[[V], int | datetime] | None = None,
    ) -> Stream[str, V]: ...
    @overload
    def topics_matching(
        self,
        pattern: str | re.Pattern[str],
        *,
        key: type[K] | Serde[K],
        value: type[V] | Serde[V],
        ts: str | Callable[[V], int | datetime] | None = None,
    ) -> Stream[K, V]: ...
    @overload
    def topics_matching(
        self,
        pattern: str | re.Pattern[str],
        *,
        key: Any = None,
        value: UnionType,
        ts: str | Callable[[Any], int | datetime] | None = None,
    ) -> Stream[Any, Any]: ...
    def topics_matching(
        self,
        pattern: str | re.Pattern[str],
        *,
        key: Any = None,
        value: Any,
        ts: str | Callable[[Any], int | datetime] | None = None,
    ) -> Stream[Any, Any]:
        """The records of all topics whose whole name matches a regular expression.

        Each topic is read from its first record, also if it is created while workers run. Topics
        that the app writes, and Kafka's own, are left out. Put `by=` or `.repartition()` before any
        state. The other arguments are as in `topic`.

        Raises:
            ConfigError: an invalid pattern, or one that is declared twice; else as `topic`.
        """
        topic = TopicPattern(
            pattern,
            key_serde=None if key is None else key_serde_in(str(pattern), key, self._registry),
            value_serde=value_serde_in(str(pattern), value, self._registry),
            timestamp_of=timestamp_reader(ts, value),
            partitions=self.partitions,
        )
        if topic.name in self._patterns:
            raise ConfigError(
                f"pattern {topic.name} is declared twice",
                hint="call app.topics_matching() once, and use the result in both places",
            )
        node = self._patterns[topic.name] = SourceNode(
            name=topic.name,
            key_serde=plain_of(topic.key_serde),
            value_serde=plain_of(topic.value_serde),
            topic=topic,
        )
        return Stream(self, node)

    @overload
    def source(
        self,
        name: str,
        source: Source[K, V],
        *,
        ts: str | Callable[[V], int | datetime] | None = None,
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
        ts: str | Callable[[Any], int | datetime] | None = None,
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
        ts: str | Callable[[Any], int | datetime] | None = None,
        partitions: int | None = None,
        config: Mapping[str, str] | None = None,
        on_error: OnError | None = None,
        history: bool = False,
    ) -> Topic[Any, Any] | SourceDecorator:
        """Declare a topic that a source of `fl.io` fills, or decorate a generator function that does.

        The function takes the last committed position, None at first, and yields pairs of a value
        and the position after it. One worker runs the source. `app.test()` runs none.

        Args:
            ts, partitions, config: as in `topic`.
            on_error: for a row that cannot be read; the app's policy unless given.
            history: its records are old, and come in any order. No window closes before the source
                has ended, and its topic keeps the records for ever.
        """
        from .connectors import SourceDecorator

        self._check_connector_name(name)
        decorator = SourceDecorator(self, name, ts, partitions, config, on_error, history)
        return decorator if source is None else decorator.add(source)

    @property
    def topics(self) -> Mapping[str, Topic[Any, Any]]:
        """The topics that the app has declared or named so far."""
        return {name: topic for name, topic in self._topics.items() if isinstance(topic, Topic)}

    # Steps

    @overload
    def stream(
        self,
        source: StreamLike[K, V],
        *more: StreamLike[K, V],
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        ttl: Duration | None = None,
        on_error: OnError | None = None,
        concurrency: int | None = None,
        ordered: Order | None = None,
        retry: Retry | None = None,
        timeout: Duration | None = None,
        rate: str | None = None,
    ) -> StreamDecorator[K, V]: ...
    @overload
    def stream(
        self,
        source: str,
        *more: str,
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        ttl: Duration | None = None,
        on_error: OnError | None = None,
        concurrency: int | None = None,
        ordered: Order | None = None,
        retry: Retry | None = None,
        timeout: Duration | None = None,
        rate: str | None = None,
    ) -> StreamDecorator[str, Any]: ...
    @overload
    def stream(
        self,
        source: StreamLike[K, V],
        *more: StreamLike[K, V],
        batch: int,
        within: Duration | None = None,
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        concurrency: int | None = None,
        ordered: Order | None = None,
        retry: Retry | None = None,
        timeout: Duration | None = None,
        rate: str | None = None,
    ) -> BatchDecorator[K, V]: ...
    @overload
    def stream(
        self,
        source: str,
        *more: str,
        batch: int,
        within: Duration | None = None,
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        concurrency: int | None = None,
        ordered: Order | None = None,
        retry: Retry | None = None,
        timeout: Duration | None = None,
        rate: str | None = None,
    ) -> BatchDecorator[str, Any]: ...
    def stream(
        self,
        source: str | StreamLike[Any, Any],
        *more: str | StreamLike[Any, Any],
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        ttl: Duration | None = None,
        on_error: OnError | None = None,
        concurrency: int | None = None,
        ordered: Order | None = None,
        retry: Retry | None = None,
        timeout: Duration | None = None,
        rate: str | None = None,
        batch: int | None = None,
        within: Duration | None = None,
    ) -> Any:
        """Decorate a function that is called with every value of the source, or of several.

        A plain function maps (`None` drops, `fl.Tombstone` deletes, `fl.rec` sets key, time and
        headers), a generator gives any number of values, an `async def` may wait. A function that takes
        a `polars.DataFrame` or a `pyarrow.Table` gets many records at once, as columns.

        Args:
            source: a stream, a table's changes, a topic; or a topic's name, whose values are then
                of the type that the function takes.
            to: a topic for the results, or its name.
            name: the step's name; defaults to the function's.
            ttl: forget a key's `fl.State` after this long in stream time without a record, e.g.
                "7d", and each entry of an `fl.StateMap` that has not been set or changed for so long.
            on_error: this step's error policy; defaults to the app's.
            concurrency: how many calls run at a time in one worker: for an `async def` 16 unless
                given, for a plain function 1. A plain function runs in threads if it has this
                option, `retry`, `timeout`, `rate` or `batch`.
            ordered: which of its calls run one after the other: those of one "key" (the default),
                those of one "partition", or "none". Results keep the order of their records.
            retry: `fl.retry(5, backoff="200ms")` calls it again before `on_error` applies.
            timeout: an attempt that takes longer fails with a `TimeoutError`.
            rate: the most attempts that the whole app makes, as "120/s", "500/m" or "10/5s".
            batch: call it with an `fl.Batch` of at most so many values of one partition. It returns
                None, or a list with a result for each value.
            within: how long a batch that is not full waits for more records; by default it does not.
        """
        if on_error is not None:
            policies.checked(on_error)
        options = checked_options(
            concurrency=concurrency,
            ordered=ordered,
            retry=retry,
            timeout=timeout,
            rate=rate,
            batch=batch,
            within=within,
        )
        sources = (source, *more)
        for one in sources:
            self._check_source(one, "@app.stream(topic)")
        return StreamDecorator(self, sources, to, name, on_error, options, ttl=ttl)

    def resource(self, function: F) -> F:
        """Decorate a function that opens something for steps to share, such as an HTTP client.

        Each worker calls it once, when it starts. It may be async. If it yields the object, the code
        after the `yield` runs when the worker ends. A parameter `fl.Resource[T]` gets the resource
        whose result is annotated as T; among several, the one that has the parameter's name.

        Raises:
            ConfigError: it has a parameter other than earlier resources.
            TopologyError: its result is not annotated, or its name is taken.
        """
        self._resources.append(read_resource(function, caller_locals(1), self._resources))
        self._changed()
        return function

    def cron(
        self,
        expression: str,
        *,
        tz: str = "UTC",
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> CronDecorator:
        """Decorate a function that is called on a schedule, by one of the app's workers.

        It takes no value, and may be a generator or an `async def`. Its results are a stream; each
        has the cron's name as its key and the tick as its time, which is also `ctx.timestamp`. Of
        several ticks that were missed, only the latest runs.

        Args:
            expression: minute, hour, day, month and weekday; a sixth field in front is the second.
            tz: the time zone of the expression, such as "Europe/Berlin".
            to, name, on_error: as in `stream`.

        Raises:
            ConfigError: an invalid expression or time zone.
        """
        return CronDecorator(self, expression, tz=tz, to=to, name=name, on_error=on_error)

    @overload
    def table(self, source: str) -> TopicTable[Any, Any]: ...
    @overload
    def table(self, source: str, *, value: type[V] | Serde[V]) -> Table[str, V]: ...
    @overload
    def table(
        self, source: str, *, key: type[K] | Serde[K], value: type[V] | Serde[V]
    ) -> Table[K, V]: ...
    @overload
    def table(  # type: ignore[overload-overlap]
        self, source: Topic[K, V]
    ) -> TopicTable[K, V]: ...
    @overload
    def table(
        self,
        source: StreamLike[K, V],
        *,
        by: Callable[[V], K2 | None],
        window: WindowKind,
        key: type[K2] | None = None,
        init: Callable[[], Any] | None = None,
        emit: EmitOption = "update",
        late: str | Topic[Any, V] | None = None,
        idle_close: Duration | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        partitions: int | None = None,
        backfill: bool = False,
    ) -> WindowedTableDecorator[K2, V]: ...
    @overload
    def table(
        self,
        source: StreamLike[K, V],
        *,
        window: WindowKind,
        init: Callable[[], Any] | None = None,
        emit: EmitOption = "update",
        late: str | Topic[Any, V] | None = None,
        idle_close: Duration | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> WindowedTableDecorator[K, V]: ...
    @overload
    def table(
        self,
        source: StreamLike[K, V],
        *,
        by: Callable[[V], K2 | None],
        key: type[K2] | None = None,
        init: Callable[[], Any] | None = None,
        name: str | None = None,
        ttl: Duration | None = None,
        emit: EmitOption = "update",
        on_error: OnError | None = None,
        partitions: int | None = None,
        backfill: bool = False,
    ) -> TableDecorator[K2, V]: ...
    @overload
    def table(
        self,
        source: StreamLike[K, V],
        *,
        init: Callable[[], Any] | None = None,
        name: str | None = None,
        ttl: Duration | None = None,
        emit: EmitOption = "update",
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> TableDecorator[K, V]: ...
    @overload
    def table(
        self,
        source: StreamLike[K, V],
        *,
        agg: Aggregation[R],
        name: str,
        by: Callable[[V], K2 | None],
        window: WindowKind,
        key: type[K2] | None = None,
        emit: EmitOption = "update",
        late: str | Topic[Any, V] | None = None,
        idle_close: Duration | None = None,
        on_error: OnError | None = None,
        partitions: int | None = None,
        backfill: bool = False,
    ) -> WindowedTable[K2, R]: ...
    @overload
    def table(
        self,
        source: StreamLike[K, V],
        *,
        agg: Aggregation[R],
        name: str,
        window: WindowKind,
        emit: EmitOption = "update",
        late: str | Topic[Any, V] | None = None,
        idle_close: Duration | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> WindowedTable[K, R]: ...
    @overload
    def table(
        self,
        source: StreamLike[K, V],
        *,
        agg: Aggregation[R],
        name: str,
        by: Callable[[V], K2 | None],
        key: type[K2] | None = None,
        ttl: Duration | None = None,
        emit: EmitOption = "update",
        on_error: OnError | None = None,
        partitions: int | None = None,
        backfill: bool = False,
    ) -> Table[K2, R]: ...
    @overload
    def table(
        self,
        source: StreamLike[K, V],
        *,
        agg: Aggregation[R],
        name: str,
        ttl: Duration | None = None,
        emit: EmitOption = "update",
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> Table[K, R]: ...
    def table(
        self,
        source: str | StreamLike[Any, Any],
        *,
        key: Any = None,
        value: Any = None,
        by: Callable[[Any], Any] | None = None,
        window: WindowKind | None = None,
        agg: Aggregation[Any] | None = None,
        init: Callable[[], Any] | None = None,
        emit: EmitOption = "update",
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        ttl: Duration | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        partitions: int | None = None,
        backfill: bool = False,
    ) -> Any:
        """A topic as a table: `app.table(topic)`; or decorate a fold, or aggregate.

        A fold takes the key's state and a value and returns the next state, which may be the same
        object changed. New keys start from `State()` or `init()`.

        Args:
            by: extracts the key from the value; defaults to the record's key. On a table it folds
                rows, as `table.by(...)` does: a fold then needs an `@fold.undo`.
            window: fold per key and window: `fl.tumbling("1m", grace="10s")`, `fl.hopping`,
                `fl.sliding`, `fl.session`.
            agg: aggregates in place of a function, as `fl.agg(n=fl.count(), mean=fl.mean("ms"))`;
                the table is returned directly and needs a name.
            emit: emit every changed window once per commit ("update"), each window once when it
                closes ("close"), changed windows at a limited rate (`fl.every("1s")`), or every
                single change (`fl.changes()`). Without a window: "update" or `fl.every`.
            late: the topic for late records; by default they are dropped with a warning.
            idle_close: close all windows of a partition after this long without a record.
            ttl: delete keys that have not changed for this long in stream time, e.g. "7d".
            name: the table's name; defaults to the function's.
            partitions: the partition count of the repartition topic that `by` needs.
            backfill: if the table is added to an app that has run, it first reads all earlier records.

        Raises:
            ConfigError: options that do not go together.
        """
        if isinstance(source, str) and value is not None:
            if ttl is not None:
                raise ConfigError(
                    f"{source}: a topic read as a table has no ttl=: its producers decide what it"
                    " holds",
                    hint="fold it: @app.table(topic, ttl=...)",
                )
            source = self._declared(source, None if by else key, value)
            key = key if by else None
        source = self._stream(source, "@app.table(topic)")
        if on_error is not None:
            policies.checked(on_error)
        options = TableOptions(
            by=by,
            window=window,
            key_type=key,
            init=init,
            emit=checked_emit(emit, window, late, idle_close),
            late=late,
            idle_close=idle_close,
            ttl=ttl,
            name=name,
            on_error=on_error,
            partitions=partitions,
            backfill=backfill,
        )
        if agg is not None:
            node = add_aggregation(self, source, agg, options)
            return Table(self, node) if window is None else WindowedTable(self, node)
        if isinstance(source, Topic) and options == TableOptions():
            is_plain = rewriter_of(source.key_serde) is None
            if value is not None and is_plain and source.name not in self._roots:
                self._table_of(source)  # Sub-topologies are numbered in the order of declaration.
            return TopicTable(self, source, options)
        decorator = TableDecorator if window is None else WindowedTableDecorator
        return decorator(self, source, options)

    @overload
    def aggregate(
        self,
        name: str,
        *,
        state: type[S],
        init: Callable[[], S] | None = None,
        remember: Duration = "7d",
        partitions: int | None = None,
        erasable: bool = False,
    ) -> Aggregate[str, S]: ...
    @overload
    def aggregate(
        self,
        name: str,
        *,
        state: type[S],
        key: type[K] | Serde[K],
        init: Callable[[], S] | None = None,
        remember: Duration = "7d",
        partitions: int | None = None,
        erasable: bool = False,
    ) -> Aggregate[K, S]: ...
    def aggregate(
        self,
        name: str,
        *,
        state: type[S],
        key: Any = str,
        init: Callable[[], S] | None = None,
        remember: Duration = "7d",
        partitions: int | None = None,
        erasable: bool = False,
    ) -> Aggregate[Any, S]:
        """Declare an event-sourced aggregate, with the topics APP-NAME-commands, -events and -outcomes.

        Args:
            state: the type of a key's state. A new key starts as `state()`, or as `init()`.
            erasable: encrypt the events with a secret for each key, which `forget` destroys.
            remember: for at least this long, a command with a known id gets its first outcome again.
            partitions: the partition count of its topics, if they are created. It must never change.
        """
        return Aggregate(
            self,
            name,
            state=state,
            key=key,
            init=init,
            remember=remember,
            partitions=partitions,
            erasable=erasable,
        )

    @overload
    def global_table(self, source: str, *, value: type[V] | Serde[V]) -> GlobalTable[str, V]: ...
    @overload
    def global_table(
        self, source: str, *, key: type[K] | Serde[K], value: type[V] | Serde[V]
    ) -> GlobalTable[K, V]: ...
    @overload
    def global_table(self, source: Topic[K, V]) -> GlobalTable[K, V]: ...
    def global_table(
        self, source: str | Topic[Any, Any], *, key: Any = None, value: Any = None
    ) -> GlobalTable[Any, Any]:
        """A topic as a table that every worker holds fully in memory: for small lookup tables.

        Any function can read it, as `rates["EUR"]`; see also `app.join(orders, rates, on=...)`.
        """
        topic = self._declared(source, key, value)
        node = self._global_tables.get(topic.name)
        if node is None:
            node = self._global_tables[topic.name] = GlobalTableNode(
                name=topic.name,
                key_serde=plain_of(topic.key_serde_or_text),
                value_serde=rows_of(topic.value_serde),
                topic=topic,
            )
            self._changed()
        return GlobalTable(self, node)

    # A table is also a stream, so order matters: the first matching overload wins.
    @overload
    def join(  # type: ignore[overload-overlap]
        self,
        left: Table[K, V],
        right: Table[K, W],
        *,
        how: Literal["inner"] = "inner",
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> TableJoinDecorator[K, V, W]: ...
    @overload
    def join(  # type: ignore[overload-overlap]
        self,
        left: Table[K, V],
        right: Table[K, W],
        *,
        how: Literal["left"],
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> TableJoinDecorator[K, V, W | None]: ...
    @overload
    def join(
        self,
        left: Table[K, V],
        right: Table[K, W],
        *,
        how: Literal["outer"],
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> TableJoinDecorator[K, V | None, W | None]: ...
    @overload
    def join(
        self,
        left: Table[K, V],
        right: Table[K2, W],
        *,
        fk: str | Callable[[V], K2 | None],
        how: Literal["inner"] = "inner",
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> TableJoinDecorator[K, V, W]: ...
    @overload
    def join(
        self,
        left: Table[K, V],
        right: Table[K2, W],
        *,
        fk: str | Callable[[V], K2 | None],
        how: Literal["left"],
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> TableJoinDecorator[K, V, W | None]: ...
    @overload
    def join(
        self,
        left: StreamLike[K, V],
        right: Table[K, W],
        *,
        how: Literal["inner"] = "inner",
        history: Duration | None = None,
        grace: Duration = 0,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K, V, W]: ...
    @overload
    def join(
        self,
        left: StreamLike[K, V],
        right: Table[K, W],
        *,
        how: Literal["left"],
        history: Duration | None = None,
        grace: Duration = 0,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K, V, W | None]: ...
    @overload
    def join(
        self,
        left: StreamLike[K, V],
        right: GlobalTable[K2, W],
        *,
        on: Callable[[V], K2 | None],
        how: Literal["inner"] = "inner",
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K, V, W]: ...
    @overload
    def join(
        self,
        left: StreamLike[K, V],
        right: GlobalTable[K2, W],
        *,
        on: Callable[[V], K2 | None],
        how: Literal["left"],
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K, V, W | None]: ...
    @overload
    def join(
        self,
        left: StreamLike[K, V],
        right: StreamLike[K, W],
        *,
        within: Within,
        how: Literal["inner"] = "inner",
        grace: Duration = 0,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K, V, W]: ...
    @overload
    def join(
        self,
        left: StreamLike[K, V],
        right: StreamLike[K, W],
        *,
        within: Within,
        how: Literal["left"],
        grace: Duration = 0,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K, V, W | None]: ...
    @overload
    def join(
        self,
        left: StreamLike[K, V],
        right: StreamLike[K, W],
        *,
        within: Within,
        how: Literal["outer"],
        grace: Duration = 0,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> JoinDecorator[K, V | None, W | None]: ...
    def join(
        self,
        left: str | StreamLike[Any, Any],
        right: str | StreamLike[Any, Any] | GlobalTable[Any, Any],
        *,
        on: Callable[[Any], Any] | None = None,
        fk: str | Callable[[Any], Any] | None = None,
        how: How = "inner",
        within: Within | None = None,
        history: Duration | None = None,
        grace: Duration = 0,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        to: str | Topic[Any, Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> Any:
        """Decorate a function of two values that have the same key.

        - A stream and a table: every record with what the table has for its key at that time.
          Where `how="left"`, also records without such a row; the second value is then None.
        - Two streams: every pair of records `within` the given time of each other, once. "left" and
          "outer" emit an unmatched record once no match can arrive any more.
        - Two tables: a table that is updated when either changes.
        - A stream and a global table: like a stream and a table, but by any key from the record.

        Args:
            on: the key in a global table, from the record's value.
            fk: join the rows of two tables by a key that is in the left one's values: the name of
                the field, or a function of the value. The result has the left table's keys.
            within: "5m", or ("-5m", "10m"): the time range of the right record, relative to
                the left one.
            history: keep a table's row versions for this long, e.g. "1d". Each record is then
                joined with the version of its own time, in whatever order they arrive.
            grace: how long after `within`, in stream time, late records are still joined; with
                `history`, how long each record waits for late versions.
            late: the topic for records past the grace; by default they are dropped with a warning.
            idle_close: emit unmatched records after this long without any record.
            backfill: if a join of two tables is added to an app that has run, it begins with their rows.
            to: a topic for the results, or its name.

        Raises:
            ConfigError: options that do not go together.
            TopologyError: keys of different types.
        """
        usage = "@app.join(orders, users)"
        left = self._stream(left, usage)
        right = right if isinstance(right, GlobalTable) else self._stream(right, usage)
        if on_error is not None:
            policies.checked(on_error)
        options = JoinOptions(
            how, to, name, on_error, within, grace, late, idle_close, on, fk, history, backfill
        )
        return join_decorator(self, left, right, options)

    # Use

    def topology(self) -> Topology:
        """The app's compiled topology.

        Raises:
            TopologyError: its parts do not fit together.
        """
        if self._topology is None:
            for table in self._topic_tables:
                self._table_of(table._topic)
            regroup_changes([*self._roots.values(), *self._patterns.values()])
            compiled = compile_topology(
                application_id(self.name, self.version),
                [*self._roots.values(), *(one for one in self._patterns.values() if one.children)],
                on_error=self.on_error,
                declared=list(self._topics.values()),
                global_tables=list(self._global_tables.values()),
                time_rules=self._time_rules,
                resources=self._resources,
                connectors=list(self._connectors.values()),
            )
            self._topology = replace(
                compiled,
                accepted_missing=self._accepted_missing,
                accepted_grown=self._accepted_grown,
            )
        return self._topology

    async def caught_up(self, *, timeout: Duration = "1m", sinks: bool = True) -> None:  # noqa: ASYNC109 - it names what is missing
        """Wait until all that was written to the app's topics before this call is processed and committed.

        That includes what it leads to in repartition topics and in the app's own inputs.

        Args:
            sinks: also wait until the sinks have written it, which may take a batch's time.

        Raises:
            ClientError: TIMED_OUT; the message names the partitions that are behind.
            StateError: another version of the app is live.
        """
        from flowlog.streams.connection import calls

        calls.refuse_in_step("app.caught_up()", "it would wait for itself")
        await calls.caught_up(self._connection(), self._queries(), timeout, sinks=sinks)

    async def forget(
        self,
        key: object,
        *,
        tables: Collection[object] | None = None,
        dry_run: bool = False,
        timeout: Duration = "5m",  # noqa: ASYNC109 - it names what is missing
    ) -> list[ForgetStep]:
        """Erase a key's rows, windows, timers and dead letters for good, also from the tables' sinks.

        Returns the plan: what happens to each table, and where bytes remain. Each entry has
        `action`, `kind`, `name` and `detail`.

        Args:
            tables: tables, aggregates or names of steps. By default all whose keys have this type.
            dry_run: only return the plan.

        Raises:
            StateError: CANNOT_FORGET; nothing has changed.
            ClientError: TIMED_OUT; the workers still erase the key.
        """
        import anyio.to_thread

        from flowlog.streams.connection import calls, forgetting

        calls.refuse_in_step("app.forget()", "it would wait for itself")
        run = partial(forgetting.forget, self._connection(), key, tables, timeout, dry_run=dry_run)
        return await anyio.to_thread.run_sync(run, abandon_on_cancel=True)

    # For the parts of an app

    def set_query_service(self, queries: QueryService | None) -> None:
        """Set the object that serves table queries; the runtime calls this."""
        self._query_service = queries

    def answer_with(self, questions: QueryService | None) -> None:
        """Deprecated: use `set_query_service`."""
        warn_deprecated("app.answer_with()", "use app.set_query_service()")
        self.set_query_service(questions)

    def _count(
        self,
        source: StreamLike[K, Any],
        *,
        name: str,
        window: WindowKind | None,
        emit: EmitOption,
        late: str | Topic[Any, Any] | None,
        idle_close: Duration | None,
        backfill: bool,
    ) -> Table[K, int] | WindowedTable[K, int]:
        """Implement `source.count(...)`."""
        options = TableOptions(
            window=window,
            emit=checked_emit(emit, window, late, idle_close),
            late=late,
            idle_close=idle_close,
            name=name,
            backfill=backfill,
        )
        node = add_count(self, source, options)
        return Table(self, node) if window is None else WindowedTable(self, node)

    def _to_table(self, source: StreamLike[K, V], name: str) -> Table[K, V]:
        """Implement `source.to_table(...)`."""
        return Table(self, add_latest(self, source, name))

    def _window_rows(
        self, windows: FoldNode, name: str, row: Callable[[Any, Any], Any] | None
    ) -> Table[Any, Any]:
        """Implement `windowed_table.to_table(...)`."""
        return Table(self, add_window_rows(self, windows, name, row))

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
        if isinstance(source, TableDecorator | WindowedTableDecorator):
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
        if not isinstance(topic, str):
            raise ConfigError(f"{topic!r} is not a topic", hint="app.topic(...), or its name")
        known = self._topics.get(topic)
        if isinstance(known, Topic):
            return known
        if node.value_serde is None:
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
                f"two connectors are named {name!r}", hint='name one, as in .to(sink, name="...")'
            )

    def _add_connector(self, connector: DeclaredConnector) -> None:
        self._connectors[connector.name] = connector
        self._changed()

    def _connection(self) -> Connection:
        return connection_of(self)

    def _queries(self) -> QueryService:
        if self._query_service is not None:
            return self._query_service
        if find_connection(self) is None:
            raise ConfigError(
                f"{self.name} does not run in this process",
                hint="tables can be queried inside a worker, in app.connect(), app.running() and"
                " app.test(), and after app.start()",
            )
        return self._connection().queries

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
