"""`Coordinators`: the group, transaction and share state coordinators, each with its own topic.

They load with the partitions of their topics and shut down with the broker.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any
from uuid import UUID

import anyio

from flowlog.base.clock import Clock
from flowlog.broker.admin.topics import (
    OFFSETS_TOPIC,
    SHARE_STATE_TOPIC,
    TRANSACTIONS_TOPIC,
    TopicAdmin,
)
from flowlog.broker.cluster.transactions import ClusterMarkers
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.coordinator_topics import OFFSETS, TRANSACTIONS
from flowlog.broker.groups.coordinator import GroupCoordinator
from flowlog.broker.node import Node
from flowlog.broker.shard_runtime.shards import Coordinator
from flowlog.broker.share_partitions.persister import SharePersister
from flowlog.broker.transactions.coordinator import TransactionCoordinator
from flowlog.broker.transactions.markers import MarkerPort

from .groups import ImageTopics, SettingsCache, group_config, group_settings
from .open_transactions import abort_open_transactions
from .share import partition_exists, share_partitions, share_state_coordinator
from .transactions import (
    BrokerMarkers,
    coordinator_epoch,
    transaction_config,
    transaction_version,
)

if TYPE_CHECKING:
    from flowlog.broker.cluster.cluster import Cluster


class Coordinators:
    """Every coordinator of this broker; `run` is their background task."""

    def __init__(
        self,
        config: BrokerConfig,
        node: Node,
        topics: TopicAdmin,
        clock: Clock,
        cluster: Cluster | None = None,
    ) -> None:
        image = node.controller.image
        partitions = node.partitions
        self._partitions = partitions
        self.share_states = share_state_coordinator(config, image, partitions, topics, clock)
        states: SharePersister = self.share_states
        if cluster is not None:
            from flowlog.broker.cluster.share_states import ClusterShareStates, CoordinatorLookup

            lookup = CoordinatorLookup(cluster, self.share_states)
            states = ClusterShareStates(lookup, partition_exists(image))
        remote = None if node.tiering is None else node.tiering.reader
        self.shares = share_partitions(
            config, image, partitions, node.configs, states, clock, remote
        )
        self.share_states.add_reset_listener(self.shares.on_reset)
        self.groups = GroupCoordinator(
            group_config(config),
            clock,
            OFFSETS.open_log(partitions, clock),
            partition_count=partial(image.partition_count, OFFSETS_TOPIC),
            topics=ImageTopics(image),
            settings=SettingsCache(image, node.configs, group_settings),
            share_persister=states,
            on_share_member_lost=self.shares.member_lost,
            expiry=node.expiry,
        )
        self.markers: MarkerPort = BrokerMarkers(image, partitions, self.groups, clock)
        """Writes markers to local partitions; the coordinator also reaches remote ones."""
        self.transactions = TransactionCoordinator(
            replace(
                transaction_config(config),
                can_be_deposed=cluster is not None,
                sees_all_partitions=cluster is None and len(config.data_dirs) == 1,
            ),
            clock,
            TRANSACTIONS.open_log(partitions, clock),
            partition_count=partial(image.partition_count, TRANSACTIONS_TOPIC),
            producer_ids=node.producer_ids,
            markers=self.markers if cluster is None else ClusterMarkers(cluster, self.markers),
            server_version=transaction_version(image),
            coordinator_epoch=coordinator_epoch(partitions),
            expiry=node.expiry,
        )
        # In load order: prepared transactions send markers to groups as soon as they load.
        self._by_topic: Mapping[str, Coordinator[Any]] = {
            SHARE_STATE_TOPIC: self.share_states,
            OFFSETS_TOPIC: self.groups,
            TRANSACTIONS_TOPIC: self.transactions,
        }
        if cluster is not None:
            for coordinator in self._by_topic.values():
                coordinator.depend_on(cluster.lease)
            self.shares.check_may_lead = cluster.check_may_lead

    async def run(self) -> None:
        """Serve timers and commits until cancelled."""
        async with anyio.create_task_group() as tasks:
            for coordinator in self._by_topic.values():
                tasks.start_soon(coordinator.run)
            tasks.start_soon(self.shares.run)

    async def load_all(self) -> None:
        """Load all existing partitions of the coordinator topics."""
        for topic in self._by_topic:
            for index in tuple(self._partitions.of_topic(topic)):
                await self.follow(topic, index)  # It may have moved during the loads before it.

    def suspend(self) -> None:
        """Drop all state, and fail the parked requests, until `load_all` is called."""
        for coordinator in self._by_topic.values():
            coordinator.suspend()

    async def load_after_loss(self) -> None:
        """Load, then reconcile state with logs that lost records. Call before serving clients."""
        ends = [(partition, partition.log.log_end_offset) for partition in self._partitions]
        await self.load_all()
        await abort_open_transactions(
            self.transactions, self._partitions, self.markers, only_hanging=False
        )
        await self.groups.rewind_to_ends(
            {(partition.topic, partition.index): end for partition, end in ends}
        )
        await self.share_states.rewind_to_ends(
            {(partition.log.topic_id, partition.index): end for partition, end in ends}
        )

    async def abort_hanging_transactions(self) -> None:
        """Abort transactions that are open in a partition but not at their coordinator.

        Call before serving clients.
        """
        if any(partition.log.producers.transactions.open for partition in self._partitions):
            await self.load_all()
            await abort_open_transactions(
                self.transactions, self._partitions, self.markers, only_hanging=True
            )

    async def follow(self, topic: str | None, index: int) -> None:
        """Load or unload a changed coordinator partition, according to its leadership."""
        coordinator = self._by_topic.get(topic or "")
        if coordinator is None or topic is None:
            return
        if index in self._partitions.of_topic(topic):
            await coordinator.load(index)
        else:
            coordinator.unload(index)

    def topic_removed(self, topic: str) -> None:
        """Shut down a coordinator whose topic was deleted; recreating the topic reloads it."""
        coordinator = self._by_topic.get(topic)
        if coordinator is not None:
            coordinator.shutdown()

    async def topic_deleted(self, topic: str, topic_id: UUID) -> None:
        """Remove all group state for a deleted topic."""
        self.shares.topic_deleted(topic_id)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self.groups.topic_deleted, topic, topic_id)
            tasks.start_soon(self.share_states.topic_deleted, topic_id)

    def shutdown(self) -> None:
        """Give up all partitions, so that no connection is kept open by a parked request."""
        self.shares.shutdown()
        for coordinator in (self.groups, self.transactions, self.share_states):
            coordinator.shutdown()
