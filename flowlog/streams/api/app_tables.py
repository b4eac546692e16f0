"""The methods of an app that declare tables and aggregates."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, overload

from flowlog.errors import ConfigError
from flowlog.streams import on_error as policies
from flowlog.streams.aggregates.aggregation import Aggregation, Column
from flowlog.streams.durations import Duration
from flowlog.streams.on_error import OnError
from flowlog.streams.serdes.serde import Serde, plain_of, rewriter_of, rows_of
from flowlog.streams.topology.graph.nodes import GlobalTableNode
from flowlog.streams.windows.emit import EmitOption
from flowlog.streams.windows.kinds import WindowKind

from .app_core import AppCore
from .decorators import (
    TableDecorator,
    TableOptions,
    TopicTable,
    WindowedTableDecorator,
    add_aggregation,
)
from .event_sourcing import Aggregate
from .selectors import Fields, Selector, is_selector
from .stream import StreamLike, Topic
from .stream_steps import checked_emit
from .table import GlobalTable, Table, WindowedTable


class TableMethods(AppCore):
    """The base class that gives `fl.App` its methods for declaring tables and aggregates."""

    @overload
    def table(self, source: str) -> TopicTable[Any, Any]: ...
    @overload
    def table[V](self, source: str, *, value: type[V] | Serde[V]) -> Table[str, V]: ...
    @overload
    def table[K, V](
        self, source: str, *, key: type[K] | Serde[K], value: type[V] | Serde[V]
    ) -> Table[K, V]: ...
    @overload
    def table[K, V](  # type: ignore[overload-overlap]  # The narrower overload comes first, and wins.
        self, source: Topic[K, V]
    ) -> TopicTable[K, V]: ...
    @overload
    def table[K, V, Selected = Any](
        self,
        source: StreamLike[K, V],
        *,
        by: Fields | Callable[[V], Selected | None],
        window: WindowKind,
        key: type[Selected] | None = None,
        init: Callable[[], Any] | None = None,
        emit: EmitOption = "update",
        late: str | Topic[Any, V] | None = None,
        idle_close: Duration | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        partitions: int | None = None,
        backfill: bool = False,
    ) -> WindowedTableDecorator[Selected, V]: ...
    @overload
    def table[K, V](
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
    def table[K, V, Selected = Any](
        self,
        source: StreamLike[K, V],
        *,
        by: Fields | Callable[[V], Selected | None],
        key: type[Selected] | None = None,
        init: Callable[[], Any] | None = None,
        name: str | None = None,
        ttl: Duration | None = None,
        emit: EmitOption = "update",
        on_error: OnError | None = None,
        partitions: int | None = None,
        backfill: bool = False,
        drop_empty: bool = False,
    ) -> TableDecorator[Selected, V]: ...
    @overload
    def table[K, V](
        self,
        source: StreamLike[K, V],
        *,
        init: Callable[[], Any] | None = None,
        name: str | None = None,
        ttl: Duration | None = None,
        emit: EmitOption = "update",
        on_error: OnError | None = None,
        backfill: bool = False,
        drop_empty: bool = False,
    ) -> TableDecorator[K, V]: ...
    @overload
    def table[K, V, Selected = Any, Result = Any](
        self,
        source: StreamLike[K, V],
        *,
        agg: Aggregation[Result] | Column,
        name: str,
        by: Fields | Callable[[V], Selected | None],
        window: WindowKind,
        key: type[Selected] | None = None,
        emit: EmitOption = "update",
        late: str | Topic[Any, V] | None = None,
        idle_close: Duration | None = None,
        on_error: OnError | None = None,
        partitions: int | None = None,
        backfill: bool = False,
    ) -> WindowedTable[Selected, Result]: ...
    @overload
    def table[K, V, Result = Any](
        self,
        source: StreamLike[K, V],
        *,
        agg: Aggregation[Result] | Column,
        name: str,
        window: WindowKind,
        emit: EmitOption = "update",
        late: str | Topic[Any, V] | None = None,
        idle_close: Duration | None = None,
        on_error: OnError | None = None,
        backfill: bool = False,
    ) -> WindowedTable[K, Result]: ...
    @overload
    def table[K, V, Selected = Any, Result = Any](
        self,
        source: StreamLike[K, V],
        *,
        agg: Aggregation[Result] | Column,
        name: str,
        by: Fields | Callable[[V], Selected | None],
        key: type[Selected] | None = None,
        ttl: Duration | None = None,
        emit: EmitOption = "update",
        on_error: OnError | None = None,
        partitions: int | None = None,
        backfill: bool = False,
        drop_empty: bool = False,
    ) -> Table[Selected, Result]: ...
    @overload
    def table[K, V, Result = Any](
        self,
        source: StreamLike[K, V],
        *,
        agg: Aggregation[Result] | Column,
        name: str,
        ttl: Duration | None = None,
        emit: EmitOption = "update",
        on_error: OnError | None = None,
        backfill: bool = False,
        drop_empty: bool = False,
    ) -> Table[K, Result]: ...
    def table(
        self,
        source: str | StreamLike[Any, Any],
        *,
        key: Any = None,
        value: Any = None,
        by: Selector | None = None,
        window: WindowKind | None = None,
        agg: Aggregation[Any] | Column | None = None,
        init: Callable[[], Any] | None = None,
        emit: EmitOption = "update",
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        ttl: Duration | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        partitions: int | None = None,
        backfill: bool = False,
        drop_empty: bool = False,
        ts: Any = None,
        ts_unit: Any = None,
    ) -> Any:
        """A topic as a table: `app.table(topic)`; or decorate a fold, or aggregate.

        A fold takes the key's state and a value and returns the next state, which may be the same
        object changed. New keys start from `State()` or `init()`.

            sold = app.table(orders, by="item", agg=fl.sum("amount"), name="sold")

            @app.table(orders, by="customer", window=fl.tumbling("1h"))
            def spent(total: int, order: Order) -> int:
                return total + order.amount

        Args:
            by: a field, several fields, or a function of the value; the record's key unless given. On a table it folds
                rows, as `table.by(...)` does: a fold then needs an `@fold.undo`.
            key: the type of the keys, where it cannot be inferred. To choose them, use `by`.
            value: the type of a topic that is given by its name.
            window: fold per key and window: `fl.tumbling("1m", grace="10s")`, `fl.hopping`,
                `fl.sliding`, `fl.session`.
            agg: aggregates in place of a function, as `fl.agg(n=fl.count(), mean=fl.mean("ms"))` or `fl.sum("ms")`;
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
            drop_empty: for a regrouped table, delete a group together with its last row.
            ts, ts_unit: are refused. Give them to `app.topic`, and pass that topic.

        Raises:
            ConfigError: options that do not go together.
        """
        if ts is not None or ts_unit is not None:
            topic = repr(source) if isinstance(source, str) else "NAME"
            time = "ts=..." if ts_unit is None else f"ts=..., ts_unit={ts_unit!r}"
            raise ConfigError(
                "app.table has no ts=: the event time belongs to the topic",
                hint=f"write app.table(app.topic({topic}, value=..., {time})), or give it to app.source",
            )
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
        if by is None and is_selector(key):
            raise ConfigError(
                f"key= takes the type of a table's keys, and got {key!r}",
                hint=f"to group the table, write by={key!r}; to keep the records' keys, leave key= out",
            )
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
            drop_empty=drop_empty,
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
    def aggregate[S](
        self,
        name: str,
        *,
        state: type[S],
        init: Callable[[], S] | None = None,
        remember: Duration = "7d",
        partitions: int | None = None,
        erasable: bool = False,
        config: Mapping[str, str] | None = None,
    ) -> Aggregate[str, S]: ...
    @overload
    def aggregate[S, K](
        self,
        name: str,
        *,
        state: type[S],
        key: type[K] | Serde[K],
        init: Callable[[], S] | None = None,
        remember: Duration = "7d",
        partitions: int | None = None,
        erasable: bool = False,
        config: Mapping[str, str] | None = None,
    ) -> Aggregate[K, S]: ...
    def aggregate[S](
        self,
        name: str,
        *,
        state: type[S],
        key: Any = str,
        init: Callable[[], S] | None = None,
        remember: Duration = "7d",
        partitions: int | None = None,
        erasable: bool = False,
        config: Mapping[str, str] | None = None,
    ) -> Aggregate[Any, S]:
        """Declare an event-sourced aggregate, with the topics APP-NAME-commands, -events and -outcomes.

            @dataclass
            class Ordered:
                amount: int

            totals = app.aggregate("totals", state=int)

            @totals.command
            def place(total: int, order: Order) -> Ordered:
                return Ordered(order.amount)

            @totals.event
            def ordered(total: int, event: Ordered) -> int:
                return total + event.amount

        Args:
            state: the type of a key's state. A new key starts as `state()`, or as `init()`.
            erasable: encrypt the events with a secret for each key, which `forget` destroys.
            remember: for at least this long, a command with a known id gets its first outcome again.
            partitions: the partition count of its topics, if they are created. Only `flowlog app repartition` may change it.
            config: more settings for its topic of events, if that is created; for example, to tier it.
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
            config=config,
        )

    @overload
    def global_table[V](self, source: str, *, value: type[V] | Serde[V]) -> GlobalTable[str, V]: ...
    @overload
    def global_table[K, V](
        self, source: str, *, key: type[K] | Serde[K], value: type[V] | Serde[V]
    ) -> GlobalTable[K, V]: ...
    @overload
    def global_table[K, V](self, source: Topic[K, V]) -> GlobalTable[K, V]: ...
    def global_table(
        self, source: str | Topic[Any, Any], *, key: Any = None, value: Any = None
    ) -> GlobalTable[Any, Any]:
        """A topic as a table that every worker holds fully in memory: for small lookup tables.

        Any function can read it, as `rates["EUR"]`; see also `app.join(orders, rates, on=...)`.

            prices = app.global_table("prices", value=int)

            @app.stream(orders)
            def priced(order: Order) -> int:
                return order.amount * (prices.get(order.item) or 1)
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
