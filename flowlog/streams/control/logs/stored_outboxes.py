"""Finds out which of an app's outboxes are in use on its cluster; see `topology/passes/outboxes.py`.

The commits of an aggregate's tasks name the outboxes that they write. An async step whose outbox they
do not name stays in its aggregate's task until `startup/outboxes` moves it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from flowlog.streams.control.creating import is_hidden
from flowlog.streams.ports import Admin, TopicPart
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.compile import without_outboxes
from flowlog.streams.topology.graph.names import application_id, changelog_topic, name_and_version
from flowlog.streams.topology.topology import Topology

from .app_logs import VersionLog


def with_stored_outboxes(admin: Admin, topology: Topology) -> Topology:
    """The topology whose async steps run where they have run last. It must not have a placement yet.

    A version that is being built follows the live one, so that their tasks can be compared.
    """
    if not topology.outboxes:
        return topology
    topics = admin.partition_counts()
    name, version = name_and_version(topology.app)
    apps = [topology.app]
    if version > 1:
        apps.append(application_id(name, VersionLog(admin, name).refresh().live))
    used: dict[str, bool] = {}
    for app in dict.fromkeys(apps):
        used = _in_use(topology, app, admin.positions(app), topics) | used
    for outbox in topology.outboxes.keys() - used.keys():
        used[outbox] = outbox in topics or not is_hidden(admin, outbox)
    return without_outboxes(topology, frozenset(outbox for outbox in used if not used[outbox]))


def _in_use(
    topology: Topology,
    app: str,
    positions: Mapping[TopicPart, TaskPosition],
    topics: Collection[str],
) -> dict[str, bool]:
    """Whether one version uses each outbox. Those of aggregates that it has not run are left out."""
    used = {}
    for outbox, aggregate in topology.outboxes.items():
        name = app + outbox.removeprefix(topology.app)
        if commits := [position for position in positions.values() if aggregate in position.stores]:
            used[outbox] = any(name in position.sent for position in commits)
        elif changelog_topic(app, aggregate) in topics:  # An outbox is created before it.
            used[outbox] = name in topics
    return used
