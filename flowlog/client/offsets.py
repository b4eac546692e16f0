"""Log offsets from the partition leaders: start, end, and the first at or after a time."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Any, Final

from .cluster import Cluster
from .direct.rows import list_offsets_request
from .errors import UNSUPPORTED, ClientError
from .polling import TopicPart
from .wire_client import without_errors

EARLIEST = -2
LATEST = -1
_EARLIEST_LOCAL: Final = -4
NOT_AVAILABLE: Final = "OFFSET_NOT_AVAILABLE"
"""A new leader does not know yet which records are committed."""


@dataclass(frozen=True, slots=True, order=True)
class Partition:
    """One partition of a topic."""

    topic: str
    number: int

    def __str__(self) -> str:
        return f"{self.topic}-{self.number}"


@dataclass(frozen=True, slots=True)
class OffsetRange:
    """The readable records of a partition: `start` inclusive, `end` exclusive."""

    start: int
    end: int

    @property
    def record_count(self) -> int:
        """An upper bound: compaction and transaction markers leave holes."""
        return self.end - self.start


def partitions_of(
    cluster: Cluster, topic: str, *, only: Collection[int] = ()
) -> tuple[Partition, ...]:
    """The topic's partitions, or `only` those with these numbers.

    Raises:
        ClientError: TOPIC_NOT_FOUND or PARTITION_NOT_FOUND.
    """
    existing = cluster.partitions_of(topic)
    if missing := set(only).difference(existing):
        raise ClientError(
            f"topic {topic!r} has no partition {min(missing)}",
            code="PARTITION_NOT_FOUND",
            hint=f"it has {len(existing)}, numbered from 0",
        )
    return tuple(Partition(topic, number) for number in existing if not only or number in only)


def start_offsets(cluster: Cluster, partitions: Iterable[Partition]) -> dict[Partition, int]:
    """The log start offsets."""
    return _list_offsets(cluster, partitions, EARLIEST)


def local_start_offsets(cluster: Cluster, partitions: Iterable[Partition]) -> dict[Partition, int]:
    """The first offsets that the leaders have on their own disks; none if a broker is too old to say."""
    try:
        return _list_offsets(cluster, partitions, _EARLIEST_LOCAL, versions=(8, 8))
    except ClientError as error:
        if error.code != UNSUPPORTED:
            raise
        return {}


def end_offsets(cluster: Cluster, partitions: Iterable[Partition]) -> dict[Partition, int]:
    """The high watermarks: where the next record will be readable."""
    return _list_offsets(cluster, partitions, LATEST)


def last_stable_offsets(cluster: Cluster, partitions: Iterable[Partition]) -> dict[Partition, int]:
    """The last stable offsets: the end of the log for read_committed consumers."""
    return _list_offsets(cluster, partitions, LATEST, is_committed=True)


def offset_ranges(
    cluster: Cluster, partitions: Iterable[Partition]
) -> dict[Partition, OffsetRange]:
    """Start and end of each partition."""
    wanted = tuple(partitions)
    starts = start_offsets(cluster, wanted)
    ends = end_offsets(cluster, wanted)
    return {partition: OffsetRange(starts[partition], ends[partition]) for partition in wanted}


def available_ranges(
    cluster: Cluster, partitions: Iterable[Partition]
) -> dict[Partition, OffsetRange]:
    """As `offset_ranges`, without those whose offsets are not available within the time limit."""
    ends = _list_offsets(cluster, partitions, LATEST, skipped=NOT_AVAILABLE)
    starts = _list_offsets(cluster, ends, EARLIEST, skipped=NOT_AVAILABLE)
    return {part: OffsetRange(start, max(start, ends[part])) for part, start in starts.items()}


def offsets_for_time(
    cluster: Cluster, partitions: Iterable[Partition], timestamp_ms: int
) -> dict[Partition, int]:
    """The first offset whose record is at `timestamp_ms` or later; the end where there is none."""
    found = _list_offsets(cluster, partitions, max(0, timestamp_ms))
    after_all = [partition for partition, offset in found.items() if offset < 0]
    return {**found, **end_offsets(cluster, after_all)}


def _list_offsets(
    cluster: Cluster,
    partitions: Iterable[Partition],
    timestamp: int,
    *,
    is_committed: bool = False,
    skipped: str = "",
    versions: tuple[int, int] = (2, 7),
) -> dict[Partition, int]:
    """`skipped`: partitions with this error are left out."""

    def request(parts: list[TopicPart]) -> Any:
        return list_offsets_request([(*p, timestamp, -1) for p in parts], is_committed=is_committed)

    asked = {(part.topic, part.number): part for part in partitions}
    found = cluster.wire.ask_leaders(asked, request, versions, "find offsets of", "Describe")
    rows = {asked[p]: found[p] for p in asked if getattr(found[p], "code", None) != skipped}
    return {partition: row.offset for partition, row in without_errors(rows).items()}
