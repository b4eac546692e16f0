"""`flowlog sink resync`: write a sink's target anew, or let the sink go on after a gap."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import click

from flowlog.errors import ConfigError
from flowlog.streams.connectors.protocols import BadRowError, ConnectorError, RetryLaterError
from flowlog.streams.control.sink_resync import (
    SinkRepair,
    apply_repair,
    open_for_repair,
    plan_repair,
    sink_named,
    wait_for_repair,
)
from flowlog.streams.transports.direct.transport import admin_of

from . import options
from .apps import is_code, load_app
from .commands import Group, confirm
from .output import Column, emit

COLUMNS = (Column("action"), Column("what"))


@click.group("sink", cls=Group)
def command() -> None:
    """Repair the target of an app's sink."""


@command.command("resync")
@click.argument("app")
@click.argument("name")
@click.option(
    "--accept-gap",
    is_flag=True,
    help="Keep the target's rows, and go on although some may be missing.",
)
@click.option("--emptied", is_flag=True, help="You have deleted the sink's rows from the target.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask.")
@click.option("--dry-run", is_flag=True, help="Only show the plan.")
def resync_command(
    app: str, name: str, accept_gap: bool, emptied: bool, yes: bool, dry_run: bool
) -> None:
    """Write the target of sink NAME anew, from its table or from the kept results.

    APP is the app's code (module:attr or file.py[:attr]). The command opens the target itself, so
    run it where a worker could run. It first deletes all rows of a SQL table. The workers write the
    new rows, and the command waits for them if they are running.
    """
    if not is_code(app):
        raise ConfigError(
            f"{app!r} does not name the app's code", hint="give APP as module:attr or file.py"
        )
    sink, chosen = sink_named(load_app(app).topology(), name), options.current()
    admin = admin_of(chosen.cluster())
    with _target_errors(name), open_for_repair(admin, sink) as (_, facts):
        plan = plan_repair(facts, accepts_gap=accept_gap, is_emptied=emptied)
    emit(chosen, COLUMNS, [{"action": action, "what": what} for action, what in _steps(plan)])
    if dry_run:
        return
    if not yes:
        verb = "deletes all rows of" if plan.empties else "changes"
        confirm(name, f"the resync {verb} {sink.info.description}")
    with _target_errors(name), open_for_repair(admin, sink) as (writer, facts):
        plan = plan_repair(facts, accepts_gap=accept_gap, is_emptied=emptied)  # Time has passed.
        requests = apply_repair(admin, writer, plan)
    if facts.has_workers:
        wait_for_repair(admin, plan, requests, chosen.note)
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


@contextmanager
def _target_errors(name: str) -> Iterator[None]:
    """A worker would retry these errors, or apply `on_error`."""
    try:
        yield
    except (OSError, RuntimeError, BadRowError, RetryLaterError) as error:
        hint = "check the target, and run the command again"
        raise ConnectorError(f"sink {name}: {error}", hint=hint) from error
