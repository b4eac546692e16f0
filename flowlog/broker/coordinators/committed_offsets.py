"""`CommittedOffsets`: fetches groups' offsets from their coordinators, on this broker or another."""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

import anyio

from flowlog.broker.admin.topics import OFFSETS_TOPIC
from flowlog.broker.cluster.transactions import leader_of
from flowlog.broker.groups.coordinator import GroupCoordinator
from flowlog.broker.groups.requests import WantedOffsets
from flowlog.broker.peers import PLAIN_DIALER, PeerError, Peers
from flowlog.broker.retention_holds import Committed, Replica, ReplicasByGroup
from flowlog.broker.shard_runtime.runtime import result_of
from flowlog.errors import KafkaError
from flowlog.wire import messages

if TYPE_CHECKING:
    from flowlog.broker.cluster.cluster import Cluster

OFFSET_FETCH: Final = 9
VERSION: Final = 10
"""This version names topics by id, so an offset in an earlier topic of the same name does not count."""
TIMEOUT_S: Final = 3.0

logger = logging.getLogger(__name__)


class CommittedOffsets:
    """A client that fetches committed offsets; those of open transactions do not count."""

    def __init__(self, node_id: int, groups: GroupCoordinator, cluster: Cluster | None) -> None:
        self._node_id = node_id
        self._groups = groups
        self._cluster = cluster
        dialer = PLAIN_DIALER if cluster is None else cluster.dialer
        self._peers = Peers(f"broker-{node_id}-holds", dialer, may_interrupt=True)

    async def run(self) -> None:
        """Keep the connections until cancelled."""
        try:
            await anyio.sleep_forever()
        finally:
            self._peers.close()

    async def fetch(self, wanted: ReplicasByGroup) -> Committed:
        """The offsets that the coordinators tell in time."""
        found: Committed = {}
        remote = defaultdict[int, dict[str, Sequence[Replica]]](dict)
        with anyio.move_on_after(TIMEOUT_S):
            async with anyio.create_task_group() as tasks:
                for group, replicas in wanted.items():
                    if (coordinator := self._coordinator_of(group)) == self._node_id:
                        tasks.start_soon(self._fetch_here, group, replicas, found)
                    else:
                        remote[coordinator][group] = replicas
                for coordinator, groups in remote.items():
                    tasks.start_soon(self._fetch_from, coordinator, groups, found)
        return found

    def _coordinator_of(self, group: str) -> int:
        if self._cluster is None:
            return self._node_id
        index = self._groups.partition_for(group)
        image = self._cluster.controller.image
        return leader_of(image, OFFSETS_TOPIC, index, or_else=self._node_id)

    async def _fetch_here(self, group: str, replicas: Sequence[Replica], found: Committed) -> None:
        with suppress(KafkaError):
            fetched = await result_of(self._groups.fetch_offsets(group, _by_topic(replicas)))
            for replica in replicas:
                committed = fetched.topics.get(replica.topic, {}).get(replica.index)
                if committed is not None and committed.offset >= 0:
                    found[group, replica.log] = committed.offset

    async def _fetch_from(
        self, coordinator: int, wanted: ReplicasByGroup, found: Committed
    ) -> None:
        assert self._cluster is not None, "a single broker coordinates every group"
        if (address := self._cluster.address_of(coordinator)) is None:
            return
        try:
            response = await self._peers.at(address).call(
                OFFSET_FETCH, VERSION, _request(wanted), timeout_s=TIMEOUT_S
            )
        except PeerError as error:
            logger.debug("the offsets at broker %d are unknown: %s", coordinator, error)
            return
        offsets = {
            (group.group_id, topic.topic_id, row.partition_index): row.committed_offset
            for group in response.groups
            for topic in group.topics
            for row in topic.partitions
            if not (group.error_code or row.error_code)
        }
        for group, replicas in wanted.items():
            for replica in replicas:
                if (offset := offsets.get((group, replica.topic_id, replica.index), -1)) >= 0:
                    found[group, replica.log] = offset


def _by_topic(replicas: Sequence[Replica]) -> list[WantedOffsets]:
    indexes = defaultdict[tuple[str, UUID], list[int]](list)
    for replica in replicas:
        indexes[replica.topic, replica.topic_id].append(replica.index)
    return [WantedOffsets(name, own, topic_id) for (name, topic_id), own in indexes.items()]


def _request(wanted: ReplicasByGroup) -> Any:
    m = messages.offset_fetch
    groups = (
        m.OffsetFetchRequestGroup(
            group_id=group,
            topics=tuple(
                m.OffsetFetchRequestTopics(
                    topic_id=topic.topic_id, partition_indexes=tuple(topic.partitions)
                )
                for topic in _by_topic(replicas)
            ),
        )
        for group, replicas in wanted.items()
    )
    return m.OffsetFetchRequest(groups=tuple(groups), require_stable=False)
