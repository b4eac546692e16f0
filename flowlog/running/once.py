"""`App.run_once` and `flowlog run`: a worker in the calling thread, and a thread that says when it is done."""

from __future__ import annotations

import logging
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from math import inf
from pathlib import Path
from typing import Any, Final

from flowlog.base.background import in_background
from flowlog.base.text_files import data_path
from flowlog.base.text_values import plural
from flowlog.client.cluster import Cluster
from flowlog.client.resolving import BOOTSTRAP_NAMES, resolve_settings
from flowlog.client.settings import ClientSettings
from flowlog.config.file import load_config
from flowlog.config.sections import WorkerSettings, worker_settings
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.connection.catching_up import CatchUp
from flowlog.streams.connection.kafka import KafkaConnection
from flowlog.streams.connectors.protocols import ConnectorError
from flowlog.streams.control.logs.app_logs import LetterLog
from flowlog.streams.control.logs.erasure_log import ErasureLog
from flowlog.streams.losses import MEANINGS, noted_losses
from flowlog.streams.runnable import RunnableApp
from flowlog.streams.runtime.results.counters import Outcome
from flowlog.streams.runtime.worker import Worker
from flowlog.streams.topology.connectors import DeclaredSink, DeclaredSource
from flowlog.streams.topology.topology import Topology
from flowlog.streams.transports.direct.transport import admin_of

from .data_folder import open_for_run
from .earlier_rows import EarlierRows
from .results import RunResults
from .summary import RunSummary
from .whole_input import WholeInputApp, check_targets
from .workers import new_worker, uses_cluster

log: Final = logging.getLogger("flowlog.run")

PAUSE_S: Final = 0.05
REPORT_S: Final = 30.0
FAILING_S: Final = 120.0
STANDBY_S: Final = 120.0
"""The run fails if another worker has a source for so long. A killed one loses it sooner."""
REPLAY_S: Final = 30.0
"""The run leaves dead letters waiting if no replay ends for so long, as during a rebuild."""


def run_once(
    app: RunnableApp,
    bootstrap: str | None,
    properties: Mapping[str, Any] | None,
    profile: str | None,
    given: WorkerSettings,
    data_dir: str | None,
) -> RunSummary:
    """See `App.run_once`."""
    file, cluster = load_config(profile=profile), None
    named = bootstrap or next(
        (str(v) for k, v in (properties or {}).items() if k in BOOTSTRAP_NAMES), None
    )
    if uses_cluster(named, data_dir, file):
        cluster = resolve_settings(bootstrap, properties, file=file)
    run = Run(app, cluster, worker_settings(file, given), data_dir)
    return run.run(threading.Event(), owns_process=False)


