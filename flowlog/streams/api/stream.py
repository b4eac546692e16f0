"""`Stream` and `Topic`: the chainable API, with methods such as `filter`, `map` and `to`.

Most methods add a step to the app's graph. The others send or subscribe to records, or read a run's
results.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Mapping
from typing import (
    TYPE_CHECKING,
    Any,
    ClassVar,
    Literal,
    Self,
    cast,
    overload,
)

from flowlog.errors import ConfigError
from flowlog.streams.durations import Duration
from flowlog.streams.functions.signatures import (
    caller_locals,
    checked,
    read_function,
)
from flowlog.streams.serdes.serde import STR, Serde
from flowlog.streams.topology.graph.names import checked_name
from flowlog.streams.topology.graph.nodes import (
    FilterNode,
    FunctionNode,
    KeyNode,
    MapNode,
    Node,
    SourceNode,
    StoreNode,
)
from flowlog.streams.topology.graph.time_readers import TimestampOf
from flowlog.streams.topology.graph.topics import Partitioner
from flowlog.streams.topology.graph.topics import Topic as DeclaredTopic
from flowlog.streams.windows.emit import EmitOption
from flowlog.streams.windows.kinds import WindowKind

from .migrating import add_migration
from .selectors import Fields
from .stream_steps import (
    add_key,
    add_merge,
    add_sink,
    add_timer,
    checked_predicate,
    default_name,
    read_mapper,
)

if TYPE_CHECKING:
    from datetime import datetime

    import polars

    from flowlog.streams.aggregates.aggregation import Aggregation, Column
    from flowlog.streams.connection.feeds import Feed
    from flowlog.streams.connection.records import Record, Sent
    from flowlog.streams.connectors.protocols import Sink
    from flowlog.streams.functions.context import TakesRecords
    from flowlog.streams.on_error import OnError
    from flowlog.streams.queries.texts import Time
    from flowlog.streams.records import Headers, Tombstone

    from .app_core import AppCore
    from .table import Table, WindowedTable


type Output[Written = Any] = str | TakesRecords[Any, Written] | Sink


class StreamLike[K, V]:
    """The base of streams, topics and tables: anything that a step can read records from."""

    _app: AppCore
    _is_table: ClassVar[bool] = False

    @abstractmethod
    def _as_node(self) -> Node:
        """The step that produces these records."""

    def to(
        self,
        topic: str | Topic[K, V] | Sink,
        *,
        name: str | None = None,
        on_error: OnError | None = None,
        keep: Duration | None = None,
        backfill: bool = False,
    ) -> Self:
        """Write every record to a topic or to a sink of `fl.io`, and return this stream for chaining.

        A topic given only by name gets the types of the records.

            orders.filter(lambda order: order.amount > 100).to("large-orders")

        Args:
            name: a sink's name, under which it keeps its offsets; like "totals-sql" unless given.
            on_error: for a row that a sink cannot write; the app's policy unless given.
            keep: how long the cluster keeps results after a sink has written them, so that a
                restored target can catch up; "7d" unless given.
            backfill: if the output is added to an app that has run, it first gets a table's rows, or
                a stream's earlier results. For a stream, the output must be a sink.
        """
        if backfill and not self._is_table and isinstance(topic, str | Topic):
            raise ConfigError("backfill= is for a sink, or for the output of a table")
        if not isinstance(topic, str | Topic):
            self._app._add_sink(
                self, topic, name=name, on_error=on_error, keep=keep, backfill=backfill
            )
        elif name is not None or on_error is not None or keep is not None:
            raise ConfigError("keep=, name= and on_error= are for a sink, not for a topic")
        else:
            add_sink(self._as_node(), self._app._sink_topic(topic, self._as_node()))
        if backfill and self._is_table and isinstance(table := self._as_node(), StoreNode):
            table.backfilled_outputs.add(table.sink_topics[-1].name)
        self._app._changed()
        return self

    def rows(self) -> list[tuple[Any, Any]]:
        """After `app.run_once()`: the keys and values. The values of a windowed table are `fl.Window`s.

        A run keeps all tables, and warns here if windows may be past their retention. Without sinks, a
        data folder and a cluster, it also keeps the final streams, and all windows of the final tables.

        Raises:
            ConfigError: the app has not run, or the run has not kept these results.
            StateError: the data folder has changed since.
        """
        rows: list[tuple[Any, Any]] = self._app._results_of(self).rows()
        return rows

    def to_arrow(self) -> Any:
        """The `rows` as a `pyarrow.Table`, with the columns of `Client.to_arrow`."""
        return self._app._results_of(self).to_arrow()

    def to_pandas(self) -> Any:
        """Like `to_arrow`. The columns keep Arrow's types."""
        return self._app._results_of(self).to_pandas()

    def to_polars(self) -> polars.DataFrame:
        """Like `to_arrow`, as a Polars DataFrame."""
        frame: polars.DataFrame = self._app._results_of(self).to_polars()
        return frame

    def filter(self, predicate: Callable[[V], object], *, name: str | None = None) -> Stream[K, V]:
        """Only the records for whose value the function is true.

        For example:

            large = orders.filter(lambda order: order.amount > 100)
        """
        parent = self._as_node()
        node = FilterNode(
            name=name or default_name(predicate, parent, "filter"),
            key_serde=parent.key_serde,
            value_serde=parent.value_serde,
            function=checked_predicate(predicate),
        )
        parent.add(node)
        return Stream(self._app, node)

    def map[R](
        self, function: Callable[[V], R], *, name: str | None = None, value: type[R] | None = None
    ) -> Stream[K, R]:
        """Apply the function to every value; use `@app.stream` for anything larger.

            amounts = orders.map(lambda order: order.amount)

        Args:
            value: the type of the results, where the function is not annotated and it matters.
        """
        parent = self._as_node()
        read, serde = read_mapper(function, parent, value)
        node = MapNode(
            name=name or default_name(function, parent, "map"),
            key_serde=parent.key_serde,
            value_serde=serde,
            function=read,
            input_key_serde=parent.key_serde,
            takes_deletes=read.takes_none(0),
        )
        parent.add(node)
        return Stream(self._app, node)

    def repartition(self, *, name: str, partitions: int | None = None) -> Stream[K, V]:
        """Send the records through an internal topic without changing their keys.

        For streams whose topics have different numbers of partitions and are to be joined. The topic is
        made only for the tables, joins and steps with `fl.State` that follow; without any, the app warns.

            spread = orders.repartition(name="spread", partitions=12)
        """
        parent = self._as_node()
        node = KeyNode(
            name=checked_name(name, "step"),
            key_serde=parent.key_serde or STR,
            value_serde=parent.value_serde,
            key_of=None,
            partitions=partitions,
        )
        parent.add(node)
        return Stream(self._app, node)

    def group_by[Selected = Any](
        self,
        key_of: Fields | Callable[[V], Selected | None],
        *,
        name: str | None = None,
        key: type[Selected] | None = None,
        partitions: int | None = None,
    ) -> Stream[Selected, V]:
        """Give every record a new key; records for which it is None are left out.

        If a stateful step follows, the records go through the topic `<app>-<name>-repartition`, so
        that one task sees all records of a key.

            per_pair = orders.group_by(("customer", "item")).count()

        Args:
            key_of: a field's name, several names for a tuple, or a function of the value.
            name: like "orders-by-customer" unless given. A lambda needs one.
            key: the key's type, if it cannot be inferred.
            partitions: the repartition topic's partition count; defaults to the source's.
        """
        return Stream(self._app, add_key(self._as_node(), key_of, name, key, partitions))

    def by[Selected = Any](
        self,
        key_of: Fields | Callable[[V], Selected | None],
        *,
        name: str | None = None,
        key: type[Selected] | None = None,
        partitions: int | None = None,
    ) -> Stream[Selected, V]:
        """The same as `group_by`.

        For example:

            per_item = orders.by("item").count()
        """
        return self.group_by(key_of, name=name, key=key, partitions=partitions)

    @overload
    def count(
        self,
        *,
        name: str | None = None,
        on_error: OnError | None = None,
        emit: EmitOption = "update",
        ttl: Duration | None = None,
        backfill: bool = False,
        drop_empty: bool = False,
    ) -> Table[K, int]: ...
    @overload
    def count(
        self,
        *,
        name: str | None = None,
        on_error: OnError | None = None,
        window: WindowKind,
        emit: EmitOption = "update",
        late: str | Topic[Any, V] | None = None,
        idle_close: Duration | None = None,
        backfill: bool = False,
    ) -> WindowedTable[K, int]: ...
    def count(
        self,
        *,
        name: str | None = None,
        on_error: OnError | None = None,
        window: WindowKind | None = None,
        emit: EmitOption = "update",
        late: str | Topic[Any, V] | None = None,
        idle_close: Duration | None = None,
        ttl: Duration | None = None,
        backfill: bool = False,
        drop_empty: bool = False,
    ) -> Table[K, int] | WindowedTable[K, int]:
        """A table of how many records each key has had; with a window, in each window.

        Its name is like "orders-by-customer-count" unless given. The other arguments are as in `app.table`.

            per_hour = orders.by("item").count(name="per-hour", window=fl.tumbling("1h"))

        Raises:
            ConfigError: options that do not go together.
        """
        return self._app._count(
            self,
            name=f"{self._as_node().name}-count" if name is None else name,
            on_error=on_error,
            ttl=ttl,
            window=window,
            emit=emit,
            late=late,
            idle_close=idle_close,
            backfill=backfill,
            drop_empty=drop_empty,
        )


