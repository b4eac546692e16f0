"""The admin client through which workers and commands manage a Kafka cluster's topics and groups."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, suppress
from typing import Final

from flowlog.acls import Operation, Resource
from flowlog.base.background import in_background
from flowlog.client import groups, offsets, reach, topics
from flowlog.client.access.people import authorized_operations
from flowlog.client.cluster import Cluster
from flowlog.client.cluster_logs import ClusterLogs
from flowlog.client.committed import committed_entries
from flowlog.client.configs import ResourceKind, alter_settings, describe_settings, settings_of
from flowlog.client.direct.brokers import GROUP, TRANSACTION, CoordinatorOf
from flowlog.client.errors import GROUP_NOT_FOUND, NOT_ALLOWED, ClientError, is_transient
from flowlog.client.groups import GroupDetail
from flowlog.client.offsets import Partition
from flowlog.client.producing import RecordWriter
from flowlog.client.records import OutgoingRecord
from flowlog.client.topics import NewTopic, TopicIdentity
from flowlog.streams.ports import (
    EXPIRED_WRITER,
    Admin,
    AdminTransaction,
    Broker,
    ClusterShape,
    Committed,
    OutRow,
    Replicas,
    TopicPart,
)
from flowlog.streams.transports.shared.producer_rules import owner_of

from .sender import end_transaction_of
from .upgrade_transaction import transaction

_HELD: Final = "consumer.topics.held"


class KafkaAdmin(ClusterLogs, Admin):
    """The admin client for a cluster's topics and groups. It reads and writes records with librdkafka."""

    def __init__(self, cluster: Cluster, transport: str | None = "librdkafka") -> None:
        super().__init__(cluster, transport)

    def describe_cluster(self) -> ClusterShape:
        metadata = self._cluster.metadata()
        replicas = {
            topic.name: topic.replication_factor for topic in topics.list_topics(self._cluster)
        }
        return ClusterShape(metadata.cluster_id or "", len(metadata.brokers), replicas)

    def in_background[T](self, call: Callable[[], T]) -> Future[T]:
        return in_background(call, "flowlog-admin")

    def broker_count(self) -> int:
        return len(self._cluster.wire.metadata(()).brokers)

    def has_one_replica_by_default(self, topic: str) -> bool:
        with suppress(ClientError):  # An app's ACLs hide the brokers' settings.
            node = min(row.node_id for row in self._cluster.wire.metadata(()).brokers)
            for setting in describe_settings(self._cluster, ResourceKind.BROKER, str(node)):
                if setting.name == "default.replication.factor":
                    return setting.is_default and setting.value == "1"
        return topics.default_replica_count(self._cluster, topic) in (None, 1)

    def needed_brokers(
        self, topics: Collection[str], group: str, transactional_id: str
    ) -> set[Broker]:
        coordinators = CoordinatorOf(GROUP, group), CoordinatorOf(TRANSACTION, transactional_id)
        return reach.needed_brokers(self._cluster, topics, coordinators)

    def silent_brokers(self, brokers: Collection[Broker]) -> set[Broker]:
        return reach.silent_brokers(self._cluster, brokers)

    def running_brokers(self, brokers: Collection[Broker]) -> set[Broker]:
        return reach.running_brokers(self._cluster, brokers)

    def partition_counts(self) -> dict[str, int]:
        return {
            name: len(topic.partitions) for name, topic in self._cluster.metadata().topics.items()
        }

    def describe_topics(self, names: Collection[str]) -> Mapping[str, TopicIdentity]:
        return topics.describe_topics(self._cluster, names)

    def replicas(self, topics: Collection[str]) -> dict[TopicPart, Replicas]:
        return {
            (topic.name, row.partition_index): Replicas(len(row.replica_nodes), len(row.isr_nodes))
            for topic in self._cluster.wire.metadata(topics).topics
            for row in topic.partitions
        }

    def refuse_hidden(self, names: Collection[str]) -> None:
        self._cluster.refuse_hidden(names)

    def may_read_and_write(self, name: str) -> bool:
        try:
            bits = authorized_operations(self._cluster.wire, Resource.TOPIC, [name])[name]
        except ClientError as error:
            if is_transient(error):
                raise
            return True
        return bits < 0 or all(bits >> needed & 1 for needed in (Operation.READ, Operation.WRITE))

    def topic_settings(self, name: str) -> Mapping[str, str]:
        return settings_of(self._cluster, name)

    def has_own_setting(self, name: str, setting: str) -> bool:
        entries = describe_settings(self._cluster, ResourceKind.TOPIC, name)
        return any(entry.name == setting and entry.source == "topic" for entry in entries)

    def has_built_in_retention(self, name: str) -> bool:
        entries = describe_settings(self._cluster, ResourceKind.TOPIC, name)
        return any(entry.name == "retention.ms" and entry.is_default for entry in entries)

    def alter_topic(self, name: str, settings: Mapping[str, str]) -> None:
        alter_settings(self._cluster, ResourceKind.TOPIC, name, to_set=settings)

    def create_topic(self, topic: NewTopic, *, validate_only: bool = False) -> None:
        topics.create_topic(self._cluster, topic, validate_only=validate_only)

    def add_partitions(self, name: str, total_count: int) -> None:
        topics.add_partitions(self._cluster, name, total_count=total_count)

    def delete_topic(self, name: str) -> None:
        topics.delete_topic(self._cluster, name)

    def end_offsets(self, parts: Collection[Partition]) -> dict[Partition, int]:
        return offsets.end_offsets(self._cluster, parts)

    def offsets_at(self, parts: Collection[Partition], time_ms: int) -> dict[Partition, int]:
        return offsets.offsets_for_time(self._cluster, parts, time_ms)

    def is_compacted(self, part: Partition, start_offset: int, end_offset: int) -> bool:
        # The protocol takes long to import.
        from flowlog.client.reading.compaction import is_compacted

        return is_compacted(self._cluster, part, start_offset, end_offset)

    def writers(self, topic: str) -> set[str]:
        # The protocol takes long to import.
        from flowlog.client.reading.topic_writers import transactional_ids

        ranges = self.offset_ranges(self.partitions([topic]))
        return set(map(owner_of, transactional_ids(self._cluster, ranges, EXPIRED_WRITER)))

    def waited_s(self, part: Partition, offset: int) -> float | None:
        from flowlog.client.lag.unread import unread_records  # The protocol takes long to import.

        now_ms = self.clock.now_ms()
        unread = unread_records(self._cluster, [(part, offset)], now_ms=now_ms, read_timeout_s=1.0)
        return unread[part, offset].waited_s if unread else None

    def append(self, topic: str, rows: Sequence[OutRow]) -> None:
        cluster = self._cluster
        with topics.with_new_topic(cluster, lambda: RecordWriter(cluster, topic)) as writer:
            for key, value, time_ms, headers, _ in rows:
                writer.write(OutgoingRecord(key, value, tuple(headers or ()), 0, time_ms))
        if writer.first_error is not None:
            raise writer.first_error

    def delete_records(self, before: Mapping[Partition, int]) -> None:
        topics.delete_records(self._cluster, before)

    def group_names(self) -> Collection[str]:
        return [group.group_id for group in groups.list_groups(self._cluster)]

    def describe_group(self, group: str) -> GroupDetail | None:
        try:
            return groups.describe_group(self._cluster, group)
        except ClientError as error:
            if error.code != GROUP_NOT_FOUND:
                raise
            return None

    def commits(
        self, group: str, parts: Collection[TopicPart] | None = None, *, is_stable: bool = False
    ) -> list[Committed]:
        entries = committed_entries(self._cluster, group, parts, is_stable=is_stable)
        return [
            Committed(entry.topic, entry.partition, entry.offset, entry.metadata)
            for entry in entries
        ]

    def set_offsets(
        self, group: str, offsets: Mapping[Partition, int], metadata: Mapping[Partition, str]
    ) -> None:
        groups.alter_offsets(self._cluster, group, offsets, metadata)

    def held_topics(self, group: str) -> frozenset[str] | None:
        try:
            entries = describe_settings(self._cluster, ResourceKind.GROUP, group)
        except ClientError as error:
            if is_transient(error) or error.code == NOT_ALLOWED:
                raise
            return None  # Groups have settings since Apache Kafka 4.0.
        for entry in entries:
            if entry.name == _HELD:
                return frozenset(name.strip() for name in (entry.value or "").split(",")) - {""}
        return None

    def set_held_topics(self, group: str, topics: Collection[str]) -> None:
        to_set = {_HELD: ",".join(sorted(topics))} if topics else {}
        to_reset = () if topics else [_HELD]
        alter_settings(self._cluster, ResourceKind.GROUP, group, to_set=to_set, to_reset=to_reset)

    def delete_group(self, group: str) -> None:
        groups.delete_group(self._cluster, group)

    def end_transaction_of(self, transactional_id: str) -> None:
        end_transaction_of(self.settings, transactional_id)

    def transaction(
        self, group: str, *, is_bulk: bool = False
    ) -> AbstractContextManager[AdminTransaction]:
        return transaction(self._cluster, group)