class Run:
    """One run. Without `cluster` and `data_dir` it keeps nothing, and ends the input."""

    def __init__(
        self,
        app: RunnableApp,
        cluster: ClientSettings | None,
        own: WorkerSettings,
        data_dir: str | Path | None,
    ) -> None:
        """Raises ConfigError if the run could not end."""
        _refuse_endless(app.topology())
        self._is_whole = cluster is None and data_dir is None
        self._app = app
        self._sinks = [one for one in app.topology().connectors if isinstance(one, DeclaredSink)]
        self._cluster, self._own, self._data_dir = cluster, own, data_dir
        self._topology = app.topology()
        self._worker: Worker | None = None
        self._replaced: tuple[str, ...] = ()

    def read_count(self) -> int:
        """How many records the sources have read so far. Any thread may ask."""
        statuses = self._worker.connectors.statuses() if self._worker else []
        return sum(one.records for one in statuses if one.kind == "source")

    def run(self, stop: threading.Event, *, owns_process: bool) -> RunSummary:
        """Return when the sinks have all results. It sets `stop`.

        Raises:
            KeyboardInterrupt: someone else has set `stop` before the end.
            FlowlogError: as for a worker; or a target has rows that would be doubled.
        """
        results = RunResults(self._app, is_whole=self._is_whole)
        with results.collecting():
            self._app = WholeInputApp(self._app) if self._is_whole else self._app
            return self._run(stop, results, owns_process=owns_process)

    def _run(self, stop: threading.Event, results: RunResults, *, owns_process: bool) -> RunSummary:
        losses = noted_losses()
        with self._place() as (settings, own):
            settings = replace(
                settings,
                reader_group=self._app.topology().app,
                replication_factor=self._app.replication_factor,
            )
            worker = self._worker = new_worker(
                self._app, settings, replace(own, http=None), is_alone=self._cluster is None
            )
            results.follow(worker)
            if self._is_whole:
                check_targets(self._sinks, _most_partitions(self._app))
            earlier = self._earlier_rows(settings)
            if earlier.sinks:
                worker.connectors.hold_sinks()
            worker.connectors.end_sources()
            ending = in_background(
                lambda: self._end(worker, settings, earlier, stop), "flowlog-run"
            )
            try:
                worker.run(stop, owns_process=owns_process)
            finally:
                stop.set()
                ending.exception()
                with suppress(FlowlogError):
                    earlier.remember()
            if not ending.result():
                raise KeyboardInterrupt
            tables = results.keep(settings, own.state_dir)
        return self._summary(worker, noted_losses() - losses)._with_tables(tables)

    def _earlier_rows(self, settings: ClientSettings) -> EarlierRows:
        records = None if self._data_dir is None else data_path(self._data_dir) / "code"
        admin = admin_of(Cluster(settings))
        earlier = EarlierRows(admin, self._topology, records, is_whole=self._is_whole)
        earlier.plan_run()
        return earlier

    @contextmanager
    def _place(self) -> Iterator[tuple[ClientSettings, WorkerSettings]]:
        if self._cluster is not None:
            yield self._cluster, self._own
            return
        with open_for_run(self._data_dir) as opened:
            yield opened.settings, replace(self._own, state_dir=str(opened.folder.state_dir))

    def _end(
        self, worker: Worker, settings: ClientSettings, earlier: EarlierRows, stop: threading.Event
    ) -> bool:
        """Stop the worker when all is done; False if it has stopped before."""
        try:
            watch = _Watch(worker, stop)
            watch.until(watch.unfinished_source)
            watch.until(lambda: "" if worker.is_ready() else "the tasks to start")
            worker.input_end.closes_steps = self._is_whole
            worker.input_end.is_requested = self._cluster is None  # Nobody else has its broker.
            if self._is_whole:
                watch.until(lambda: "" if worker.input_end.is_reached else "the steps to finish")
            if stop.is_set():
                return False
            with closing(KafkaConnection(self._app, settings)) as connection:
                _wait_for_erasures(connection, watch)
                _wait_for_replays(connection, watch)
                _catch_up(connection, worker, watch, sinks=False)
                if stop.is_set():
                    return False
                self._replaced = tuple(earlier.replace())
                worker.connectors.release_sinks()
                worker.connectors.flush_sinks()
                _catch_up(connection, worker, watch, sinks=True)
            return not stop.is_set()
        finally:
            stop.set()

    def _summary(self, worker: Worker, losses: Counter[str]) -> RunSummary:
        tasks, statuses = worker.counters.snapshot().values(), worker.connectors.statuses()
        topology = self._app.topology()

        def by_step(*outcomes: Outcome) -> Counter[str]:
            found: Counter[str] = Counter()
            for name, step in (one for task in tasks for one in task.steps.items()):
                found[name] += sum(getattr(step, one) for one in outcomes)
            return found

        read = sum((Counter(task.topics) for task in tasks), Counter[str]())
        own = {one.name for one in topology.internal_topics}
        sources = {one.name: one.records for one in statuses if one.kind == "source"}
        failed = by_step("skipped", "dead_letters", "set_aside")
        failed.update({one.name: one.skipped + one.dead_letters for one in statuses})
        if late := +by_step("late"):
            del losses["late"]
        return RunSummary(
            read={name: count for name, count in read.items() if name not in own} | sources,
            written={one.name: one.records for one in statuses if one.kind == "sink"},
            late=dict(late),
            failed=dict(+failed),
            unreadable={one.name: one.unreadable for one in statuses if one.unreadable},
            dropped=dict(+by_step("dropped")),
            losses=tuple(MEANINGS[kind] for kind in losses),
            replaced=self._replaced,
            has_closed_windows=self._is_whole,
        )


