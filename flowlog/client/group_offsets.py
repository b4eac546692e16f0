"""How far a group is behind, in records and in seconds."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from .cluster import Cluster
from .consuming import first_records
from .groups import alter_offsets, committed_offsets, describe_group, list_groups
from .offsets import OffsetRange, Partition, offset_ranges, partitions_of
from .positions import Position, resolve


@dataclass(frozen=True, slots=True)
class PartitionLag:
    """One partition of a group.

    `lag_seconds` is the age of the oldest record not yet read; None where no record could be read
    or the group never committed. `member_id` is "" where nobody reads the partition.
    """

    partition: Partition
    committed_offset: int | None
    end_offset: int
    lag: int
    lag_seconds: float | None
    member_id: str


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
    ranges = offset_ranges(cluster, partitions)
    behind = {p: first_unread(committed.get(p), ranges[p]) for p in partitions}
    heads = first_records(
        cluster,
        {p: offset for p, offset in behind.items() if offset < ranges[p].end},
        timeout_s=read_timeout_s,
    )
    rows = []
    for partition in partitions:
        head = heads.get(partition)
        rows.append(
            PartitionLag(
                partition=partition,
                committed_offset=committed.get(partition),
                end_offset=ranges[partition].end,
                lag=ranges[partition].end - behind[partition],
                lag_seconds=lag_seconds(
                    ranges[partition].end - behind[partition],
                    head.timestamp_ms if head else -1,
                    now_ms=now_ms,
                ),
                member_id=owners.get(partition, ""),
            )
        )
    return tuple(rows)


def _whole_topics(cluster: Cluster, some: Iterable[Partition]) -> tuple[Partition, ...]:
    """All partitions of these partitions' topics: a group may not have reached the others yet."""
    known = cluster.metadata().topics
    topics = known.keys() & {partition.topic for partition in some}
    return tuple(sorted(Partition(t, number) for t in topics for number in known[t].partitions))


def first_unread(committed: int | None, bounds: OffsetRange) -> int:
    """Where the group would resume: at the log start if its offset is missing or below it."""
    if committed is None:
        return bounds.start
    return max(bounds.start, min(committed, bounds.end))


def lag_seconds(lag: int, head_timestamp_ms: int, *, now_ms: int) -> float | None:
    """The age of the oldest unread record, not below zero; 0 when nothing is unread.

    None if the timestamp is missing or 0, which some producers write for an unknown time.
    """
    if lag == 0:
        return 0.0
    if head_timestamp_ms <= 0:
        return None
    return max(0, now_ms - head_timestamp_ms) / 1000


@dataclass(frozen=True, slots=True)
class TopicReader:
    """A group that committed offsets of a topic, and its lag there in records."""

    group_id: str
    state: str
    lag: int


def topic_readers(cluster: Cluster, topic: str) -> tuple[TopicReader, ...]:
    """The groups with offsets for the topic; queries every group, so it is slow with thousands."""
    ranges = offset_ranges(cluster, partitions_of(cluster, topic))
    readers = []
    for group in list_groups(cluster):
        committed = committed_offsets(cluster, group.group_id)
        if committed.keys() & ranges.keys():
            lag = sum(one.end - first_unread(committed.get(p), one) for p, one in ranges.items())
            readers.append(TopicReader(group.group_id, group.state, lag))
    return tuple(readers)


@dataclass(frozen=True, slots=True)
class OffsetMove:
    """One partition of a plan; `current` is None where the group never committed."""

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
    return _plan(cluster, position, wanted, committed)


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


def _plan(
    cluster: Cluster,
    position: Position,
    partitions: tuple[Partition, ...],
    committed: Mapping[Partition, int],
) -> tuple[OffsetMove, ...]:
    ranges = offset_ranges(cluster, partitions)
    bases = {p: first_unread(committed.get(p), ranges[p]) for p in partitions}
    new = resolve(cluster, position, partitions, shift_from=bases)
    return tuple(OffsetMove(p, committed.get(p), new[p]) for p in sorted(partitions))
