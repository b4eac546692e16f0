"""Finds out from an app's topics which of its SQL views are gathered, and which are partitioned.

A view keeps the plan that it began with, because its state is partitioned for that plan. Only a partitioned
view has repartition topics, and only a gathered one has a changelog for staged rows, which is created
before its others. A reset deletes all of these, and a rebuild uses other names, so both let a view
begin anew.

Some clusters have an app's topics made in advance, or ACLs for each of them by name. If those lack
the topics of gathered views, a new view is partitioned too.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import cached_property

from flowlog.streams.control.creating import is_hidden
from flowlog.streams.ports import Admin
from flowlog.streams.topology.compile import with_stored_views
from flowlog.streams.topology.graph.names import (
    STAGED_SUFFIX,
    application_id,
    changelog_topic,
    gather_topic,
    name_and_version,
    repartition_topic,
)
from flowlog.streams.topology.topology import Topology, ViewPlan

from .app_logs import VersionLog
from .stored_outboxes import with_stored_outboxes


def with_stored_plans(admin: Admin, topology: Topology) -> Topology:
    """The topology whose views and outboxes fit this cluster. It must not have a placement yet."""
    topology = with_stored_outboxes(admin, topology)
    if not topology.view_plans:
        return topology
    topics = admin.partition_counts()
    app, version = name_and_version(topology.app)
    stored = _Version(admin, topology.app, topics).stored_views(topology)
    new = topology.view_plans.keys() - stored.keys()
    if new and is_gathering_forbidden(admin, topology.app, topics):
        stored |= dict.fromkeys(new, False)
    elif new and version > 1:
        versions = VersionLog(admin, app).refresh()
        live = _Version(admin, application_id(app, versions.live), topics)
        if versions.next == version:
            stored = live.copied_views(topology, versions.kept) | stored
        else:  # No rebuild has said yet what it copies.
            stored = live.stored_views(topology) | stored
    return with_stored_views(topology, stored)


def for_rebuild(admin: Admin, topology: Topology, live: str, kept: Collection[str]) -> Topology:
    """Like `with_stored_plans`, for a version that is about to be built with copies of these stores."""
    topology = with_stored_outboxes(admin, topology)
    if not topology.view_plans:
        return topology
    topics = admin.partition_counts()
    if is_gathering_forbidden(admin, topology.app, topics):
        return with_stored_views(topology, dict.fromkeys(topology.view_plans, False))
    return with_stored_views(topology, _Version(admin, live, topics).copied_views(topology, kept))


def is_gathering_forbidden(admin: Admin, app: str, topics: Collection[str]) -> bool:
    """Whether the ACLs hide the app's gather topic. `topics`: those that the cluster lists."""
    return gather_topic(app) not in topics and is_hidden(admin, gather_topic(app))


class _Version:
    """A look-up of the views that the cluster has for one version, by its application id."""

    def __init__(self, admin: Admin, app: str, partition_counts: Mapping[str, int]) -> None:
        self._admin = admin
        self._app = app
        self._counts = partition_counts

    def stored_views(self, topology: Topology) -> dict[str, bool]:
        """For each view that has state here, whether it is gathered."""
        found = {view: self._is_gathered(view, plan) for view, plan in topology.view_plans.items()}
        return {view: is_gathered for view, is_gathered in found.items() if is_gathered is not None}

    def copied_views(self, topology: Topology, kept: Collection[str]) -> dict[str, bool]:
        """Like `stored_views`, for the views of which a rebuild copies stores from here."""
        plans = topology.view_plans
        stored = self.stored_views(topology)
        names = set(kept)
        return {view: stored[view] for view in stored if not names.isdisjoint(plans[view].stores)}

    def _is_gathered(self, view: str, plan: ViewPlan) -> bool | None:
        app = self._app
        counts = self._counts
        is_partitioned = counts.get(changelog_topic(app, view), 0) > 1 or any(
            repartition_topic(app, step.name) in counts for step in plan.exchange_steps
        )
        if changelog_topic(app, view + STAGED_SUFFIX) in counts:
            # With the topics of both plans, somebody else has made those of one.
            return not is_partitioned or self._last_inputs.get(view) == gather_topic(app)
        if is_partitioned:
            return False
        if not any(changelog_topic(app, store) in counts for store in plan.stores):
            return None
        return view not in plan.stores and gather_topic(app) in counts  # A stream holds no rows.

    @cached_property
    def _last_inputs(self) -> dict[str, str]:
        """By store, a topic that its task has read as of its last commit."""
        commits = self._admin.positions(self._app).items()
        oldest_first = sorted(commits, key=lambda commit: commit[1].commit_number)
        return {store: topic for (topic, _), position in oldest_first for store in position.stores}
