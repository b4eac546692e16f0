"""`flowlog sink`: write a sink's target anew, let the sink go on after a gap, or remove the sink.

A sink's *target* is the table, file or other system that it writes to.
"""

from __future__ import annotations

from collections.abc import Iterator

import click

from flowlog.cli.common import options
from flowlog.cli.common.commands import Group
from flowlog.streams.control.commands.sink_resync import SinkRepair, prepare_sink_resync
from flowlog.streams.transports.direct.transport import admin_of

from .planned import carry_out, load_connector, plan_options, remove_connector, show_steps


@click.group("sink", cls=Group)
def command() -> None:
    """Resync or remove an app's sink."""


@command.command("resync")
@click.argument("app")
@click.argument("name")
@click.option(
    "--accept-gap",
    is_flag=True,
    help="Keep the target's rows, and go on although some may be missing.",
)
@click.option("--emptied", is_flag=True, help="You have deleted the sink's rows from the target.")
@plan_options
def resync_command(
    app: str, name: str, accept_gap: bool, emptied: bool, yes: bool, dry_run: bool
) -> None:
    """Write the target of sink NAME anew, from its table or from the kept results.

    APP is the app's code (module:attr or file.py[:attr]). The command opens the target itself, so
    run it where a worker could run. It first deletes all rows of a SQL table. The workers write the
    new rows, and the command waits for them if they are running.
    """
    _, sink = load_connector(app, "sink", name)
    chosen = options.current()
    admin = admin_of(chosen.cluster())
    resync = prepare_sink_resync(
        admin, sink, chosen.note, accepts_gap=accept_gap, is_emptied=emptied
    )
    show_steps(_steps(resync.plan))
    if resync.plan.may_lack_windows:
        chosen.note(
            f"warning: the app has run without sink {name}. Windows that have passed their retention"
            " since then stay missing or outdated in the target. To compute them again from the"
            f" input, run {chosen.completed(f'flowlog app reset {app}')} after the resync"
        )
    verb = "deletes all rows of" if resync.plan.empties else "changes"
    warning = f"the resync {verb} {sink.info.description}"
    if carry_out(resync, name, warning, yes=yes, dry_run=dry_run).facts.has_workers:
        chosen.note(f"sink {name} has caught up")
    else:
        chosen.note(f"the next worker writes the rows: {chosen.completed(f'flowlog worker {app}')}")


def _steps(plan: SinkRepair) -> Iterator[tuple[str, str]]:
    move = plan.move
    yield "delete" if plan.empties else "keep", f"all rows of {plan.facts.sink.info.description}"
    for number, offset in move.starts.items():
        if offset < move.ends[number]:
            yield "write", f"offsets {offset} to {move.ends[number] - 1} of {move.topic}-{number}"
    if plan.table:
        yield "write", f"all rows of table {plan.table}"
    yield from (("accept", gap) for gap in plan.gaps)


@command.command("remove")
@click.argument("app")
@click.argument("name")
@plan_options
def remove_command(app: str, name: str, yes: bool, dry_run: bool) -> None:
    """Remove the offsets and the kept results of sink NAME. The target keeps its rows.

    APP is code that still has the sink (module:attr or file.py[:attr]). No worker may be running the
    sink. The command connects to the target, so run it where a worker could run.
    """
    remove_connector(app, "sink", name, yes=yes, dry_run=dry_run)
