"""Moves the offsets of a group that may belong to an app: for the command line and the console."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from flowlog.base.text_values import plural
from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.groups import describe_group
from flowlog.client.lag.group_offsets import OffsetMove, execute_reset, plan_reset
from flowlog.client.offsets import Partition, start_offsets
from flowlog.client.reading.positions import Position
from flowlog.client.topics import ids_differ
from flowlog.errors import FlowlogError
from flowlog.streams.control.creating import ids_of
from flowlog.streams.control.resources.inventory import read_commits
from flowlog.streams.ports import Admin
from flowlog.streams.refusals import RESET
from flowlog.streams.stored.positions import NOTHING_READ


def plan_group_reset(
    cluster: Cluster, group: str, position: Position, topics: Iterable[str]
) -> tuple[OffsetMove, ...]:
    """Like `plan_reset`, but never empty.

    Raises:
        ClientError: GROUP_NOT_FOUND, TOPIC_NOT_FOUND or NOTHING_TO_RESET.
    """
    if plan := plan_reset(cluster, group, position, topics=topics):
        return plan
    describe_group(cluster, group)
    raise ClientError(
        f"group {group!r} has no committed offsets",
        code="NOTHING_TO_RESET",
        hint="name the topics with --topic",
    )


def effect_of(cluster: Cluster, plan: Sequence[OffsetMove]) -> str:
    """How many records are skipped and repeated. Without a commit, a group has read nothing."""
    starts = start_offsets(cluster, [move.partition for move in plan])
    changes = [move.new - max(move.current or 0, starts[move.partition]) for move in plan]
    skipped = sum(change for change in changes if change > 0)
    repeated = -sum(change for change in changes if change < 0)
    return f"skips up to {plural(skipped, 'record')} and repeats up to {repeated:,}"


def refuse_app(admin: Admin, group: str) -> None:
    """Refuse an app's group: its tables would no longer match its offsets."""
    if any(position.commit_number for position in admin.positions(group).values()):
        raise FlowlogError(
            f"{group} is an app: its tables hold what it has read so far",
            code="GROUP_OF_APP",
            hint="--force moves only the offsets, so the tables keep what they have counted. To"
            f" recompute them too, {RESET}",
            try_command=f"flowlog app reset {group}",
        )


def reset_group(cluster: Cluster, admin: Admin, group: str, plan: Sequence[OffsetMove]) -> None:
    """Commit the plan. The group must have no members."""
    unread = unread_partitions(admin, group, [move.partition for move in plan])
    execute_reset(cluster, group, plan, dict.fromkeys(unread, NOTHING_READ))


def unread_partitions(
    admin: Admin, group: str, partitions: Collection[Partition]
) -> set[Partition]:
    """The partitions with no records in the app's tables: topic recreated, or app reset.

    Brokers drop a deleted topic's offsets, so these may have none. The result is empty for a group
    that does not belong to an app.
    """
    commits = read_commits(admin, group)
    if not commits.positions:
        return commits.fresh
    ids = ids_of(admin, {topic for topic, _ in commits.positions})
    read = {
        Partition(*part)
        for part, position in commits.positions.items()
        if not ids_differ(position.topic_id, ids[part[0]])
    }
    return set(partitions) - read - commits.foreign.keys()
