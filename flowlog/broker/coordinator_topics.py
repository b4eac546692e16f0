"""Defines the internal topics that hold the state of groups, transactions and share groups."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from flowlog.base.clock import Clock
from flowlog.broker.admin.topics import (
    OFFSETS_TOPIC,
    REQUIRED_SETTINGS,
    SHARE_STATE_TOPIC,
    TRANSACTIONS_TOPIC,
    NewTopic,
)
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.replication.partitions import Partitions
from flowlog.broker.shard_runtime.machine import CommitLog
from flowlog.broker.shard_runtime.partition_commit_log import PartitionCommitLog


@dataclass(frozen=True, slots=True)
class CoordinatorTopic:
    """An internal topic's name, settings and partition logs."""

    name: str
    prefix: str
    """Prefix of the broker settings for this topic."""
    compression: str
    has_min_isr: bool = True
    configs: Mapping[str, str] = field(default_factory=dict)

    def partition_count(self, config: BrokerConfig) -> int:
        """The number of partitions the topic is created with."""
        return self._integer(config, "num.partitions")

    def as_new(self, config: BrokerConfig) -> NewTopic:
        """The topic to create on the first request for its coordinator."""
        configs = {**REQUIRED_SETTINGS[self.name], "compression.type": self.compression}
        if self.has_min_isr:
            configs["min.insync.replicas"] = str(self._integer(config, "min.isr"))
        configs["segment.bytes"] = str(self._integer(config, "segment.bytes"))
        return NewTopic(
            self.name,
            is_internal=True,
            partition_count=self.partition_count(config),
            replication_factor=self._integer(config, "replication.factor"),
            configs={**configs, **self.configs},
        )

    def _integer(self, config: BrokerConfig, name: str) -> int:
        return config.integer(f"{self.prefix}.{name}")

    def open_log(self, partitions: Partitions, clock: Clock) -> Callable[[int], CommitLog]:
        """Return a function that opens the commit log of a partition this broker leads."""
        return lambda index: PartitionCommitLog(partitions.find(self.name, index), clock)


OFFSETS: Final = CoordinatorTopic(OFFSETS_TOPIC, "offsets.topic", "producer", has_min_isr=False)
TRANSACTIONS: Final = CoordinatorTopic(
    TRANSACTIONS_TOPIC,
    "transaction.state.log",
    "uncompressed",
    configs={"unclean.leader.election.enable": "false"},
)
SHARE_STATES: Final = CoordinatorTopic(
    SHARE_STATE_TOPIC, "share.coordinator.state.topic", "uncompressed"
)
"""Only the coordinator may delete obsolete records from this topic."""
COORDINATOR_TOPICS: Final = (OFFSETS, TRANSACTIONS, SHARE_STATES)
