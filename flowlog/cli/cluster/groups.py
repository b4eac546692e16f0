"""`flowlog groups`: inspect consumer and share groups and their lag, reset offsets, delete groups."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from flowlog.base.clock import SystemClock
from flowlog.cli.common import options
from flowlog.cli.common.commands import Group, confirm
from flowlog.cli.common.deleting import offsets_of, position_in_words
from flowlog.cli.common.output import Column, emit, emit_document, table_section
from flowlog.errors import ConfigError, FlowlogError

if TYPE_CHECKING:
    from flowlog.client.cluster import Cluster
    from flowlog.client.groups import GroupDetail

LIST_COLUMNS = (Column("group"), Column("state"), Column("type"))
MEMBER_COLUMNS = (
    Column("member_id"),
    Column("instance_id", wide=True),
    Column("client_id"),
    Column("host"),
    Column("partitions"),
)
LAG_COLUMNS = (
    Column("topic"),
    Column("partition", "number"),
    Column("committed_offset", "number"),
    Column("end_offset", "number"),
    Column("lag", "count"),
    Column("lag_seconds", "seconds"),
    Column("deleted_unread", "count", wide=True),
    Column("member_id", wide=True),
)
RESET_COLUMNS = (
    Column("topic"),
    Column("partition", "number"),
    Column("current_offset", "number"),
    Column("new_offset", "number"),
    Column("change", "number"),
)


@click.group("groups", cls=Group)
def command() -> None:
    """Inspect consumer and share groups and their lag, and reset offsets."""


@command.command("list")
def list_command() -> None:
    """List the groups.

    Fails while a coordinator's partition is offline, as the list would be incomplete.
    """
    from flowlog.client.groups import list_groups
    from flowlog.client.lag.share_groups import list_share_groups

    chosen = options.current()
    cluster = chosen.cluster()
    groups = {group.group_id: group for group in list_groups(cluster)}
    try:
        groups |= {group.group_id: group for group in list_share_groups(cluster)}
    except ConfigError as error:
        chosen.note(f"warning: share groups are not listed: {error}")
    rows = [
        {"group": group.group_id, "state": group.state, "type": group.type}
        for _, group in sorted(groups.items())
    ]
    emit(chosen, LIST_COLUMNS, rows)


@command.command("describe")
@click.argument("group")
def describe_command(group: str) -> None:
    """Show a group's state, members and lag."""
    chosen = options.current()
    cluster = chosen.cluster()
    detail = _describe(cluster, group)
    members = [_member_row(member) for member in detail.members]
    lag = _lag_rows(cluster, detail)
    total = sum(row["lag"] or 0 for row in lag)
    document = {
        "group": group,
        "state": detail.state,
        "type": detail.type,
        "assignor": detail.assignor,
        "coordinator": detail.coordinator,
        "lag": total,
        "members": members,
        "partitions": lag,
    }
    summary = (
        f"group {group}",
        detail.state,
        detail.type,
        f"assignor {detail.assignor or '-'}",
        f"coordinator {detail.coordinator or '-'}",
        f"lag {total:,}",
    )
    sections = []
    if members:
        sections.append(table_section(chosen, "members", MEMBER_COLUMNS, members))
    if lag:
        sections.append(table_section(chosen, "partitions", LAG_COLUMNS, lag))
    emit_document(chosen, document, sections, summary=summary)


@command.command("members")
@click.argument("group")
def members_command(group: str) -> None:
    """Show the members and their assigned partitions."""
    chosen = options.current()
    detail = _describe(chosen.cluster(), group)
    emit(chosen, MEMBER_COLUMNS, [_member_row(member) for member in detail.members])


@command.command("lag")
@click.argument("group")
@click.option("-w", "--watch", is_flag=True, help="Refresh every 2 seconds, until Ctrl-C.")
def lag_command(group: str, watch: bool) -> None:
    """Show how far a group is behind: in records, and by how long the oldest one has waited."""
    chosen = options.current()
    cluster = chosen.cluster()
    while True:
        emit(chosen, LAG_COLUMNS, _lag_rows(cluster, _describe(cluster, group)))
        if not watch:
            return
        click.echo()
        time.sleep(2)


