"""Finds out how each SQL view has rounded the floats in its stored state; see `ViewRounding`.

The *definition log* is a topic that records what the stored state depends on in the app's code. There, the
stores of a view that rounds exactly have the fact `ExactRounding`. A reset or a rebuild begins another log.
The stores of releases up to 0.4.0 lack that fact.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Final

from flowlog.streams.control.logs.app_logs import VersionLog, read_definitions
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.ports import Admin
from flowlog.streams.refusals import rebuild_command
from flowlog.streams.topology.graph.names import application_id, changelog_topic, name_and_version
from flowlog.streams.topology.graph.nodes.base import ViewRounding
from flowlog.streams.topology.graph.wiring import ExactRounding
from flowlog.streams.topology.identity.definition import StoreDefinition, define
from flowlog.streams.topology.topology import Topology

log: Final = logging.getLogger("flowlog.streams.start")


def choose_rounding(admin: Admin, topology: Topology, inventory: Inventory) -> None:
    """Give each view the rounding of its stored state, or the exact one if it has no state."""
    stores_by_rounding = defaultdict[ViewRounding, set[str]](set)
    for _, node in topology.stores():
        if node.in_view and node.in_view.rounding.is_used:
            stores_by_rounding[node.in_view.rounding].add(node.name)
    if not stores_by_rounding:
        return
    stored = _own_stores(inventory) | _copied_stores(admin, topology)
    lost_ids: dict[ViewRounding, str] = {}
    for rounding, names in stores_by_rounding.items():
        rounding.is_exact = _is_exact(names, stored)
        for name in (names - stored.keys()) & inventory.lost_definitions.keys():
            lost_ids[rounding] = inventory.lost_definitions[name]
    # The id of a lost definition is a hash of its facts. The start checks refuse a wrong guess.
    if lost_ids and not all(
        map(define(topology, inventory.topic_ids).fits_state_of, lost_ids.values())
    ):
        for rounding in lost_ids:
            rounding.is_exact = False


def warn_of_inexact_views(topology: Topology, option: str) -> None:
    """Name the views that keep the earlier rounding. `option`: see `ClientSettings`."""
    parts = (node.in_view for _, node in topology.stores() if node.in_view)
    if views := sorted({part.view for part in parts if not part.rounding.is_exact}):
        log.warning(
            "%s: round() of floats in %s works as in the earlier release that stored the rows, and"
            " its last digit may differ from DuckDB's. To change that, raise version= and run: %s%s",
            topology.app,
            ", ".join(views),
            rebuild_command(views),
            option,
        )


def _is_exact(names: Collection[str], stored: Mapping[str, StoreDefinition]) -> bool:
    return all(ExactRounding().text in stored[name].wiring for name in names if name in stored)


def _own_stores(inventory: Inventory) -> dict[str, StoreDefinition]:
    """The last definition of each store whose changelog still exists.

    The commits would not do: rounded rows may be on their way to a store whose task has none yet.
    """
    stores = {}
    for definition in inventory.definitions:
        for name, store in definition.stores.items():
            topic = changelog_topic(inventory.app, name)
            is_same = definition.is_same_topic(topic, inventory.topic_ids.get(topic, ""))
            if topic in inventory.partition_counts and is_same is not False:
                stores[name] = store
    return stores


def _copied_stores(admin: Admin, topology: Topology) -> dict[str, StoreDefinition]:
    """In a rebuild, the last definition of each store that is copied from the live version."""
    app, version = name_and_version(topology.app)
    versions = VersionLog(admin, app).refresh()
    if versions.next != version:
        return {}
    return {
        name: store
        for definition in read_definitions(admin, application_id(app, versions.live))
        for name, store in definition.stores.items()
        if name in versions.kept
    }
