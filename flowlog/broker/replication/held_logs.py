"""`HeldLogs`: asks leaders whether they have the records of replicas that this broker gave up.

A replica that was reassigned away or is damaged is not deleted on the metadata's word: the brokers
that it names may be dead already. It is *held* (kept on disk, but not served) until the leader
answers in its current epoch. What the leader has is then deleted, and the rest is kept if it may
have been acknowledged. Records from the leader's first damage on are always kept: a clean election
does not prove those uncommitted.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final

import anyio
from kio.schema.errors import ErrorCode

from flowlog.base.logs import RARELY
from flowlog.broker.controller.image import NO_LEADER, MetadataImage, PartitionImage
from flowlog.broker.peers import Address, Dialer, PeerError, Peers
from flowlog.broker.storage.aside.folder import Aside
from flowlog.broker.storage.reserve import FREE_BYTES_MIN
from flowlog.errors import KafkaError
from flowlog.wire import messages

from .last_copy import may_be_acknowledged, proven_committed, shared_end
from .partitions import Partitions

OFFSET_FOR_LEADER_EPOCH = 23
VERSION = 4
AS_CONSUMER: Final = -1
"""A consumer is told where an epoch ends, whether or not its records are damaged."""
CHECK_S: Final = 0.5
TIMEOUT_S: Final = 5.0

logger = logging.getLogger(__name__)


class HeldLogs:
    """The task that checks dropped replicas' held logs against their leaders, while `run` runs."""

    def __init__(
        self,
        node_id: int,
        image: MetadataImage,
        partitions: Partitions,
        *,
        address_of: Callable[[int], Address | None],
        dialer: Dialer,
    ) -> None:
        self._node_id = node_id
        self._image = image
        self._partitions = partitions
        self._directories = partitions.directories
        self._address_of = address_of
        self._peers = Peers(f"broker-{node_id}-held-logs", dialer)

    async def run(self) -> None:
        try:
            while True:
                await anyio.sleep(CHECK_S)
                await self.check()
        finally:
            self._peers.close()

    async def check(self) -> None:
        """Settle each held log whose leader answers."""
        silent: set[int] = set()
        for held in self._directories.aside():
            partition = None if held.is_reported else self._partition_of(held)
            if partition is None or partition.leader in silent or self._is_early(held, partition):
                continue
            try:
                await self._settle(held, partition)
            except PeerError as error:
                silent.add(partition.leader)
                logger.info("%s stays until its leader answers: %s", held.path, error, extra=RARELY)
            except KafkaError as error:  # One of the two brokers has older metadata.
                logger.debug("%s stays: %s", held.path, error)
            except OSError as error:
                logger.warning("storage.aside: %s stays: %s", held.path, error, extra=RARELY)

    def _partition_of(self, held: Aside) -> PartitionImage | None:
        topic = self._image.topics_by_id.get(held.topic_id)
        if topic is None or held.partition >= len(topic.partitions):
            return None
        return topic.partitions[held.partition]

    def _is_early(self, held: Aside, partition: PartitionImage) -> bool:
        """Whether it is too early to settle a held log.

        A replica that is being refilled waits for that, since the leader may be damaged too. It
        does not wait if it needs the room.
        """
        if partition.leader == NO_LEADER or not self._partitions.may_lead:
            return True
        followed = self._partitions.followed.get((held.topic_id, held.partition))
        if followed is None or self._node_id in partition.isr:
            return False
        directory = self._directories.path_of(followed.log)
        space = followed.log.environment.free_space
        is_full = self._directories.files.free_bytes(directory) < FREE_BYTES_MIN
        return not (is_full or (space is not None and space.is_full))

    async def _settle(self, held: Aside, partition: PartitionImage) -> None:
        topic = self._image.topics_by_id[held.topic_id].name
        end_offset, leader_end = await self._shared_end(held, topic, partition, only_intact=True)
        lacked = range(max(end_offset, held.start_offset), held.end_offset)
        is_damaged = False
        if lacked:
            stored_end, _ = await self._shared_end(held, topic, partition, only_intact=False)
            is_damaged = stored_end > lacked.start
        if self._partition_of(held) is None or not self._directories.files.exists(held.path):
            return  # Its topic was deleted meanwhile.
        is_compacted = self._partitions.log_config(topic).is_compacted
        committed = proven_committed(
            held.high_watermark, leader_end=leader_end, is_compacted=is_compacted
        )
        if is_damaged or may_be_acknowledged(
            partition, held.epochs, lacked, high_watermark=committed
        ):
            self._directories.report_aside(held, lacked.start)
        else:
            logger.info(
                "the leader of %s has the records of %s; it is deleted", held.name, held.path
            )
            self._directories.discard_aside(held)

    async def _shared_end(
        self, held: Aside, topic: str, partition: PartitionImage, *, only_intact: bool
    ) -> tuple[int, int]:
        """Where the held log departs from the leader's, and where their last shared epoch ends."""
        end_offset = leader_end = held.end_offset
        while end_offset > held.start_offset:
            epoch = held.epoch_of(end_offset - 1)
            found, leader_end = await self._end_of_epoch(topic, partition, epoch, only_intact)
            before = end_offset
            end_offset = shared_end(
                held.epochs, end_offset, leader_epoch=found, leader_end=leader_end
            )
            if found == epoch or end_offset == before:
                break
        return end_offset, leader_end

    async def _end_of_epoch(
        self, topic: str, partition: PartitionImage, epoch: int, only_intact: bool
    ) -> tuple[int, int]:
        """The leader's `intact_end_for` or `end_offset_for`. Raises KafkaError or PeerError."""
        if partition.leader == self._node_id:
            own = self._partitions.find(topic, partition.index)
            return await own.intact_end_for(epoch) if only_intact else own.end_offset_for(epoch)
        address = self._address_of(partition.leader)
        if address is None:
            raise PeerError(f"broker {partition.leader} has no address")
        response = await self._peers.at(address).call(
            OFFSET_FOR_LEADER_EPOCH,
            VERSION,
            self._request(topic, partition, epoch, self._node_id if only_intact else AS_CONSUMER),
            timeout_s=TIMEOUT_S,
        )
        row = response.topics[0].partitions[0]
        if row.error_code:
            raise KafkaError(ErrorCode(row.error_code))
        return row.leader_epoch, row.end_offset

    def _request(self, topic: str, partition: PartitionImage, epoch: int, replica_id: int) -> Any:
        m = messages.offset_for_leader_epoch.request
        row = m.OffsetForLeaderPartition(
            partition=partition.index,
            current_leader_epoch=partition.leader_epoch,
            leader_epoch=epoch,
        )
        topics = (m.OffsetForLeaderTopic(topic=topic, partitions=(row,)),)
        return m.OffsetForLeaderEpochRequest(replica_id=replica_id, topics=topics)
