"""`Client`: the blocking API of `app.connect()`, for scripts and threaded servers."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING, Any, overload

from flowlog.base.extras import require
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.api.event_sourcing import TIMEOUT, Aggregate
from flowlog.streams.api.indexes import Index, Ranking
from flowlog.streams.api.stream import Topic
from flowlog.streams.api.table import GlobalTable, Table, WindowedTable
from flowlog.streams.connection.calls import catching_up
from flowlog.streams.connection.commands import Outcome, commands_of
from flowlog.streams.connection.connection import Connection
from flowlog.streams.connection.feeds import BlockingFeed
from flowlog.streams.connection.forgetting import forget
from flowlog.streams.connection.kafka import KafkaConnection
from flowlog.streams.connection.live_catch_up import LiveCatchUp
from flowlog.streams.connection.ranking_feed import RankingFeed
from flowlog.streams.connection.records import Record, Sent
from flowlog.streams.connection.sending import encode_record, send_record, with_token
from flowlog.streams.connection.sources import TableChanges, TopicRecords
from flowlog.streams.control.commands.forget.forget_plan import ForgetStep
from flowlog.streams.durations import Duration, to_ms
from flowlog.streams.queries.event_history import HistoryEntry
from flowlog.streams.queries.live_tables import LiveTables
from flowlog.streams.queries.local import QueryService
from flowlog.streams.queries.reading import (
    WAIT,
    Answer,
    Reader,
    Scan,
    Window,
    WriteWait,
    listed_keys,
    naming_versions,
    read_options,
    warn_if_incomplete,
)
from flowlog.streams.queries.remote import RoutedTables
from flowlog.streams.queries.texts import Time
from flowlog.streams.queries.version_tables import VersionSwitchedError
from flowlog.streams.queries.write_tokens import After
from flowlog.streams.records import Headers, Tombstone, Windowed
from flowlog.streams.runnable import check_part
from flowlog.streams.topology.graph.nodes import StoreNode

if TYPE_CHECKING:
    import polars

    from flowlog.streams.runnable import RunnableApp


Readable = Topic[Any, Any] | Table[Any, Any] | WindowedTable[Any, Any]


class Client:
    """A blocking client for an app's topics and tables, from `with app.connect() as client:`.

    Any thread may use it.
    """

    def __init__(self, app: RunnableApp, connection: Connection) -> None:
        self._app = app
        self._connection = connection

    @overload
    def send[K, V](
        self,
        topic: Topic[K, V],
        value: V | type[Tombstone],
        *,
        key: K | None = None,
        timestamp: int | datetime | None = None,
        headers: Headers | None = None,
    ) -> Sent: ...
    @overload
    def send[K, V](
        self,
        topic: Table[K, V] | GlobalTable[K, V],
        value: V | type[Tombstone] | None,
        *,
        key: K | None = None,
        timestamp: int | datetime | None = None,
        headers: Headers | None = None,
    ) -> Sent: ...
    def send[K, V](
        self,
        topic: Topic[K, V] | Table[K, V] | GlobalTable[K, V],
        value: V | type[Tombstone] | None,
        *,
        key: K | None = None,
        timestamp: int | datetime | None = None,
        headers: Headers | None = None,
    ) -> Sent:
        """Send one record to a topic, or to the topic of a table; see `Topic.send` and `Table.send`."""
        self._check(topic, Topic | Table | GlobalTable, "a topic")
        target = topic if isinstance(topic, Topic) else topic._source_topic()
        if value is None and target is not topic:
            value = Tombstone
        record = encode_record(target, value, key, timestamp, headers)
        sent = send_record(self._connection, target, record).result()
        return with_token(self._connection, target.name, sent)

    def forget(
        self,
        key: object,
        *,
        tables: Collection[object] | None = None,
        dry_run: bool = False,
        timeout: Duration = "5m",
    ) -> list[ForgetStep]:
        """Erase a key for good; see `App.forget`."""
        return forget(self._connection, key, tables, timeout, dry_run=dry_run)

    def caught_up(self, *, timeout: Duration = "1m", sinks: bool = True) -> None:
        """Wait until the app has processed its input so far; see `App.caught_up`."""
        self._connection.check_open()
        timeout_s = to_ms(timeout) / 1000
        if isinstance(self._connection, KafkaConnection):
            wait = LiveCatchUp(self._connection, self._queries(), timeout_s, sinks=sinks)
            with catching_up(wait) as done:
                done.result()

    @overload
    def get[K, V](
        self,
        table: Table[K, V],
        key: K,
        *,
        after: After = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> V | None: ...
    @overload
    def get[K, V](
        self,
        table: Aggregate[K, V],
        key: K,
        *,
        at: Time | None = None,
        version: int | None = None,
        after: After = None,
        wait: Duration = WAIT,
    ) -> V: ...
    def get[K, V](
        self,
        table: Table[K, V] | Aggregate[K, V],
        key: K,
        *,
        after: After = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
        at: Time | None = None,
        version: int | None = None,
    ) -> V | None:
        """Read a key's row or state; see `Table.get` and `Aggregate.get`."""
        if isinstance(table, WindowedTable):
            raise ConfigError(
                f"{table!r} is not an aggregate, or a table without windows, of {self._app.name}",
                hint="client.windows(table, key) reads a key's windows",
            )
        self._check(table, Table | Aggregate, "an aggregate, or a table without windows,")
        self._wait_for(after, table._as_node(), wait, [key])
        if isinstance(table, Aggregate):
            calls = commands_of(self._connection, table._node)
            state: V = (
                calls.state(key, self._queries(), wait)
                if at is None and version is None
                else calls.get_earlier(key, at, version, self._queries())
            )
            return state
        if at is not None or version is not None:
            raise ConfigError("a table has only its latest rows", hint="leave out at= and version=")
        reader = Reader[K, V](table._as_node(), self._queries())
        return reader.values([key], read_options(wait, stale_ok, after))[0]

    @overload
    def get_many[K, V](
        self,
        table: Table[K, V],
        keys: Iterable[K],
        *,
        after: After = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> list[V | None]: ...
    @overload
    def get_many[K, V](
        self,
        table: Aggregate[K, V],
        keys: Iterable[K],
        *,
        after: After = None,
        wait: Duration = WAIT,
    ) -> list[V]: ...
    def get_many[K, V](
        self,
        table: Table[K, V] | Aggregate[K, V],
        keys: Iterable[K],
        *,
        after: After = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> list[V | None] | list[V]:
        """Read several keys at once; see `Table.get_many` and `Aggregate.get_many`."""
        self._check(table, Table | Aggregate, "an aggregate, or a table without windows,")
        wanted = listed_keys(keys)
        self._wait_for(after, table._as_node(), wait, wanted)
        if isinstance(table, Aggregate):
            calls = commands_of(self._connection, table._node)
            return calls.states(wanted, self._queries(), wait)
        reader = Reader[K, V](table._as_node(), self._queries())
        return reader.values(wanted, read_options(wait, stale_ok, after))

    @overload
    def ask[K, V](
        self,
        table: Table[K, V],
        key: K,
        *,
        after: After = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> Answer[V | None]: ...
    @overload
    def ask[K, V](
        self,
        table: WindowedTable[K, V],
        key: K,
        *,
        since: Time | None = None,
        until: Time | None = None,
        limit: int | None = None,
        after: After = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> Answer[list[Window[V]]]: ...
    def ask[K, V](
        self,
        table: Table[K, V] | WindowedTable[K, V],
        key: K,
        *,
        since: Time | None = None,
        until: Time | None = None,
        limit: int | None = None,
        after: After = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> Answer[Any]:
        """Like `get` or `windows`, with where the answer comes from; see `Table.ask`."""
        reader = self._reader(table)
        options = read_options(wait, stale_ok, after)
        reader.after(after, wait, [key]).wait()
        if isinstance(table, WindowedTable):
            return reader.windows(reader.query(key, since, until), options, limit)
        _refuse_options_of_windows(table, since=since, until=until, limit=limit)
        return reader.ask(key, options)

    def windows[K, V](
        self,
        table: WindowedTable[K, V],
        key: K,
        *,
        since: Time | None = None,
        until: Time | None = None,
        limit: int | None = None,
        after: After = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> list[Window[V]]:
        """Read a key's windows; see `WindowedTable.windows`."""
        self._check(table, WindowedTable, "a table with windows")
        answer = self.ask(
            table,
            key,
            since=since,
            until=until,
            limit=limit,
            after=after,
            stale_ok=stale_ok,
            wait=wait,
        )
        warn_if_incomplete(table.name, answer.complete_since)
        return answer.value

    @overload
    def scan[K, V](
        self,
        table: Table[K, V],
        prefix: str | bytes = "",
        *,
        from_key: K | None = None,
        to_key: K | None = None,
        limit: int | None = None,
        after: After = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> Scan[tuple[K, V]]: ...
    @overload
    def scan[K, V](
        self,
        table: WindowedTable[K, V],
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
    ) -> Scan[tuple[K, Window[V]]]: ...
    def scan[K, V](
        self,
        table: Table[K, V] | WindowedTable[K, V],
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
    ) -> Scan[tuple[K, Any]]:
        """Keys and rows, for a `for` loop; see `Table.scan` and `WindowedTable.scan`."""
        reader = self._reader(table)
        if isinstance(table, Table):
            _refuse_options_of_windows(table, since=since, until=until)
        query = reader.range_query(prefix, from_key, to_key, since, until)
        return reader.scan(
            query, read_options(wait, stale_ok, after), limit, reader.after(after, wait)
        )

    def find[K, V](
        self,
        index: Index[K, V],
        *values: object,
        from_value: object = None,
        to_value: object = None,
        descending: bool = False,
        since: Time | None = None,
        until: Time | None = None,
        limit: int | None = None,
        after: After = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> Scan[tuple[K, V]]:
        """Keys and rows, for a `for` loop; see `Index.find`."""
        self._check(index, Index, "an index")
        return index._through(self._queries).find(
            *values,
            from_value=from_value,
            to_value=to_value,
            descending=descending,
            since=since,
            until=until,
            limit=limit,
            after=after,
            stale_ok=stale_ok,
            wait=wait,
        )

    def top[K, V](
        self,
        ranking: Ranking[K, V],
        *group: object,
        at: Time | None = None,
        after: After = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> list[tuple[K, V]]:
        """Read the top rows; see `Ranking.get`."""
        self._check(ranking, Ranking, "a ranking")
        bound = ranking._through(self._queries)
        self._wait_for(after, ranking._node, wait, None)
        return bound._items(bound._rows(group, at, read_options(wait, stale_ok, after)))

    def execute[K, V, C](
        self,
        aggregate: Aggregate[K, V, C],
        key: K,
        command: C,
        *,
        id: str | None = None,
        expected_version: int | None = None,
        metadata: Mapping[str, str] | None = None,
        timeout: Duration = TIMEOUT,
    ) -> Outcome[V]:
        """Run a command on an aggregate; see `Aggregate.execute`."""
        self._check(aggregate, Aggregate, "an aggregate")
        calls = commands_of(self._connection, aggregate._node)
        request = calls.request(key, command, id, expected_version, metadata)
        return calls.execute(request, to_ms(timeout) / 1000)

    def history[K](
        self, aggregate: Aggregate[K, Any], key: K, *, after: int = 0, limit: int | None = None
    ) -> Iterator[HistoryEntry]:
        """Read a key's events; see `Aggregate.history`."""
        self._check(aggregate, Aggregate, "an aggregate")
        calls = commands_of(self._connection, aggregate._node)
        return calls.history(key, self._queries(), after, limit)

    def subscribe[K, V](
        self, topic: Topic[K, V], *, start: Time = "now", timeout: Duration | None = None
    ) -> BlockingFeed[Record[K, V]]:
        """Follow a topic's records; see `Topic.subscribe`.

        After `timeout` without a record, `next` raises TimeoutError.
        """
        self._check(topic, Topic, "a topic")
        source = TopicRecords(topic, start, self._connection.now_ms())
        return BlockingFeed(self._connection, source, source.decode, timeout)

    @overload
    def changes[K, V](
        self, table: Table[K, V], *, snapshot: bool = False, timeout: Duration | None = None
    ) -> BlockingFeed[tuple[K, V | None]]: ...
    @overload
    def changes[K, V](
        self, table: WindowedTable[K, V], *, snapshot: bool = False, timeout: Duration | None = None
    ) -> BlockingFeed[tuple[Windowed[K], V | None]]: ...
    @overload
    def changes[K, V](
        self,
        table: Ranking[K, V],
        *group: object,
        at: Time | None = None,
        timeout: Duration | None = None,
    ) -> RankingFeed[list[tuple[K, V]]]: ...
    def changes(
        self,
        table: Table[Any, Any] | WindowedTable[Any, Any] | Ranking[Any, Any],
        *group: object,
        at: Time | None = None,
        snapshot: bool = False,
        timeout: Duration | None = None,
    ) -> BlockingFeed[Any] | RankingFeed[Any]:
        """Follow the changes; see `Table.changes` and `Ranking.changes`; `timeout` is as in
        `subscribe`.
        """
        self._check(table, Table | WindowedTable | Ranking, "a table")
        if isinstance(table, Ranking):
            return table._through(self._queries)._feed(group, at, timeout, self._connection)
        if group or at is not None:
            raise ConfigError("only a ranking takes a group or at=")
        source = TableChanges(self._connection, table._as_node(), snapshot=snapshot)
        return BlockingFeed(self._connection, source, source.decode, timeout)

    def to_arrow(
        self,
        source: Readable,
        *,
        since: Time | None = None,
        until: Time | None = None,
        skip_invalid: bool = False,
    ) -> Any:
        """A topic's committed records, or a table's rows, as a `pyarrow.Table` in memory.

        Args:
            source: a table needs a running worker.
            since, until: the records with timestamps in `[since, until)`, or the windows that overlap
                it. A time is as in `WindowedTable.windows`, such as `"-1h"`.
            skip_invalid: leave out what does not fit the declared types, with a warning.

        Raises:
            FlowlogError: INVALID_RECORD; or the error of the cluster or of a worker.
        """
        self._check(source, Topic | Table | WindowedTable, "a topic or a table")
        require("pyarrow", extra="parquet", needed_by="to_arrow")
        from flowlog.frames.declared import read_table, read_topic

        if isinstance(source, Topic):
            return read_topic(self._connection, source, since, until, skips=skip_invalid)
        queries = self._queries()
        node = source._as_node()
        with naming_versions(queries, FlowlogError):
            with suppress(VersionSwitchedError):  # The caller has seen no row yet.
                return read_table(self._connection, queries, node, since, until, skips=skip_invalid)
            return read_table(self._connection, queries, node, since, until, skips=skip_invalid)

    def to_polars(
        self,
        source: Readable,
        *,
        since: Time | None = None,
        until: Time | None = None,
        skip_invalid: bool = False,
    ) -> polars.DataFrame:
        """Like `to_arrow`, as a Polars DataFrame."""
        return as_polars(
            lambda: self.to_arrow(source, since=since, until=until, skip_invalid=skip_invalid)
        )

    def to_pandas(
        self,
        source: Readable,
        *,
        since: Time | None = None,
        until: Time | None = None,
        skip_invalid: bool = False,
    ) -> Any:
        """Like `to_arrow`. The columns keep Arrow's types, so a null turns no integer into a float."""
        return as_pandas(
            lambda: self.to_arrow(source, since=since, until=until, skip_invalid=skip_invalid)
        )

    def _reader[K, V](self, table: Table[K, V] | WindowedTable[K, V]) -> Reader[K, V]:
        self._check(table, Table | WindowedTable, "a table")
        return Reader(table._as_node(), self._queries())

    def _wait_for(
        self, write: After, node: StoreNode, wait: Duration, keys: Iterable[Any] | None
    ) -> None:
        if write is not None:
            WriteWait(node, self._queries(), write, wait, keys).wait()

    def _queries(self) -> QueryService:
        """The service that answers queries.

        A worker in this process may be the only way to its tables, if it uses the same cluster.
        """
        self._connection.check_open()
        own = self._connection.queries
        local: QueryService = getattr(self._app, "_query_service", None) or own
        if not isinstance(own, LiveTables):
            return local
        is_same = isinstance(local, RoutedTables) and local.bootstrap == own.bootstrap
        return local if is_same and not local.is_being_built() else own

    def _check(self, given: Any, kind: Any, what: str) -> None:
        self._connection.check_open()
        check_part(self._app, given, kind, what)


def _refuse_options_of_windows(table: Table[Any, Any], **options: object) -> None:
    if given := [f"{name}=" for name, value in options.items() if value is not None]:
        raise ConfigError(
            f"table {table.name} has no windows", hint=f"leave out {' and '.join(given)}"
        )


def as_polars(to_arrow: Callable[[], Any]) -> polars.DataFrame:
    """Read a table into Polars. A missing extra is reported before anything is read."""
    for module in "polars", "pyarrow":
        require(module, extra="polars", needed_by="to_polars")
    import polars

    return polars.DataFrame(to_arrow())


def as_pandas(to_arrow: Callable[[], Any]) -> Any:
    """Read a table into pandas. A missing extra is reported before anything is read."""
    pandas = require("pandas", extra="pandas", needed_by="to_pandas")
    require("pyarrow", extra="pandas", needed_by="to_pandas")
    return to_arrow().to_pandas(types_mapper=pandas.ArrowDtype)
