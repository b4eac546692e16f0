"""`IsrKeeper`: proposes ISR changes to the controller for the partitions this broker leads.

One request at a time, with all partitions whose replicas have caught up or fallen behind. A leader
with a damaged log, a full disk or a stalled sync removes itself from the ISR, so that another
replica leads.
Source: AlterPartitionManager in apache/kafka, core.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final
from uuid import UUID

import anyio
from kio.schema.errors import ErrorCode

from flowlog.base.clock import Clock
from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.leadership import can_lead
from flowlog.broker.replication.partition import Partition
from flowlog.broker.replication.partitions import Partitions
from flowlog.broker.replication.replicas import Replicas
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.errors import KafkaError
from flowlog.wire import messages

from .active_controller import ActiveController

ALTER_PARTITION = 56
VERSION = 3
CHECK_S: Final = 0.1
HEALTH_CHECK_MS: Final = 500
HANDOVER_PAUSE_MS: Final = 30_000
"""The pause between two handovers of one partition.

All disks may be full, or the controller may reject the handovers.
"""
TIMEOUT_S: Final = 10.0
REFUSALS: Final = (ErrorCode.ineligible_replica, ErrorCode.invalid_request)
"""Definite rejections of a proposal. Other errors mean that newer metadata is on its way."""

logger = logging.getLogger(__name__)

Key = tuple[UUID, int]
Proposals = dict[Key, tuple[Partition, frozenset[int]]]


class IsrKeeper:
    """The task that proposes changes of the in-sync replicas for the partitions this broker leads.

    It works while `run` runs.
    """

    def __init__(
        self,
        node_id: int,
        image: MetadataImage,
        partitions: Partitions,
        controller: ActiveController,
        clock: Clock,
        *,
        group_commit: GroupCommit,
        broker_epoch: Callable[[], int],
        lag_max_ms: int,
        silence_max_ms: int,
    ) -> None:
        self._node_id = node_id
        self._image = image
        self._partitions = partitions
        self._controller = controller
        self._clock = clock
        self._group_commit = group_commit
        self._broker_epoch = broker_epoch
        self._lag_max_ms = lag_max_ms
        self._silence_max_ms = silence_max_ms
        self._health_check_ms = 0
        self._paused_until_ms: dict[Key, int] = {}

    async def run(self) -> None:
        for partition in self._partitions:  # An earlier run may have failed with a request open.
            if partition.replicas is not None:
                partition.replicas.unanswered()
        while True:
            await anyio.sleep(CHECK_S)
            proposals = {
                (partition.topic_id, partition.index): (partition, isr)
                for partition in tuple(self._partitions)
                if partition.replicas is not None
                and (isr := self._propose(partition, partition.replicas)) is not None
            }
            proposals |= self._handovers(self._clock.monotonic_ms())
            if proposals:
                await self._send(proposals)

    def _handovers(self, now_ms: int) -> Proposals:
        """Proposals that hand over the partitions that this broker cannot serve in full."""
        if now_ms < self._health_check_ms:
            return {}
        self._health_check_ms = now_ms + HEALTH_CHECK_MS
        self._paused_until_ms = {
            paused: until_ms
            for paused, until_ms in self._paused_until_ms.items()
            if until_ms > now_ms
        }
        proposals: Proposals = {}
        stalled = self._group_commit.stalled()
        for partition in self._partitions:
            log = partition.log
            key = (partition.topic_id, partition.index)
            was_full = log.was_full
            log.was_full = False
            if partition.replicas is None or key in self._paused_until_ms:
                continue
            if was_full:
                reason = "the disk is full"
            elif log.has_damage:
                reason = "the log is damaged"
            elif log in stalled and _waits_for_leader_only(log, partition.replicas):
                reason = "writes wait for a stalled sync"
            else:
                continue
            if isr := partition.replicas.propose_handover():
                logger.warning("%s: handing over leadership, because %s", log.name, reason)
                self._paused_until_ms[key] = now_ms + HANDOVER_PAUSE_MS
                proposals[key] = partition, isr
        return proposals

    def _propose(self, partition: Partition, replicas: Replicas) -> frozenset[int] | None:
        isr = replicas.propose(
            partition.log.log_end_offset,
            partition.high_watermark,
            self._clock.monotonic_ms(),
            lag_max_ms=self._lag_max_ms,
            may_join=self._may_join,
            leader_start=partition.log.log_start_offset,
            silence_max_ms=self._silence_max_ms,
        )
        if not partition.is_committed(partition.log.log_end_offset):
            partition.on_replicas_changed()  # A follower that was waited for may not join after all.
        return isr

    def _may_join(self, node: int, broker_epoch: int) -> bool:
        """False if the follower restarted after catching up, because it may have lost records."""
        return can_lead(self._image, node) and self._image.brokers[node].epoch == broker_epoch

    async def _send(self, proposals: Proposals) -> None:
        try:
            response = await self._controller.call(
                ALTER_PARTITION, VERSION, self._request(proposals), timeout_s=TIMEOUT_S
            )
            if response.error_code:
                raise KafkaError(ErrorCode(response.error_code))
        except KafkaError as error:
            logger.info("cannot send ISR changes to the controller: %s", error)
            for partition, _ in proposals.values():
                if partition.replicas is not None:
                    partition.replicas.unanswered()
            return
        for topic in response.topics:
            for row in topic.partitions:
                partition, isr = proposals[topic.topic_id, row.partition_index]
                replicas = partition.replicas
                if replicas is None:
                    continue
                if row.error_code:
                    logger.info("%r: ISR %s refused: %s", partition, set(isr), row.error_code)
                if row.error_code in REFUSALS or (
                    not row.error_code and row.partition_epoch <= replicas.partition_epoch
                ):
                    replicas.refused()
                elif row.error_code:
                    replicas.unanswered()  # An earlier attempt may have been accepted.
                # On success, the new ISR takes effect when it arrives in the metadata.

    def _request(self, proposals: Proposals) -> Any:
        m = messages.alter_partition.request
        topics: dict[UUID, list[Any]] = {}
        for (topic_id, index), (partition, isr) in proposals.items():
            replicas = partition.replicas
            assert replicas is not None
            epochs = {node: replicas.broker_epoch_of(node) for node in sorted(isr)}
            if self._node_id in isr:
                epochs[self._node_id] = self._broker_epoch()
            topics.setdefault(topic_id, []).append(
                m.PartitionData(
                    partition_index=index,
                    leader_epoch=partition.leader_epoch,
                    new_isr_with_epochs=tuple(
                        m.BrokerState(broker_id=node, broker_epoch=epoch)
                        for node, epoch in epochs.items()
                    ),
                    leader_recovery_state=0,
                    partition_epoch=replicas.partition_epoch,
                )
            )
        return m.AlterPartitionRequest(
            broker_id=self._node_id,
            broker_epoch=self._broker_epoch(),
            topics=tuple(
                m.TopicData(topic_id=topic_id, partitions=tuple(rows))
                for topic_id, rows in topics.items()
            ),
        )


def _waits_for_leader_only(log: PartitionLog, replicas: Replicas) -> bool:
    """Whether writes wait for the leader's sync, although the followers have finished theirs."""
    is_last = log.recovery_point < replicas.committed_end(log.log_end_offset)
    return is_last and log.flusher.must_flush_before_ack