class _Watch:
    """Waits, says now and then what for, and gives up on connectors that get nowhere."""

    def __init__(self, worker: Worker, stop: threading.Event) -> None:
        self._connectors, self._counters, self._stop = worker.connectors, worker.counters, stop
        self._standby_s: dict[str, float] = {}

    def until(self, missing: Callable[[], str]) -> None:
        """Wait until the function names nothing to wait for, or the worker stops."""
        report_s, count = time.monotonic() + REPORT_S, self._record_count()
        while (found := missing()) and not self._stop.wait(PAUSE_S):
            for one in self._connectors.statuses():
                if one.failing_s > FAILING_S:
                    raise ConnectorError(f"{one.kind} {one.name} keeps failing: {one.error}")
            if time.monotonic() > report_s:
                report_s, before, count = report_s + REPORT_S, count, self._record_count()
                level = logging.WARNING if count == before else logging.INFO
                log.log(level, "still waiting for %s", found)

    def _record_count(self) -> int:
        """It grows while anything moves."""
        count = sum(one.total("records") for one in self._counters.snapshot().values())
        return count + sum(one.records for one in self._connectors.statuses())

    def unfinished_source(self) -> str:
        """Raises FlowlogError if another worker keeps one."""
        for one in self._connectors.statuses():
            if one.kind != "source" or one.state == "finished":
                continue
            if one.state != "standby":
                self._standby_s.pop(one.name, None)
                return f"source {one.name} to end; it has read {one.records:,} records"
            if (
                time.monotonic() - self._standby_s.setdefault(one.name, time.monotonic())
                > STANDBY_S
            ):
                raise ConnectorError(
                    f"another worker reads source {one.name}",
                    hint="stop the app's workers, or wait for the earlier run to end",
                )
            return f"source {one.name} to start; another worker may have it"
        return ""


def _wait_for_erasures(connection: KafkaConnection, watch: _Watch) -> None:
    erasures = ErasureLog(admin_of(connection.cluster), connection.topology.app)
    watch.until(lambda: "the erasure of a key" if erasures.read().unfinished else "")


def _wait_for_replays(connection: KafkaConnection, watch: _Watch) -> None:
    letters = LetterLog(admin_of(connection.cluster), connection.topology.app)
    last_count, until_s = 0, inf

    def missing() -> str:
        nonlocal last_count, until_s
        if (count := len(letters.read().replays.waiting)) != last_count:
            last_count, until_s = count, time.monotonic() + REPLAY_S
        if count and time.monotonic() > until_s:
            log.warning("the run has not replayed %s", plural(count, "waiting dead letter"))
            return ""
        return f"the replay of {plural(count, 'dead letter')}" if count else ""

    watch.until(missing)


def _catch_up(connection: KafkaConnection, worker: Worker, watch: _Watch, *, sinks: bool) -> None:
    wait = CatchUp(
        connection, worker.queries or connection.queries, inf, sinks=sinks, sources=False
    )
    done = in_background(wait.run, "flowlog-catch-up")
    try:
        watch.until(lambda: "" if done.done() else wait.waits_for)
    finally:
        wait.cancelled.set()
    if done.done():
        done.result()


def _refuse_endless(topology: Topology) -> None:
    for one in topology.connectors:
        if isinstance(one, DeclaredSource) and (
            one.info.is_endless or one.info.on_every_worker or one.info.has_snapshot
        ):
            raise ConfigError(
                f"source {one.name} ({one.info.description}) has no end, so the run would never finish",
                hint="run the app with flowlog dev or flowlog worker, or read files with fl.io.files",
            )


def _most_partitions(app: RunnableApp) -> int:
    counts = [app.partitions, *(one.partitions for one in app.topology().external_topics)]
    counts += (one.partitions for one in app.topology().internal_topics)
    return max(one or 1 for one in counts)
