"""Reads a Kafka cluster's topics, offsets and commits for a worker."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from flowlog.client import offsets
from flowlog.client.cluster import Cluster
from flowlog.client.committed import committed_entries
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.topics import TopicIdentity, describe_topics
from flowlog.streams.ports import Committed, PartitionReader, TopicPart
from flowlog.streams.stored.positions import TaskPosition, committed_positions

from .partition_reader import KafkaPartitionReader


class KafkaView:
    """See `ClusterView`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def topic_names(self) -> Collection[str]:
        return self._cluster.topic_names()

    def describe_topics(self, names: Collection[str]) -> Mapping[str, TopicIdentity]:
        return describe_topics(self._cluster, names)

    def offset_ranges(self, parts: Collection[Partition]) -> dict[Partition, OffsetRange]:
        return offsets.offset_ranges(self._cluster, parts)

    def end_offsets(self, parts: Collection[Partition]) -> dict[Partition, int]:
        return offsets.end_offsets(self._cluster, parts)

    def stable_offsets(self, parts: Collection[Partition]) -> dict[Partition, int]:
        return offsets.last_stable_offsets(self._cluster, parts)

    def commits(self, group: str, parts: Collection[TopicPart]) -> list[Committed]:
        found = committed_entries(self._cluster, group, parts)
        return [Committed(one.topic, one.partition, one.offset, one.metadata) for one in found]

    def positions(self, group: str) -> dict[TopicPart, TaskPosition]:
        return committed_positions(self._cluster, group)

    def open_reader(self, *, is_strict: bool = False) -> PartitionReader:
        return KafkaPartitionReader(self._cluster.settings, is_strict=is_strict)

    def close(self) -> None:
        """The cluster may be shared, and closes when it is dropped."""
