"""Web console API: consumer groups, their lag, and resets."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal

from msgspec import Struct

from flowlog.base.clock import SystemClock
from flowlog.client.errors import GROUP_NOT_EMPTY, GROUP_NOT_FOUND, NOT_ALLOWED, ClientError
from flowlog.client.groups import GroupDetail, GroupSummary, describe_group
from flowlog.client.lag.group_offsets import OffsetMove
from flowlog.client.offsets import Partition
from flowlog.client.reading.positions import parse_position
from flowlog.streams.control.commands import group_reset
from flowlog.streams.transports.direct.transport import admin_of

from ..context import Context
from ..endpoints import Change, Count, Limit, Name, PartitionNumber, paged
from ..sample import GroupSample, Lag


def group_row(context: Context, group: GroupSample) -> dict[str, Any]:
    """What every list says of a group."""
    name = group.summary.group_id
    return {
        "name": name,
        "state": group.summary.state,
        "type": group.summary.type,
        "is_app": group.is_app,
        "inactive": group.inactive,
        "topics": sorted({part.topic for part in group.commits or ()}),
        "rate": group.rate,
        "is_rate_bound": group.is_rate_bound,
        **group.lag()._asdict(),
        "trend": context.sampler.trend(("lag", name)),
    }


def group_history(context: Context, name: str) -> dict[str, Any]:
    return context.sampler.chart(**{kind: (kind, name) for kind in ("lag", "lag_seconds", "read")})


def list_groups(
    context: Context,
    search: str = "",
    sort: Literal["name", "state", "rate", "lag", "lag_seconds"] = "name",
    descending: bool = False,
    offset: Count = 0,
    limit: Limit = 50,
) -> dict[str, Any]:
    folded = search.casefold()
    known = context.sampler.latest().read_groups()
    groups = [sampled for name, sampled in known.items() if folded in name.casefold()]
    orders: Mapping[str, Any] = {
        "name": lambda sampled: sampled.summary.group_id.casefold(),
        "state": lambda sampled: sampled.summary.state,
        "rate": lambda sampled: sampled.rate or 0.0,
        "lag": lambda sampled: sampled.lag().lag or 0,
        "lag_seconds": lambda sampled: sampled.lag().lag_seconds or 0.0,
    }
    shown, page = paged(sorted(groups, key=orders[sort], reverse=descending), offset, limit)
    return {"groups": [group_row(context, group) for group in shown], **page}


def show_group(context: Context, name: Name) -> dict[str, Any]:
    """One group in full. `members` is None if they cannot be read, and `problem` then says why."""
    detail, problem = _describe(context, name)
    unsampled = GroupSample(GroupSummary(name, detail.state, detail.type), None, {}, None)
    group = context.sampler.latest().groups.get(name, unsampled)
    readers = {part: member for member in detail.members for part in member.partitions}
    commits = group.commits or {}
    partitions = [
        {
            "topic": part.topic,
            "partition": part.number,
            "committed_offset": commits[part].offset if part in commits else None,
            "end_offset": unread and unread.end_offset,
            **(Lag.of([unread]) if unread else Lag())._asdict(),
            "member_id": readers[part].member_id if part in readers else None,
        }
        for part in sorted({*group.lags, *readers, *commits})
        for unread in [group.lags.get(part)]
    ]
    return {
        **group_row(context, group),
        "state": detail.state,
        "assignor": detail.assignor,
        "coordinator": detail.coordinator,
        "members": None if problem else detail.members,
        "problem": problem,
        "partitions": partitions,
        "history": group_history(context, name),
    }


def _describe(context: Context, name: str) -> tuple[GroupDetail, str | None]:
    """If the coordinator fails, the last sample still has the group's state and lag."""
    try:
        return describe_group(context.cluster, name), None
    except ClientError as error:
        sample = context.sampler.peek()
        if error.code in (GROUP_NOT_FOUND, NOT_ALLOWED) or not sample or name not in sample.groups:
            raise
        known = sample.groups[name].summary
        return GroupDetail(name, known.state, known.type, "", "", ()), str(error)


class PlannedMove(Struct, frozen=True, forbid_unknown_fields=True):
    """One row of a reset's plan, which the page shows and sends back."""

    topic: Name
    partition: PartitionNumber
    current_offset: Count | None
    new_offset: Count


def reset(
    context: Context,
    name: Name,
    to: str,
    topics: tuple[Name, ...] = (),
    plan: tuple[PlannedMove, ...] | None = None,
) -> Change:
    """Reset a group's offsets. `to` is a position as in `flowlog groups reset`.

    Send back the `plan` that was shown: its offsets are committed, even if the log has grown since.
    It is refused if the group's offsets have changed.
    """
    cluster = context.cluster
    position = parse_position(to, now_ms=SystemClock().now_ms())
    members = describe_group(cluster, name).members
    group_reset.refuse_app(admin_of(cluster), name)
    if members:
        raise ClientError(f"cannot reset {name!r}: it has members", code=GROUP_NOT_EMPTY)
    moves = group_reset.plan_group_reset(cluster, name, position, topics)
    if plan is not None:
        current = {move.partition: move.current for move in moves}
        moves = tuple(
            OffsetMove(
                Partition(planned.topic, planned.partition),
                planned.current_offset,
                planned.new_offset,
            )
            for planned in plan
        )
        if {move.partition: move.current for move in moves} != current:
            message = f"the offsets of {name!r} have changed since the plan was made"
            raise ClientError(message, code="PLAN_OUTDATED", hint="make a new plan")

    def apply() -> str:
        group_reset.reset_group(cluster, admin_of(cluster), name, moves)
        return f"Reset the offsets of {name}."

    options = ["--to", to, *(word for topic in topics for word in ("-t", topic)), "--execute"]
    return Change(
        f"Moving {name} {group_reset.effect_of(cluster, moves)}.",
        context.command("groups reset", name, options=options),
        apply,
        [PlannedMove(m.partition.topic, m.partition.number, m.current, m.new) for m in moves],
    )
