"""Sends operations on share group state to the broker that coordinates that state.

The leader of a `__share_group_state` partition coordinates the states stored in it. Partition
leaders and group coordinators on other brokers send it requests. Operations of one kind and one
group that queue up behind a request in flight are sent as one request. Source:
`PersisterStateManager` in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, NamedTuple, Protocol
from uuid import UUID
from weakref import WeakValueDictionary

import anyio
from kio.schema.errors import ErrorCode

from flowlog.base.backoff import Backoff
from flowlog.broker.admin.topics import SHARE_STATE_TOPIC
from flowlog.broker.peers import Address, Peer, PeerError
from flowlog.broker.shard_runtime.runtime import COORDINATOR_AWAY
from flowlog.broker.share_partitions.persister import (
    SharePartitionKey,
    SharePersister,
    ShareState,
    ShareStateSummary,
    ShareStateUpdate,
    StateBatch,
)
from flowlog.broker.share_partitions.state.coordinator import ShareStateCoordinator, coordinator_key
from flowlog.broker.share_partitions.state.shard import PartitionExists
from flowlog.errors import KafkaError
from flowlog.wire import messages

from .cluster import Cluster
from .transactions import leader_of

ANSWER_S: Final = 10.0
GIVE_UP_S: Final = 20.0
"""Stop retrying and report the error after this long: clients time out after 30 s."""
BACKOFF_S: Final = Backoff(0.02, 0.5)
CONNECTIONS: Final = 4
"""Connections per broker: a group's request queues behind a quarter of the other groups."""


class ClusterShareStates:
    """A `SharePersister` that routes each operation to the broker of its coordinator.

    Retries while a state's coordinator moves. Each share partition has one operation in flight at a
    time, so nothing overtakes a retry.
    """

    def __init__(
        self,
        persister_of: Callable[[SharePartitionKey], SharePersister],
        partition_exists: PartitionExists,
    ) -> None:
        """`persister_of` returns a state's coordinator, or raises KafkaError if none is known.

        `partition_exists` uses this broker's metadata; the coordinator may not know a new topic
        yet.
        """
        self._persister_of = persister_of
        self._partition_exists = partition_exists
        self._turns: WeakValueDictionary[SharePartitionKey, anyio.Lock] = WeakValueDictionary()

    async def initialize(
        self, key: SharePartitionKey, *, state_epoch: int, start_offset: int
    ) -> None:
        await self._request(
            key,
            lambda persister: persister.initialize(
                key, state_epoch=state_epoch, start_offset=start_offset
            ),
        )

    async def read(self, key: SharePartitionKey, *, leader_epoch: int) -> ShareState:
        return await self._request(
            key, lambda persister: persister.read(key, leader_epoch=leader_epoch)
        )

    async def write(self, key: SharePartitionKey, update: ShareStateUpdate) -> None:
        await self._request(key, lambda persister: persister.write(key, update))

    async def delete(self, key: SharePartitionKey) -> None:
        await self._request(key, lambda persister: persister.delete(key))

    async def summary(self, key: SharePartitionKey, *, leader_epoch: int) -> ShareStateSummary:
        return await self._request(
            key, lambda persister: persister.summary(key, leader_epoch=leader_epoch)
        )

    async def _request[R](
        self, key: SharePartitionKey, operation: Callable[[SharePersister], Awaitable[R]]
    ) -> R:
        until_s = anyio.current_time() + GIVE_UP_S
        pause_s = BACKOFF_S.first
        turn = self._turns.setdefault(key, anyio.Lock())
        async with turn:
            while True:
                try:
                    return await operation(self._persister_of(key))
                except KafkaError as error:
                    if anyio.current_time() >= until_s or not self._may_change(
                        key, error.error_code
                    ):
                        raise
                await anyio.sleep(pause_s)
                pause_s = BACKOFF_S.after(pause_s)

    def _may_change(self, key: SharePartitionKey, error: ErrorCode) -> bool:
        """Whether the error is retriable."""
        if error is ErrorCode.unknown_topic_or_partition:
            return self._partition_exists(key.topic_id, key.partition)
        return error in COORDINATOR_AWAY


class CoordinatorLookup:
    """A lookup that finds the coordinator of a share partition's state in the metadata."""

    def __init__(self, cluster: Cluster, local: ShareStateCoordinator) -> None:
        self._cluster = cluster
        self._local = local
        self._others: dict[tuple[Address, int], RemoteShareStates] = {}

    def __call__(self, key: SharePartitionKey) -> SharePersister:
        me = self._cluster.quorum.node_id
        index = self._local.partition_for(coordinator_key(key))
        leader = leader_of(self._cluster.controller.image, SHARE_STATE_TOPIC, index, or_else=me)
        if leader == me:
            return self._local  # It also creates the topic if needed.
        address = self._cluster.address_of(leader)
        if address is None:
            raise KafkaError(ErrorCode.coordinator_not_available)
        place = address, hash(key.group_id) % CONNECTIONS
        if place not in self._others:
            peer = Peer(address, f"broker-{me}-share-states", self._cluster.dialer)
            self._others[place] = RemoteShareStates(peer)
        return self._others[place]


