"""Finds out from an app's topics which of its SQL views are gathered, and which are partitioned.

A view keeps the plan that it began with, because its state is partitioned for that plan. Only a partitioned
view has repartition topics, and only a gathered one has a changelog for held rows, which is created before
its others. A reset deletes all of these, and a rebuild uses other names, so both let a view begin anew.
"""

from __future__ import annotations

from collections.abc import Collection

from flowlog.streams.ports import Admin
from flowlog.streams.topology.compile import with_stored_views
from flowlog.streams.topology.graph.names import (
    HELD_SUFFIX,
    application_id,
    changelog_topic,
    gather_topic,
    name_and_version,
    repartition_topic,
)
from flowlog.streams.topology.topology import Topology, ViewPlan

from .app_logs import VersionLog


def with_view_plans(admin: Admin, topology: Topology) -> Topology:
    """The topology whose views fit their state on this cluster. It must not have a placement yet."""
    if not topology.view_plans:
        return topology
    topics, (app, version) = admin.partition_counts(), name_and_version(topology.app)
    stored = stored_views(topology, topology.app, topics)
    if version > 1 and topology.view_plans.keys() - stored.keys():
        versions = VersionLog(admin, app).refresh()
        live = application_id(app, versions.live)
        if versions.next == version:
            stored = copied_views(topology, live, topics, versions.kept) | stored
        else:  # No rebuild has said yet what it copies.
            stored = stored_views(topology, live, topics) | stored
    return with_stored_views(topology, stored)


def for_rebuild(admin: Admin, topology: Topology, live: str, kept: Collection[str]) -> Topology:
    """Like `with_view_plans`, for a version that is about to be built with copies of these stores."""
    if not topology.view_plans:
        return topology
    topics = admin.partition_counts()
    return with_stored_views(topology, copied_views(topology, live, topics, kept))


def stored_views(topology: Topology, app: str, topics: Collection[str]) -> dict[str, bool]:
    """For each view that has state in the version with this application id, whether it is gathered."""
    found = {
        view: _is_gathered(app, view, plan, topics) for view, plan in topology.view_plans.items()
    }
    return {view: is_gathered for view, is_gathered in found.items() if is_gathered is not None}


def copied_views(
    topology: Topology, live: str, topics: Collection[str], kept: Collection[str]
) -> dict[str, bool]:
    """Like `stored_views`, for the views of which a rebuild copies stores from the live version."""
    plans, stored = topology.view_plans, stored_views(topology, live, topics)
    return {view: stored[view] for view in stored if not set(kept).isdisjoint(plans[view].stores)}


def _is_gathered(app: str, view: str, plan: ViewPlan, topics: Collection[str]) -> bool | None:
    if changelog_topic(app, view + HELD_SUFFIX) in topics:
        return True
    if any(repartition_topic(app, hop.name) in topics for hop in plan.hops):
        return False
    if not any(changelog_topic(app, store) in topics for store in plan.stores):
        return None
    return view not in plan.stores and gather_topic(app) in topics  # A stream holds no rows.
