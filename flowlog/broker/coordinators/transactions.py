"""Connects the transaction coordinator to the broker: settings and marker writes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import Any

from kio.schema.errors import ErrorCode

from flowlog.base.clock import Clock
from flowlog.broker.admin.topics import OFFSETS_TOPIC, TRANSACTIONS_TOPIC
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.controller.image import TRANSACTION_VERSION, MetadataImage, level
from flowlog.broker.coordinator_topics import TRANSACTIONS
from flowlog.broker.groups.coordinator import GroupCoordinator
from flowlog.broker.replication.partition import Partition
from flowlog.broker.replication.partitions import Partitions
from flowlog.broker.shard_runtime.machine import CoordinatorMarker, RecordProducer
from flowlog.broker.shard_runtime.runtime import COORDINATOR_AWAY
from flowlog.broker.transactions.markers import Marker
from flowlog.broker.transactions.markers import Partitions as MarkedPartitions
from flowlog.broker.transactions.transaction import TopicPartition, TransactionConfig
from flowlog.errors import KafkaError

Outcomes = dict[TopicPartition, ErrorCode]
Waiting = Coroutine[Any, Any, ErrorCode]
Uncommitted = list[tuple[TopicPartition, Waiting]]


def transaction_config(config: BrokerConfig) -> TransactionConfig:
    """Build the coordinator's config from the broker config."""
    return TransactionConfig(
        partition_count=TRANSACTIONS.partition_count(config),
        max_timeout_ms=config.integer("transaction.max.timeout.ms"),
        id_expiration_ms=config.integer("transactional.id.expiration.ms"),
        id_expiration_check_interval_ms=config.integer(
            "transaction.remove.expired.transaction.cleanup.interval.ms"
        ),
        verifies_partitions=config.boolean("transaction.partition.verification.enable"),
    )


def coordinator_epoch(partitions: Partitions) -> Callable[[int], int]:
    """Return a lookup of the coordinator epoch, which is the partition's leader epoch."""
    return lambda index: partitions.find(TRANSACTIONS_TOPIC, index).leader_epoch


def transaction_version(image: MetadataImage) -> Callable[[], int]:
    """Return a function that reads the current transaction.version feature level."""
    return lambda: level(image, TRANSACTION_VERSION)


class BrokerMarkers:
    """A `MarkerPort` that writes transaction markers to the partitions that this broker leads.

    Markers for `__consumer_offsets` go through the group coordinator, which handles them like any
    other record.
    """

    def __init__(
        self,
        image: MetadataImage,
        partitions: Partitions,
        groups: GroupCoordinator,
        clock: Clock,
    ) -> None:
        self._image = image
        self._partitions = partitions
        self._groups = groups
        self._clock = clock

    def write(
        self, marker: Marker, partitions: MarkedPartitions
    ) -> Mapping[TopicPartition, ErrorCode] | Awaitable[Mapping[TopicPartition, ErrorCode]]:
        """Write the marker to each partition; one whose topic is gone needs none."""
        outcomes: Outcomes = {}
        uncommitted: Uncommitted = []
        for key in partitions:
            outcome = self._write(marker, *key)
            if isinstance(outcome, Coroutine):
                uncommitted.append((key, outcome))
            else:
                outcomes[key] = outcome
        return _wait_for(outcomes, uncommitted) if uncommitted else outcomes

    def _write(self, marker: Marker, topic: str, index: int) -> ErrorCode | Waiting:
        if not self._exists(topic, index):
            return ErrorCode.none
        if topic == OFFSETS_TOPIC:
            return self._write_to_groups(marker, index)
        try:
            partition = self._partitions.find(topic, index)
            end_offset = partition.append_marker(
                producer_id=marker.producer_id,
                producer_epoch=marker.producer_epoch,
                committed=marker.is_commit,
                coordinator_epoch=marker.coordinator_epoch,
                transaction_version=marker.transaction_version,
                now_ms=self._clock.now_ms(),
            )
        except KafkaError as error:
            return error.error_code
        except OSError:
            return ErrorCode.kafka_storage_error
        if partition.is_committed(end_offset):
            return ErrorCode.none
        return _wait_committed(partition, end_offset)

    def _exists(self, topic: str, index: int) -> bool:
        """Whether the partition exists.

        A recreated topic may have fewer partitions than the transaction wrote to.
        """
        image = self._image.topic(topic)
        return image is not None and index < len(image.partitions)

    def _write_to_groups(self, marker: Marker, index: int) -> ErrorCode | Waiting:
        answer = self._groups.end_transaction(
            index,
            CoordinatorMarker(
                RecordProducer(marker.producer_id, marker.producer_epoch),
                marker.is_commit,
                marker.coordinator_epoch,
                marker.transaction_version,
            ),
        )
        return _later(answer) if isinstance(answer, Awaitable) else _of_partition(answer)


async def _wait_for(outcomes: Outcomes, uncommitted: Uncommitted) -> Outcomes:
    try:
        for key, outcome in uncommitted:
            outcomes[key] = await outcome
    finally:
        for _key, outcome in uncommitted:
            outcome.close()  # Avoids "never awaited" warnings when the broker stops.
    return outcomes


async def _wait_committed(partition: Partition, end_offset: int) -> ErrorCode:
    try:
        await partition.wait_committed(end_offset)
    except OSError:
        return ErrorCode.kafka_storage_error
    except KafkaError as error:  # The topic was deleted meanwhile: the next try settles it.
        return error.error_code
    return ErrorCode.none


async def _later(answer: Awaitable[ErrorCode]) -> ErrorCode:
    return _of_partition(await answer)


def _of_partition(error: ErrorCode) -> ErrorCode:
    """Map "coordinator unavailable" errors to NOT_LEADER_OR_FOLLOWER."""
    return ErrorCode.not_leader_or_follower if error in COORDINATOR_AWAY else error
