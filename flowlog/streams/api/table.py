"""`Table`, `WindowedTable` and `GlobalTable`: state per key that can be read, queried and joined."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any, NoReturn, overload

from flowlog.errors import ConfigError
from flowlog.schema.type_hints import require_resolved
from flowlog.streams.durations import Duration
from flowlog.streams.errors import TopologyError
from flowlog.streams.functions.signatures import caller_locals, read_function
from flowlog.streams.key_warnings import MissedKeys
from flowlog.streams.queries.reading import (
    WAIT,
    Answer,
    LocalView,
    LocalWindows,
    Reader,
    Scan,
    Window,
    in_thread,
    listed_keys,
    read_options,
    warn_if_incomplete,
)
from flowlog.streams.queries.texts import Time
from flowlog.streams.queries.write_tokens import After
from flowlog.streams.records import UNSET, Headers, Tombstone, Windowed
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.topology.graph.function_checks import check_returns
from flowlog.streams.topology.graph.names import checked_name
from flowlog.streams.topology.graph.nodes import (
    FoldNode,
    GlobalTableNode,
    Node,
    StoreNode,
    TableJoinNode,
    TableSourceNode,
    connect_join,
)
from flowlog.streams.topology.graph.table_rows import check_may_read
from flowlog.streams.topology.graph.topics import Topic as DeclaredTopic

from .indexes import Indexable
from .migrating import add_migration
from .selectors import Fields
from .stream import Stream, StreamLike
from .stream_steps import add_row_key, checked_predicate, default_name, read_mapper

if TYPE_CHECKING:
    from flowlog.streams.connection.feeds import Feed
    from flowlog.streams.connection.records import Sent

    from .app_core import AppCore


class _TableBase[K, V](StreamLike[K, V]):
    """The base of `Table` and `WindowedTable`, with the store, its changes and its migrations."""

    _is_table = True

    def __init__(self, app: AppCore, node: StoreNode) -> None:
        self._app = app
        self._node = node
        app._changed()

    @property
    def name(self) -> str:
        """The table's name, which is its store's."""
        return self._as_node().name

    def __repr__(self) -> str:
        return f"<table {self._as_node().name}>"

    def _as_node(self) -> StoreNode:
        return self._node

    def _reader(self) -> Reader[Any, V]:
        return Reader(self._as_node(), self._app._live_queries())

    def _local_reader(self) -> Reader[Any, V]:
        return Reader(self._as_node(), self._app._queries())

    def changes(self, *, snapshot: bool = False) -> Feed[tuple[K, V | None]]:
        """Key and value of each committed change from now on, for `async for`; None is a delete.

        A window is deleted when its retention ends, or when its session is merged into another.

        Args:
            snapshot: first yield all rows. They are held in memory until they are yielded.
        """
        from flowlog.streams.connection import calls

        return calls.changes(self._app._connection(), self._as_node(), snapshot=snapshot)

    def migrate[F: Callable[..., Any]](self, function: F) -> F:
        """Decorate `(old state) -> new state`, to rename or retype fields of a fold's state.

        If the stored rows have the old type, workers convert each row once before they take input.

        Raises:
            ConfigError: the table is no fold, or the function does not annotate both types.
        """
        add_migration(self._as_node(), read_function(function, caller_locals(1)))
        self._app._changed()
        return function

    def _set_undo(self, function: Callable[..., Any]) -> None:
        node = self._as_node()
        assert isinstance(node, FoldNode), node
        if not node.folds_rows:
            raise ConfigError(
                f"{node.name} folds stream records, which are never retracted: nothing would call"
                " this",
                hint="remove it; undo is only for a regrouped table: @app.table(table, by=...)",
            )
        read = read_function(function, caller_locals(2))
        check_returns(read, wants_result=True)
        node.undo = function
        node.undo_takes_context = read.takes_context
        self._app._changed()


class TableOfTopic[K, V]:
    """The base class that gives `Table` and `GlobalTable` the method `send`."""

    _app: AppCore

    def _as_node(self) -> Node:
        raise NotImplementedError

    async def send(
        self,
        value: V | type[Tombstone] | None,
        *,
        key: K | None = None,
        timestamp: int | datetime | None = None,
        headers: Headers | None = None,
    ) -> Sent:
        """Write a row to the topic that the table reads; see `Topic.send`. None deletes the key too.

        Raises:
            ConfigError: the app computes the table, or as `Topic.send`.
        """
        from flowlog.streams.connection import calls

        calls.refuse_in_step("table.send()", "ctx.send() commits a record with the step's input")
        topic = self._source_topic()
        row = Tombstone if value is None else value
        return await calls.send(self._app._connection(), topic, row, key, timestamp, headers)

    def _source_topic(self) -> DeclaredTopic[K, V]:
        node = self._as_node()
        if not isinstance(node, TableSourceNode | GlobalTableNode):
            raise ConfigError(
                f"{self!r} is made by the app", hint="send to the topics that it is made from"
            )
        return node.topic


class KeyedRows[K2, K, V]:
    """The base class for either side of a join of tables.

    Its rows have keys of type K and values of type V, and are matched by keys of type K2.
    """


class GroupedRows[K2, K, V](Stream[K2, V], KeyedRows[K2, K, V]):
    """The rows of a table under other keys, to be counted, folded or joined. Make them with `table.by`.

    K2 is the type of the new keys, and K that of the table's own.
    """


class Table[K, V](_TableBase[K, V], Indexable[K, V, V], KeyedRows[K, K, V], TableOfTopic[K, V]):
    """A table, which keeps a value per key. As a stream it emits every changed key once per commit.

    A topic's table emits every row instead, if a stream is joined with a table made of those rows.
    """

    def filter(  # type: ignore[override]  # a table of a table
        self, predicate: Callable[[V], object], *, name: str | None = None, backfill: bool = False
    ) -> Table[K, V]:
        """The table of the rows for which the function is true; a row that stops matching is deleted.

            in_rome = cities.filter(lambda city: city == "Rome")

        Args:
            backfill: if it is added to an app that has run, it begins with this table's rows.
        """
        parent = self._as_node()
        checked_predicate(predicate)
        name = name or default_name(predicate, parent, "filter")
        table = self._derived(
            name, lambda row, _: row if predicate(row) else None, parent.result_serde, backfill
        )
        table._node.keeps_rows = True
        return table

    def map[R](  # type: ignore[override]  # a table of a table
        self,
        function: Callable[[V], R],
        *,
        name: str | None = None,
        value: type[R] | None = None,
        backfill: bool = False,
    ) -> Table[K, R]:
        """A table with the function applied to each row. For its changes: `@app.stream(table)`.

            shouted = cities.map(str.upper, name="shouted", value=str)

        Args:
            backfill: as for `filter`.

        Raises:
            TopologyError: the result type is unknown; pass it as `value`.
        """
        parent = self._as_node()
        name = name or default_name(function, parent, "map")
        read, serde = read_mapper(function, parent, value)
        if read.takes_context or read.key_type is not UNSET:
            raise ConfigError(
                f"{name} maps the rows of a table: it has no fl.Ctx and sets no keys",
                hint="use @app.stream(table) for a stream of its changes",
            )
        if serde is None:
            require_resolved(read.result_type)
            raise TopologyError(
                f"the return type of {name} is not known",
                code="TYPE_UNKNOWN",
                hint="annotate its result, or pass value=",
            )
        return self._derived(name, lambda row, _: function(row), serde, backfill)

    def repartition(self, *, name: str, partitions: int | None = None) -> NoReturn:
        """Raises ConfigError: the result would be a stream of updates, and no longer a table."""
        raise ConfigError(
            f"{name}: table {self._as_node().name} cannot be repartitioned",
            hint="repartition the stream that it is joined with, or join two tables with on=; for"
            " a stream of its changes, begin with @app.stream(table)",
        )

    def _derived(
        self, name: str, function: Callable[[V, V], Any], serde: Serde[Any], backfill: bool
    ) -> Table[K, Any]:
        """A table derived from this one row by row, implemented as a self-join."""
        parent = self._as_node()
        node = TableJoinNode(
            name=checked_name(name, "table"),
            key_serde=parent.state_key_serde,
            value_serde=serde,
            state_key_serde=parent.state_key_serde,
            state_serde=serde,
            function=function,
            tables=(parent, parent),
            how="inner",
            backfill=backfill,
        )
        connect_join(node, parent)
        return Table(self._app, node)

    def group_by[Selected = Any](
        self,
        key_of: Fields | Callable[[V], Selected | None],
        *,
        name: str | None = None,
        key: type[Selected] | None = None,
        partitions: int | None = None,
    ) -> GroupedRows[Selected, K, V]:
        """Group the rows by another key, to be counted, folded or joined.

        A changed row is subtracted from its old group and added to its new one, so `count` counts
        rows. A fold subtracts with `@fold.undo`. For a stream of changes: `@app.stream(table)`.

            customers_per_city = cities.group_by(lambda city: city, name="by-city").count()
        """
        return GroupedRows(self._app, add_row_key(self._as_node(), key_of, name, key, partitions))

    def by[Selected = Any](
        self,
        key_of: Fields | Callable[[V], Selected | None],
        *,
        name: str | None = None,
        key: type[Selected] | None = None,
        partitions: int | None = None,
    ) -> GroupedRows[Selected, K, V]:
        """The same as `group_by`.

        For example:

            last_items = orders.to_table(name="last").by("item").count()
        """
        return self.group_by(key_of, name=name, key=key, partitions=partitions)

    @property
    def local(self) -> LocalView[K, V]:
        """The partitions in this process; see also `get`, which queries the owner."""
        return LocalView(self._local_reader)

    async def get(
        self, key: K, *, after: After = None, stale_ok: bool = False, wait: Duration = WAIT
    ) -> V | None:
        """The key's value, from whichever worker has it.

        Args:
            after: first wait until the table shows this write: the result of `send` or `execute`, or its
                `token`. That waits only for the steps between the two. No standby answers then.
            stale_ok: allow a standby to answer; `ask` reports how stale it is.
            wait: how long to wait for the write, and then while the key's partition moves to another worker.

        Raises:
            ConfigError: the key has the wrong type, or `after` is no write that reaches the table.
            NotHereError: no worker answered in time.
            FlowlogError: TIMED_OUT, the table has not shown the write in time.
        """
        return (await self.ask(key, after=after, stale_ok=stale_ok, wait=wait)).value

    async def get_many(
        self,
        keys: Iterable[K],
        *,
        after: After = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> list[V | None]:
        """The value of each key, or None, in the order of the keys. Options and errors are as in `get`.

        The keys of one worker travel together. Their values may be of different commits, except that up
        to 1,000 keys of a gathered view are read like a scan.
        """
        reader = self._reader()
        wanted = listed_keys(keys)
        await reader.after(after, wait, wanted).wait_async()
        return await in_thread(lambda: reader.values(wanted, read_options(wait, stale_ok, after)))

    async def ask(
        self, key: K, *, after: After = None, stale_ok: bool = False, wait: Duration = WAIT
    ) -> Answer[V | None]:
        """Like `get`, but also report where the value comes from and how stale it is."""
        reader = self._reader()
        if after is not None:
            await reader.after(after, wait, [key]).wait_async()
            stale_ok = False
        return reader.answer(await reader.look_up(key, stale_ok=stale_ok, wait=wait))

    def scan(
        self,
        prefix: str | bytes = "",
        *,
        from_key: K | None = None,
        to_key: K | None = None,
        limit: int | None = None,
        after: After = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> Scan[tuple[K, V]]:
        """Keys and values from all workers, in the order of the keys' bytes: for `async for`.

        Rows are fetched lazily, so the table may be larger than memory. Each row reflects the last
        commit before it was fetched. All rows of a gathered view are of one answer.

        Args:
            prefix: only keys whose bytes start with this.
            from_key, to_key: only keys in `[from_key, to_key)`; keys are `str` or `bytes`.
            limit: the maximum number of rows; unlimited by default.
            after, stale_ok, wait: as for `get`; `wait` applies to each unavailable partition.
        """
        reader = self._reader()
        query = reader.range_query(prefix, from_key, to_key)
        return reader.scan(
            query, read_options(wait, stale_ok, after), limit, reader.after(after, wait)
        )


class WindowedTable[K, V](_TableBase[Windowed[K], V], Indexable[K, V, Window[V]]):
    """A table that keeps a value per key and window. As a stream its keys are `fl.Windowed[K]`."""

    @overload
    def to_table(self, *, name: str) -> Table[Windowed[K], V]: ...
    @overload
    def to_table[R](
        self, *, name: str, row: Callable[[Windowed[K], V], R | None]
    ) -> Table[Windowed[K], R]: ...
    def to_table(
        self, *, name: str, row: Callable[[Windowed[K], V], Any] | None = None
    ) -> Table[Windowed[K], Any]:
        """A table with a row for each key and window, to filter, map, join or group open windows.

        A row is forgotten after its window's retention, here and in the tables made by `filter`,
        `map` and joins. That is no delete: nothing is emitted, and no group subtracts the row.

            hours = orders.by("item").count(window=fl.tumbling("1h")).to_table(name="hours")
            busy = hours.filter(lambda count: count > 1)

        Args:
            row: makes the row from key and value, for steps that need the key; None: no row.
        """
        node = self._as_node()
        assert isinstance(node, FoldNode), node
        return self._app._window_rows(node, name, row)

    def group_by[Selected = Any](
        self,
        key_of: Fields | Callable[[V], Selected | None],
        *,
        name: str | None = None,
        key: type[Selected] | None = None,
        partitions: int | None = None,
    ) -> Stream[Selected, V]:
        """Group the closed windows by another key.

        Raises:
            TopologyError: the table emits windows before they are final.
        """
        self._check_final()
        return super().group_by(key_of, name=name, key=key, partitions=partitions)

    def filter(
        self, predicate: Callable[[V], object], *, name: str | None = None
    ) -> Stream[Windowed[K], V]:
        """The closed windows for which the function is true.

        Raises:
            TopologyError: the table emits windows before they are final.
        """
        self._check_final()
        return super().filter(predicate, name=name)

    def map[R](
        self, function: Callable[[V], R], *, name: str | None = None, value: type[R] | None = None
    ) -> Stream[Windowed[K], R]:
        """Apply the function to each closed window. Raises as `filter`."""
        self._check_final()
        return super().map(function, name=name, value=value)

    def _check_final(self) -> None:
        node = self._as_node()
        if isinstance(node, FoldNode) and not node.emits_on_close:
            raise TopologyError(
                f"the windows of {node.name} change until they close: each would count several times",
                hint='emit="close" emits each window once; for open windows, .to_table(name="...")'
                " first; for the changes, @app.stream(table)",
            )

    @property
    def local(self) -> LocalWindows[K, V]:
        """The partitions in this process."""
        return LocalWindows(self._local_reader())

    async def windows(
        self,
        key: K,
        *,
        since: Time | None = None,
        until: Time | None = None,
        limit: int | None = None,
        after: After = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> list[Window[V]]:
        """The key's windows, the oldest first, from whichever worker has them.

        Args:
            since, until: only windows that overlap `[since, until)`. "-1h" is relative to
                now, an int is ms since 1970; all retained windows by default. A `since` before the
                retained windows logs a warning; `ask` reports it in `complete_since` instead.
            limit: the maximum number of windows; unlimited by default.
            after, stale_ok, wait: as for `Table.get`.

        Raises:
            ConfigError: the key has the wrong type, or a time cannot be parsed.
            NotHereError: no worker answered in time.
            StateError: WINDOWS_EXPIRED, the whole time range is past the retention.
        """
        answer = await self.ask(
            key, since=since, until=until, limit=limit, after=after, stale_ok=stale_ok, wait=wait
        )
        warn_if_incomplete(self.name, answer.complete_since)
        return answer.value

    async def ask(
        self,
        key: K,
        *,
        since: Time | None = None,
        until: Time | None = None,
        limit: int | None = None,
        after: After = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> Answer[list[Window[V]]]:
        """Like `windows`, but also report where they come from, and if any may be missing."""
        reader = self._reader()
        query = reader.query(key, since, until)
        await reader.after(after, wait, [key]).wait_async()
        return await in_thread(
            lambda: reader.windows(query, read_options(wait, stale_ok, after), limit)
        )

    def scan(
        self,
        prefix: str | bytes = "",
        *,
        from_key: K | None = None,
        to_key: K | None = None,
        since: Time | None = None,
        until: Time | None = None,
        limit: int | None = None,
        after: After = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> Scan[tuple[K, Window[V]]]:
        """Keys and windows from all workers, for `async for`: the oldest windows first, then by key.

        Windows are ordered by start; sessions and sliding windows by end. The arguments are those
        of `windows` and of `Table.scan`.
        """
        reader = self._reader()
        query = reader.range_query(prefix, from_key, to_key, since, until)
        return reader.scan(
            query, read_options(wait, stale_ok, after), limit, reader.after(after, wait)
        )


class TableFunction[**P, T, K, V](Table[K, V]):
    """A decorated fold: the table of its states, still callable as the function."""

    def __init__(self, app: AppCore, node: StoreNode, function: Callable[P, T]) -> None:
        super().__init__(app, node)
        self.__wrapped__ = function
        self.__doc__ = function.__doc__

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T:
        return self.__wrapped__(*args, **kwargs)

    def undo(self, function: Callable[P, T]) -> Callable[P, T]:
        """Decorate the function that subtracts a row from the state, for folds of a table.

            @app.table(orders.to_table(name="last"), by="item")
            def amounts(total: int, order: Order) -> int:
                return total + order.amount

            @amounts.undo
            def subtract(total: int, order: Order) -> int:
                return total - order.amount

        Raises:
            ConfigError: the fold is over a stream, whose records are never retracted.
        """
        self._set_undo(function)
        return function


class WindowedTableFunction[**P, T, K, V](WindowedTable[K, V]):
    """A decorated windowed fold: the table of its states, still callable as the function."""

    def __init__(self, app: AppCore, node: FoldNode, function: Callable[P, T]) -> None:
        super().__init__(app, node)
        self._fold_node = node
        self.__wrapped__ = function
        self.__doc__ = function.__doc__

    def undo(self, function: Callable[P, T]) -> Callable[P, T]:
        """See `TableFunction.undo`; for folds of the rows of `WindowedTable.to_table`."""
        self._set_undo(function)
        return function

    def merge(self, function: Callable[[V, V], V]) -> Callable[[V, V], V]:
        """Decorate the function that merges the states of an earlier and a later session.

        Session windows need it: a record that bridges two sessions merges them.

            @app.table(orders, by="customer", window=fl.session("30m"))
            def visits(total: int, order: Order) -> int:
                return total + order.amount

            @visits.merge
            def add(earlier: int, later: int) -> int:
                return earlier + later
        """
        check_returns(read_function(function), wants_result=True)
        self._fold_node.merge = function
        self._app._changed()
        return function

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T:
        return self.__wrapped__(*args, **kwargs)


class GlobalTable[K, V](TableOfTopic[K, V]):
    """The latest value of each key of a topic, in the memory of every worker."""

    def __init__(self, app: AppCore, node: GlobalTableNode) -> None:
        self._app = app
        self._node = node
        self._missed = MissedKeys("a lookup", node.name)

    @property
    def name(self) -> str:
        """The table's name, which is its topic's."""
        return self._node.name

    def __repr__(self) -> str:
        return f"<global table {self.name}>"

    def _as_node(self) -> GlobalTableNode:
        return self._node

    def __getitem__(self, key: K) -> V:
        """The value; raises KeyError."""
        value = self.get(key)
        if value is None:
            raise KeyError(key)
        return value

    def get(self, key: K) -> V | None:
        """The value, or None."""
        key_serde = self._node.key_serde
        value_serde = self._node.value_serde
        assert key_serde is not None
        assert value_serde is not None
        stored = self._rows().get(encoded := key_serde.encode(key))
        if stored is None:
            self._missed.add(encoded, self._rows())
        return None if stored is None else value_serde.decode(stored)

    def get_many(self, keys: Iterable[K]) -> list[V | None]:
        """The value of each key, or None, in the order of the keys."""
        return [self.get(key) for key in listed_keys(keys)]

    def items(self) -> Iterator[tuple[K, V]]:
        """All keys and values."""
        key_serde = self._node.key_serde
        value_serde = self._node.value_serde
        assert key_serde is not None
        assert value_serde is not None
        for key, value in list(self._rows().items()):
            yield key_serde.decode(key), value_serde.decode(value)

    def index(self, *by: object, **options: object) -> NoReturn:
        """Raises ConfigError: indexes and rankings are kept in a store, which this table lacks."""
        raise ConfigError(
            f"global table {self.name} cannot have an index or a ranking",
            hint="declare it with app.table(), or go through its items(), which are in memory",
        )

    top = index

    def _rows(self) -> Mapping[bytes, bytes]:
        check_may_read(self.name)
        return self._app._queries().rows_of(self.name)