@command.command("reset")
@click.argument("group")
@click.option(
    "--to",
    "position",
    required=True,
    metavar="POSITION",
    help="start, end, @TIME, an offset, +N or -N offsets.",
)
@click.option(
    "-t",
    "--topic",
    "topics",
    multiple=True,
    help="Only this topic; required if it has no committed offsets.",
)
@click.option(
    "--execute", is_flag=True, help="Apply the change; without this only the plan is shown."
)
@click.option("--force", is_flag=True, help="Reset even if the group belongs to a flowlog app.")
def reset_command(
    group: str, position: str, topics: tuple[str, ...], execute: bool, force: bool
) -> None:
    """Move a group's offsets; shows the plan unless --execute is given.

    The group of a stream app is refused without --force: see `flowlog app reset`.
    Share groups are refused.
    """
    from flowlog.client.reading.positions import parse_position
    from flowlog.streams.control.commands import group_reset
    from flowlog.streams.transports.direct.transport import admin_of

    chosen = options.current()
    cluster = chosen.cluster()
    now_ms = SystemClock().now_ms()
    target = parse_position(position, now_ms=now_ms)
    if _share_group(cluster, group):
        raise FlowlogError(
            f"{group} is a share group, whose offsets this command cannot move",
            code="SHARE_GROUP",
            hint="use Apache Kafka's kafka-share-groups.sh --reset-offsets",
        )
    plan = group_reset.plan_group_reset(cluster, group, target, topics)
    place = position_in_words(target, now_ms=now_ms, shift_from="its committed offsets")
    summary = f"moving {group} to {place} {group_reset.effect_of(cluster, plan)}"
    if all(move.current is None for move in plan):
        _warn_if_new(cluster, group)
    if execute:
        if not force:
            group_reset.refuse_app(admin_of(cluster), group)
        group_reset.reset_group(cluster, admin_of(cluster), group, plan)
    rows = [
        {
            "topic": move.partition.topic,
            "partition": move.partition.number,
            "current_offset": move.current,
            "new_offset": move.new,
            "change": move.change,
        }
        for move in plan
    ]
    emit(chosen, RESET_COLUMNS, rows)
    chosen.note(summary)
    chosen.note("offsets were reset" if execute else "nothing was changed; add --execute to do it")


@command.command("delete")
@click.argument("groups", nargs=-1, required=True, metavar="GROUP...")
@click.option("-y", "--yes", is_flag=True, help="Do not ask.")
def delete_command(groups: tuple[str, ...], yes: bool) -> None:
    """Delete groups and their offsets; asks you to confirm each name."""
    from flowlog.client.groups import delete_group

    chosen = options.current()
    cluster = chosen.cluster()
    for group in groups:
        is_share = _describe(cluster, group).type == "share"
        offsets = "its record of what was delivered" if is_share else offsets_of(cluster, group)
        if not yes:
            confirm(group, f"deleting group {group} deletes {offsets}")
        delete_group(cluster, group)
        chosen.note(f"deleted group {group} and {offsets}")


def _describe(cluster: Cluster, group: str) -> GroupDetail:
    """A group of any type. Raises ClientError."""
    from flowlog.client.errors import ClientError
    from flowlog.client.groups import describe_group

    try:
        return describe_group(cluster, group)
    except ClientError as error:
        if error.code == "GROUP_NOT_FOUND" and (detail := _share_group(cluster, group)):
            return detail
        raise


def _warn_if_new(cluster: Cluster, group: str) -> None:
    """Warn if the group does not exist: that is allowed, but its name may be mistyped."""
    from flowlog.client.errors import ClientError
    from flowlog.client.groups import describe_group

    try:
        describe_group(cluster, group)
    except ClientError as error:
        if error.code != "GROUP_NOT_FOUND":
            raise
        hint = f"; {error.hint}" if error.hint else ""
        options.current().note(f"warning: group {group!r} is new: a reset creates it{hint}")


def _share_group(cluster: Cluster, group: str) -> GroupDetail | None:
    from flowlog.client.lag.share_groups import describe_share_group

    with suppress(ConfigError):  # Only librdkafka supports this login.
        return describe_share_group(cluster, group)
    return None


def _member_row(member: Any) -> dict[str, Any]:
    return {
        "member_id": member.member_id,
        "instance_id": member.instance_id,
        "client_id": member.client_id,
        "host": member.host,
        "partitions": [str(partition) for partition in member.partitions],
    }


def _lag_rows(cluster: Cluster, group: GroupDetail) -> list[dict[str, Any]]:
    from flowlog.client.lag.group_offsets import group_lag, lag_row, lag_warnings
    from flowlog.client.lag.share_groups import share_lag_rows

    now_ms = SystemClock().now_ms()
    if group.type == "share":
        rows, notes = share_lag_rows(cluster, group, now_ms=now_ms)
    else:
        lags = group_lag(cluster, group.group_id, now_ms=now_ms)
        rows = [lag_row(lag) for lag in lags]
        notes = lag_warnings(lags)
    for note in notes:
        options.current().note(note)
    return rows
