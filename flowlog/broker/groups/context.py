"""The group coordinator's settings and its view of topics, which a shard's groups share.

A *shard* is a coordinator's state for one partition of its internal topic.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol
from uuid import UUID

from flowlog.base.clock import ExpiryTime

from .group import Group


class MigrationPolicy(enum.Enum):
    """group.consumer.migration.policy: which way a group with members may change its protocol."""

    DISABLED = "disabled"
    DOWNGRADE = "downgrade"
    UPGRADE = "upgrade"
    BIDIRECTIONAL = "bidirectional"

    @property
    def allows_upgrade(self) -> bool:
        return self in (MigrationPolicy.UPGRADE, MigrationPolicy.BIDIRECTIONAL)

    @property
    def allows_downgrade(self) -> bool:
        return self in (MigrationPolicy.DOWNGRADE, MigrationPolicy.BIDIRECTIONAL)


@dataclass(frozen=True, slots=True)
class GroupSettings:
    """Per-group settings; times in milliseconds. Defaults are Kafka's."""

    consumer_session_timeout_ms: int = 45_000  # consumer.session.timeout.ms
    consumer_heartbeat_interval_ms: int = 5_000  # consumer.heartbeat.interval.ms
    topics_together: tuple[frozenset[str], ...] = ()  # consumer.topics.together
    holds_topics: bool = False  # consumer.topics.held lists any
    share_session_timeout_ms: int = 45_000  # share.session.timeout.ms
    share_heartbeat_interval_ms: int = 5_000  # share.heartbeat.interval.ms


@dataclass(frozen=True, slots=True)
class GroupConfig:
    """The group coordinator's settings. Times are in milliseconds; defaults are Kafka's."""

    offsets_topic_partitions: int = 50  # offsets.topic.num.partitions
    min_session_timeout_ms: int = 6_000  # group.min.session.timeout.ms
    max_session_timeout_ms: int = 1_800_000  # group.max.session.timeout.ms
    initial_rebalance_delay_ms: int = 3_000  # group.initial.rebalance.delay.ms; 0: no wait
    max_size: int = 2**31 - 1  # group.max.size, members
    offset_metadata_max_bytes: int = 4_096  # offset.metadata.max.bytes
    offsets_retention_ms: int = 7 * 24 * 3_600_000  # offsets.retention.minutes
    offsets_retention_check_interval_ms: int = 600_000
    new_member_join_timeout_ms: int = 300_000  # how long a new member's join may stay parked
    consumer_max_size: int = 2**31 - 1  # group.consumer.max.size, members
    consumer_assignors: tuple[str, ...] = ("uniform", "range", "flowlog")
    """group.consumer.assignors: the ones that may be asked for; the first is the default."""
    share_max_size: int = 200  # group.share.max.size, members
    migration_policy: MigrationPolicy = MigrationPolicy.BIDIRECTIONAL


class Topic(NamedTuple):
    """A topic as assignors see it."""

    name: str
    topic_id: UUID
    partition_count: int


class Topics(Protocol):
    """The interface through which groups look up the topics that exist now."""

    @property
    def version(self) -> int:
        """Changes whenever any topic changes, so that groups need not compare the topics."""
        ...

    def named(self, name: str) -> Topic | None: ...

    def with_id(self, topic_id: UUID) -> Topic | None: ...

    def names(self) -> frozenset[str]: ...


class FixedTopics:
    """A fixed set of topics, for tests and for a shard without a cluster."""

    def __init__(self, topics: Iterable[Topic] = (), version: int = 0) -> None:
        self.version = version
        self._by_name: Mapping[str, Topic] = {topic.name: topic for topic in topics}
        self._by_id = {topic.topic_id: topic for topic in self._by_name.values()}

    def named(self, name: str) -> Topic | None:
        return self._by_name.get(name)

    def with_id(self, topic_id: UUID) -> Topic | None:
        return self._by_id.get(topic_id)

    def names(self) -> frozenset[str]:
        return frozenset(self._by_name)


def no_topics() -> Topics:
    return FixedTopics()


class SettingsSource(Protocol):
    """A function that returns a group's settings: its own where it has any, else the broker's."""

    def __call__(self, group_id: str) -> GroupSettings: ...


_DEFAULTS: Final = GroupSettings()


class MemberListener(Protocol):
    """The callback for a share group member whose session has timed out."""

    def __call__(self, group_id: str, member_id: str) -> None: ...


def default_settings(group_id: str) -> GroupSettings:
    """Kafka's defaults for any group."""
    return _DEFAULTS


def ignore_member(group_id: str, member_id: str) -> None:
    """The default listener, which does nothing."""


@dataclass(slots=True)
class GroupContext:
    """The settings and dependencies that all groups of a shard share."""

    config: GroupConfig
    topics: Topics = field(default_factory=no_topics)
    settings: SettingsSource = default_settings
    on_share_member_lost: MemberListener = ignore_member
    expiry: ExpiryTime = field(default_factory=ExpiryTime)
    """The time source for expiring committed offsets."""
    unwritten_groups: dict[str, Group] = field(default_factory=dict)
    """Groups created by the current decision, with their sessions and parked requests.

    Replaying the decision's records, which follows at once, installs them. They are discarded if
    the write fails.
    """
