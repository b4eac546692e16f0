"""Administers consumer groups: lists, describes and deletes them, reads and sets their offsets, and
removes members.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from flowlog.wire import messages

from .cluster import Cluster
from .committed import committed_entries
from .direct.brokers import GROUP, CoordinatorOf
from .direct.connection import Range
from .direct.groups.classic import assigned_parts
from .direct.groups.consumer import LEAVING, VERSIONS
from .direct.offset_commit import OffsetEntry, commit_request, split_commit
from .errors import GROUP_NOT_FOUND, UNSUPPORTED, ClientError, group_not_found
from .offsets import Partition
from .permissions import Permission
from .settings import Address

_OF_CONSUMERS: Final = ("", "consumer")
"""The protocol types of consumer groups. One that only keeps offsets has none."""
_STATES: Final = {f"{step}Rebalance": f"{step} rebalancing" for step in ("Preparing", "Completing")}


@dataclass(frozen=True, slots=True)
class GroupSummary:
    """A group as the coordinators list it; `type` is "classic" or "consumer" (KIP-848)."""

    group_id: str
    state: str
    type: str


@dataclass(frozen=True, slots=True)
class GroupMember:
    """One consumer of a group; `instance_id` is "" for a dynamic member."""

    member_id: str
    instance_id: str
    client_id: str
    host: str
    partitions: tuple[Partition, ...]


@dataclass(frozen=True, slots=True)
class GroupDetail:
    """A group with its members."""

    group_id: str
    state: str
    type: str
    assignor: str
    coordinator: str
    members: tuple[GroupMember, ...]


def list_groups(cluster: Cluster) -> tuple[GroupSummary, ...]:
    """All groups that the coordinators know, by name."""
    found = cluster.ask_coordinators("__consumer_offsets", lambda: _listed(cluster))
    summaries = [GroupSummary(g.group_id, _word(g.group_state), _word(g.group_type)) for g in found]
    return tuple(sorted(summaries, key=lambda summary: summary.group_id))


def _listed(cluster: Cluster) -> Any:
    request = messages.list_groups.ListGroupsRequest()
    responses = cluster.wire.ask_brokers(request, (0, 5), "list the groups of all brokers").values()
    return [
        group
        for response in responses
        for group in response.groups
        if group.protocol_type in _OF_CONSUMERS
    ]


def describe_group(cluster: Cluster, group_id: str) -> GroupDetail:
    """State, assignor, coordinator and members.

    Raises:
        ClientError: GROUP_NOT_FOUND; also for a dead group.
    """
    found = None
    if cluster.wire.is_direct:  # Else librdkafka tries both protocols.
        request = messages.consumer_group_describe.ConsumerGroupDescribeRequest(
            group_ids=[group_id]
        )
        found = group_detail(cluster, group_id, "consumer", request, (0, 1))
    classic = messages.describe_groups.DescribeGroupsRequest(groups=[group_id])
    found = found or group_detail(cluster, group_id, "classic", classic, (0, 5))
    if found is None:
        raise _unknown(cluster, group_id)
    return found


def group_detail(
    cluster: Cluster, group_id: str, kind: str, request: Any, versions: Range
) -> GroupDetail | None:
    """Send the request that describes one kind of group. None if there is no such group."""
    try:
        [row] = ask_group(cluster, group_id, request, versions, "describe", "Describe").groups
    except ClientError as error:
        if error.code in (GROUP_NOT_FOUND, UNSUPPORTED):
            return None
        raise
    if _word(row.group_state) == "dead" or getattr(row, "protocol_type", "") not in _OF_CONSUMERS:
        return None
    node = (
        getattr(row, "coordinator", None) or cluster.wire.coordinators(GROUP, [group_id])[group_id]
    )
    return GroupDetail(
        group_id=group_id,
        state=_word(row.group_state),
        type=_word(getattr(row, "group_type", kind)),
        assignor=row.protocol_data if kind == "classic" else row.assignor_name,
        coordinator="" if isinstance(node, ClientError) else str(Address(node.host, node.port)),
        members=tuple(sorted(map(_member, row.members), key=lambda member: member.member_id)),
    )


def ask_group(
    cluster: Cluster, group_id: str, request: Any, versions: Range, verb: str, operation: str
) -> Any:
    """Ask the group's coordinator. `operation`: what the ACLs must allow on the group."""
    needs = Permission(operation, "group", group_id), Permission(operation, "topic")
    target = CoordinatorOf(GROUP, group_id)
    action = f"{verb} group {group_id!r}"
    is_repeatable = operation != "Delete"
    return cluster.wire.ask(target, request, versions, action, *needs, is_repeatable=is_repeatable)


