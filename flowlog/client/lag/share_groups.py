"""Lists and describes share groups (KIP-932), with their offsets and lag. librdkafka cannot."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final, NamedTuple

from flowlog.client.cluster import Cluster
from flowlog.client.direct.rows import checking
from flowlog.client.errors import UNSUPPORTED
from flowlog.client.groups import GroupDetail, GroupSummary, ask_group, group_detail
from flowlog.client.offsets import Partition
from flowlog.client.wire_client import without_errors
from flowlog.wire import messages

from .group_offsets import PartitionLag, lag_row, lag_warnings, partition_lags

SHARE: Final = "share"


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
        requests = dict.fromkeys(cluster.known_addresses(), request)
        found = cluster.wire.call_each(requests, (5, 5), checking("list share groups")).items()
        # A broker that lacks this version is older than share groups.
        served = {
            node: outcome for node, outcome in found if getattr(outcome, "code", "") != UNSUPPORTED
        }
        rows = (row for response in without_errors(served).values() for row in response.groups)
        return [GroupSummary(r.group_id, r.group_state.lower(), r.group_type.lower()) for r in rows]

    groups = cluster.ask_coordinators("__consumer_offsets", ask)
    return tuple(
        sorted((group for group in groups if group.type == SHARE), key=lambda group: group.group_id)
    )


def describe_share_group(cluster: Cluster, group_id: str) -> GroupDetail | None:
    """Describe a share group.

    None if no share group has this name. Raises as `list_share_groups`.
    """
    request = messages.share_group_describe.ShareGroupDescribeRequest(group_ids=(group_id,))
    return group_detail(cluster, group_id, SHARE, request, (1, 1)) if group_id else None


def share_offsets(cluster: Cluster, group_id: str) -> Mapping[Partition, ShareOffset]:
    """The progress in each partition that the group was ever assigned.

    Raises as `list_share_groups`.
    """
    m = messages.describe_share_group_offsets
    request = m.DescribeShareGroupOffsetsRequest(
        groups=(m.DescribeShareGroupOffsetsRequestGroup(group_id=group_id, topics=None),)
    )
    [group] = ask_group(cluster, group_id, request, (0, 1), "describe share", "Describe").groups
    found = {}
    for topic in group.topics:
        for row in topic.partitions:
            known = (None if number < 0 else number for number in (row.start_offset, row.lag))
            found[Partition(topic.topic_name, row.partition_index)] = ShareOffset(*known)
    return dict(sorted(found.items()))


def share_lag_rows(
    cluster: Cluster, group: GroupDetail, *, now_ms: int
) -> tuple[list[dict[str, Any]], list[str]]:
    """A `lag_row` for each partition, and what a reader must know about the rows.

    The start offset stands for the committed one. Without one, a group setting decides the lag.
    """
    offsets = share_offsets(cluster, group.group_id)
    starts = {partition: progress.start_offset for partition, progress in offsets.items()}
    owners = {
        partition: ",".join(
            member.member_id for member in group.members if partition in member.partitions
        )
        for partition in offsets
    }
    lags = [
        offsets[lag.partition].correct(lag)
        for lag in partition_lags(cluster, starts, owners, now_ms=now_ms)
    ]
    begun = [lag for lag in lags if lag.committed_offset is not None]
    notes = lag_warnings(begun)
    if any(lag.lag and offsets[lag.partition].lag is None for lag in begun):
        notes.append("the lag may include acknowledged records: the broker does not say")
    unknown = dict.fromkeys(("lag", "lag_seconds", "deleted_unread"))
    return [lag_row(lag) | (unknown if lag.committed_offset is None else {}) for lag in lags], notes
