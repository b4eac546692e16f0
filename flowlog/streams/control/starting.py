"""What a worker does before it joins its group: bring the app's stored state up to date, and check it."""

from __future__ import annotations

import logging
import time
from itertools import chain
from typing import Final

from flowlog.client.cluster import Cluster
from flowlog.streams.refusals import offsets_moved
from flowlog.streams.stored.positions import committed_positions
from flowlog.streams.topology.names import name_and_version
from flowlog.streams.topology.topology import Topology

from .inventory import Inventory, take_inventory
from .key_spelling import choose_spelling, keep_first_spelling
from .lost_offsets import read_changelog_ends, recover_offsets, warn_of_repeated_results
from .offset_checks import (
    foreign_offsets,
    report_deleted_input,
    report_expired_deletes,
    stranded_records,
)
from .start_checks import doubts, problems
from .upgrade import upgrade

log: Final = logging.getLogger("flowlog.streams.start")

RECHECK_S: Final = 1.0


def check_start(cluster: Cluster, topology: Topology) -> Inventory:
    """Convert state of an earlier release, recover lost offsets, and compare the app with its state.

    Raises:
        StateError, TopologyError: see `start_checks`, `offset_checks` and `upgrade`.
        ClientError: the cluster does not respond, or refuses.
    """
    inventory = _inventory(cluster, topology)
    if inventory.is_resetting or inventory.lost_definitions:
        time.sleep(RECHECK_S)  # This broker may not know yet of a deleted topic, or of a new one.
        inventory = _inventory(cluster, topology)
    for problem in problems(topology, inventory):  # An app that is refused changes nothing.
        raise problem
    if inventory.has_first_format:
        upgrade(cluster, topology)
        inventory = _inventory(cluster, topology)
    elif not inventory.positions and _start_without_commits(cluster, topology, inventory):
        inventory = _inventory(cluster, topology)
    for problem in chain(
        problems(topology, inventory),
        foreign_offsets(cluster, topology, inventory),
        stranded_records(cluster, topology, inventory),
    ):
        raise problem
    _warn(cluster, topology, inventory)
    return inventory


def _warn(cluster: Cluster, topology: Topology, inventory: Inventory) -> None:
    app, option = topology.app, cluster.settings.option
    for doubt in doubts(topology, inventory):
        log.warning(
            "%s: %s. To recompute all tables: flowlog app reset %s%s", app, doubt, app, option
        )
    report_deleted_input(cluster, topology, inventory)
    report_expired_deletes(cluster, topology, inventory)
    if inventory.unused_topics:
        log.warning(
            "%s: no step uses these topics any more; unless another app does, delete them:"
            " flowlog topics delete %s%s",
            app,
            " ".join(inventory.unused_topics),
            option,
        )


def _inventory(cluster: Cluster, topology: Topology) -> Inventory:
    inventory = take_inventory(cluster, topology.app, topology)
    choose_spelling(cluster, topology, inventory)
    return inventory


def _start_without_commits(cluster: Cluster, topology: Topology, inventory: Inventory) -> bool:
    """Returns whether the app has state, and the inventory may have changed."""
    has_offsets = bool(inventory.foreign_offsets or inventory.fresh)
    ends = read_changelog_ends(cluster, topology, inventory)
    if not ends:
        if not has_offsets and name_and_version(topology.app)[1] == 1:  # A rebuild repeats none.
            warn_of_repeated_results(cluster, topology, inventory)
        return False
    if committed_positions(cluster, topology.app):  # Another worker is writing these rows.
        return True
    is_first_format = not any(end.inputs for end in ends.values())
    if is_first_format and not has_offsets:
        message = f"{topology.app} has tables of an earlier release, but the group has no offsets"
        raise offsets_moved(topology.app, message, topology.source_topics()[0])
    if is_first_format:
        keep_first_spelling(cluster, topology)
    elif not has_offsets:
        recover_offsets(cluster, topology, inventory, ends)
    return True
