"""A small Kafka client for the simulation: it finds leaders and coordinators, and retries."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.peers import Address, Peer, PeerError, Peers
from flowlog.wire import messages
from tests.fakes.simulated_cluster import PORT

TOPIC: Final = "numbers"
PARTITIONS: Final = (0, 1)
TRIMMED: Final = 2
"""One more partition, whose records are deleted."""
METADATA, FIND_COORDINATOR = (3, 12), (10, 3)
GROUP_KEY, TRANSACTION_KEY = 0, 1
TIMEOUT_S: Final = 3.0
RETRIABLE: Final = {
    ErrorCode.concurrent_transactions,
    ErrorCode.coordinator_load_in_progress,
    ErrorCode.coordinator_not_available,
    ErrorCode.kafka_storage_error,
    ErrorCode.leader_not_available,
    ErrorCode.not_coordinator,
    ErrorCode.not_enough_replicas,
    ErrorCode.not_enough_replicas_after_append,
    ErrorCode.not_leader_or_follower,
    ErrorCode.offset_not_available,
    ErrorCode.request_timed_out,
    ErrorCode.unknown_topic_or_partition,
    ErrorCode.unstable_offset_commit,
}

Api = tuple[int, int]
"""Key and version."""
Target = int | tuple[int, str] | None
"""A partition's leader, the coordinator of a key, or any broker."""


class Client:
    def __init__(self, node_ids: Sequence[int], topic: str = TOPIC) -> None:
        self._topic = topic
        self._node_ids = node_ids
        self._peers = Peers("client")
        self._routes: dict[Target, int] = {}
        self._duplicates: list[asyncio.Task[None]] = []

    async def call(
        self, target: Target, api: Api, request: Any, row_of: Callable[[Any], Any] = lambda r: r
    ) -> Any:
        """The response's row, once it has no retriable error."""
        while True:
            with suppress(PeerError):
                if target not in self._routes:
                    self._routes[target] = await self._find(target)
                row = row_of(await self._send(self._routes[target], api, request))
                if row.error_code not in RETRIABLE:
                    return row
            self._routes.pop(target, None)
            await asyncio.sleep(random.uniform(0.01, 0.5))

    def maybe_duplicate(self, target: Target, api: Api, request: Any) -> None:
        """Now and then, deliver a request once more, later and on another connection."""

        async def send_again() -> None:
            await asyncio.sleep(random.uniform(0, 3))
            address = address_of(self._routes.get(target, 1))
            with closing(Peer(address, "duplicate")) as peer, suppress(PeerError):
                await peer.call(*api, request, timeout_s=TIMEOUT_S)

        if random.random() < 0.1:
            self._duplicates.append(asyncio.create_task(send_again()))

    async def _find(self, target: Target) -> int:
        node_id = random.choice(self._node_ids)
        if isinstance(target, tuple):
            m = messages.find_coordinator
            query = m.FindCoordinatorRequest(key_type=target[0], key=target[1])
            return int((await self._send(node_id, FIND_COORDINATOR, query)).node_id)
        if target is not None:
            topics = (messages.metadata.MetadataRequestTopic(name=self._topic),)
            request = messages.metadata.MetadataRequest(
                topics=topics, allow_auto_topic_creation=False
            )
            rows = (await self._send(node_id, METADATA, request)).topics[0].partitions
            return rows[target].leader_id if rows else -1
        return node_id

    async def _send(self, node_id: int, api: Api, request: Any) -> Any:
        return await self._peers.at(address_of(node_id)).call(*api, request, timeout_s=TIMEOUT_S)


def address_of(node_id: int) -> Address:
    return Address(f"broker{node_id}", PORT)
