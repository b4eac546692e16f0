"""Share groups (KIP-932), for which librdkafka has no admin calls: list, describe, offsets."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from dataclasses import replace
from typing import Any, Final, NamedTuple

from flowlog.wire import messages

from .cluster import Cluster
from .errors import CANNOT_CONNECT, ClientError
from .group_offsets import PartitionLag
from .groups import GroupDetail, GroupMember, GroupSummary
from .offsets import Partition
from .permissions import Permission
from .settings import Address
from .wire_client import WireClient, check

SHARE: Final = "share"
FIND_COORDINATOR, LIST_GROUPS, SHARE_GROUP_DESCRIBE, DESCRIBE_SHARE_GROUP_OFFSETS = 10, 16, 77, 90
UNSUPPORTED: Final = "UNSUPPORTED_VERSION"


class ShareOffset(NamedTuple):
    """A share group's progress in a partition."""

    start_offset: int | None
    """All records before it are done with; None until the group has fetched there."""
    lag: int | None
    """The records from there on that are not done with; None if the broker does not say."""

    def correct(self, found: PartitionLag) -> PartitionLag:
        """Leave the records that are done with out of a lag that was counted from the start offset."""
        if self.lag is None:
            return found
        count = min(self.lag, found.lag)  # The broker's includes markers and deleted records.
        return replace(
            found,
            lag=count,
            lag_seconds=found.lag_seconds if count else 0.0,
            deleted=min(found.deleted, self.lag),
        )


def list_share_groups(cluster: Cluster) -> tuple[GroupSummary, ...]:
    """All share groups that the coordinators know, by name.

    Raises:
        ClientError: a coordinator cannot be asked.
        ConfigError: only librdkafka supports this login.
    """
    request = messages.list_groups.ListGroupsRequest(types_filter=(SHARE,))

    def ask() -> list[GroupSummary]:
        found = []
        for address in _brokers(cluster):
            try:
                response = wire.call(address, LIST_GROUPS, (5, 5), request)
            except ClientError as error:
                if error.code == UNSUPPORTED:  # It is older than share groups.
                    continue
                raise
            check(response.error_code, "list share groups")
            found += [
                GroupSummary(row.group_id, row.group_state.lower(), SHARE)
                for row in response.groups
                if row.group_type.lower() == SHARE
            ]
        return found

    with closing(WireClient(cluster.settings)) as wire:
        groups = cluster.ask_coordinators("__consumer_offsets", ask)
    return tuple(sorted(groups, key=lambda one: one.group_id))


def describe_share_group(cluster: Cluster, group_id: str) -> GroupDetail | None:
    """None if no share group has this name. Raises as `list_share_groups`."""
    request = messages.share_group_describe.ShareGroupDescribeRequest(group_ids=(group_id,))
    try:
        address, row = _ask_coordinator(cluster, group_id, SHARE_GROUP_DESCRIBE, (1, 1), request)
    except ClientError as error:
        if error.code in (UNSUPPORTED, "GROUP_ID_NOT_FOUND", "INVALID_GROUP_ID"):
            return None
        raise
    members = tuple(sorted(map(_member, row.members), key=lambda one: one.member_id))
    state = row.group_state.lower()
    return GroupDetail(group_id, state, SHARE, row.assignor_name, str(address), members)


def share_offsets(cluster: Cluster, group_id: str) -> Mapping[Partition, ShareOffset]:
    """Of each partition that the group was ever assigned. Raises as `list_share_groups`."""
    m = messages.describe_share_group_offsets
    request = m.DescribeShareGroupOffsetsRequest(
        groups=(m.DescribeShareGroupOffsetsRequestGroup(group_id=group_id, topics=None),)
    )

    def ask() -> dict[Partition, ShareOffset]:
        _, group = _ask_coordinator(
            cluster, group_id, DESCRIBE_SHARE_GROUP_OFFSETS, (0, 1), request
        )
        found = {}
        for topic in group.topics:
            for row in topic.partitions:
                partition = Partition(topic.topic_name, row.partition_index)
                check(row.error_code, f"get the offset of {group_id!r} in {partition}")
                known = (None if one < 0 else one for one in (row.start_offset, row.lag))
                found[partition] = ShareOffset(*known)
        return dict(sorted(found.items()))

    return cluster.retry(ask)


def _ask_coordinator(
    cluster: Cluster, group_id: str, api_key: int, versions: tuple[int, int], request: Any
) -> tuple[Address, Any]:
    """The coordinator's address, and the group's row of its response."""
    action = f"describe share group {group_id!r}"
    needs = [Permission("Describe", "group", group_id)]
    find = messages.find_coordinator.FindCoordinatorRequest(coordinator_keys=(group_id,))

    def ask() -> tuple[Address, Any]:
        brokers = _brokers(cluster)
        try:
            [node] = wire.call(wire.pick(brokers), FIND_COORDINATOR, (4, 6), find).coordinators
            check(node.error_code, action, needs=needs)
            address = Address(node.host, node.port)
            [row] = wire.call(address, api_key, versions, request).groups
        except ClientError as error:
            error.retriable |= error.code == CANNOT_CONNECT  # Another broker will take over.
            raise
        check(row.error_code, action, row.error_message, needs=needs)
        return address, row

    with closing(WireClient(cluster.settings)) as wire:
        return cluster.retry(ask)


def _brokers(cluster: Cluster) -> list[Address]:
    return [Address(node.host, node.port) for node in cluster.metadata().brokers.values()]


def _member(member: Any) -> GroupMember:
    assigned = sorted(
        Partition(topic.topic_name, number)
        for topic in member.assignment.topic_partitions
        for number in topic.partitions
    )
    host = member.client_host.lstrip("/")
    return GroupMember(member.member_id, "", member.client_id, host, tuple(assigned))
