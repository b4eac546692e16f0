"""`fl.App`, the class of a stream processing app, with the methods that run it or connect to it.

It adds SQL views to the declaring methods of `DeclaredApp`. Each method imports its code on first
use.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Literal, overload

from flowlog.base.extras import require
from flowlog.base.platforms import naming_platform
from flowlog.config.sections import DEFAULT_HTTP, NO_HTTP, WorkerSettings
from flowlog.streams.api.app import DeclaredApp
from flowlog.streams.api.stream import Topic
from flowlog.streams.durations import Duration
from flowlog.streams.on_error import OnError
from flowlog.streams.topology.graph.resources import Fakes

if TYPE_CHECKING:
    import threading

    from flowlog.streams.api.stream import Stream
    from flowlog.streams.api.table import Table
    from flowlog.streams.testing import TestDriver

    from .opening import Connecting
    from .summary import RunSummary
    from .worker_processes import Workers

    class ViewResult[V](Table[Any, V], Stream[Any, V]):  # type: ignore[misc]  # Only the query tells which.
        """The result of `App.view`, for type checkers: a table or a stream, with values of the type `V`."""


class App(DeclaredApp):
    """A stream application. Creating one and decorating functions with it does no I/O.

    The examples of all steps go on from this one:

        from dataclasses import dataclass

        import flowlog as fl

        @dataclass
        class Order:
            customer: str
            item: str
            amount: int

        app = fl.App("shop")
        orders = app.topic("orders", value=Order)
        cities = app.table("cities", value=str)  # by customer

    Args:
        name: the consumer group's name, and the prefix of the app's internal topics.
        on_error: the default policy for all steps: "stop" (default), "skip" or `fl.dlq()`.
        processing: "exactly_once" (default): readers of committed records see the results of every
            record once, despite crashes. "at_least_once": results are readable a few ms sooner,
            but after a crash some records count more than once, in tables too.
        partitions: the default partition count of new topics; the broker's default if None.
        version: each version has its own tables; `flowlog app rebuild` computes those of a higher
            version while the current one runs.
        wait: windows, joins and timers wait so long for a partition whose producers are silent. "10s"
            unless given. It delays no update.
        max_ahead: a record further ahead of both the clock and its stream does not move time, and
            is set aside. "1d" unless given; in `app.test()`, whose clock stands still, "180d".
        future_start: whether a stream may begin further ahead of the clock than that.
        leader_wait: after the leader of a busy partition has failed, windows and timers wait at most
            this long for its producers to find the new one. "90s" unless given.
        replication_factor: of the topics that the app creates; if None, the brokers' default, or 3 on
            three brokers where nobody has set that.
        accept_missing_input: the names of topics from which a backfill may compute results, although
            records have expired or were compacted; or of changelogs that have lost their first records.
            The app also goes on after any gap in these topics.
        accept_grown_input: the names of topics that have got more partitions, and whose keys may
            therefore be split between tasks, or have their records reordered.
        registry: the schema registry, as a URL or an `fl.Registry`; `FLOWLOG_REGISTRY` if None.
    """

    @overload
    def view[V](
        self,
        name: str,
        sql: str,
        *,
        value: type[V],
        functions: Iterable[Callable[..., Any]] | Mapping[str, Callable[..., Any]] = (),
        keep_streams: bool = False,
        on_error: OnError | None = None,
        backfill: bool = False,
        partitioned: bool = False,
        grace: Duration | None = None,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        history: Duration | None = None,
        emit: Literal["close", "update"] = "close",
        retention: Duration | None = None,
    ) -> ViewResult[V]: ...
    @overload
    def view(
        self,
        name: str,
        sql: str,
        *,
        value: None = None,
        functions: Iterable[Callable[..., Any]] | Mapping[str, Callable[..., Any]] = (),
        keep_streams: bool = False,
        on_error: OnError | None = None,
        backfill: bool = False,
        partitioned: bool = False,
        grace: Duration | None = None,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        history: Duration | None = None,
        emit: Literal["close", "update"] = "close",
        retention: Duration | None = None,
    ) -> ViewResult[dict[str, Any]]: ...
    def view(
        self,
        name: str,
        sql: str,
        *,
        value: type[Any] | None = None,
        functions: Iterable[Callable[..., Any]] | Mapping[str, Callable[..., Any]] = (),
        keep_streams: bool = False,
        on_error: OnError | None = None,
        backfill: bool = False,
        partitioned: bool = False,
        grace: Duration | None = None,
        late: str | Topic[Any, Any] | None = None,
        idle_close: Duration | None = None,
        history: Duration | None = None,
        emit: Literal["close", "update"] = "close",
        retention: Duration | None = None,
    ) -> Any:
        """A query in DuckDB's SQL whose result stays up to date. It needs flowlog's extra `duckdb`.

        The query names the topics, tables, steps and views that the app has so far. Their columns are the
        declared fields, and `_key`. The result is a `Stream` if rows are only added, and else a `Table`.

        A table has the key of its GROUP BY or its source, or else an opaque text. Several columns make a
        tuple, and a single NULL is the key `r"\\N"`. An aggregate without GROUP BY has the key `"all"`,
        and no row until one of its sources has had one.

            sold = app.view("sold", "select item, sum(amount) as total from orders group by item")

        Args:
            value: a class with a field for each column. Without it, rows are dicts.
            functions: annotated Python functions that the query may call, by their names. They are called
                again to take a row back, and must then give the same result.
            keep_streams: allow a store to keep every record of a stream forever, as a join has to.
            on_error: for a row whose expression fails; the app's policy unless given.
            backfill: if the view is added to an app that has run, it begins with the existing input.
            partitioned: spread the view over the workers, if it outgrows one core. While input flows, it
                may then show rows that were never true.
            grace: how late a record may come. With it, groups by buckets of event time are windows that
                close, and joins with bounds on event time forget old records. OVER and ASOF JOIN need it.
            late: the topic for late records. Without it they are dropped, counted and logged.
            idle_close: emit what waits for time after so long without records.
            history: how late a left record of an ASOF JOIN may be; the grace unless this is longer.
            emit: with "update", a view that ends with windows is a table that has the open ones too.
            retention: how long that table keeps a window, from its start; a day unless it is open longer.

        Raises:
            TopologyError: SQL that views cannot run, with its position.
        """
        require("sqlglot", extra="duckdb", needed_by="app.view")
        from flowlog.views.declaring import add_view
        from flowlog.views.time_plan import Timing

        return add_view(
            self,
            name,
            sql,
            value=value,
            functions=functions,
            keep_streams=keep_streams,
            on_error=on_error,
            backfill=backfill,
            partitioned=partitioned,
            timing=Timing(grace, late, idle_close, history, emit, retention),
        )

    @naming_platform()
    def test(self, *, partitions: int = 1, resources: Fakes | None = None) -> TestDriver:
        """Run the app without a broker: synchronous, with a clock that stands still.

        Args:
            partitions: the partition count of topics that do not specify one.
            resources: objects that replace resources, by function or name: `{http: fake}`.
        """
        from flowlog.streams.testing import TestDriver

        return TestDriver(self, partitions=partitions, resources=resources)

    @naming_platform()
    def run(
        self,
        bootstrap: str | None = None,
        *,
        state_dir: str | None = None,
        http: str | None = None,
        state_memory: str | None = None,
        settings: Mapping[str, Any] | None = None,
        profile: str | None = None,
        stop: threading.Event | None = None,
    ) -> None:
        """Run a worker in this process until Ctrl-C or SIGTERM. Beside other code, see `running`.

        What is not given comes from the environment, then from `flowlog.toml`.

        Args:
            bootstrap: HOST:PORT,...; `FLOWLOG_BOOTSTRAP` or 127.0.0.1:9092 unless given.
            state_dir: where tables are kept; `flowlog-state` here unless given.
            http: HOST:PORT to serve queries on, PORT+ for that port or the next free one; off by
                default. Without it other workers cannot query this one's tables.
            state_memory: how much memory all tables may take, as "2GB"; `FLOWLOG_STATE_MEMORY` or
                512MB unless given.
            settings: librdkafka's properties, as for `-X`; also callbacks such as `oauth_cb`.
            profile: a profile of `flowlog.toml`; `FLOWLOG_PROFILE` unless given.
            stop: run until this is set instead. Logging and signal handlers are then left alone, as
                they are in any thread but the main one.
        """
        from . import workers

        given = WorkerSettings(state_dir, NO_HTTP if http is None else http, state_memory)
        worker = workers.new_worker(self, *workers.configure(bootstrap, settings, profile, given))
        workers.run_until_stopped(worker, stop)

    @naming_platform()
    def run_once(
        self,
        bootstrap: str | None = None,
        *,
        data_dir: str | os.PathLike[str] | None = None,
        state_dir: str | None = None,
        state_memory: str | None = None,
        settings: Mapping[str, Any] | None = None,
        profile: str | None = None,
        yes: bool = False,
        keep_state: bool = False,
    ) -> RunSummary:
        """Process the input to its end, write the results to the sinks, and return, as `flowlog run` does.

        It starts a broker of its own, closes all windows at the end, and replaces what an earlier run has
        written. With a data folder or a cluster, it processes what is new, and leaves windows open.
        A data folder's results are recomputed after an edit, and after a corrected or a late file.
        Late and failed records raise nothing: check `is_complete` of the summary.
        Afterwards, `table.rows()`, `table.to_pandas()` and `summary.tables` give the results.

        Args:
            bootstrap: a cluster. The environment or `flowlog.toml` may name one too.
            data_dir: keep the topics and tables in this folder, and use no cluster.
            state_dir, state_memory, settings, profile: as in `run`; `state_dir` only with a cluster.
            yes: replace or recompute the results even if that loses rows or repeats calls.
            keep_state: never recompute. As on a cluster, new code applies to new records.

        Raises:
            ConfigError: a source has no end, or there is nothing to read.
            StateError: TARGET_NOT_EMPTY; a sink's target could get rows twice. CONFIRMATION_NEEDED;
                the run needs `yes`.
            ProcessingError: a step raised and its policy is to stop.
        """
        from .data_run import Consent
        from .once import run_once

        folder = None if data_dir is None else os.fspath(data_dir)
        given = WorkerSettings(state_dir, None, state_memory)
        return run_once(self, bootstrap, settings, profile, given, folder, Consent(yes, keep_state))

    @naming_platform()
    def start(
        self,
        bootstrap: str | None = None,
        *,
        processes: int = 1,
        state_dir: str | None = None,
        http: str = DEFAULT_HTTP,
        state_memory: str | None = None,
        settings: Mapping[str, Any] | None = None,
        profile: str | None = None,
    ) -> Workers:
        """Run workers in background processes, for example from a notebook.

        Return when they are ready. Tables can be queried from this process until the workers are
        closed, at the latest on exit. Objects that the app needs from `__main__` are sent to them.

        Args:
            processes: how many; they share the partitions.
            bootstrap, state_dir, http, state_memory, settings, profile: as in `run`.

        Raises:
            ConfigError: the app uses something that cannot be sent to another process.
            FlowlogError: a worker could not start; the message says why.
        """
        from .worker_processes import Workers
        from .workers import configure

        given = WorkerSettings(state_dir, http, state_memory)
        return Workers(self, *configure(bootstrap, settings, profile, given), processes=processes)

    @naming_platform()
    def connect(
        self,
        bootstrap: str | None = None,
        *,
        settings: Mapping[str, Any] | None = None,
        profile: str | None = None,
    ) -> Connecting:
        """Use the app's topics and tables from a program that runs no worker.

        Inside `async with app.connect():`, use `send`, `subscribe`, `get`, `changes` and `caught_up`.
        `with app.connect() as client:` gives their blocking twins. Entering creates the declared
        topics that are missing. Leaving waits for the records that are being sent.

        Args:
            bootstrap, settings, profile: as in `run`.
        """
        from .opening import Connecting

        return Connecting(self, bootstrap, settings, profile)

    @naming_platform()
    def running(
        self,
        bootstrap: str | None = None,
        *,
        state_dir: str | None = None,
        http: str | None = DEFAULT_HTTP,
        state_memory: str | None = None,
        settings: Mapping[str, Any] | None = None,
        profile: str | None = None,
    ) -> Connecting:
        """Like `connect`, with a worker in a thread of this process. The block starts when it is ready.

        If the worker fails, calls raise WORKER_FAILED, an `async with` block is cancelled, and
        leaving the block raises the worker's error.

        Args:
            bootstrap, state_dir, http, state_memory, settings, profile: as in `run`.
        """
        from .opening import Connecting

        return Connecting(
            self, bootstrap, settings, profile, WorkerSettings(state_dir, http, state_memory)
        )

    def lifespan(self, api: object = None) -> Connecting:
        """`running` with its defaults, for a web framework: `FastAPI(lifespan=app.lifespan)`.

        If the worker fails, the process gets SIGTERM, provided that its server handles that signal.
        """
        from .opening import Connecting

        worker = WorkerSettings(None, DEFAULT_HTTP, None)
        return Connecting(self, None, None, None, worker, ends_server=True)
