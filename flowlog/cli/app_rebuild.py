"""`flowlog app rebuild`: a new version of an app is built beside the old one, and takes over."""

from __future__ import annotations

import os
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from flowlog.base.text_files import data_path
from flowlog.config.sections import WorkerSettings, worker_settings
from flowlog.errors import ConfigError, FlowlogError
from flowlog.web.server import parse_http

from . import options
from .apps import load_app
from .commands import Command, confirm
from .deleting import records_in
from .output import Column, emit

if TYPE_CHECKING:
    from flowlog.streams.control.rebuild import Rebuild, RebuildPlan
    from flowlog.streams.runtime.worker import Worker
    from flowlog.streams.topology.topology import Topology

PLAN_COLUMNS = (Column("action"), Column("kind"), Column("name"))


@click.command("rebuild", cls=Command)
@click.argument("app")
@click.option(
    "--state-dir",
    metavar="DIR",
    help="State directory of the workers on this machine (default flowlog-state).",
)
@click.option(
    "--http",
    default="127.0.0.1:0",
    metavar="HOST:PORT",
    help="Where this worker answers queries (default: a free port).",
)
@click.option("-y", "--yes", is_flag=True, help="Do not ask.")
@click.option("--dry-run", is_flag=True, help="Only show the plan.")
@click.option("--abort", is_flag=True, help="Abort a rebuild in progress and delete its state.")
def rebuild_command(
    app: str, state_dir: str | None, http: str, yes: bool, dry_run: bool, abort: bool
) -> None:
    """Compute the tables of APP's new version beside the old one, then switch over.

    APP is the new code (module:attr or file.py[:attr]) with a higher version, as in
    fl.App("shop", version=2). The old version runs until the new one has caught up. Then the new
    one takes over output and queries, the old workers stop, and their state is deleted.
    """
    from flowlog.streams.control.rebuild import Rebuild

    parse_http(http)
    if ":" not in app and not app.endswith(".py"):
        raise ConfigError(
            f"{app!r} does not name the app's code", hint="give APP as module:attr or file.py"
        )
    loaded = load_app(app)
    chosen = options.current()
    folder = data_path(chosen.state_dir(state_dir))
    rebuild = Rebuild(chosen.cluster(), loaded.topology(), folder, chosen.note)
    if abort:
        _abort(chosen, rebuild, dry_run=dry_run)
        return
    if rebuild.versions().replaced and rebuild.versions().live == rebuild.version:
        _finish(chosen, rebuild, yes=yes, dry_run=dry_run)
        return
    plan = rebuild.plan()
    emit(chosen, PLAN_COLUMNS, _plan_rows(plan))
    chosen.note(
        f"after the switch, the rebuild deletes {records_in(chosen.cluster(), plan.topics)} in the"
        f" own topics of version {plan.live}"
    )
    if plan.new_sources:
        chosen.note(
            f"only version {plan.version} reads {', '.join(plan.new_sources)}: nothing is written for"
            " records that are there before the switch"
        )
    for _, step in loaded.topology().stores():
        if step.rebuild_warning:
            chosen.note(f"{step.name} {step.rebuild_warning}. Reset the app in that case")
    for sink in loaded.topology().connectors:
        if sink.kind == "sink" and sink.is_table:
            chosen.note(
                f"sink {sink.name} gets only the rows that change after the switch: the others stay"
                " as they are, or missing. To write all rows, reset the app instead"
            )
    warn_of_deleted_records(chosen, (*plan.sources, *plan.new_sources), loaded.topology())
    if dry_run:
        return
    if not yes:
        confirm(plan.app, f"the rebuild replaces version {plan.live} of {plan.app}")
    own_folder = folder / f"worker-rebuild-{os.getpid()}"
    _run(chosen, rebuild, plan, loaded, own_folder, http, app)


def warn_of_deleted_records(
    chosen: options.Options, sources: Sequence[str], topology: Topology | None
) -> None:
    """Warn about input topics that have lost records which the old tables may have counted."""
    from flowlog.streams.control.reset import compacted, shortened

    cluster = chosen.cluster()
    existing = set(sources).intersection(cluster.topic_names())
    for topic in compacted(cluster, existing & topology.stream_topics() if topology else ()):
        chosen.note(
            f"{topic} is compacted: the new tables will lack the records that it has dropped"
        )
    for topic in shortened(cluster, existing):
        chosen.note(f"the first records of {topic} were deleted: the new tables will lack them")


def _plan_rows(plan: RebuildPlan) -> list[dict[str, Any]]:
    from flowlog.streams.control.inventory import kind_of
    from flowlog.streams.topology.names import application_id

    live = application_id(plan.app, plan.live)
    rows = [("build", "version", f"{plan.version} of {plan.app}")]
    rows += [("read from start", "source", topic) for topic in (*plan.sources, *plan.new_sources)]
    rows += [("then replace", "version", f"{plan.live} of {plan.app}")]
    rows += [("then delete", "state", str(path)) for path in plan.state]
    rows += [("then delete", kind_of(live, topic) or "topic", topic) for topic in plan.topics]
    return [{"action": action, "kind": kind, "name": name} for action, kind, name in rows]