class Mergeable[K, V](StreamLike[K, V]):
    """The base class of streams and topics.

    It has the methods that tables lack, such as `merge` and `in_order`.
    """

    def merge(self, *others: str | StreamLike[K, V], name: str | None = None) -> Stream[K, V]:
        """The records of this stream and of others, in the order in which they come.

        For example:

            all_orders = orders.merge(app.topic("phone-orders", value=Order))
        """
        streams = [self._app._stream(source, "stream.merge(other)") for source in (self, *others)]
        return Stream(self._app, add_merge([stream._as_node() for stream in streams], name))

    def to_table(
        self, *, name: str, by_time: bool = False, ties: Fields | Callable[[V], Any] | None = None
    ) -> Table[K, V]:
        """A table of each key's latest value; a delete removes the key.

            last_order = orders.by("customer").to_table(name="last-order")

        Args:
            by_time: keep the value with the latest event time, and not the one that came last.
                The time of each deleted key is kept too, so that no older record brings it back.
            ties: with `by_time`, as in `in_order`. The record that would come last there wins.
        """
        if by_time:
            return self._app._to_table_by_time(self, name, ties)
        if ties is not None:
            raise ConfigError(f"{name}: ties= is for a table with by_time=True")
        return self._app._to_table(self, name)

    def in_order(
        self,
        *,
        name: str,
        grace: Duration,
        late: str | Topic[Any, V] | None = None,
        idle_close: Duration | None = None,
        ties: Fields | Callable[[V], Any] | None = None,
        on_error: OnError | None = None,
    ) -> Stream[K, V]:
        """Each key's records in the order of event time, with their own times, headers and deletes.

            by_time = orders.in_order(name="by-time", grace="10s")

        Args:
            grace: a record waits until stream time is more than this past it. After that it is late.
            late: the topic for late records; by default they are dropped with a warning.
            idle_close: release all records of a partition after this long without a record.
            ties: orders a key's records of the same time: a field, a function, or "arrival". What
                is still equal goes by the values' bytes, with deletes last.
        """
        ordered = self._app._ordered(self, name, grace, late, idle_close, ties, on_error)
        return Stream(self._app, ordered.in_order())

    def distinct(
        self,
        id: Fields | Callable[[V], Any] | None = None,
        *,
        within: Duration | None,
        name: str,
        grace: Duration | None = None,
        late: str | Topic[Any, V] | None = None,
        idle_close: Duration | None = None,
        ties: Fields | Callable[[V], Any] | None = None,
        on_error: OnError | None = None,
    ) -> Stream[K, V]:
        """For each key, only the first record of each id, by event time.

        It sorts its input unless that is sorted; the other arguments are as in `in_order`.

            new_items = orders.by("customer").distinct("item", within="1d", name="new-items", grace="10s")

        Args:
            id: a field or a function; the whole value unless given. Records whose id is None pass.
            within: how long after a kept record its id counts as a repeat. None keeps all ids forever.
        """
        ordered = self._app._ordered(self, name, grace, late, idle_close, ties, on_error)
        return Stream(self._app, ordered.distinct(id, within))

    def lag(
        self,
        distance: int = 1,
        *,
        name: str,
        grace: Duration | None = None,
        late: str | Topic[Any, V] | None = None,
        idle_close: Duration | None = None,
        ties: Fields | Callable[[V], Any] | None = None,
        on_error: OnError | None = None,
    ) -> Stream[K, tuple[V, V | None]]:
        """Each value with its key's value so many records earlier by event time, or with None.

        It sorts its input unless that is sorted; the other arguments are as in `in_order`.

            with_previous = orders.by("customer").lag(name="with-previous", grace="10s")
        """
        ordered = self._app._ordered(self, name, grace, late, idle_close, ties, on_error)
        return Stream(self._app, ordered.lag(distance))

    def rolling[Result = Any](
        self,
        agg: Aggregation[Result] | Column,
        *,
        over: Duration | None = None,
        rows: int | Literal["all"] | None = None,
        name: str,
        grace: Duration | None = None,
        late: str | Topic[Any, V] | None = None,
        idle_close: Duration | None = None,
        ties: Fields | Callable[[V], Any] | None = None,
        on_error: OnError | None = None,
    ) -> Stream[K, tuple[V, Result]]:
        """Each value with the aggregates of its key's records up to it, by event time.

        Without `over` and `rows`, these are all records up to its time, including others of that time.
        It sorts its input unless that is sorted; the other arguments are as in `in_order`.

            with_mean = orders.by("item").rolling(fl.mean("amount"), over="1h", name="with-mean", grace="10s")

        Args:
            over: only the records from this long before its time on, as in SQL's RANGE.
            rows: the last so many records, or "all", ending with this one, as in SQL's ROWS.
        """
        ordered = self._app._ordered(self, name, grace, late, idle_close, ties, on_error)
        return Stream(self._app, ordered.rolling(agg, over, rows))

    def count_windows[Result = Any](
        self,
        size: int,
        agg: Aggregation[Result] | Column,
        *,
        every: int | None = None,
        name: str,
        grace: Duration | None = None,
        late: str | Topic[Any, V] | None = None,
        idle_close: Duration | None = None,
        ties: Fields | Callable[[V], Any] | None = None,
        on_error: OnError | None = None,
    ) -> Stream[K, Result]:
        """The aggregates of each `size` records of a key, by event time, at the time of the last one.

        An incomplete window waits for more records. It is not emitted, even at the end of the input.
        It sorts its input unless that is sorted; the other arguments are as in `in_order`.

            pairs = orders.by("item").count_windows(2, fl.sum("amount"), name="pairs", grace="10s")

        Args:
            every: a window begins after each so many records; `size` unless given.
        """
        ordered = self._app._ordered(self, name, grace, late, idle_close, ties, on_error)
        return Stream(self._app, ordered.count_windows(size, agg, every))