def committed_offsets(cluster: Cluster, group_id: str) -> dict[Partition, int]:
    """Each partition's committed offset: the next record the group will read."""
    entries = committed_entries(cluster, group_id)
    committed = {Partition(entry.topic, entry.partition): entry.offset for entry in entries}
    return dict(sorted(committed.items()))


def alter_offsets(
    cluster: Cluster,
    group_id: str,
    offsets: Mapping[Partition, int],
    metadata: Mapping[Partition, str] | None = None,
) -> None:
    """Commit these offsets on the group's behalf; it must have no members.

    Args:
        metadata: offset metadata for some of the partitions.

    Raises:
        ClientError: GROUP_NOT_EMPTY if it has members.
    """
    notes = metadata or {}
    entries = [OffsetEntry(p.topic, p.number, at, notes.get(p, "")) for p, at in offsets.items()]
    entries.sort(key=lambda entry: entry.partition)
    try:
        for requested in split_commit(entries):
            request = commit_request(requested, (group_id, "", -1, None))
            ask_group(cluster, group_id, request, (2, 9), "reset the offsets of", "Read")
    except ClientError as error:
        raise _as_group_not_empty(error, group_id) from None


def delete_group(cluster: Cluster, group_id: str) -> None:
    """Delete the group and its committed offsets; it must have no members."""
    request = messages.delete_groups.DeleteGroupsRequest(groups_names=[group_id])
    try:
        ask_group(cluster, group_id, request, (0, 2), "delete", "Delete")
    except ClientError as error:
        if error.code == "GROUP_NOT_FOUND":
            raise _unknown(cluster, group_id) from None
        raise


def remove_member(cluster: Cluster, group: GroupDetail, member_id: str) -> None:
    """Leave on behalf of a member, unless it is gone already."""
    name = group.group_id
    request: Any
    if group.type == "classic":
        request = messages.leave_group.LeaveGroupRequest(group_id=name, member_id=member_id)
        versions = 1, 2
    else:
        request = messages.consumer_group_heartbeat.ConsumerGroupHeartbeatRequest(
            group_id=name, member_id=member_id, member_epoch=LEAVING
        )
        versions = VERSIONS
    try:
        ask_group(cluster, name, request, versions, "remove a member of", "Read")
    except ClientError as error:
        if error.code != "UNKNOWN_MEMBER_ID":
            raise


def _as_group_not_empty(error: ClientError, group_id: str) -> ClientError:
    """Translate the membership errors that an admin's commit gets while the group has members."""
    if error.code not in ("UNKNOWN_MEMBER_ID", "ILLEGAL_GENERATION", "REBALANCE_IN_PROGRESS"):
        return error
    return ClientError(
        f"cannot reset the offsets of group {group_id!r}: it has members",
        code="GROUP_NOT_EMPTY",
        try_command=f"flowlog groups members {group_id}",
    )


def names_for_hints(cluster: Cluster) -> list[str]:
    """The groups' names. One attempt, so some or all may be missing."""
    try:
        return sorted(group.group_id for group in _listed(cluster))
    except ClientError:
        return []


def _unknown(cluster: Cluster, group_id: str) -> ClientError:
    return group_not_found(group_id, names_for_hints(cluster))


def _member(row: Any) -> GroupMember:
    if hasattr(row, "assignment"):
        parts = [(t.topic_name, n) for t in row.assignment.topic_partitions for n in t.partitions]
    else:
        parts = assigned_parts(row.member_assignment)
    return GroupMember(
        member_id=row.member_id,
        instance_id=getattr(row, "instance_id", "") or getattr(row, "group_instance_id", "") or "",
        client_id=row.client_id,
        host=row.client_host.lstrip("/"),
        partitions=tuple(Partition(*part) for part in sorted(parts)),
    )


def _word(state: str) -> str:
    return _STATES.get(state, state or "unknown").lower()
