"""`flowlog app rebuild`: a new version of an app is built beside the old one, and takes over."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import click

from flowlog.base.background import in_background
from flowlog.base.own_process import stop_event
from flowlog.base.text_files import data_path
from flowlog.config.sections import WorkerSettings, worker_settings
from flowlog.errors import ConfigError
from flowlog.streams.control.inventory import kind_of
from flowlog.streams.control.offset_checks import missing_input
from flowlog.streams.control.rebuild import Pause, Rebuild
from flowlog.streams.control.rebuild_plan import RebuildPlan
from flowlog.streams.state.rocks import delete_stores
from flowlog.streams.topology.names import application_id
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.web.server import parse_http

from . import options
from .apps import load_app
from .commands import Command, confirm
from .deleting import records_in
from .output import Column, emit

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
@click.option(
    "--accept-failures",
    is_flag=True,
    help="Switch even if old records fail that did not fail in the old version.",
)
def rebuild_command(
    app: str,
    state_dir: str | None,
    http: str,
    yes: bool,
    dry_run: bool,
    abort: bool,
    accept_failures: bool,
) -> None:
    """Compute the tables of APP's new version beside the old one, then switch over.

    APP is the new code (module:attr or file.py[:attr]) with a higher version, as in
    fl.App("shop", version=2). The old version runs until the new one has caught up. Then the new
    one takes over output and queries, the old workers stop, and their state is deleted. If old
    records newly fail in the new version, there is no switch.
    """

    parse_http(http)
    if ":" not in app and not app.endswith(".py"):
        raise ConfigError(
            f"{app!r} does not name the app's code", hint="give APP as module:attr or file.py"
        )
    loaded = load_app(app)
    chosen = options.current()
    folder = data_path(chosen.state_dir(state_dir))
    admin, topology = admin_of(chosen.cluster()), loaded.topology()
    rebuild = Rebuild(admin, topology, folder, chosen.note, accepts_failures=accept_failures)
    if abort:
        _abort(chosen, rebuild, dry_run=dry_run)
        return
    if rebuild.has_switched():
        _finish(chosen, rebuild, yes=yes, dry_run=dry_run)
        return
    plan = rebuild.plan()
    emit(chosen, PLAN_COLUMNS, _plan_rows(plan))
    chosen.note(
        f"after the switch, the rebuild deletes {records_in(chosen.cluster(), plan.topics)} in the"
        f" own topics of version {plan.live}"
    )
    for note in *plan.notes, *missing_input(admin, plan.sources + plan.new_sources, topology):
        chosen.note(note)
    if dry_run:
        return
    if not yes:
        confirm(plan.app, f"the rebuild replaces version {plan.live} of {plan.app}")
        rebuild.plan()  # Its checks may fail by now.
    with stop_event() as stop:
        worker = partial(_worker, loaded, folder / f"worker-rebuild-{os.getpid()}", http, stop)
        with rebuild.apply(plan, worker) as pause, suppress(KeyboardInterrupt):
            command = chosen.completed(f"flowlog worker {app}")
            chosen.note(f"this worker keeps running until another one starts: {command}")
            while not rebuild.has_other_workers():
                pause(1.0)


@contextmanager
def _worker(app: Any, state_dir: Path, http: str, interrupt: threading.Event) -> Iterator[Pause]:
    """Run a worker in a thread. A pause raises its error, or KeyboardInterrupt after `interrupt`."""
    from flowlog.running.workers import new_worker

    chosen, stop = options.current(), threading.Event()
    own = worker_settings(chosen.config(), WorkerSettings(str(state_dir), http))
    worker = new_worker(app, chosen.settings(), own)
    working = in_background(lambda: worker.run(stop), "flowlog-rebuild")

    def pause(duration_s: float) -> None:
        if interrupt.wait(duration_s):
            raise KeyboardInterrupt
        if working.done():
            working.result()

    try:
        yield pause
    finally:
        stop.set()
        working.exception()
        if state_dir.is_dir():
            delete_stores(state_dir)


def _plan_rows(plan: RebuildPlan) -> list[dict[str, Any]]:

    live = application_id(plan.app, plan.live)
    rows = [("build", "version", f"{plan.version} of {plan.app}")]
    rows += [("read from start", "source", topic) for topic in (*plan.sources, *plan.new_sources)]
    rows += [("then replace", "version", f"{plan.live} of {plan.app}")]
    rows += [("then delete", "state", str(path)) for path in plan.state]
    rows += [("then delete", kind_of(live, topic) or "topic", topic) for topic in plan.topics]
    return [{"action": action, "kind": kind, "name": name} for action, kind, name in rows]


def _abort(chosen: options.Options, rebuild: Rebuild, *, dry_run: bool) -> None:
    versions = rebuild.versions()
    if not dry_run:
        rebuild.abort()
    if not versions.next:
        chosen.note(f"nothing to abort: version {versions.live} of {rebuild.app} is live")
    elif dry_run:
        chosen.note(f"would delete the state of version {versions.next} of {rebuild.app}")
    else:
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