class Stream[K, V](Mergeable[K, V]):
    """A stream: the records that a step emits, as the input of further steps."""

    def __init__(self, app: AppCore, node: Node) -> None:
        self._app = app
        self._node = node
        app._changed()

    @property
    def name(self) -> str:
        """The step's name."""
        return self._node.name

    def __repr__(self) -> str:
        return f"<stream {self._node.name}>"

    def _as_node(self) -> Node:
        return self._node


class StreamFunction[**P, T, K, V](Stream[K, V]):
    """A decorated function: the stream of its results, still callable as the function."""

    def __init__(self, app: AppCore, node: FunctionNode) -> None:
        super().__init__(app, node)
        self.__wrapped__ = node.function.call
        self.__name__ = getattr(node.function.call, "__name__", node.name)
        self.__doc__ = node.function.call.__doc__

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T:
        result: T = self.__wrapped__(*args, **kwargs)
        return result

    def migrate[F: Callable[..., Any]](self, function: F) -> F:
        """Decorate `(old state) -> new state` for the step's `fl.State`; see `Table.migrate`."""
        add_migration(self._node, read_function(function, caller_locals(1)))
        self._app._changed()
        return function

    def on_timer[F: Callable[..., Any]](
        self, name: str, *, wall_clock: bool = False
    ) -> Callable[[F], F]:
        """Decorate the function that `ctx.timer(name, ...)` of this step calls.

        It may ask for `fl.Ctx`, the step's `fl.State`, and its `fl.StateMap`s by their names. Its
        results go where the step's go.

            @app.stream(orders.by("customer"))
            def silent(order: Order, last: fl.State[str], ctx: fl.Ctx) -> str | None:
                last.value = order.item
                ctx.timer("quiet", after="1h")

            @silent.on_timer("quiet")
            def quiet(last: fl.State[str]) -> str | None:
                return f"no order since the {last.value}"

        Args:
            wall_clock: the timer uses the worker's clock instead of stream time, and so fires
                without new records. It waits for the records from before its time.

        Raises:
            ConfigError: the step has no state, or the function cannot be called.
            TopologyError: its state or its results are of other types than the step's.
        """
        if not isinstance(name, str):
            raise ConfigError("a timer needs a name", hint=f'@{self.__name__}.on_timer("due")')

        def add(function: F) -> F:
            handler = read_function(function, caller_locals(1))
            checked(handler, lambda read: add_timer(self._node, name, read, wall_clock=wall_clock))
            self._app._changed()
            return function

        return add


