"""`Client`: the blocking API of `app.connect()`, for scripts and threaded servers."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from datetime import datetime
from typing import TYPE_CHECKING, Any, TypeVar, overload

from flowlog.base.extras import require
from flowlog.errors import ConfigError
from flowlog.streams.api.event_sourcing import TIMEOUT, Aggregate
from flowlog.streams.api.indexes import Index, Ranking
from flowlog.streams.api.stream import Topic
from flowlog.streams.api.table import Table, WindowedTable
from flowlog.streams.connection.calls import catching_up
from flowlog.streams.connection.catching_up import CatchUp
from flowlog.streams.connection.commands import Outcome, commands_of
from flowlog.streams.connection.connection import Connection
from flowlog.streams.connection.feeds import BlockingFeed
from flowlog.streams.connection.forgetting import forget
from flowlog.streams.connection.kafka import KafkaConnection
from flowlog.streams.connection.ranking_feed import RankingFeed
from flowlog.streams.connection.records import Record, Sent
from flowlog.streams.connection.sending import encode_record, send_record
from flowlog.streams.connection.sources import TableChanges, TopicRecords
from flowlog.streams.control.commands.forget.forget_plan import ForgetStep
from flowlog.streams.durations import Duration, to_ms
from flowlog.streams.queries.event_history import HistoryEntry
from flowlog.streams.queries.local import QueryService
from flowlog.streams.queries.reading import WAIT, Reader, Scan, listed_keys, read_options
from flowlog.streams.queries.remote import RoutedTables
from flowlog.streams.queries.texts import Time
from flowlog.streams.records import Headers, Tombstone, Windowed
from flowlog.streams.runnable import check_part

if TYPE_CHECKING:
    import polars

    from flowlog.streams.runnable import RunnableApp

K = TypeVar("K")
V = TypeVar("V")

Readable = Topic[Any, Any] | Table[Any, Any] | WindowedTable[Any, Any]


class Client:
    """A blocking client for an app's topics and tables, from `with app.connect() as client:`.

    Any thread may use it.
    """

    def __init__(self, app: RunnableApp, connection: Connection) -> None:
        self._app = app
        self._connection = connection

    def send(
        self,
        topic: Topic[K, V],
        value: V | type[Tombstone],
        *,
        key: K | None = None,
        timestamp: int | datetime | None = None,
        headers: Headers | None = None,
    ) -> Sent:
        """Send one record; see `Topic.send`."""
        if isinstance(topic, Table):
            raise ConfigError(
                f"{topic!r} is not a topic of {self._app.name}",
                hint='send to the topic that the table reads, which is app.topics["NAME"]',
            )
        self._check(topic, Topic, "a topic")
        record = encode_record(topic, value, key, timestamp, headers)
        return send_record(self._connection, topic, record).result()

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
            wait = CatchUp(self._connection, self._queries(), timeout_s, sinks=sinks)
            with catching_up(wait) as done:
                done.result()

    @overload
    def get(
        self, table: Table[K, V], key: K, *, stale_ok: bool = False, wait: Duration = WAIT
    ) -> V | None: ...
    @overload
    def get(
        self, table: Aggregate[K, V], key: K, *, at: Time | None = None, version: int | None = None
    ) -> V: ...
    def get(
        self,
        table: Table[K, V] | Aggregate[K, V],
        key: K,
        *,
        stale_ok: bool = False,
        wait: Duration = WAIT,
        at: Time | None = None,
        version: int | None = None,
    ) -> V | None:
        """Read a key's row or state; see `Table.get` and `Aggregate.get`."""
        self._check(table, Table | Aggregate, "an aggregate, or a table without windows,")
        if isinstance(table, Aggregate):
            calls = commands_of(self._connection, table._node)
            state: V = calls.get(key, at, version, self._queries)
            return state
        if at is not None or version is not None:
            raise ConfigError("a table has only its latest rows", hint="leave out at= and version=")
        reader = Reader[K, V](table._as_node(), self._queries())
        return reader.values([key], read_options(wait, stale_ok))[0]

    @overload
    def get_many(
        self,
        table: Table[K, V],
        keys: Iterable[K],
        *,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> list[V | None]: ...
    @overload
    def get_many(self, table: Aggregate[K, V], keys: Iterable[K]) -> list[V]: ...
    def get_many(
        self,
        table: Table[K, V] | Aggregate[K, V],
        keys: Iterable[K],
        *,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> list[V | None] | list[V]:
        """Read several keys at once; see `Table.get_many` and `Aggregate.get_many`."""
        self._check(table, Table | Aggregate, "an aggregate, or a table without windows,")
        if isinstance(table, Aggregate):
            calls = commands_of(self._connection, table._node)
            return calls.states(listed_keys(keys), self._queries())
        reader = Reader[K, V](table._as_node(), self._queries())
        return reader.values(listed_keys(keys), read_options(wait, stale_ok))

    def find(self, index: Index[K, V], *values: object, **options: Any) -> Scan[tuple[K, V]]:
        """Keys and rows, for a `for` loop; it takes the arguments of `Index.find`."""
        self._check(index, Index, "an index")
        return index._through(self._queries).find(*values, **options)

    def top(
        self,
        ranking: Ranking[K, V],
        *group: object,
        at: Time | None = None,
        stale_ok: bool = False,
        wait: Duration = WAIT,
    ) -> list[tuple[K, V]]:
        """Read the top rows; see `Ranking.get`."""
        self._check(ranking, Ranking, "a ranking")
        bound = ranking._through(self._queries)
        return bound._items(bound._rows(group, at, read_options(wait, stale_ok)))

    def execute(
        self,
        aggregate: Aggregate[K, V],
        key: K,
        command: object,
        *,
        id: str | None = None,
        expected_version: int | None = None,
        timeout: Duration = TIMEOUT,
    ) -> Outcome[V]:
        """Run a command on an aggregate; see `Aggregate.execute`."""
        self._check(aggregate, Aggregate, "an aggregate")
        calls = commands_of(self._connection, aggregate._node)
        request = calls.request(key, command, id, expected_version)
        return calls.execute(request, to_ms(timeout) / 1000)

    def history(
        self, aggregate: Aggregate[K, Any], key: K, *, after: int = 0, limit: int | None = None
    ) -> Iterator[HistoryEntry]:
        """Read a key's events; see `Aggregate.history`."""
        self._check(aggregate, Aggregate, "an aggregate")
        calls = commands_of(self._connection, aggregate._node)
        return calls.history(key, self._queries(), after, limit)

    def subscribe(
        self, topic: Topic[K, V], *, start: Time = "now", timeout: Duration | None = None
    ) -> BlockingFeed[Record[K, V]]:
        """Follow a topic's records; see `Topic.subscribe`.

        After `timeout` without a record, `next` raises TimeoutError.
        """
        self._check(topic, Topic, "a topic")
        source = TopicRecords(topic, start, self._connection.now_ms())
        return BlockingFeed(self._connection, source, source.decode, timeout)

    @overload
    def changes(
        self, table: Table[K, V], *, snapshot: bool = False, timeout: Duration | None = None
    ) -> BlockingFeed[tuple[K, V | None]]: ...
    @overload
    def changes(
        self, table: WindowedTable[K, V], *, snapshot: bool = False, timeout: Duration | None = None
    ) -> BlockingFeed[tuple[Windowed[K], V | None]]: ...
    @overload
    def changes(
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
        return read_table(
            self._connection, self._queries(), source._as_node(), since, until, skips=skip_invalid
        )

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

    def _queries(self) -> QueryService:
        """The service that answers queries.

        A worker in this process may be the only way to its tables, if it uses the same cluster.
        """
        self._connection.check_open()
        own = self._connection.queries
        local: QueryService = getattr(self._app, "_query_service", None) or own
        if not isinstance(own, RoutedTables):
            return local
        is_same = isinstance(local, RoutedTables) and local.bootstrap == own.bootstrap
        return local if is_same else own

    def _check(self, given: Any, kind: Any, what: str) -> None:
        self._connection.check_open()
        check_part(self._app, given, kind, what)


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
