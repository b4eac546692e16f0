"""`flowlog doctor`: finds the apps and sinks whose unread records the brokers keep beyond the retention."""

from __future__ import annotations

from collections.abc import Iterator

from flowlog.cli.common.text import short_duration
from flowlog.client.cluster import Cluster
from flowlog.client.errors import NOT_ALLOWED, ClientError
from flowlog.streams.control.resources.input_holds import overdue_topics
from flowlog.streams.ports import Admin
from flowlog.streams.transports.direct.transport import admin_of

from .findings import Finding, listed


def check_holds(cluster: Cluster) -> Iterator[Finding]:
    """One finding for each group that holds records beyond their topic's retention."""
    admin = admin_of(cluster)
    for group in sorted(admin.group_names()):
        try:
            if admin.held_topics(group) is None:
                return  # These brokers hold nothing.
        except ClientError as error:
            if error.code != NOT_ALLOWED:
                raise
        else:
            yield from check_group(admin, group)


def check_group(admin: Admin, group: str) -> Iterator[Finding]:
    """Whether this group holds records beyond their topic's retention."""
    if not (overdue := list(overdue_topics(admin, group))):
        return
    worst = max(overdue, key=lambda topic: topic.waited_s)
    message = (
        f"{group} holds unread records of {listed([topic.topic for topic in overdue])} beyond the"
        f" retention of {short_duration(worst.retention_s)}; the oldest has waited"
        f" {short_duration(worst.waited_s)}"
    )
    if admin.members(group):
        hint = "it is running, so see why it lags. To release the records, stop its workers, and delete its group"
    else:
        hint = "start a worker, which reads them. If it is no longer needed, delete its group, and the records expire"
    yield Finding("holds", "warning", message, hint, f"flowlog groups delete {group}")
