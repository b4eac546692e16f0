"""Sends transaction markers to partition leaders, and verifications to coordinators, in a cluster.

Markers go to each partition's leader. A leader verifies with the transaction coordinator, local or
remote, that a batch belongs to a transaction.
"""

from __future__ import annotations

from collections.abc import Awaitable, Collection, Mapping
from typing import TYPE_CHECKING, Any, Final

import anyio
from kio.schema.errors import ErrorCode

from flowlog.broker.admin.topics import TRANSACTIONS_TOPIC
from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.peers import PeerError, Peers
from flowlog.broker.transactions.coordinator import TransactionCoordinator
from flowlog.broker.transactions.markers import Marker, MarkerPort
from flowlog.broker.transactions.transaction import TopicPartition
from flowlog.wire import messages

if TYPE_CHECKING:
    from flowlog.broker.cluster.cluster import Cluster


WRITE_MARKERS = 27
WRITE_MARKERS_VERSION = 2
ADD_PARTITIONS = 24
ADD_PARTITIONS_VERSION = 5
TIMEOUT_S: Final = 10.0
FOR_PRODUCERS: Final = {
    ErrorCode.producer_fenced: ErrorCode.invalid_producer_epoch,
    # The coordinator does not know another topic of the request yet.
    ErrorCode.operation_not_attempted: ErrorCode.coordinator_not_available,
}

Outcomes = Mapping[TopicPartition, ErrorCode]


class ClusterMarkers:
    """A `MarkerPort` that sends each marker to its partition's leader, local or remote."""

    def __init__(self, cluster: Cluster, local: MarkerPort) -> None:
        self._cluster = cluster
        self._local = local
        self._peers = Peers(f"broker-{cluster.quorum.node_id}-txn-markers", cluster.dialer)

    def write(
        self, marker: Marker, partitions: Collection[TopicPartition]
    ) -> Outcomes | Awaitable[Outcomes]:
        """Write the marker to each partition, local or remote."""
        image = self._cluster.controller.image
        me = self._cluster.quorum.node_id
        by_leader: dict[int, list[TopicPartition]] = {}
        for key in partitions:
            by_leader.setdefault(leader_of(image, *key, or_else=me), []).append(key)
        if by_leader.keys() <= {me}:
            return self._local.write(marker, partitions)
        return self._write_all(marker, by_leader, me)

    async def _write_all(
        self, marker: Marker, by_leader: dict[int, list[TopicPartition]], me: int
    ) -> Outcomes:
        outcomes: dict[TopicPartition, ErrorCode] = {}

        async def write(leader: int, keys: list[TopicPartition]) -> None:
            if leader == me:
                written = self._local.write(marker, keys)
                outcomes.update(await written if isinstance(written, Awaitable) else written)
            else:
                outcomes.update(await self._send(marker, leader, keys))

        async with anyio.create_task_group() as tasks:
            for leader, keys in by_leader.items():
                tasks.start_soon(write, leader, keys)
        return outcomes

    async def _send(self, marker: Marker, leader: int, keys: list[TopicPartition]) -> Outcomes:
        address = self._cluster.address_of(leader)
        if address is None:
            return dict.fromkeys(keys, ErrorCode.not_leader_or_follower)
        m = messages.write_txn_markers.request
        topics: dict[str, list[int]] = {}
        for topic, index in keys:
            topics.setdefault(topic, []).append(index)
        row = m.WritableTxnMarker(
            producer_id=marker.producer_id,
            producer_epoch=marker.producer_epoch,
            transaction_result=marker.is_commit,
            topics=tuple(
                m.WritableTxnMarkerTopic(name=name, partition_indexes=tuple(indexes))
                for name, indexes in topics.items()
            ),
            coordinator_epoch=marker.coordinator_epoch,
            transaction_version=marker.transaction_version,
        )
        request = m.WriteTxnMarkersRequest(markers=(row,))
        try:
            response = await self._peers.at(address).call(
                WRITE_MARKERS, WRITE_MARKERS_VERSION, request, timeout_s=TIMEOUT_S
            )
        except PeerError:
            return dict.fromkeys(keys, ErrorCode.not_leader_or_follower)
        found = dict.fromkeys(keys, ErrorCode.unknown_server_error)
        for marked in response.markers:
            for topic_row in marked.topics:
                for partition in topic_row.partitions:
                    key = topic_row.name, partition.partition_index
                    found[key] = ErrorCode(partition.error_code)
        return found


class ClusterGate:
    """A client that asks a transaction's coordinator whether partitions are in the transaction.

    The coordinator may be local or remote.

    It implements `TransactionGate`.
    """

    def __init__(self, cluster: Cluster, local: TransactionCoordinator) -> None:
        self._cluster = cluster
        self._local = local
        self._peers = Peers(f"broker-{cluster.quorum.node_id}-txn-verification", cluster.dialer)

    async def admit(
        self,
        transactional_id: str,
        *,
        producer_id: int,
        producer_epoch: int,
        partitions: Collection[TopicPartition],
        is_implicit: bool,
    ) -> Outcomes:
        """Have the transaction's coordinator verify or add the partitions."""
        me = self._cluster.quorum.node_id
        index = self._local.partition_for(transactional_id)
        leader = leader_of(self._cluster.controller.image, TRANSACTIONS_TOPIC, index, or_else=me)
        if leader == me:
            return await self._local.admit(
                transactional_id,
                producer_id=producer_id,
                producer_epoch=producer_epoch,
                partitions=partitions,
                is_implicit=is_implicit,
            )
        address = self._cluster.address_of(leader)
        if address is None:
            return dict.fromkeys(partitions, ErrorCode.coordinator_not_available)
        m = messages.add_partitions_to_txn.request
        topics: dict[str, list[int]] = {}
        for topic, number in partitions:
            topics.setdefault(topic, []).append(number)
        transaction = m.AddPartitionsToTxnTransaction(
            transactional_id=transactional_id,
            producer_id=producer_id,
            producer_epoch=producer_epoch,
            verify_only=not is_implicit,
            topics=tuple(
                m.AddPartitionsToTxnTopic(name=name, partitions=tuple(numbers))
                for name, numbers in topics.items()
            ),
        )
        request = m.AddPartitionsToTxnRequest(transactions=(transaction,))
        try:
            response = await self._peers.at(address).call(
                ADD_PARTITIONS, ADD_PARTITIONS_VERSION, request, timeout_s=TIMEOUT_S
            )
        except PeerError:
            return dict.fromkeys(partitions, ErrorCode.coordinator_not_available)
        return _admissions(response, partitions)


def _admissions(response: Any, partitions: Collection[TopicPartition]) -> Outcomes:
    overall = ErrorCode(response.error_code) or ErrorCode.unknown_server_error
    found = dict.fromkeys(partitions, overall)
    for transaction in response.results_by_transaction:
        for topic in transaction.topic_results:
            for row in topic.results_by_partition:
                found[topic.name, row.partition_index] = ErrorCode(row.partition_error_code)
    return {key: FOR_PRODUCERS.get(error, error) for key, error in found.items()}


def leader_of(image: MetadataImage, topic: str, index: int, *, or_else: int) -> int:
    """A partition's leader, or `or_else` if the partition does not exist."""
    found = image.topic(topic)
    if found is None or index >= len(found.partitions):
        return or_else
    return found.partitions[index].leader
