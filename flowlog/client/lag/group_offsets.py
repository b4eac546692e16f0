"""Computes a consumer group's lag, in records and in seconds, and plans and applies offset resets."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from flowlog.base.clock import SystemClock
from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.groups import alter_offsets, committed_offsets, describe_group, list_groups
from flowlog.client.offsets import Partition, offset_ranges, partitions_of
from flowlog.client.reading.positions import Position, resolve

from .unread import first_unread, unread_records


@dataclass(frozen=True, slots=True)
class PartitionLag:
    """A group's lag in one partition.

    `lag`, `lag_seconds`, `is_lower_bound` and `deleted`: see `Unread`.
    `member_id` is "" where nobody reads it.
    """

    partition: Partition
    committed_offset: int | None
    end_offset: int
    lag: int
    lag_seconds: float | None
    member_id: str
    is_lower_bound: bool = False
    deleted: int = 0


def group_lag(
    cluster: Cluster, group_id: str, *, now_ms: int, read_timeout_s: float = 5.0
) -> tuple[PartitionLag, ...]:
    """Every partition of the topics that the group committed or is assigned, by topic and number.

    Raises:
        ClientError: GROUP_NOT_FOUND.
    """
    detail = describe_group(cluster, group_id)
    owners = {p: member.member_id for member in detail.members for p in member.partitions}
    committed = committed_offsets(cluster, group_id)
    partitions = _whole_topics(cluster, {*owners, *committed})
    offsets = {partition: committed.get(partition) for partition in partitions}
    return partition_lags(cluster, offsets, owners, now_ms=now_ms, read_timeout_s=read_timeout_s)


def partition_lags(
    cluster: Cluster,
    committed: Mapping[Partition, int | None],
    owners: Mapping[Partition, str],
    *,
    now_ms: int,
    read_timeout_s: float = 5.0,
) -> tuple[PartitionLag, ...]:
    """A row for each of these partitions, in their order.

    Raises:
        ClientError: LEADER_NOT_AVAILABLE.
    """
    positions = {partition: (partition, offset or 0) for partition, offset in committed.items()}

    def attempt() -> tuple[PartitionLag, ...]:
        found = unread_records(
            cluster, positions.values(), now_ms=now_ms, read_timeout_s=read_timeout_s
        )
        rows = []
        for partition, position in positions.items():
            if (unread := found.get(position)) is None:
                message = f"cannot find the lag in {partition}: it has no leader"
                raise ClientError(message, code="LEADER_NOT_AVAILABLE", retriable=True)
            rows.append(
                PartitionLag(
                    partition=partition,
                    committed_offset=committed[partition],
                    end_offset=unread.end_offset,
                    lag=unread.count,
                    lag_seconds=unread.waited_s,
                    member_id=owners.get(partition, ""),
                    is_lower_bound=unread.is_lower_bound,
                    deleted=unread.deleted,
                )
            )
        return tuple(rows)

    return cluster.retry(attempt)


def lag_row(lag: PartitionLag) -> dict[str, Any]:
    """The fields that `flowlog groups lag` prints."""
    return {
        "topic": lag.partition.topic,
        "partition": lag.partition.number,
        "committed_offset": lag.committed_offset,
        "end_offset": lag.end_offset,
        "lag": lag.lag,
        "lag_seconds": lag.lag_seconds,
        "deleted_unread": lag.deleted,
        "member_id": lag.member_id,
    }


def lag_warnings(lags: Collection[PartitionLag]) -> list[str]:
    """Both `deleted_notes` and `lag_notes`."""
    deleted = deleted_notes((lag.partition.topic, lag.deleted) for lag in lags)
    return [*(f"warning: {note}" for note in deleted), *lag_notes(lags)]


def lag_notes(lags: Collection[PartitionLag]) -> list[str]:
    """What a reader must know about these lags in seconds."""
    notes = []
    if unknown := sorted({lag.partition.topic for lag in lags if lag.lag_seconds is None}):
        notes.append(
            f"the broker cannot tell how long records have waited in {', '.join(unknown)}:"
            " that takes a current flowlog broker, or message.timestamp.type=LogAppendTime"
        )
    if bounded := sorted({lag.partition.topic for lag in lags if lag.is_lower_bound}):
        notes.append(
            f"records in {', '.join(bounded)} may have waited longer: the broker has lost"
            " their append times in a crash, a restore or an upgrade, or copied them late"
        )
    return notes


def deleted_notes(deleted: Iterable[tuple[str, int]]) -> list[str]:
    """A warning if records were deleted unread. `deleted`: pairs of a topic and a count."""
    lost = [(topic, count) for topic, count in deleted if count]
    if topics := sorted(dict(lost)):
        count = sum(count for _, count in lost)
        return [f"{count:,} records of {', '.join(topics)} were deleted before they were read"]
    return []


def _whole_topics(cluster: Cluster, some: Iterable[Partition]) -> tuple[Partition, ...]:
    """All partitions of these partitions' topics: a group may not have reached the others yet."""
    known = cluster.metadata().topics
    topics = known.keys() & {partition.topic for partition in some}
    return tuple(sorted(Partition(t, number) for t in topics for number in known[t].partitions))


@dataclass(frozen=True, slots=True)
class TopicReader:
    """A group that committed offsets of a topic, and its lag there in records."""

    group_id: str
    state: str
    lag: int


def topic_readers(cluster: Cluster, topic: str) -> tuple[TopicReader, ...]:
    """The groups with offsets for the topic; queries every group, so it is slow with thousands."""
    partitions = partitions_of(cluster, topic)
    readers = []
    for group in list_groups(cluster):
        committed = committed_offsets(cluster, group.group_id)
        if committed.keys() & partitions:
            offsets = {partition: committed.get(partition) for partition in partitions}
            lags = partition_lags(cluster, offsets, {}, now_ms=SystemClock().now_ms())
            readers.append(
                TopicReader(
                    group.group_id, group.state, sum(partition_lag.lag for partition_lag in lags)
                )
            )
    return tuple(readers)


@dataclass(frozen=True, slots=True)
class OffsetMove:
    """One partition's planned offset reset; `current` is None where the group never committed."""

    partition: Partition
    current: int | None
    new: int

    @property
    def change(self) -> int | None:
        """Records skipped (positive) or read again (negative)."""
        return None if self.current is None else self.new - self.current


def plan_reset(
    cluster: Cluster, group_id: str, position: Position, *, topics: Iterable[str]
) -> tuple[OffsetMove, ...]:
    """Plan new offsets for the given topics, or else for all topics with committed offsets.

    Raises:
        ClientError: TOPIC_NOT_FOUND.
    """
    committed = committed_offsets(cluster, group_id)
    named = list(topics)
    wanted = (
        tuple(p for topic in named for p in partitions_of(cluster, topic))
        if named
        else _whole_topics(cluster, committed)
    )
    ranges = offset_ranges(cluster, wanted)
    bases = {p: first_unread(committed.get(p), ranges[p]) for p in wanted}
    new = resolve(cluster, position, wanted, shift_from=bases)
    return tuple(OffsetMove(p, committed.get(p), new[p]) for p in sorted(wanted))


def execute_reset(
    cluster: Cluster,
    group_id: str,
    plan: Iterable[OffsetMove],
    metadata: Mapping[Partition, str] | None = None,
) -> None:
    """Commit the plan; the group must have no members. `metadata`: see `alter_offsets`."""
    moves = {move.partition: move.new for move in plan}
    if moves:
        alter_offsets(cluster, group_id, moves, metadata)
