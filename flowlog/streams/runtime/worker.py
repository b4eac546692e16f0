"""A worker: runs an app against a cluster, starts again after errors that pass, and serves queries.

The thread that calls `run` does the work; see `TaskLoop`. Other threads include the client's, the
restorer, an event loop for async steps, the HTTP server, the sampler and the watchdog.
"""

from __future__ import annotations

import dataclasses
import logging
import os
import threading
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any, Final

from flowlog.base import open_files
from flowlog.base.data_paths import data_path
from flowlog.base.logs import RARELY
from flowlog.base.own_process import rare_garbage_collection, undone_in_children
from flowlog.client.choice import Choice, choose_transport
from flowlog.client.errors import (
    AUTH_FAILED,
    NOT_ALLOWED,
    TOPIC_NOT_FOUND,
    UNSUPPORTED,
    ClientError,
    is_transient,
)
from flowlog.client.permissions import grant_app_command
from flowlog.client.resolving import with_own_login
from flowlog.client.settings import ClientSettings
from flowlog.config.file import load_config
from flowlog.config.sections import HttpSettings, http_settings
from flowlog.errors import ConfigError, FlowlogError
from flowlog.registry.errors import RegistryError
from flowlog.streams.activity.reading import read_worker
from flowlog.streams.control.checks.doubled_rows import (
    refuse_unfinished_recompute,
    sources_of_sinks,
)
from flowlog.streams.control.creating import SLOW_TOPIC_HINT
from flowlog.streams.control.logs.matches import may_pass
from flowlog.streams.errors import StateError
from flowlog.streams.migration_errors import OLD_WORKERS_RUN
from flowlog.streams.queries.owners import Owners
from flowlog.streams.queries.remote import RoutedTables
from flowlog.streams.runnable import RunnableApp
from flowlog.streams.runtime.connectors.runner import Connectors
from flowlog.streams.runtime.jobs.job import Backlog
from flowlog.streams.runtime.reporting.reporter import Reporter
from flowlog.streams.runtime.restoring.event_indexer import EventIndexer
from flowlog.streams.runtime.results.crash_trail import TRAIL
from flowlog.streams.runtime.serving.http_server import HttpServer, OpenPages
from flowlog.streams.runtime.serving.served_worker import ServedWorker
from flowlog.streams.runtime.tasks.task_set import DamagedStoreError, OpenStore
from flowlog.streams.state.budget import DEFAULT_MEMORY, StateMemory
from flowlog.streams.state.rocks_database import OPEN_FILES_MIN
from flowlog.streams.state.rocks_folders import StoreFolders
from flowlog.streams.state.store import Store
from flowlog.streams.topology.topology import Topology
from flowlog.streams.topology.upkeep.file_inputs import FileInputs
from flowlog.streams.transports.direct.group_input import InterpreterHeldError
from flowlog.streams.transports.direct.transport import DirectTransport
from flowlog.streams.transports.kafka.login_watch import LoginWatch
from flowlog.streams.transports.kafka.transport import KafkaTransport
from flowlog.web.server import refuse_open_port

from .commit_check import CommitsLostError
from .reach_watch import CHECK_S, ReachWatch
from .serving.write_waits import WriteWaits
from .session import COMMIT_INTERVAL_MS, Session, SessionOptions
from .watchdog import CallTooLongError

log: Final = logging.getLogger("flowlog.streams.worker")

DEFAULT_STATE_DIR: Final = Path("flowlog-state")
START_WAIT_S: Final = 60.0
NEW_TOPICS_WAIT_S: Final = 600.0
RESTART_PAUSE_S: Final = 1.0


