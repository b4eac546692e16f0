"""`flowlog source remove` and `sink remove`: delete a connector's own resources.

Examples are a replication slot and a consumer group. A removed connector may have missed records,
so this also keeps it from starting again before a resync.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from flowlog.streams.connectors.protocols import ConnectorError, OutsideResource, RemovableConnector
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.logs.connector_log import ConnectorLog, ConnectorRemoved
from flowlog.streams.control.resources.connector_runs import outside_errors, outside_run
from flowlog.streams.control.resources.input_holds import release_topics
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.topology.graph.connectors import DeclaredConnector, DeclaredSink
from flowlog.streams.topology.graph.names import application_id

from .driver import PlannedCommand


@dataclass(frozen=True, slots=True)
class RemovalPlan:
    """The plan of a connector's removal, with the resources that it deletes.

    The user's data in the other system stays.
    """

    connector: DeclaredConnector
    resources: Sequence[OutsideResource]

    def steps(self) -> Iterator[tuple[str, str]]:
        """The plan for the user, as pairs of an action and its object."""
        connector = self.connector
        topic = self.connector.topic.name
        yield from (("remove", resource.description) for resource in self.resources)
        if isinstance(connector, DeclaredSink):
            yield "remove", f"the group {connector.group}"
            if connector.owns_topic:
                yield "remove", f"the results in {topic}, also those that are not written yet"
            yield "keep", f"all rows of {connector.info.description}"
        else:
            yield "keep", f"the topic {topic}, and the source's positions"


def prepare_removal(
    admin: Admin, connector: DeclaredConnector
) -> PlannedCommand[RemovalPlan, None]:
    """Ask the connector what it keeps. Raises StateError, CONNECTOR_RUNNING."""
    with outside_errors(connector):
        _refuse_running(admin, connector)
        outside, run = outside_run(admin, connector)
        resources = list(outside.resources(run)) if isinstance(outside, RemovableConnector) else []
    apply = outside_errors(connector)(partial(_apply, admin))
    return PlannedCommand(RemovalPlan(connector, resources), apply)


def _apply(admin: Admin, plan: RemovalPlan) -> None:
    """Remove what the plan lists.

    If it fails, run the command again. Raises StateError, CONNECTOR_RUNNING.
    """
    connector = plan.connector
    log = ConnectorLog(admin, plan.connector.app).read()
    earlier = log.removal_of(connector.name)
    has_gap = bool(plan.resources or connector.kind == "sink" or (earlier and earlier.has_gap))
    event = ConnectorRemoved(connector.topic.name, "", {}, connector.name, has_gap)
    _refuse_running(admin, connector)
    log.append(event)
    _refuse_running(admin, connector)  # A worker that joins from now on reads the event.
    for resource in plan.resources:
        resource.remove()
    if isinstance(connector, DeclaredSink):
        if connector.owns_topic and (parts := admin.partitions([connector.topic.name])):
            admin.delete_records(admin.end_offsets(parts))
        if admin.commits(connector.group):
            admin.delete_group(connector.group)
        release_topics(admin, connector.group)
    log.append(replace(event, is_done=True))


def _refuse_running(admin: Admin, connector: DeclaredConnector) -> None:
    group = connector.group
    hint = "deploy code without it, or stop the workers"
    if connector.kind == "source" and connector.info.on_every_worker:  # It has no group.
        group = application_id(connector.app, VersionLog(admin, connector.app).refresh().live)
        hint = "stop the workers"
    if admin.members(group):
        raise StateError(
            f"a worker runs {connector.kind} {connector.name}",
            code="CONNECTOR_RUNNING",
            hint=f"{hint}. A worker that was killed counts until its session has timed out",
        )


def refuse_removed(log: ConnectorLog, connector: DeclaredConnector) -> None:
    """Raises ConnectorError if the connector was removed, and nobody has repaired it since."""
    removal = log.removal_of(connector.name)
    if removal is None or not removal.has_gap:
        return
    command = f"flowlog {connector.kind} resync FILE.py {connector.name}"
    if connector.kind == "source":
        can_snapshot = connector.info.has_snapshot
        remedy = (
            f"take a new snapshot: {command}"
            if can_snapshot
            else f"go on without them: {command} --accept-gap"
        )
    elif connector.owns_topic and not connector.is_table:
        remedy = f"go on without them: {command} --accept-gap"
    else:  # The old target may have rows that the app can no longer write.
        remedy = (
            f"fill a new, empty target with what the app keeps: {command} --emptied --accept-gap"
        )
    raise ConnectorError(
        f"it was removed with flowlog {connector.kind} remove, so records may be missing",
        hint=f"take it out of the code, or {remedy}",
    )
