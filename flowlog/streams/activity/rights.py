"""The ACL rights needed to see an app, its tables, and the records in a worker's monitoring report."""

from __future__ import annotations

import shlex
from collections.abc import Iterable

from msgspec import structs

from flowlog.acls import Operation, Resource
from flowlog.client.access.people import Actor, NeededRight
from flowlog.client.permissions import ANY_USER
from flowlog.streams.topology.graph.names import changelog_topic, dlq_topic, name_and_version

from .connector_status import ConnectorStatus
from .report import CallsReport, ErrorReport, WorkerReport


def app_right(app: str) -> NeededRight:
    """The right to see the topology, tasks and counts of the version with this application id."""
    return NeededRight(Operation.DESCRIBE, Resource.GROUP, app)


def table_right(app: str, table: str) -> NeededRight:
    """The right to see a table: Read on the table's changelog.

    Each rebuild gives that topic a new name. Its name in version 1 stands for all versions, even
    if no such topic exists.
    """
    name = name_and_version(app).name
    return NeededRight(
        Operation.READ,
        Resource.TOPIC,
        changelog_topic(name, table),
        alternatives=(changelog_topic(app, table),),
        command=f"flowlog acl grant-table {shlex.join([name, table])} --user {ANY_USER}",
    )


def events_right(app: str, aggregate: str) -> NeededRight:
    """The right to see a key's history: Read on the events, which belong to all versions of the app."""
    topic = f"{name_and_version(app).name}-{aggregate}-events"
    return NeededRight(Operation.READ, Resource.TOPIC, topic)


def secrets_right(secrets_topic: str) -> NeededRight:
    """The further right that the history of an erasable aggregate needs."""
    return NeededRight(Operation.READ, Resource.TOPIC, secrets_topic)


def grant_dlq_command(app: str, topics: Iterable[str] = (), *, may_replay: bool = False) -> str:
    """The command that grants all rights for dead letters at once. `app`: its id or its code."""
    others = sorted(set(topics) - {dlq_topic(app)})
    words = [name_and_version(app).name, *(f"--topic={topic}" for topic in others)]
    words += ["--replay"] if may_replay else []
    return f"flowlog acl grant-dlq {shlex.join(words)} --user {ANY_USER}"


def readable_tables(actor: Actor, app: str, tables: Iterable[str]) -> set[str]:
    return {table for table in tables if actor.has(table_right(app, table))}


def report_for(actor: Actor, report: WorkerReport) -> WorkerReport:
    """The report without the records that the actor may not read. An error's text may quote them."""

    def why_hidden(topic: str) -> str:
        is_allowed = actor.may(Operation.READ, Resource.TOPIC, topic)
        return "" if is_allowed else f"hidden: you need Read on the topic {topic}"

    def shown_error(error: ErrorReport) -> ErrorReport:
        reason = why_hidden(error.topic or dlq_topic(report.app))
        return structs.replace(error, error=reason, key=None, value=None) if reason else error

    def shown_connector(connector: ConnectorStatus) -> ConnectorStatus:
        reason = connector.error and why_hidden(connector.topic)
        return structs.replace(connector, error=reason) if reason else connector

    def shown_calls(calls: CallsReport) -> CallsReport:
        inputs = (topic.name for topic in report.graph.topics if topic.role in ("input", "through"))
        reason = calls.pause_reason and next(filter(None, map(why_hidden, inputs)), "")
        return structs.replace(calls, pause_reason=reason) if reason else calls

    return structs.replace(
        report,
        calls=tuple(map(shown_calls, report.calls)),
        errors=tuple(map(shown_error, report.errors)),
        connectors=tuple(map(shown_connector, report.connectors)),
    )
