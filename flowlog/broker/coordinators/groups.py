"""Connects the group coordinator to the broker's settings and topics.

The *image* is the cluster's metadata in memory, as built from the metadata log.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from uuid import UUID

from flowlog.broker.admin.configs import ConfigAdmin
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.group_keys import HELD_TOPICS, parse_held, parse_together
from flowlog.broker.config.keys import ConfigValue
from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.coordinator_topics import OFFSETS
from flowlog.broker.groups.context import GroupConfig, GroupSettings, MigrationPolicy, Topic

type GroupValues = Mapping[str, ConfigValue]


def group_config(config: BrokerConfig) -> GroupConfig:
    """Build the coordinator's config from the broker config."""
    return GroupConfig(
        offsets_topic_partitions=OFFSETS.partition_count(config),
        min_session_timeout_ms=config.integer("group.min.session.timeout.ms"),
        max_session_timeout_ms=config.integer("group.max.session.timeout.ms"),
        initial_rebalance_delay_ms=config.integer("group.initial.rebalance.delay.ms"),
        max_size=config.integer("group.max.size"),
        offset_metadata_max_bytes=config.integer("offset.metadata.max.bytes"),
        offsets_retention_ms=config.integer("offsets.retention.minutes") * 60_000,
        offsets_retention_check_interval_ms=config.integer("offsets.retention.check.interval.ms"),
        consumer_max_size=config.integer("group.consumer.max.size"),
        share_max_size=config.integer("group.share.max.size"),
        consumer_assignors=config.strings("group.consumer.assignors"),
        migration_policy=MigrationPolicy(config.string("group.consumer.migration.policy")),
    )


class ImageTopics:
    """The cluster's topics as groups see them, read from the metadata image."""

    def __init__(self, image: MetadataImage) -> None:
        self._image = image
        self._names: frozenset[str] = frozenset()
        self._names_version = image.offset - 1

    @property
    def version(self) -> int:
        return self._image.offset

    def named(self, name: str) -> Topic | None:
        topic = self._image.topic(name)
        return None if topic is None else Topic(topic.name, topic.topic_id, len(topic.partitions))

    def with_id(self, topic_id: UUID) -> Topic | None:
        topic = self._image.topics_by_id.get(topic_id)
        return None if topic is None else Topic(topic.name, topic.topic_id, len(topic.partitions))

    def names(self) -> frozenset[str]:
        """All topic names, as one object that groups share until a topic is added or removed."""
        if self._names_version != self._image.offset:
            self._names_version = self._image.offset
            if self._names != self._image.topics.keys():
                self._names = frozenset(self._image.topics)
        return self._names


class SettingsCache[S]:
    """A cache of each group's settings, of type `S`. It is cleared when the metadata changes.

    Every heartbeat and every share fetch reads them.
    """

    def __init__(
        self, image: MetadataImage, configs: ConfigAdmin, read: Callable[[GroupValues], S]
    ) -> None:
        self._image = image
        self._configs = configs
        self._read = read
        self._known: dict[str, S] = {}
        self._offset = image.offset

    def __call__(self, group_id: str) -> S:
        if self._offset != self._image.offset:
            self._known.clear()
            self._offset = self._image.offset
        settings = self._known.get(group_id)
        if settings is None:
            settings = self._known[group_id] = self._read(self._configs.group_values(group_id))
        return settings


def integer(values: GroupValues, name: str) -> int:
    value = values[name]
    assert isinstance(value, int), f"{name} is a number"
    return value


def group_settings(values: GroupValues) -> GroupSettings:
    """Extract the membership settings from a group's config values."""
    return GroupSettings(
        consumer_session_timeout_ms=integer(values, "consumer.session.timeout.ms"),
        consumer_heartbeat_interval_ms=integer(values, "consumer.heartbeat.interval.ms"),
        topics_together=parse_together(str(values["consumer.topics.together"])),
        holds_topics=bool(parse_held(str(values[HELD_TOPICS]))),
        share_session_timeout_ms=integer(values, "share.session.timeout.ms"),
        share_heartbeat_interval_ms=integer(values, "share.heartbeat.interval.ms"),
    )
