"""What a worker does before it joins its group: bring the app's stored state up to date, and check it."""

from __future__ import annotations

import logging
from contextlib import suppress
from itertools import chain
from typing import Final

from flowlog.client.errors import ClientError
from flowlog.streams.control.checks.lost_offsets import (
    read_changelog_ends,
    recover_offsets,
    warn_of_repeated_results,
)
from flowlog.streams.control.checks.offset_checks import (
    foreign_offsets,
    report_expired_deletes,
    report_expired_input,
    stranded_records,
)
from flowlog.streams.control.checks.returned_sinks import (
    report_empty_returned_sinks,
    returned_sinks,
)
from flowlog.streams.control.checks.unimported_steps import unimported_steps
from flowlog.streams.control.creating import RECHECK_AFTER_S
from flowlog.streams.control.logs.stored_views import is_gathering_forbidden
from flowlog.streams.control.planning.change_plan import doubts, problems
from flowlog.streams.control.resources.inventory import Inventory, take_inventory
from flowlog.streams.losses import note_loss
from flowlog.streams.ports import Admin
from flowlog.streams.topology.graph.names import gather_topic, name_and_version
from flowlog.streams.topology.topology import Topology

from .key_spelling import choose_spelling, keep_spelling_of_first_tables
from .migrating import migrate
from .view_rounding import choose_rounding, warn_of_inexact_views

log: Final = logging.getLogger("flowlog.streams.start")


def check_start(admin: Admin, topology: Topology) -> Inventory:
    """Migrate the stored data, recover lost offsets, and compare the app with its state.

    Raises:
        StateError, TopologyError: see `start_checks`, `offset_checks` and `migrating`.
        ClientError: the cluster does not respond, or refuses.
    """
    inventory = _inventory(admin, topology)
    if inventory.is_resetting or inventory.lost_definitions:
        admin.clock.sleep(RECHECK_AFTER_S)
        inventory = _inventory(admin, topology)
    for problem in problems(topology, inventory):  # An app that is refused changes nothing.
        raise problem
    checked = inventory
    if migrate(admin, topology, inventory):
        inventory = _inventory(admin, topology)
    if not inventory.positions and _start_without_commits(admin, topology, inventory):
        inventory = _inventory(admin, topology)
    for problem in chain(
        () if inventory is checked else problems(topology, inventory),
        foreign_offsets(admin, topology, inventory),
        stranded_records(admin, topology, inventory),
        returned_sinks(admin, topology, inventory),
    ):
        raise problem
    _warn(admin, topology, inventory)
    return inventory


def _warn(admin: Admin, topology: Topology, inventory: Inventory) -> None:
    app = topology.app
    option = admin.settings.option
    unimported = unimported_steps(admin, topology, inventory)
    for finding in unimported:
        log.warning("%s: %s. Hint: %s", app, finding.message, finding.hint)
    for doubt in doubts(topology, inventory, option):
        log.warning("%s: %s", app, doubt)
    if topology.stream_topics() & {part.topic for part in inventory.foreign_offsets}:
        note_loss("offsets")  # One of the doubts has the details.
    # A topic may have no leader just now, and a warning is not worth a failed start.
    with suppress(ClientError):
        report_expired_input(admin, topology, inventory)
    report_expired_deletes(admin, topology, inventory)
    report_empty_returned_sinks(admin, topology, inventory)
    warn_of_inexact_views(topology, option)
    if _gives_up_gathering(admin, topology, inventory):
        log.warning(
            "%s: the ACLs do not allow the topic %s, so new views are partitioned, and may show rows"
            " that were never true. To change that, run flowlog acl grant-app %s, and then rebuild them",
            app,
            gather_topic(app),
            name_and_version(app).name,
        )
    unused = [name for name in inventory.unused_topics if name not in topology.outboxes]
    if unused and not unimported:  # Those steps would need their topics.
        log.warning(
            "%s: no step uses these topics any more; unless another app does, delete them:"
            " flowlog topics delete %s%s",
            app,
            " ".join(unused),
            option,
        )


def _gives_up_gathering(admin: Admin, topology: Topology, inventory: Inventory) -> bool:
    """Whether a view begins partitioned only because of the ACLs."""
    plans = (topology.view_plans[view] for view in topology.stored_views)
    has_new = any(plan.flaw and inventory.tables.isdisjoint(plan.stores) for plan in plans)
    return has_new and is_gathering_forbidden(admin, topology.app, inventory.partition_counts)


def _inventory(admin: Admin, topology: Topology) -> Inventory:
    inventory = take_inventory(admin, topology.app, topology)
    choose_spelling(admin, topology, inventory)
    choose_rounding(admin, topology, inventory)
    return inventory


def _start_without_commits(admin: Admin, topology: Topology, inventory: Inventory) -> bool:
    """Prepare an app that has no commits.

    Returns whether the app has state, and the inventory may have changed.
    """
    has_offsets = bool(inventory.foreign_offsets or inventory.fresh)
    ends = read_changelog_ends(admin, topology, inventory)
    if not ends:
        if (
            not has_offsets and name_and_version(topology.app).version == 1
        ):  # A rebuild repeats none.
            warn_of_repeated_results(admin, topology, inventory)
        return False
    if admin.positions(topology.app):  # Another worker is writing these rows.
        return True
    if not any(end.inputs for end in ends.values()):
        keep_spelling_of_first_tables(admin, topology, has_offsets=has_offsets)
    elif not has_offsets:
        recover_offsets(admin, topology, inventory, ends)
    return True
