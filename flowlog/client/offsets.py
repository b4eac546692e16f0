"""Log offsets from the partition leaders: start, end, and the first at or after a time."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from .cluster import Cluster
from .errors import TIMED_OUT, ClientError
from .permissions import Permission

NO_RESPONSE: Final = -1001
"""The offset that librdkafka returns, without an error, if a request times out or its connection fails."""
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
    from confluent_kafka.admin import OffsetSpec

    return _list_offsets(cluster, {partition: OffsetSpec.earliest() for partition in partitions})


def end_offsets(cluster: Cluster, partitions: Iterable[Partition]) -> dict[Partition, int]:
    """The high watermarks: where the next record will be readable."""
    from confluent_kafka.admin import OffsetSpec

    return _list_offsets(cluster, {partition: OffsetSpec.latest() for partition in partitions})


def last_stable_offsets(cluster: Cluster, partitions: Iterable[Partition]) -> dict[Partition, int]:
    """The last stable offsets: the end of the log for read_committed consumers."""
    from confluent_kafka import IsolationLevel
    from confluent_kafka.admin import OffsetSpec

    specs = {partition: OffsetSpec.latest() for partition in partitions}
    return _list_offsets(cluster, specs, isolation_level=IsolationLevel.READ_COMMITTED)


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
    from confluent_kafka.admin import OffsetSpec

    wanted = tuple(partitions)
    try:
        return offset_ranges(cluster, wanted)
    except ClientError as error:
        if error.code != NOT_AVAILABLE:
            raise
    starts, ends = (
        _list_offsets(cluster, dict.fromkeys(wanted, spec), skips_unavailable=True)
        for spec in (OffsetSpec.earliest(), OffsetSpec.latest())
    )
    return {one: OffsetRange(starts[one], ends[one]) for one in starts.keys() & ends.keys()}


def offsets_for_time(
    cluster: Cluster, partitions: Iterable[Partition], timestamp_ms: int
) -> dict[Partition, int]:
    """The first offset whose record is at `timestamp_ms` or later; the end where there is none."""
    from confluent_kafka.admin import OffsetSpec

    wanted = tuple(partitions)
    found = _list_offsets(
        cluster, {partition: OffsetSpec.for_timestamp(timestamp_ms) for partition in wanted}
    )
    after_all = [partition for partition, offset in found.items() if offset < 0]
    return {**found, **end_offsets(cluster, after_all)}


def _list_offsets(
    cluster: Cluster,
    specs: Mapping[Partition, Any],
    *,
    skips_unavailable: bool = False,
    **options: Any,
) -> dict[Partition, int]:
    if not specs:
        return {}

    def attempt() -> dict[Partition, int]:
        try:
            return _ask_leaders(cluster, specs, options, skips_unavailable=skips_unavailable)
        except ClientError as error:
            if error.retriable and error.code != TIMED_OUT:
                cluster.metadata()  # Otherwise librdkafka asks the same brokers again.
            raise

    return cluster.retry(attempt)


def _ask_leaders(
    cluster: Cluster,
    specs: Mapping[Partition, Any],
    options: Mapping[str, Any],
    *,
    skips_unavailable: bool,
) -> dict[Partition, int]:
    from confluent_kafka import TopicPartition

    futures = cluster.admin.list_offsets(
        {TopicPartition(p.topic, p.number): spec for p, spec in specs.items()},
        request_timeout=cluster.timeout_s,
        **options,
    )
    found = {}
    for key, future in futures.items():
        partition = Partition(key.topic, key.partition)
        action = f"find offsets of {partition}"
        needed = Permission("Describe", "topic", partition.topic)
        try:
            found[partition] = int(cluster.wait(future, action, needed).offset)
        except ClientError as error:
            if skips_unavailable and error.code == NOT_AVAILABLE:
                continue
            raise
        if found[partition] == NO_RESPONSE:
            cluster.reconnect()
            message = f"cannot {action}: no response from its leader"
            raise ClientError(message, code=TIMED_OUT, retriable=True)
    return found