class Worker(ServedWorker):
    """One member of an app's group, which runs its part of the tasks until it is stopped."""

    def __init__(
        self,
        app: RunnableApp,
        *,
        bootstrap: str,
        state_dir: Path | None = None,
        http: str | None = None,
        client_config: Mapping[str, Any] | None = None,
        commit_interval_ms: int = COMMIT_INTERVAL_MS,
        standbys: bool = False,
        open_store: OpenStore | None = None,
        state_memory: str | None = None,
        access: HttpSettings | None = None,
        transport: str | None = None,
        open_pages: OpenPages | None = None,
        backlog: Backlog | None = None,
    ) -> None:
        """Nothing connects yet.

        Args:
            bootstrap: HOST:PORT,... of the cluster.
            state_dir: where tables are stored; one per worker process. `flowlog-state` if None.
            http: HOST:PORT to serve queries at; port 0 for a free port, PORT+ for that port or the
                next free one; no server if None.
            client_config: librdkafka properties that override the worker's own.
            commit_interval_ms: the time between commits; at least a second during a backlog.
            standbys: keep standbys of the tables that would move here if another worker died.
            open_store: opens stores; RocksDB under `state_dir` if None.
            state_memory: the memory budget for all tables, such as "2GB"; `FLOWLOG_STATE_MEMORY` or
                512MB if None.
            access: the token and TLS of the workers' HTTP ports; as configured if None.
            transport: "auto", "direct" or "librdkafka"; `FLOWLOG_TRANSPORT` or "auto" if None.
            open_pages: makes what else its HTTP port serves, such as the console.
            backlog: for `flowlog dev` and `flowlog run`.

        Raises:
            ConfigError: `state_memory` is not a valid size, a source needs an HTTP port, that
                port would be open to other machines, or the transport cannot be used.
        """
        self._app = app
        self._name = app.topology().app
        settings = ClientSettings(
            bootstrap=bootstrap,
            properties=dict(client_config or {}),
            reader_group=self._name,
            replication_factor=app.replication_factor,
            http=access or http_settings(load_config()),
        )
        if http is not None:
            refuse_open_port(http, settings.http)
        if (
            settings.http.needs_own_token
        ):  # It may not be allowed to read the other workers' tokens.
            own = with_own_login(settings.http, settings.properties)
            settings = dataclasses.replace(
                settings, http=dataclasses.replace(own, names_login=None)
            )
        self.access = settings.http
        self._logins = LoginWatch(settings, lambda: self._transport.cluster.known_addresses())
        settings = dataclasses.replace(
            settings.pinned(), on_refused_login=self._logins.note_refusal
        )
        self._wanted = transport or os.environ.get("FLOWLOG_TRANSPORT")
        self._choice = choose_transport(settings, self._wanted)
        self._transport: DirectTransport | KafkaTransport = open_transport(settings, self._choice)
        memory = StateMemory(
            state_memory or os.environ.get("FLOWLOG_STATE_MEMORY") or DEFAULT_MEMORY
        )
        state_dir = self._state_dir = data_path(state_dir or DEFAULT_STATE_DIR)
        self._trail_file = state_dir / f".{self._name}.running-batch"
        self.last_topology = app.topology()
        """That of its last session, or of the code before the first."""
        self._folders = StoreFolders(
            state_dir / self._name,
            memory,
            app.topology().store_groups(),
            deletes_former_guests=True,
        )
        open_store = open_store or self._folders.open_store
        self.connectors = Connectors(app.topology().connectors, FileInputs(app.topology()).tables)
        for name, sources in sources_of_sinks(app.topology()).items():
            self.connectors.orders[name].sources = sources
        self.has_all_rows = threading.Event()
        self.has_all_rows.set()
        self._options = SessionOptions(
            open_store,
            memory,
            commit_interval_ms,
            standbys,
            connectors=self.connectors,
            backlog=backlog,
            reach=ReachWatch(partial(read_worker, self.access)),
            on_topology=self._follow_topology,
        )
        self.counters = self._options.counters
        self.input_end = self._options.input_end
        self._reach = self._options.reach
        self._http_address = http
        self._open_pages = open_pages
        self._server: HttpServer | None = None
        self._tables = None
        self._write_waits = WriteWaits(lambda: self._session, lambda: RoutedTables(self))
        self._reporter = Reporter()
        if http is None and self.connectors.endpoints:
            raise ConfigError(
                f"{self._name} takes requests at {self.connectors.endpoints[0].path}, but this"
                " worker has no HTTP port",
                hint='give it one: --http HOST:PORT, or app.run(http="127.0.0.1:6066")',
            )

    def watch_stores(self, on_open: Callable[[str, int, Store], None]) -> None:
        """Before it runs: have it pass each store that it opens, with its name and partition."""
        open_store = self._options.open_store

        def open_watched(name: str, partition: int) -> Store:
            on_open(name, partition, store := open_store(name, partition))
            return store

        self._options = dataclasses.replace(self._options, open_store=open_watched)

    def run(self, stop: threading.Event, *, owns_process: bool = True) -> None:
        """Work until `stop` is set, then commit and leave the group.

        Args:
            owns_process: whether it may tune the garbage collector, and report a crash of the process.

        Raises:
            ProcessingError: a step raised and its policy is to stop.
            FlowlogError: the cluster cannot be reached at start, or refuses for good.
        """
        open_files.raise_limit()  # Each task with tables needs some files.
        tuning = rare_garbage_collection() if owns_process else nullcontext()
        trail = TRAIL.kept_in(self._trail_file) if owns_process else nullcontext()
        with tuning, trail, undone_in_children(self._release_port):
            try:
                with self._logins.watching(stop) as own_stop:
                    self._transport.cluster.metadata()  # A wrong address fails at once.
                    self._reach.start(self._transport)
                    self._keep_running(own_stop)
            except Exception as error:
                if open_files.is_out_of_files(error):
                    raise self._out_of_files() from error
                if isinstance(error, FlowlogError) and error.code == NOT_ALLOWED:
                    error.hint = "an administrator can grant all that the app needs"
                    error.try_command = grant_app_command(self._transport.settings.user)
                raise
            finally:
                self._reach.close()
                self.connectors.close()
                self._stop_queries()
                self._write_waits.close()
                if self._server is not None:
                    self._server.stop()
                    self._server = None
                self._reporter.close()

    def _out_of_files(self) -> StateError:
        return StateError(
            f"the worker has reached its limit of {open_files.current_limit():,} open files. Each"
            f" task with tables needs about {OPEN_FILES_MIN} of them",
            hint="raise the hard limit (ulimit -Hn, LimitNOFILE= in systemd, --ulimit nofile in"
            " Docker), or share the partitions among more workers",
        )

    def _keep_running(self, stop: threading.Event) -> None:
        """Run sessions until `stop` is set. Only the first start gives up on transient errors."""
        clock = self._transport.clock
        started_s = clock.monotonic_s()
        give_up_s = started_s + START_WAIT_S
        while True:
            self._fall_back()
            try:
                self._run_session(stop)
            except (CommitsLostError, DamagedStoreError) as error:
                log.error("%s: %s", self._name, error)
            except CallTooLongError as error:
                log.warning("%s: %s", self._name, error)
                settings = self._transport.settings
                longer = {**settings.properties, "max.poll.interval.ms": str(error.interval_ms)}
                settings = dataclasses.replace(settings, properties=longer)
                self._transport = open_transport(settings, self._choice)
            except InterpreterHeldError as error:
                log.warning("%s: %s", self._name, error)
                self._choice = Choice("a call held the interpreter for too long")
                self._transport = open_transport(self._transport.settings, self._choice)
            except RegistryError as error:  # in another thread than the tasks', which has no limit
                if not error.may_pass:
                    raise
                log.warning("%s: %s; starting again", self._name, error)
            except ClientError as error:
                is_early = is_transient(error) and clock.monotonic_s() <= give_up_s
                if error.code == OLD_WORKERS_RUN:
                    started_s = clock.monotonic_s()
                    give_up_s = started_s + START_WAIT_S
                elif error.code == AUTH_FAILED and self._logins.is_needed:
                    self._logins.note_refusal()
                elif error.code == UNSUPPORTED and self._fall_back():
                    pass
                elif error.code == TOPIC_NOT_FOUND and not self.has_started:
                    # A worker creates the topics that it lacks, so the brokers are only behind.
                    give_up_s = started_s + NEW_TOPICS_WAIT_S
                    if clock.monotonic_s() > give_up_s:
                        error.hint = SLOW_TOPIC_HINT
                        raise
                    log.warning("%s: waiting for the brokers to set up its topics", self._name)
                elif not (may_pass(error) if self.has_started else is_early):
                    raise
                _log_restart(self._name, error)
                stop.wait(RESTART_PAUSE_S)
            self._stay_out(stop)
            if stop.is_set():
                return

    def _stay_out(self, stop: threading.Event) -> None:
        """Between two sessions, stay out of all groups for as long as the worker has to make way."""
        while True:
            if self._server is not None:  # Its liveness probe asks the last session.
                self._session.watchdog.note_poll()
            if not self._reach.is_making_way:
                return
            self.connectors.close()
            if stop.wait(CHECK_S / 4):
                return

    def _fall_back(self) -> bool:
        """Change to librdkafka if the cluster or its data have turned out to need it."""
        if not self._choice.is_direct:
            return False
        settings = self._transport.settings
        is_transactional = self._app.processing == "exactly_once"
        self._choice = choose_transport(settings, self._wanted, is_transactional=is_transactional)
        if not self._choice.is_direct:
            self._transport = open_transport(settings, self._choice)
        return not self._choice.is_direct

    def _follow_topology(self, topology: Topology) -> None:
        self.last_topology = topology
        self._folders.set_tasks(topology.store_groups())

    def _run_session(self, stop: threading.Event) -> None:
        """Join the group and work, until `stop` is set or the worker has to start again."""
        if self._options.backlog is None and not self.has_started:
            refuse_unfinished_recompute(self._transport.open_admin(), self._name)
        session = Session(self._app, self._transport, self._options, stop)
        try:
            with session, self._indexing_events(session):
                self._work(session)
        finally:
            if session.has_joined or stop.is_set():
                log.info("%s: worker stopped", self._name)

    def _indexing_events(self, session: Session) -> AbstractContextManager[None]:
        self._indexer = EventIndexer(
            session.context.quick_admin,
            self._options.open_store,
            lambda: session.tasks.running.values(),
        )
        has_events = any(node.events for _, node in session.topology.stores())
        return self._indexer.running(self._transport) if has_events else nullcontext()

    def _work(self, session: Session) -> None:
        try:
            self._serve_queries(session)
            self.has_started = True
            if session.has_joined:
                bootstrap = self._transport.settings.bootstrap
                log.info("%s: worker started on %s with %s", self._name, bootstrap, self._choice)
            while not session.is_over:
                session.step()
            session.release()
        finally:
            # Across these restarts, queries in this process go on too.
            if session.has_joined and not session.is_outdated:
                self._stop_queries()

    def _serve_queries(self, session: Session) -> None:
        self._quick_cluster = self._transport.cluster.quick()
        self.owners = Owners(session.context.quick_admin, self._name, session.topology)
        session.committer.on_commit = self._note_commit
        self._session = session
        if self._http_address is not None:
            self._reporter.watch(session)
        tables = self._tables = RoutedTables(self)
        # The HTTP server may keep these tables for the next session.
        tables.event_index_of = lambda part: self._indexer.index_of(part)
        tables.start_wait = self._write_waits.start
        self._app.set_query_service(tables)
        if self._http_address is not None and self._server is None:
            server = self._server = HttpServer(
                self,
                tables,
                self._http_address,
                self._transport.settings,
                self._open_pages,
                self._state_dir,
            )
            self.own_address = server.start()
            log.info("%s: serving queries at %s", self._name, server.url)
        session.committer.address = self.own_address

    def _note_commit(self, started_s: float) -> None:
        self.owners.renew_lease(started_s)
        self._write_waits.note_commit()

    def _stop_queries(self) -> None:
        """End the queries in this process. The HTTP port answers probes, and passes queries on."""
        if self._tables is not None:
            self._tables = None
            self._app.set_query_service(None)

    def _release_port(self) -> None:
        """Close the HTTP socket in a child process.

        A child that outlives the worker must not keep the port from the next one.
        """
        if self._server is not None:
            self._server.close_socket()

    @property
    def queries(self) -> RoutedTables | None:
        """The way to the app's tables while a session runs."""
        return self._tables

    def is_ready(self) -> bool:
        """Like `unready_reason`; it may also be called before the worker has started."""
        return self.has_started and self.unready_reason() is None


def open_transport(settings: ClientSettings, choice: Choice) -> DirectTransport | KafkaTransport:
    """Make the chosen transport. Nothing connects yet."""
    return DirectTransport(settings) if choice.is_direct else KafkaTransport(settings)


def _log_restart(app: str, error: ClientError) -> None:
    if error.code == OLD_WORKERS_RUN:
        advice = f"Hint: {error.hint}. Try: {error.try_command}"
        log.warning("%s, so this worker waits (%s). %s", error, error.code, advice, extra=RARELY)
    else:
        log.warning("%s: %s; starting again", app, error)
