"""`App.run_once` and `flowlog run`: runs an app as a batch job, to the end of its input.

Each *pass* has a worker in the calling thread, and a thread that says when it is done.

The sinks wait until the steps have processed all input, and then write to staged outputs. On a data
folder, a pass that meets a late row or a changed file ends before that, and the next one begins with a
recompute.

A *recompute* deletes an app's state after its code or files have changed, and processes the input
again.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from flowlog.base.text_values import plural
from flowlog.client.cluster import Cluster
from flowlog.client.resolving import BOOTSTRAP_NAMES, resolve_settings
from flowlog.client.settings import ClientSettings
from flowlog.config.file import load_config
from flowlog.config.sections import WorkerSettings, worker_settings
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.connectors.clearing import StagedOutputLostError
from flowlog.streams.connectors.protocols import ConnectorError
from flowlog.streams.control.commands.recompute.code_record import CodeRecord
from flowlog.streams.control.logs.stored_views import with_stored_plans
from flowlog.streams.control.resources.letters import open_letters
from flowlog.streams.losses import noted_losses
from flowlog.streams.ports import Admin
from flowlog.streams.runnable import RunnableApp
from flowlog.streams.runtime.worker import Worker
from flowlog.streams.topology.graph.connectors import DeclaredSink, DeclaredSource
from flowlog.streams.topology.topology import Topology
from flowlog.streams.transports.direct.transport import admin_of

from .data_folder import DataFolder, open_for_run
from .data_run import Consent, DataRun
from .earlier_rows import EarlierRows
from .following import Following
from .read_files import ReadFiles
from .results import RunResults
from .run_counts import RunCounts
from .run_pass import RunPass
from .staged_outputs import StagedOutputs
from .summary import RunSummary
from .whole_input import WholeInputApp, check_targets, most_partitions
from .workers import new_worker, uses_cluster

log: Final = logging.getLogger("flowlog.run")

PASSES_MAX: Final = 5


def run_once(
    app: RunnableApp,
    bootstrap: str | None,
    properties: Mapping[str, Any] | None,
    profile: str | None,
    given: WorkerSettings,
    data_dir: str | None,
    consent: Consent,
) -> RunSummary:
    """Resolve the settings, and run the app to the end of its input; see `App.run_once`."""
    file = load_config(profile=profile)
    cluster = None
    named = bootstrap or next(
        (str(value) for name, value in (properties or {}).items() if name in BOOTSTRAP_NAMES), None
    )
    if uses_cluster(named, data_dir, file):
        cluster = resolve_settings(bootstrap, properties, file=file)
    with closing(ReadFiles(owns_process=False)) as files:
        run = Run(app, cluster, worker_settings(file, given), data_dir, consent, files)
        return run.run(threading.Event(), owns_process=False)


class Run:
    """One run of an app to the end of its input.

    Without `cluster` and `data_dir` it keeps nothing, and ends the input.
    """

    def __init__(
        self,
        app: RunnableApp,
        cluster: ClientSettings | None,
        own: WorkerSettings,
        data_dir: str | Path | None,
        consent: Consent,
        files: ReadFiles,
    ) -> None:
        """Raises ConfigError if the run could not end."""
        _refuse_endless(app.topology())
        if consent.yes and consent.keep_state:
            raise ConfigError("a run either recomputes or keeps its state", hint="leave one out")
        self._is_whole = cluster is None and data_dir is None
        self._app = app
        self._results = RunResults(app, is_whole=self._is_whole)
        self._sinks = [
            connector
            for connector in app.topology().connectors
            if isinstance(connector, DeclaredSink)
        ]
        self._cluster = cluster
        self._own = own
        self._data_dir = data_dir
        self._topology = app.topology()
        self._consent = consent
        self._files = files
        self._worker: Worker | None = None
        self._data: DataRun | None = None
        self._counts = RunCounts()

    def read_count(self) -> int:
        """How many records the sources have read so far. Any thread may ask."""
        statuses = self._worker.connectors.statuses() if self._worker else []
        return sum(status.records for status in statuses if status.kind == "source")

    def run(self, stop: threading.Event, *, owns_process: bool) -> RunSummary:
        """Return when the sinks have all results.

        Raises:
            KeyboardInterrupt: someone has set `stop` before the end.
            FlowlogError: as for a worker; or the run would double or lose rows.
        """
        with self._results.collecting(), ExitStack() as stack:
            self._app = WholeInputApp(self._app) if self._is_whole else self._app
            settings, own = stack.enter_context(self._place())
            settings = replace(
                settings,
                reader_group=self._app.topology().app,
                replication_factor=self._app.replication_factor,
            )
            admin = admin_of(Cluster(settings))
            record_dir = None
            if self._data_dir is not None:
                folder = DataFolder.named(self._data_dir)
                self._data = DataRun(self._app, admin, folder, self._consent, self._files)
                record_dir = stack.enter_context(closing(self._data)).record_dir
            if self._is_whole:
                check_targets(self._sinks, most_partitions(self._app))
            earlier = EarlierRows(admin, self._topology, record_dir, is_whole=self._is_whole)
            earlier.plan_run(self._consent)
            try:
                summary = self._passes(admin, own, earlier, stop, owns_process=owns_process)
            finally:
                with suppress(FlowlogError):
                    earlier.remember()
            if self._data is not None:
                self._data.note_finished()
            if not (self._is_whole or summary.failed):
                _warn_of_open_letters(admin, self._topology)
            topology = with_stored_plans(admin, self._app.topology())
            tables = self._results.keep(topology, settings, own.state_dir)
            return summary._with_tables(tables)

    @contextmanager
    def _place(self) -> Iterator[tuple[ClientSettings, WorkerSettings]]:
        if self._cluster is not None:
            yield self._cluster, self._own
            return
        with open_for_run(self._data_dir) as opened:
            yield opened.settings, replace(self._own, state_dir=str(opened.folder.state_dir))

    def _passes(
        self,
        admin: Admin,
        own: WorkerSettings,
        earlier: EarlierRows,
        stop: threading.Event,
        *,
        owns_process: bool,
    ) -> RunSummary:
        data = self._data
        following = None
        confirm = self._consent.confirm_replacing
        for passes_left in reversed(range(PASSES_MAX)):
            if data is not None:
                following, decision = data.prepare(earlier.ids)
                if decision.action == "recompute":
                    self._counts.start_over(decision.rereads or ())
            worker = self._new_worker(admin, own, following)
            earlier.instruct(worker.connectors)
            replaced = earlier.replaced_ids(data.record if data else CodeRecord())
            losses = noted_losses()
            try:
                with closing(
                    StagedOutputs(admin, self._sinks, confirm, is_whole=self._is_whole)
                ) as staged_outputs:
                    run_pass = RunPass(
                        self._app, admin.settings, worker, following, is_whole=self._is_whole
                    )
                    if is_done := run_pass.run(
                        staged_outputs, replaced, stop, owns_process=owns_process
                    ):
                        staged_outputs.publish()
            except StagedOutputLostError as error:
                if not passes_left:
                    raise
                log.warning("%s; writing the results again", error)
                is_done = False
            self._counts.add(worker, noted_losses() - losses)
            if is_done:
                earlier.note_replaced()
                return self._summary(worker, replaced)
        raise ConnectorError(
            "the files keep changing while the run reads them", hint="run it again"
        )

    def _new_worker(self, admin: Admin, own: WorkerSettings, following: Following | None) -> Worker:
        worker = self._worker = new_worker(
            self._app,
            admin.settings,
            replace(own, http=None),
            backlog=following.backlog if following else None,
        )
        self._results.follow(worker)
        if following is not None:
            following.follow(worker)
        return worker

    def _summary(self, worker: Worker, replaced: Collection[str]) -> RunSummary:
        targets = {sink.info.description: None for sink in self._sinks if sink.name in replaced}
        return replace(
            self._counts.summary(
                worker, lacks_late_rows=bool(self._data and self._data.lacks_late_rows)
            ),
            replaced=tuple(targets),
            recomputed=self._data.recomputed if self._data else "",
            has_closed_windows=self._is_whole,
        )


def _warn_of_open_letters(admin: Admin, topology: Topology) -> None:
    if count := len(open_letters(admin, topology.app, topology)):
        log.warning(
            "the results lack the records of %s from earlier runs; flowlog dlq list %s shows them",
            plural(count, "dead letter"),
            topology.app,
        )


def _refuse_endless(topology: Topology) -> None:
    for connector in topology.connectors:
        if isinstance(connector, DeclaredSource) and (
            connector.info.is_endless
            or connector.info.on_every_worker
            or connector.info.has_snapshot
        ):
            raise ConfigError(
                f"source {connector.name} ({connector.info.description}) has no end, so the run would never finish",
                hint="run the app with flowlog dev or flowlog worker, or read files with fl.io.files",
            )
