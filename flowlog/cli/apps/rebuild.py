"""`flowlog app rebuild`, `promote` and `rollback`: switch a running app to another version.

That version computes its tables beside the live one, in a worker that the command runs, and takes
over once it has caught up. With `--hold` it is *held* instead, until `promote`.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import click

from flowlog.base.background import in_background
from flowlog.base.data_paths import data_path
from flowlog.base.own_process import stop_event
from flowlog.base.text_values import format_time, listed, plural
from flowlog.cli.common import options
from flowlog.cli.common.commands import Command, confirm
from flowlog.cli.common.deleting import records_in
from flowlog.cli.common.http_options import insecure_option
from flowlog.cli.common.loading import load_app_with_login, require_code
from flowlog.cli.common.output import Column, emit
from flowlog.config.sections import WorkerSettings, worker_settings
from flowlog.errors import FlowlogError
from flowlog.streams.control.checks.unimported_steps import unimported_steps
from flowlog.streams.control.commands.rebuild.rebuild import Rebuild
from flowlog.streams.control.planning.change_plan import rebuild_parts
from flowlog.streams.control.planning.change_survey import live_inventory
from flowlog.streams.control.planning.planned_parts import PlannedPart
from flowlog.streams.control.planning.rebuild_plan import RebuildOptions, RebuildPlan
from flowlog.streams.control.planning.repeated_calls import calls_warning
from flowlog.streams.control.resources.inventory import kind_of
from flowlog.streams.control.waiting import Pause
from flowlog.streams.durations import to_ms, to_text
from flowlog.streams.state.rocks_folders import delete_stores
from flowlog.streams.stored.versions import PreviousVersion
from flowlog.streams.topology.graph.names import application_id
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.web.server import parse_http

from .planned import plan_options, state_dir_option

PLAN_COLUMNS = (Column("action"), Column("kind"), Column("name"))


_SWITCH_OPTIONS = (
    click.argument("app"),
    state_dir_option,
    click.option(
        "--http",
        default="127.0.0.1:0",
        metavar="HOST:PORT",
        help="Where this worker answers queries (default: a free port).",
    ),
    insecure_option,
    plan_options,
    click.option(
        "--accept-failures",
        "accepts_failures",
        is_flag=True,
        help="Switch even if records fail that did not fail in the live version.",
    ),
    click.option(
        "--accept-missing-input",
        "accepts_missing_input",
        is_flag=True,
        help="Compute the tables even if their input has expired or is compacted.",
    ),
    click.option(
        "--accept-pending",
        "accepts_pending",
        is_flag=True,
        help="Switch even if the versions have different timers or open windows.",
    ),
    click.option(
        "--accept-stale-rows",
        "accepts_stale_rows",
        is_flag=True,
        help="Switch even if a sink's target keeps windows of the old size or code, or keys of the old kind.",
    ),
)
_keep_option = click.option(
    "--keep",
    default="24h",
    metavar="DURATION",
    help="How long the replaced version is kept for a rollback (default 24h).",
)


def _switch_options(command: Callable[..., None]) -> Callable[..., None]:
    for option in reversed(_SWITCH_OPTIONS):
        command = option(command)
    return command


@click.command("rebuild", cls=Command)
@click.option(
    "--table",
    "tables",
    multiple=True,
    metavar="NAME",
    help="Recompute only this table and what depends on it. May be repeated.",
)
@click.option("--hold", "holds", is_flag=True, help="Build the new version, but do not switch.")
@click.option("--abort", is_flag=True, help="Abort a rebuild in progress and delete its state.")
@_keep_option
@_switch_options
def rebuild_command(keep: str, **given: Any) -> None:
    """Compute the tables of APP's new version beside the old one, then switch over.

    APP is the new code (module:attr or file.py[:attr]) with a higher version, as in
    fl.App("shop", version=2). The old version runs until the new one has caught up. Then the new
    one takes over output and queries, the old workers stop, and the tables' outputs are corrected.
    If old records newly fail in the new version, there is no switch.
    """
    _run(keep_ms=to_ms(keep), **given)


@click.command("promote", cls=Command)
@_keep_option
@_switch_options
def promote_command(keep: str, **given: Any) -> None:
    """Switch to a version that is held, or whose rebuild was killed.

    APP is the code that it was built from. It first catches up with the live version.
    """
    _run(kind="promote", keep_ms=to_ms(keep), **given)


@click.command("rollback", cls=Command)
@_switch_options
def rollback_command(**given: Any) -> None:
    """Go back to the version that the last rebuild replaced.

    APP is the code of that version. It goes on from where it stopped, catches up with the live
    version, and takes over. The tables' outputs are corrected, and the newer version is deleted.
    """
    _run(kind="rollback", **given)


def _run(
    *,
    app: str,
    state_dir: str | None,
    http: str,
    yes: bool,
    dry_run: bool,
    abort: bool = False,
    **asked: Any,
) -> None:
    parse_http(http)
    require_code(app)
    loaded = load_app_with_login(app)
    chosen = options.current()
    folder = data_path(chosen.state_dir(state_dir))
    admin = admin_of(chosen.cluster())
    topology = loaded.topology()
    rebuild = Rebuild(admin, topology, folder, chosen.note, **asked)
    if abort:
        _abort(chosen, rebuild, dry_run=dry_run)
        return
    if rebuild.has_switched():
        _finish(chosen, rebuild, yes=yes, dry_run=dry_run)
        return
    if chosen.has_stopped_folder():
        raise _needs_live_worker(chosen, is_rebuild=rebuild.options.kind == "rebuild")
    plan = rebuild.plan()
    wanted = rebuild.options
    live = live_inventory(admin, plan.app, plan.live)
    parts = rebuild_parts(rebuild.topology, live, plan.kept)
    if calls := calls_warning(plan.repeated_calls, wanted.kind):
        chosen.note(f"warning: {calls}")
    emit(chosen, PLAN_COLUMNS, _plan_rows(plan, parts, wanted))
    for topic, count in plan.reads.items():
        chosen.note(f"version {plan.version} reads up to {plural(count, 'record')} of {topic}")
    if not wanted.holds:
        delay = (
            f"{to_text(wanted.keep_ms)} " if wanted.keep_ms and wanted.kind != "rollback" else ""
        )
        chosen.note(
            f"{delay}after the switch, flowlog deletes {records_in(chosen.cluster(), plan.topics)}"
            f" in the own topics of version {plan.live}"
        )
    for finding in unimported_steps(admin, topology, live):
        chosen.note(f"warning: {finding.message}. Hint: {finding.hint}")
    for note in plan.notes:
        chosen.note(note)
    if dry_run:
        return
    if not yes:
        effect = "builds a version beside" if wanted.holds else "replaces"
        again = f", and repeats the calls of {listed(plan.repeated_calls)}" if calls else ""
        confirm(plan.app, f"this {effect} version {plan.live} of {plan.app}{again}")
        # Its checks may fail by now, and other letters may be open.
        plan = replace(plan, deferred=rebuild.plan().deferred)
    with stop_event() as stop:
        worker = partial(_worker, loaded, folder / f"worker-rebuild-{os.getpid()}", http, stop)
        with rebuild.apply(plan, worker) as pause, suppress(KeyboardInterrupt):
            if wanted.holds:
                chosen.note(f"to see what changes: {chosen.completed(f'flowlog app diff {app}')}")
                return
            command = chosen.completed(f"flowlog worker {app}")
            chosen.note(f"this worker keeps running until another one starts: {command}")
            while not rebuild.has_other_workers():
                pause(1.0)


def _needs_live_worker(chosen: options.Options, *, is_rebuild: bool) -> FlowlogError:
    return FlowlogError(
        f"a version takes over from a running one, and nothing runs on {chosen.data_dir}",
        code="CANNOT_REBUILD",
        hint="a data folder needs no rebuild: a run recomputes by itself what the new code changes"
        if is_rebuild
        else "start the live version on the folder, and run this again meanwhile",
        try_command="flowlog run APP"
        if is_rebuild
        else f"flowlog dev LIVE.py{chosen.data_option()}",
    )


@contextmanager
def _worker(app: Any, state_dir: Path, http: str, interrupt: threading.Event) -> Iterator[Pause]:
    """Run a worker in a thread. A pause raises its error, or KeyboardInterrupt after `interrupt`."""
    from flowlog.running.workers import new_worker

    chosen = options.current()
    stop = threading.Event()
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


def _plan_rows(
    plan: RebuildPlan, parts: list[PlannedPart], wanted: RebuildOptions
) -> list[dict[str, Any]]:
    live = application_id(plan.app, plan.live)
    is_new = wanted.kind == "rebuild"
    rows = [("build" if is_new else "resume", "version", f"{plan.version} of {plan.app}")]
    rows += [("read from start" if is_new else "read on", "source", topic) for topic in plan.reads]
    for part in parts:
        if part.name not in plan.repeated_calls or part.kind == "table":
            action = "update" if part.action == "recompute" and not is_new else part.action
            rows.append((action, part.kind, part.name))
    rows += [("call again", "step", name) for name in plan.repeated_calls]
    if not wanted.holds:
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
    elif versions.is_rollback:
        chosen.note(
            f"{'would abort' if dry_run else 'aborted'} the rollback to version {versions.next}"
        )
    elif dry_run:
        chosen.note(f"would delete the state of version {versions.next} of {rebuild.app}")
    else:
        chosen.note(f"aborted the rebuild of version {versions.next} of {rebuild.app}")


def _finish(chosen: options.Options, rebuild: Rebuild, *, yes: bool, dry_run: bool) -> None:
    """Finish a rebuild that was interrupted after the switch."""
    versions = rebuild.versions()
    previous = versions.previous or PreviousVersion(versions.replaced, 0, versions.leftover)
    topics = previous.topics if previous.until_ms <= time.time() * 1000 else ()
    emit(
        chosen,
        PLAN_COLUMNS,
        [{"action": "delete", "kind": "topic", "name": topic} for topic in topics],
    )
    if topics:
        chosen.note(f"this deletes {records_in(chosen.cluster(), topics)}")
    if dry_run:
        return
    warning = f"version {versions.live} of {rebuild.app} is live; this deletes the state of"
    if topics and not yes:
        confirm(rebuild.app, f"{warning} version {previous.version}")
    rebuild.clean_up()
    if rebuild.versions().previous is None:
        outcome = "is deleted"
    elif topics:
        outcome = "is needed until a worker has corrected the outputs; run this again then"
    else:
        outcome = f"is kept until {format_time(previous.until_ms)}"
    chosen.note(f"version {previous.version} of {rebuild.app} {outcome}")
