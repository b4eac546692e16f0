"""`flowlog source`: have a source take a new snapshot, or remove what it keeps in another system.

A *source* copies a database, files or another system into a topic of an app. A *snapshot* reads all
the rows that are there now.
"""

from __future__ import annotations

import click

from flowlog.cli.common import options
from flowlog.cli.common.commands import Group
from flowlog.running.data_folder import DataFolder
from flowlog.streams.connectors.corrections import CorrectedSource
from flowlog.streams.control.commands.recompute.input_changes import shown_path
from flowlog.streams.control.commands.recompute.withdrawals import prepare_withdrawal
from flowlog.streams.control.commands.source_resync import prepare_source_resync
from flowlog.streams.ports import Admin
from flowlog.streams.topology.graph.connectors import DeclaredSource
from flowlog.streams.transports.direct.transport import admin_of

from .planned import carry_out, load_connector, plan_options, remove_connector, show_steps


@click.group("source", cls=Group)
def command() -> None:
    """Resync or remove an app's source."""


@command.command("resync")
@click.argument("app")
@click.argument("name")
@click.option("--accept-gap", is_flag=True, help="Let a removed source that has no snapshot go on.")
@click.option(
    "--erased-at-source",
    is_flag=True,
    help="You have deleted the rows of forgotten keys where the source reads them.",
)
@plan_options
def resync_command(
    app: str, name: str, accept_gap: bool, erased_at_source: bool, yes: bool, dry_run: bool
) -> None:
    """Have source NAME take a new snapshot, and delete the keys that have vanished.

    APP is the app's code (module:attr or file.py[:attr]). A worker does the work, and the command
    waits for it if one is running. The app's tables keep their rows meanwhile.

    For a source of files, on the data of flowlog dev or flowlog run, it withdraws the files that are
    missing. The results are then recomputed from the files that are there.
    """
    topology, source = load_connector(app, "source", name)
    chosen = options.current()
    admin = admin_of(chosen.cluster())
    if chosen.data_dir and isinstance(source.source, CorrectedSource) and not accept_gap:
        _withdraw_missing_files(admin, app, source, yes=yes, dry_run=dry_run)
        return
    asked = {"accepts_gap": accept_gap, "is_erased_at_source": erased_at_source}
    resync = prepare_source_resync(admin, topology, source, chosen.note, **asked)
    show_steps(resync.plan.steps)
    if carry_out(resync, name, f"this resyncs source {name}", yes=yes, dry_run=dry_run):
        chosen.note(f"topic {name} has the new snapshot")
    else:
        work = "takes the snapshot" if resync.plan.takes_snapshot else "reads the source"
        has_no_end = source.info.is_endless or source.info.has_snapshot  # A run refuses it.
        worker = "dev" if chosen.data_dir and has_no_end else "worker"
        chosen.note(f"the next worker {work}: {chosen.completed(f'flowlog {worker} {app}')}")


def _withdraw_missing_files(
    admin: Admin, app: str, source: DeclaredSource, *, yes: bool, dry_run: bool
) -> None:
    chosen = options.current()
    withdrawal = prepare_withdrawal(admin, source, DataFolder.named(chosen.data_dir).path / "code")
    if not withdrawal.plan:
        chosen.note(f"source {source.name} finds all files that it has read, so nothing changes")
        return
    show_steps(("withdraw", f"the rows of {shown_path(name)}") for name in withdrawal.plan)
    warning = "this takes these rows out of all results"
    carry_out(withdrawal, source.name, warning, yes=yes, dry_run=dry_run)
    next_run = chosen.completed(f"flowlog run {app}")
    chosen.note(f"a running flowlog dev now recomputes the results; otherwise, run: {next_run}")


@command.command("remove")
@click.argument("app")
@click.argument("name")
@plan_options
def remove_command(app: str, name: str, yes: bool, dry_run: bool) -> None:
    """Remove what source NAME keeps in the other system, such as a replication slot.

    APP is code that still has the source (module:attr or file.py[:attr]). No worker may be running
    the source. The command connects to the other system, so run it where a worker could run.
    """
    remove_connector(app, "source", name, yes=yes, dry_run=dry_run)
