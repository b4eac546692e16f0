"""Shared code of the commands that change an app: options, showing the plan, and confirmation.

It also looks up and removes a *connector*, an app's source or sink, for `flowlog source` and
`flowlog sink`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

import click

from flowlog.cli.common import options
from flowlog.cli.common.commands import confirm
from flowlog.cli.common.loading import load_app, require_code
from flowlog.cli.common.output import Column, emit
from flowlog.errors import ConfigError
from flowlog.streams.control.commands.connector_removal import prepare_removal
from flowlog.streams.control.commands.driver import PlannedCommand, run_command
from flowlog.streams.topology.topology import Topology
from flowlog.streams.transports.direct.transport import admin_of

state_dir_option = click.option(
    "--state-dir",
    metavar="DIR",
    help="State directory of the workers on this machine (default flowlog-state).",
)


def plan_options(function: Callable[..., None]) -> Callable[..., None]:
    function = click.option("--dry-run", is_flag=True, help="Only show the plan.")(function)
    return click.option("-y", "--yes", is_flag=True, help="Do not ask.")(function)


def carry_out[P, R](
    command: PlannedCommand[P, R], name: str, warning: str, *, yes: bool, dry_run: bool
) -> R:
    """Run a command whose plan has been shown. A dry run exits here."""
    if dry_run:
        click.get_current_context().exit()
    return run_command(command, None if yes else partial(confirm, name, warning))


def load_connector(app: str, kind: str, name: str) -> tuple[Topology, Any]:
    """The app's topology, and its source or sink. Only the code knows what that connects to."""
    require_code(app)
    topology = load_app(app).topology()
    connectors = {
        connector.name: connector for connector in topology.connectors if connector.kind == kind
    }
    if name not in connectors:
        hint = f"its {kind}s: {', '.join(connectors) or 'none'}"
        raise ConfigError(f"{topology.app} has no {kind} {name!r}", hint=hint)
    return topology, connectors[name]


def show_steps(steps: Iterable[tuple[str, str]]) -> None:
    rows = [{"action": action, "what": what} for action, what in steps]
    emit(options.current(), (Column("action"), Column("what")), rows)


def remove_connector(app: str, kind: str, name: str, *, yes: bool, dry_run: bool) -> None:
    _, connector = load_connector(app, kind, name)
    chosen = options.current()
    command = prepare_removal(admin_of(chosen.cluster()), connector)
    show_steps(command.plan.steps())
    carry_out(command, name, f"this removes {kind} {name}", yes=yes, dry_run=dry_run)
    chosen.note(f"{kind} {name} is removed; leave it out of the code that workers run")