class StateApi(NamedTuple):
    """A share state API, with the names of its message classes."""

    key: int
    version: int
    message: str
    topic_class: str


INITIALIZE: Final = StateApi(83, 0, "initialize_share_group_state", "InitializeStateData")
READ: Final = StateApi(84, 0, "read_share_group_state", "ReadStateData")
WRITE: Final = StateApi(85, 1, "write_share_group_state", "WriteStateData")
DELETE: Final = StateApi(86, 0, "delete_share_group_state", "DeleteStateData")
SUMMARY: Final = StateApi(87, 1, "read_share_group_state_summary", "ReadStateSummaryData")


class Connection(Protocol):
    """The interface for sending a request to another broker; `Peer` implements it."""

    async def call(self, api_key: int, version: int, request: Any, *, timeout_s: float) -> Any: ...


class _Batch:
    """The operations that go in one request, and their results; `answers` is empty if no response came."""

    def __init__(self) -> None:
        self.rows: dict[SharePartitionKey, Any] = {}
        self.answers: Mapping[tuple[UUID, int], Any] = {}
        self.is_over = anyio.Event()


class RemoteShareStates:
    """A client for the share group state on another broker, over one connection (a `SharePersister`).

    COORDINATOR_NOT_AVAILABLE may also mean that no response came, so the outcome is unknown.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._turn = anyio.Lock()
        self._waiting: dict[tuple[StateApi, str], _Batch] = {}  # by the group's id

    async def initialize(
        self, key: SharePartitionKey, *, state_epoch: int, start_offset: int
    ) -> None:
        await self._request(INITIALIZE, key, state_epoch=state_epoch, start_offset=start_offset)

    async def read(self, key: SharePartitionKey, *, leader_epoch: int) -> ShareState:
        row = await self._request(READ, key, leader_epoch=leader_epoch)
        batches = tuple(
            StateBatch(
                batch.first_offset, batch.last_offset, batch.delivery_state, batch.delivery_count
            )
            for batch in row.state_batches
        )
        return ShareState(row.state_epoch, row.start_offset, leader_epoch, batches)

    async def write(self, key: SharePartitionKey, update: ShareStateUpdate) -> None:
        batch = messages.write_share_group_state.request.StateBatch
        await self._request(
            WRITE,
            key,
            state_epoch=update.state_epoch,
            leader_epoch=update.leader_epoch,
            start_offset=update.start_offset,
            delivery_complete_count=update.delivery_complete_count,
            state_batches=tuple(batch(**state_batch._asdict()) for state_batch in update.batches),
        )

    async def delete(self, key: SharePartitionKey) -> None:
        await self._request(DELETE, key)

    async def summary(self, key: SharePartitionKey, *, leader_epoch: int) -> ShareStateSummary:
        row = await self._request(SUMMARY, key, leader_epoch=leader_epoch)
        return ShareStateSummary(
            row.state_epoch, row.leader_epoch, row.start_offset, row.delivery_complete_count
        )

    async def _request(self, api: StateApi, key: SharePartitionKey, **fields: Any) -> Any:
        """Return the partition's row of the response, or raise its error as a KafkaError."""
        row = getattr(messages, api.message).request.PartitionData(
            partition=key.partition, **fields
        )
        batch = self._waiting.get((api, key.group_id))
        if batch is None:
            batch = self._waiting[api, key.group_id] = _Batch()
            batch.rows[key] = row
            await self._send(api, key.group_id, batch)
        else:
            batch.rows[key] = row
            await batch.is_over.wait()
        answer = batch.answers.get((key.topic_id, key.partition))
        if answer is None:
            raise KafkaError(ErrorCode.coordinator_not_available)
        if answer.error_code:
            raise KafkaError(ErrorCode(answer.error_code), answer.error_message)
        return answer

    async def _send(self, api: StateApi, group_id: str, batch: _Batch) -> None:
        """Send the batch once the connection is free, with all rows added by then."""
        try:
            async with self._turn:
                del self._waiting[api, group_id]
                response = await self._connection.call(
                    api.key, api.version, _request(api, group_id, batch.rows), timeout_s=ANSWER_S
                )
            batch.answers = {
                (topic.topic_id, row.partition): row
                for topic in response.results
                for row in topic.partitions
            }
        except PeerError:
            return  # The waiters find no response row.
        finally:
            if self._waiting.get((api, group_id)) is batch:  # Cancelled before its turn.
                del self._waiting[api, group_id]
            batch.is_over.set()


def _request(api: StateApi, group_id: str, rows: Mapping[SharePartitionKey, Any]) -> Any:
    topics: dict[UUID, list[Any]] = {}
    for key, row in rows.items():
        topics.setdefault(key.topic_id, []).append(row)
    topic_class = getattr(getattr(messages, api.message).request, api.topic_class)
    return messages.request_class(api.key)(
        group_id=group_id,
        topics=tuple(
            topic_class(topic_id=topic_id, partitions=tuple(partitions))
            for topic_id, partitions in topics.items()
        ),
    )
