"""What `flowlog source` and `flowlog sink` share."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

import click

from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.connectors.protocols import ConnectorError
from flowlog.streams.control.connector_removal import apply_removal, survey_removal
from flowlog.streams.topology.connectors import DeclaredConnector
from flowlog.streams.topology.topology import Topology
from flowlog.streams.transports.direct.transport import admin_of

from . import options
from .apps import is_code, load_app
from .commands import confirm
from .output import Column, emit

COLUMNS = (Column("action"), Column("what"))

yes_option = click.option("-y", "--yes", is_flag=True, help="Do not ask.")
dry_run_option = click.option("--dry-run", is_flag=True, help="Only show the plan.")


def topology_of_code(app: str) -> Topology:
    """Only the code knows what a connector connects to."""
    if not is_code(app):
        raise ConfigError(
            f"{app!r} does not name the app's code", hint="give APP as module:attr or file.py"
        )
    topology: Topology = load_app(app).topology()
    return topology


def show_steps(steps: Iterable[tuple[str, str]]) -> None:
    emit(options.current(), COLUMNS, [{"action": action, "what": what} for action, what in steps])


def remove_connector(connector: DeclaredConnector, *, yes: bool, dry_run: bool) -> None:
    chosen, what = options.current(), f"{connector.kind} {connector.name}"
    admin = admin_of(chosen.cluster())
    with outside_errors(connector):
        plan = survey_removal(admin, connector)
    show_steps(plan.steps())
    if dry_run:
        return
    if not yes:
        confirm(connector.name, f"this removes {what}")
    with outside_errors(connector):
        apply_removal(admin, plan)
    chosen.note(f"{what} is removed; leave it out of the code that workers run")


@contextmanager
def outside_errors(connector: DeclaredConnector) -> Iterator[None]:
    """A connector's driver may raise anything. A worker would retry it, or apply `on_error`."""
    try:
        yield
    except FlowlogError:
        raise
    except Exception as error:
        raise ConnectorError(
            f"{connector.kind} {connector.name}: {type(error).__name__}: {error}",
            hint=f"check {connector.info.description}, and run the command again",
        ) from error
