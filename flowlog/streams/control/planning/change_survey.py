"""Reads from the cluster what `change_plan` needs to plan the deployment of new code. Nothing changes."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from flowlog.errors import FlowlogError
from flowlog.streams.control.checks.history_checks import history_problems
from flowlog.streams.control.checks.input_checks import input_problems, undeclared_histories
from flowlog.streams.control.checks.offset_checks import moved_offsets, stranded_records
from flowlog.streams.control.checks.returned_sinks import returned_sinks
from flowlog.streams.control.checks.unimported_steps import unimported_steps
from flowlog.streams.control.logs.app_logs import VersionLog, read_definitions
from flowlog.streams.control.resources.changelog_reading import row_messages
from flowlog.streams.control.resources.inventory import Inventory, take_inventory, version_inventory
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.ports import Admin
from flowlog.streams.refusals import cannot_backfill, missed_erasure, unknown_migration
from flowlog.streams.topology.graph.names import application_id, name_and_version
from flowlog.streams.topology.identity.definition import define
from flowlog.streams.topology.topology import Topology
from flowlog.streams.topology.upkeep.backfill import is_backfilled

from .change_plan import ChangePlan, plan_change, plan_return
from .flawed_views import NewCode
from .rebuild_input import survey_input


def survey_change(admin: Admin, topology: Topology, code: NewCode | None = None) -> ChangePlan:
    """Survey the cluster, and plan the change to this code; see `plan_change`.

    `topology` must come from `as_placed`.
    """
    name, version = name_and_version(topology.app)
    versions = VersionLog(admin, name, refuses_hidden=True).refresh()
    if version < versions.live:
        return plan_return(topology, versions)
    live = None if version == versions.live else live_inventory(admin, name, versions.live)
    refusals: list[FlowlogError] = []
    # An app that has never run may begin with any version.
    if live is None or not (live.positions or live.internal_topics or live.is_resetting):
        live = take_inventory(admin, topology.app, topology)
        refusals = cluster_problems(admin, topology, live)
        refusals += _returned_rows(admin, topology, live)
    else:
        refusals += returned_sinks(admin, topology, live)
    refusals += history_problems(admin, topology, is_live=live.app == topology.app)
    letters = AppLetters(admin, live.app, topology).of_version(live.app)
    inputs = survey_input(admin, topology, resumes=False)
    open_letters = [letter for letter in letters if not letter.is_settled]
    plan = plan_change(topology, live, inputs, open_letters, refusals, code)
    if forgotten := unimported_steps(admin, topology, live):
        findings = [*forgotten, *plan.findings]
        return replace(plan, findings=findings, hint=forgotten[0].hint, command="")
    if versions.next == version:
        hint = f"version {version} is held or being built: flowlog app promote switches to it, and a rebuild starts over"
        return replace(plan, hint=hint)
    return plan


def live_inventory(admin: Admin, name: str, version: int) -> Inventory:
    """The inventory of a version whose code is not at hand, with its definitions."""
    app = application_id(name, version)
    return replace(version_inventory(admin, app), definitions=read_definitions(admin, app))


def cluster_problems(admin: Admin, topology: Topology, inventory: Inventory) -> list[FlowlogError]:
    """The refusals that the inventory alone does not show."""
    if inventory.is_resetting:
        return []
    return [
        *moved_offsets(admin, topology, inventory),
        *stranded_records(admin, topology, inventory),
        *returned_sinks(admin, topology, inventory),
        *input_problems(admin, topology, inventory),
        *undeclared_histories(admin, topology, inventory),
    ]


def _returned_rows(
    admin: Admin, topology: Topology, inventory: Inventory
) -> Iterator[FlowlogError]:
    """Errors for tables that were removed and come back.

    A task refuses them once it has restored the rows.
    """
    has_erased = any(position.erasure.number for position in inventory.positions.values())
    if inventory.positions:
        for _, node in topology.stores():
            changelog = topology.changelog_of(node)
            if node.name in inventory.tables or not _has_had_rows(admin, changelog):
                continue
            if define(topology, {}).stores[node.name].migrations:
                yield unknown_migration(node.name)
            elif has_erased:
                yield missed_erasure(topology.app, node.name, changelog)
            elif is_backfilled(node):
                yield cannot_backfill(node.name, "it has rows of an earlier run", [changelog])


def _has_had_rows(admin: Admin, changelog: str) -> bool:
    ranges = admin.offset_ranges(admin.partitions([changelog]))
    return any(message.value() is not None for message in row_messages(admin, ranges))
