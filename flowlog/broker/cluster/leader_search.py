"""`LeaderSearch`: when every replica of a partition has crashed, finds the one with the longest log.

A machine crash may have cost each replica the end of its log. The active controller queries all
replicas that had every committed record, and waits for those still offline. Once the operator
gives one of them up, it queries every replica.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from typing import Any, Final
from uuid import UUID

import anyio
from kio.schema.errors import ErrorCode

from flowlog.broker.controller.controller import Controller
from flowlog.broker.controller.image import MetadataImage, PartitionImage, TopicImage
from flowlog.broker.controller.leadership import (
    awaited_brokers,
    awaited_eligible,
    can_lead,
    candidates_of,
    headless,
    lead_with_longest,
)
from flowlog.broker.controller.records import PartitionChangeRecord
from flowlog.broker.peers import ANY_REPLICA, PLAIN_DIALER, Address, Dialer, Peer, PeerError, Peers
from flowlog.wire import messages

OFFSET_FOR_LEADER_EPOCH = 23
VERSION = 4
FETCH = 1
FETCH_VERSION = 13
BEYOND_ANY_END: Final = 2**62
TIMEOUT_S: Final = 2.0

logger = logging.getLogger(__name__)

Key = tuple[UUID, int]
Headless = list[tuple[TopicImage, PartitionImage]]


class LeaderSearch:
    """The controller's search for a leader of each partition whose replicas have all crashed.

    `elect_leaders` is called every so often while this node is the active controller.
    """

    def __init__(
        self,
        node_id: int,
        controller: Controller,
        address_of: Callable[[int], Address | None],
        dialer: Dialer = PLAIN_DIALER,
    ) -> None:
        self._controller = controller
        self._address_of = address_of
        self._peers = Peers(f"broker-{node_id}-leader-search", dialer)
        self._ready: Headless = []
        self._awaited: set[int] = set()
        self._seen_offset = -1

    def close(self) -> None:
        self._peers.close()

    async def elect_leaders(self) -> None:
        """Elect the replicas with the longest logs, if known. Raises KafkaError or StorageError."""
        image = self._controller.image
        if self._seen_offset != image.offset:
            # At once: an image whose search fails must not count as seen.
            self._seen_offset, self._ready = image.offset, self._find_ready(image)
        if self._ready:
            ends = await self._query_all(image, self._ready)
            await self._controller.change(lambda now: self._decide(now, ends))

    def _find_ready(self, image: MetadataImage) -> Headless:
        """The partitions that can hold their election. Logs the brokers that the others wait for."""
        ready: Headless = []
        waiting: dict[int, list[str]] = {}
        for node_id, name in awaited_eligible(image):
            waiting.setdefault(node_id, []).append(name)
        for topic, partition in headless(image):
            awaited = awaited_brokers(image, topic.name, partition)
            for node_id in awaited:
                waiting.setdefault(node_id, []).append(f"{topic.name}-{partition.index}")
            if not awaited:
                ready.append((topic, partition))
        for node_id in waiting.keys() - self._awaited:
            logger.warning(
                "%d partitions, such as %s, have no leader until broker %d is back: it may have the "
                "only copy of some records. Start it, or give up those records with: flowlog "
                "cluster unregister %d",
                len(waiting[node_id]),
                waiting[node_id][0],
                node_id,
                node_id,
            )
        self._awaited = set(waiting)
        return ready

    def _decide(
        self, image: MetadataImage, ends: dict[Key, dict[int, tuple[int, int]]]
    ) -> list[PartitionChangeRecord]:
        records = []
        for key in ends:
            record = lead_with_longest(image, *key, ends[key])
            if record is not None:
                name = f"{image.topic_name(key[0])}-{key[1]}"
                logger.warning(
                    "%s: all replicas have crashed; broker %s has the longest log and is "
                    "elected; logs as (epoch, end offset): %s",
                    name,
                    record.leader,
                    ends[key],
                )
                records.append(record)
        return records

    async def _query_all(
        self, image: MetadataImage, found: Headless
    ) -> dict[Key, dict[int, tuple[int, int]]]:
        ends: dict[Key, dict[int, tuple[int, int]]] = {}

        async def query(node_id: int) -> None:
            own = [
                (topic, leaderless)
                for topic, leaderless in found
                if node_id in candidates_of(image, leaderless)
            ]
            for key, end in (await self._query(node_id, own)).items():
                ends.setdefault(key, {})[node_id] = end

        async with anyio.create_task_group() as tasks:
            for node_id in {
                node for _, partition in found for node in candidates_of(image, partition)
            }:
                if can_lead(image, node_id):
                    tasks.start_soon(query, node_id)
        return ends

    async def _query(
        self, node_id: int, own: Collection[tuple[TopicImage, PartitionImage]]
    ) -> dict[Key, tuple[int, int]]:
        """Query a broker for the last epoch and log end offset of its replicas."""
        address = self._address_of(node_id)
        if address is None:
            return {}
        m = messages.offset_for_leader_epoch.request
        topics: dict[str, list[Any]] = {}
        for topic, partition in own:
            row = m.OffsetForLeaderPartition(
                partition=partition.index,
                current_leader_epoch=-1,
                leader_epoch=partition.leader_epoch,
            )
            topics.setdefault(topic.name, []).append(row)
        request = m.OffsetForLeaderEpochRequest(
            replica_id=ANY_REPLICA,
            topics=tuple(
                m.OffsetForLeaderTopic(topic=name, partitions=tuple(rows))
                for name, rows in topics.items()
            ),
        )
        ids = {topic.name: topic.topic_id for topic, _ in own}
        peer = self._peers.at(address)
        try:
            response = await peer.call(
                OFFSET_FOR_LEADER_EPOCH, VERSION, request, timeout_s=TIMEOUT_S
            )
            ends = {
                (ids[topic.topic], row.partition): (row.leader_epoch, row.end_offset)
                for topic in response.topics
                for row in topic.partitions
                if not row.error_code
            }
            epochs = {
                (own_topic.topic_id, own_partition.index): own_partition.leader_epoch
                for own_topic, own_partition in own
            }
            return ends | await ends_by_fetch(
                peer, {key: epochs[key] for key in epochs.keys() - ends.keys()}
            )
        except PeerError as error:
            logger.info("broker %d did not report its log end offsets: %s", node_id, error)
            return {}


async def ends_by_fetch(peer: Peer, epochs: dict[Key, int]) -> dict[Key, tuple[int, int]]:
    """Find the logs' ends by fetching. Raises PeerError.

    This is for Apache Kafka, which answers OffsetForLeaderEpoch only as a leader.

    A fetch beyond the end is told where an epoch ends, unless that is newer than the log's last one.
    So this counts down from the partitions' current `epochs`.
    """
    ends = {}
    while epochs:
        response = await peer.call(
            FETCH, FETCH_VERSION, _fetch_request(epochs), timeout_s=TIMEOUT_S
        )
        queried = epochs
        epochs = {}
        for topic in response.responses:
            for row in topic.partitions:
                key = topic.topic_id, row.partition_index
                if row.diverging_epoch.end_offset >= 0:
                    ends[key] = row.diverging_epoch.epoch, row.diverging_epoch.end_offset
                elif row.error_code == ErrorCode.offset_out_of_range and queried[key] > 0:
                    epochs[key] = queried[key] - 1
                elif row.error_code == ErrorCode.offset_out_of_range:
                    ends[key] = -1, 0  # The log is empty.
    return ends


def _fetch_request(epochs: dict[Key, int]) -> Any:
    m = messages.fetch.request
    rows: dict[UUID, list[Any]] = {}
    for (topic_id, index), epoch in epochs.items():
        row = m.FetchPartition(
            partition=index,
            fetch_offset=BEYOND_ANY_END,
            last_fetched_epoch=epoch,
            partition_max_bytes=0,
        )
        rows.setdefault(topic_id, []).append(row)
    topics = tuple(m.FetchTopic(topic_id=key, partitions=tuple(rows[key])) for key in rows)
    return m.FetchRequest(max_wait_ms=0, min_bytes=0, topics=topics, forgotten_topics_data=())
