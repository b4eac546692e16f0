"""Connects share groups to the broker: settings, the share state topic and its log."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.base.clock import Clock
from flowlog.base.logs import RARELY
from flowlog.broker.admin.configs import ConfigAdmin
from flowlog.broker.admin.topics import SHARE_STATE_TOPIC, TopicAdmin
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.group_keys import parse_share_reset
from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.coordinator_topics import SHARE_STATES
from flowlog.broker.replication.partition import READ_COMMITTED
from flowlog.broker.replication.partitions import Partitions
from flowlog.broker.share_partitions.delivery.requests import Limits
from flowlog.broker.share_partitions.partitions import SharePartitions, ShareSettings
from flowlog.broker.share_partitions.persister import SharePersister
from flowlog.broker.share_partitions.state.coordinator import PrunableLog, ShareStateCoordinator
from flowlog.broker.share_partitions.state.shard import ShareStateConfig
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.tiering.reader import RemoteReader
from flowlog.errors import KafkaError
from flowlog.records.batch import RecordBatchView

from .groups import GroupValues, SettingsCache, integer

logger = logging.getLogger(__name__)

READ_UNCOMMITTED: Final = 0


def share_state_coordinator(
    config: BrokerConfig,
    image: MetadataImage,
    partitions: Partitions,
    topics: TopicAdmin,
    clock: Clock,
) -> ShareStateCoordinator:
    """The coordinator over this broker's partitions of `__share_group_state`."""
    return ShareStateCoordinator(
        share_state_config(config),
        clock,
        open_share_state_log(partitions, clock),
        partition_exists=partition_exists(image),
        ensure_topic=ensure_share_state_topic(image, topics),
        delete_before=delete_share_state_before(partitions),
        partition_count=partial(image.partition_count, SHARE_STATE_TOPIC),
    )


def share_partitions(
    config: BrokerConfig,
    image: MetadataImage,
    partitions: Partitions,
    configs: ConfigAdmin,
    states: SharePersister,
    clock: Clock,
    remote: RemoteReader | None,
) -> SharePartitions:
    """The share partitions that this broker leads."""
    return SharePartitions(
        partitions,
        states,
        clock,
        settings=SettingsCache(image, configs, share_settings),
        sessions_max=config.integer("group.share.max.share.sessions"),
        remote=remote,
    )


def share_settings(values: GroupValues) -> ShareSettings:
    """Extract the share partition settings from a group's config values."""
    return ShareSettings(
        limits=Limits(
            lock_duration_ms=integer(values, "share.record.lock.duration.ms"),
            delivery_count=integer(values, "share.delivery.count.limit"),
            record_locks=integer(values, "share.partition.max.record.locks"),
            may_renew=bool(values["share.renew.acknowledge.enable"]),
        ),
        reset=parse_share_reset(str(values["share.auto.offset.reset"])),
        isolation_level=READ_COMMITTED
        if values["share.isolation.level"] == "read_committed"
        else READ_UNCOMMITTED,
    )


def share_state_config(config: BrokerConfig) -> ShareStateConfig:
    """Build the coordinator's config from the broker config."""
    return ShareStateConfig(
        partition_count=SHARE_STATES.partition_count(config),
        updates_per_snapshot=config.integer(
            "share.coordinator.snapshot.update.records.per.snapshot"
        ),
        prune_interval_ms=config.integer("share.coordinator.state.topic.prune.interval.ms"),
        cold_snapshot_interval_ms=config.integer(
            "share.coordinator.cold.partition.snapshot.interval.ms"
        ),
    )


def ensure_share_state_topic(
    image: MetadataImage, topics: TopicAdmin
) -> Callable[[], Awaitable[None]]:
    """Return a function that creates the topic if it is missing.

    The function raises KafkaError COORDINATOR_NOT_AVAILABLE if creation fails, or if another broker
    has just created the topic and the local metadata does not show it yet.
    """

    async def ensure() -> None:
        if image.topic(SHARE_STATE_TOPIC) is not None:
            return
        (outcome,) = await topics.create([SHARE_STATES.as_new(topics.config)])
        if isinstance(outcome, KafkaError) and image.topic(SHARE_STATE_TOPIC) is None:
            logger.info("%s cannot be created: %s", SHARE_STATE_TOPIC, outcome, extra=RARELY)
            raise KafkaError(ErrorCode.coordinator_not_available, outcome.message) from outcome

    return ensure


def open_share_state_log(partitions: Partitions, clock: Clock) -> Callable[[int], PrunableLog]:
    """Return a function that opens the log of a `__share_group_state` partition."""

    open_commit_log = SHARE_STATES.open_log(partitions, clock)

    def open_log(index: int) -> PrunableLog:
        log = partitions.find(SHARE_STATE_TOPIC, index).log
        return PrunableLog(open_commit_log(index), lambda: first_batch_offset(log))

    return open_log


def first_batch_offset(log: PartitionLog) -> int:
    """The base offset of the batch that contains the log start offset.

    Apache Kafka writes several states per batch and may move the log start into the middle of one.
    """
    first = log.reader.read(log.log_start_offset, max_bytes=0)
    return RecordBatchView(first).base_offset if first else log.log_start_offset


def delete_share_state_before(partitions: Partitions) -> Callable[[int, int], None]:
    """Deletes the beginning of a partition of `__share_group_state`, up to an offset (exclusive)."""

    def delete_before(index: int, offset: int) -> None:
        log = partitions.find(SHARE_STATE_TOPIC, index).log
        if offset > log.log_start_offset:
            log.delete_records_before(offset)

    return delete_before


def partition_exists(image: MetadataImage) -> Callable[[UUID, int], bool]:
    """Whether a topic has a partition, by the topic's id."""

    def exists(topic_id: UUID, index: int) -> bool:
        topic = image.topics_by_id.get(topic_id)
        return topic is not None and 0 <= index < len(topic.partitions)

    return exists