def _abort(chosen: options.Options, rebuild: Rebuild, *, dry_run: bool) -> None:
    versions = rebuild.versions()
    if not versions.next:
        chosen.note(f"nothing to abort: version {versions.live} of {rebuild.app} is live")
    elif dry_run:
        chosen.note(f"would delete the state of version {versions.next} of {rebuild.app}")
    else:
        rebuild.abort()
        chosen.note(f"aborted the rebuild of version {versions.next} of {rebuild.app}")


def _finish(chosen: options.Options, rebuild: Rebuild, *, yes: bool, dry_run: bool) -> None:
    """Finish a rebuild that was interrupted after the switch."""
    versions = rebuild.versions()
    rows = [{"action": "delete", "kind": "topic", "name": topic} for topic in versions.leftover]
    emit(chosen, PLAN_COLUMNS, rows)
    chosen.note(f"this deletes {records_in(chosen.cluster(), versions.leftover)}")
    if dry_run:
        return
    warning = f"version {versions.live} of {rebuild.app} is live; this deletes the state of"
    if not yes:
        confirm(rebuild.app, f"{warning} version {versions.replaced}")
    rebuild.clean_up()
    chosen.note(f"version {versions.replaced} of {rebuild.app} is deleted")


def _run(
    chosen: options.Options,
    rebuild: Rebuild,
    plan: RebuildPlan,
    loaded: Any,
    state_dir: Path,
    http: str,
    app: str,
) -> None:
    """Build, switch over, delete the old version, and run until another worker starts."""
    from flowlog.base.own_process import stop_event
    from flowlog.streams.runtime.worker import new_worker
    from flowlog.streams.state.rocks import delete_stores

    own = worker_settings(chosen.config(), WorkerSettings(str(state_dir), http))
    worker = new_worker(loaded, chosen.settings(), own)
    with stop_event() as stop:
        thread, is_live = _WorkerThread(worker, stop), False
        try:
            rebuild.begin(plan)
            thread.start()
            rebuild.lead(thread.pause)
            is_live = True
            chosen.note(f"version {plan.version} of {plan.app} is live")
            _clean_up(chosen, rebuild, app)
            command = chosen.completed(f"flowlog worker {app}")
            chosen.note(f"this worker keeps running until another one starts: {command}")
            while not stop.is_set() and not rebuild.has_other_workers():
                thread.pause(1.0)
        except KeyboardInterrupt:
            if not is_live:
                raise
        finally:
            thread.stop()
            _give_up(chosen, rebuild, app)
            if state_dir.is_dir():
                delete_stores(state_dir)


def _clean_up(chosen: options.Options, rebuild: Rebuild, app: str) -> None:
    try:
        rebuild.clean_up()
    except FlowlogError as error:  # the new version works regardless
        command = chosen.completed(f"flowlog app rebuild {app}")
        chosen.note(f"the old version is not deleted yet: {error}; later: {command}")


def _give_up(chosen: options.Options, rebuild: Rebuild, app: str) -> None:
    """Abort the rebuild unless the switch was made; the old version keeps running."""
    try:
        if rebuild.abort(only_own=True):
            chosen.note("rebuild aborted; the old version keeps running")
    except FlowlogError as error:
        command = chosen.completed(f"flowlog app rebuild {app} --abort")
        chosen.note(f"the old version keeps running; to delete the state of the new one: {command}")
        chosen.note(f"it was not deleted yet: {error}")


class _WorkerThread:
    """The new version's worker, in a thread of its own."""

    def __init__(self, worker: Worker, stop_requested: threading.Event) -> None:
        """`stop_requested`: set when the user requests a stop."""
        self._worker = worker
        self._stop_requested = stop_requested
        self._stop = threading.Event()
        self._error: BaseException | None = None
        self._thread = threading.Thread(target=self._run, name="flowlog-rebuild")

    def start(self) -> None:
        self._thread.start()

    def pause(self, seconds: float) -> None:
        """Wait.

        Raises:
            KeyboardInterrupt: the user requested a stop.
            Exception: the error that stopped the worker.
        """
        if self._stop_requested.wait(seconds):
            raise KeyboardInterrupt
        if self._error is not None:
            raise self._error

    def stop(self) -> None:
        """Commit and leave the group."""
        self._stop.set()
        if self._thread.is_alive():
            self._thread.join()

    def _run(self) -> None:
        try:
            self._worker.run(self._stop)
        except BaseException as error:
            self._error = error