class Topic[K, V](DeclaredTopic[K, V], Mergeable[K, V]):
    """A topic of the app, as a source of records, as a place to write them to, or both."""

    def __init__(
        self,
        app: AppCore,
        name: str,
        *,
        key_serde: Serde[Any] | None,
        value_serde: Serde[Any],
        timestamp_of: TimestampOf | None = None,
        partitions: int | None = None,
        config: Mapping[str, str] | None = None,
        partitioner: Partitioner | None = None,
    ) -> None:
        super().__init__(
            checked_name(name, "topic"),
            key_serde=key_serde,
            value_serde=value_serde,
            timestamp_of=timestamp_of,
            partitions=partitions,
            config=config,
            partitioner=partitioner,
        )
        self._app = app

    def _as_node(self) -> SourceNode:
        return self._app._source_of(self)

    if TYPE_CHECKING:  # For `TakesRecords`. A topic of dictionaries takes any class's JSON.

        @overload
        def _record(self: Topic[K, dict[Any, Any]], key: K, value: object) -> tuple[K, object]: ...
        @overload
        def _record(self, key: K, value: V) -> tuple[K, V]: ...
        def _record(self, key: K, value: Any) -> tuple[K, Any]: ...

    async def send(
        self,
        value: V | type[Tombstone],
        *,
        key: K | None = None,
        timestamp: int | datetime | None = None,
        headers: Headers | None = None,
    ) -> Sent:
        """Write a record from outside the app's steps; return when the broker has acknowledged it.

        Raises:
            ConfigError: a part of the record has the wrong type. Nothing is sent.
            ClientError: the broker refuses it, or is away for 30 s.
        """
        from flowlog.streams.connection import calls

        calls.refuse_in_step("topic.send()", "ctx.send() commits a record with the step's input")
        return await calls.send(self._app._connection(), self, value, key, timestamp, headers)

    def subscribe(self, *, start: Time = "now") -> Feed[Record[K, V]]:
        """The committed records of all partitions, for `async for`.

        Args:
            start: "now", "earliest", or a time: "-1h", a datetime, ms since 1970.
        """
        from flowlog.streams.connection import calls

        return calls.subscribe(self._app._connection(), self, start)


def written_to[S: StreamLike[Any, Any]](step: S, output: Output | None) -> S:
    """Implement the `to=` of a decorator."""
    return step if output is None else step.to(cast("str | Topic[Any, Any] | Sink", output))
