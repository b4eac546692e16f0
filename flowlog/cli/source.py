"""`flowlog source`: have a source take a new snapshot, or remove what it keeps in another system."""

from __future__ import annotations

import click

from flowlog.errors import ConfigError
from flowlog.streams.control.source_resync import (
    apply_source_repair,
    plan_source_repair,
    survey_source,
    wait_for_snapshot,
)
from flowlog.streams.topology.connectors import DeclaredSource
from flowlog.streams.topology.topology import Topology
from flowlog.streams.transports.direct.transport import admin_of

from . import options
from .commands import Group, confirm
from .connector_commands import (
    dry_run_option,
    remove_connector,
    show_steps,
    topology_of_code,
    yes_option,
)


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
@yes_option
@dry_run_option
def resync_command(
    app: str, name: str, accept_gap: bool, erased_at_source: bool, yes: bool, dry_run: bool
) -> None:
    """Have source NAME take a new snapshot, and delete the keys that have vanished.

    APP is the app's code (module:attr or file.py[:attr]). A worker does the work, and the command
    waits for it if one is running. The app's tables keep their rows meanwhile.
    """
    topology, chosen = topology_of_code(app), options.current()
    source, admin = _source_named(topology, name), admin_of(chosen.cluster())
    facts = survey_source(admin, topology, source)
    plan = plan_source_repair(facts, accepts_gap=accept_gap, is_erased_at_source=erased_at_source)
    show_steps(plan.steps)
    if dry_run:
        return
    if not yes:
        confirm(name, f"this resyncs source {name}")
    apply_source_repair(admin, plan)
    if facts.has_workers and plan.takes_snapshot:
        wait_for_snapshot(admin, source, chosen.note)
        chosen.note(f"topic {name} has the new snapshot")
    else:
        work = "takes the snapshot" if plan.takes_snapshot else "reads the source"
        chosen.note(f"the next worker {work}: {chosen.completed(f'flowlog worker {app}')}")


@command.command("remove")
@click.argument("app")
@click.argument("name")
@yes_option
@dry_run_option
def remove_command(app: str, name: str, yes: bool, dry_run: bool) -> None:
    """Remove what source NAME keeps in the other system, such as a replication slot.

    APP is code that still has the source (module:attr or file.py[:attr]). No worker may be running
    the source. The command connects to the other system, so run it where a worker could run.
    """
    remove_connector(_source_named(topology_of_code(app), name), yes=yes, dry_run=dry_run)


def _source_named(topology: Topology, name: str) -> DeclaredSource:
    sources = {one.name: one for one in topology.connectors if isinstance(one, DeclaredSource)}
    if name not in sources:
        raise ConfigError(
            f"{topology.app} has no source {name!r}",
            hint=f"its sources: {', '.join(sources) or 'none'}",
        )
    return sources[name]
