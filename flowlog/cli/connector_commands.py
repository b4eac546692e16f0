"""What `flowlog source` and `flowlog sink` share."""

from __future__ import annotations

from collections.abc import Iterable

from flowlog.streams.control.connector_removal import prepare_removal
from flowlog.streams.topology.connectors import DeclaredConnector
from flowlog.streams.topology.topology import Topology
from flowlog.streams.transports.direct.transport import admin_of

from . import options
from .apps import load_app, require_code
from .output import Column, emit
from .planned import carry_out

COLUMNS = (Column("action"), Column("what"))


def topology_of_code(app: str) -> Topology:
    """Only the code knows what a connector connects to."""
    require_code(app)
    topology: Topology = load_app(app).topology()
    return topology


def show_steps(steps: Iterable[tuple[str, str]]) -> None:
    emit(options.current(), COLUMNS, [{"action": action, "what": what} for action, what in steps])


def remove_connector(connector: DeclaredConnector, *, yes: bool, dry_run: bool) -> None:
    chosen, what = options.current(), f"{connector.kind} {connector.name}"
    command = prepare_removal(admin_of(chosen.cluster()), connector)
    show_steps(command.plan.steps())
    carry_out(command, connector.name, f"this removes {what}", yes=yes, dry_run=dry_run)
    chosen.note(f"{what} is removed; leave it out of the code that workers run")
