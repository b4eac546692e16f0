"""What a handler is given besides the request: who asks, and the services of this broker."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

import anyio
from kio.schema.errors import ErrorCode

from flowlog.broker.api_turns import ApiTurns
from flowlog.broker.storage.stored_records import StoredRecords
from flowlog.clock import Clock
from flowlog.errors import KafkaError

if TYPE_CHECKING:
    from flowlog.broker.admin.configs import ConfigAdmin
    from flowlog.broker.admin.features import FeatureAdmin
    from flowlog.broker.admin.quotas import QuotaAdmin
    from flowlog.broker.admin.topics import TopicAdmin
    from flowlog.broker.cluster.cluster import Cluster
    from flowlog.broker.config.broker_config import BrokerConfig
    from flowlog.broker.controller.controller import Controller
    from flowlog.broker.controller.image import MetadataImage
    from flowlog.broker.controller.producer_ids import ProducerIds
    from flowlog.broker.groups.coordinator import GroupCoordinator
    from flowlog.broker.replication.fetch_sessions import FetchSessions
    from flowlog.broker.replication.partition import FetchWaiter, Partition
    from flowlog.broker.replication.partitions import Partitions
    from flowlog.broker.request_memory import RequestMemory
    from flowlog.broker.share_partitions.partitions import SharePartitions
    from flowlog.broker.share_partitions.state.coordinator import ShareStateCoordinator
    from flowlog.broker.transactions.coordinator import TransactionCoordinator
    from flowlog.broker.transactions.markers import MarkerPort

    from .transaction_gate import TransactionGate

READ_BYTES: Final = 1024 * 1024
READ_BYTES_SHORT: Final = 64 * 1024
SLOW_READERS_MAX: Final = 16


Buffer = bytes | bytearray | memoryview
Body = Sequence[Buffer | StoredRecords] | None


@dataclass(frozen=True, slots=True)
class Api:
    """One API: its versions as advertised, and the three steps of answering a request.

    `handle` returns the response, or an awaitable of it when it has to wait. `write` gives the
    body as buffers and stored records; None means that the request gets no response (Produce with acks=0).
    """

    key: int
    name: str
    min_version: int
    max_version: int
    min_served_version: int
    is_for_nodes: bool
    """Other nodes of the cluster ask for it; a broker alone has none."""
    read: Callable[..., Any]
    """From version and body; Fetch and Produce also take how many array elements there may be."""
    handle: Callable[[Any, Any], Any | Awaitable[Any]]
    write: Callable[[int, Any], Body]


@dataclass(slots=True)
class Services:
    """The parts of the broker that handlers compose; one object for all connections."""

    config: BrokerConfig
    clock: Clock
    node_id: int
    cluster_id: str
    directory_id: str
    metadata: MetadataImage
    controller: Controller
    partitions: Partitions
    producer_ids: ProducerIds
    topics: TopicAdmin
    configs: ConfigAdmin
    features: FeatureAdmin
    quotas: QuotaAdmin
    groups: GroupCoordinator
    transactions: TransactionCoordinator
    markers: MarkerPort
    share_states: ShareStateCoordinator
    shares: SharePartitions
    apis: Mapping[int, Api]
    fetch_sessions: FetchSessions
    fetch_max_bytes: int
    fetch_max_wait_ms: int
    request_memory: RequestMemory
    cluster: Cluster | None = None
    """None: this broker is a cluster of its own."""
    is_joining: bool = False
    """Other nodes are answered already, clients are not: coordinators are not there yet."""
    transaction_gate: TransactionGate | None = None
    """None: transactions are not served."""
    long_request_thread: anyio.CapacityLimiter = field(
        default_factory=lambda: anyio.CapacityLimiter(1)
    )
    """One thread for all: more would keep the event loop from its turns."""
    api_turns: Mapping[int, ApiTurns] = field(default_factory=lambda: defaultdict(ApiTurns))
    """By API key. Produce and Fetch have none."""
    slow_readers: int = 0
    """Connections that wait for their client to read."""

    @property
    def read_max_bytes(self) -> int:
        """How much of a response is read from a log file at once, and so in memory until it is sent.

        The rest stays in the file. Less while many clients read slowly: a large piece costs the
        broker a fifth less processor time than small ones, but it must not do so for thousands.
        """
        return READ_BYTES if self.slow_readers < SLOW_READERS_MAX else READ_BYTES_SHORT


@dataclass(slots=True)
class Client:
    """One connection's other side, and the address by which it reached us."""

    host: str
    port: int
    local_host: str
    local_port: int
    software: str = "unknown"
    fetched: dict[Partition, int] = field(default_factory=dict)
    """Where it last read in each partition; the complement of that once the batch was checked."""
    waiter: FetchWaiter | None = None
    """Of the request in hand, if it waits for records."""
    is_gone: bool = False

    def leave(self) -> None:
        """The connection is closed: its fetch need not wait any more."""
        self.is_gone = True
        if self.waiter is not None:
            self.waiter.wake()


@dataclass(slots=True, frozen=True)
class RequestContext:
    """One request's surroundings; the next request of the same kind may have the same object."""

    services: Services
    client: Client
    version: int
    client_id: str | None
    is_from_node: bool = False
    """Another broker asks, for itself or for its client."""

    @property
    def cluster(self) -> Cluster:
        """The cluster. Raises KafkaError where this broker is alone."""
        if self.services.cluster is None:
            raise KafkaError(ErrorCode.not_controller)
        return self.services.cluster

    @property
    def client_host(self) -> str:
        """The client's address as Kafka writes it in group descriptions."""
        return f"/{self.client.host}"

    async def wait(self, waiter: FetchWaiter, timeout_ms: int) -> None:
        """Wait for records; no longer than the client stays, nor than the broker allows."""
        self.client.waiter = waiter
        try:
            await waiter.wait(min(timeout_ms, self.services.fetch_max_wait_ms))
        finally:
            self.client.waiter = None

    def address_of(self, node_id: int) -> tuple[str, int] | None:
        """The host and port for clients of a broker; None for one that does not serve."""
        if node_id == self.services.node_id:
            return self.broker_address()
        broker = self.services.metadata.brokers.get(node_id)
        return None if broker is None or broker.is_fenced else (broker.host, broker.port)

    def broker_addresses(self) -> list[tuple[int, str, int, str | None]]:
        """Node id, host, port and rack of every broker that serves, or of this one alone.

        Never none: after a crash of all brokers each is fenced for a moment, and librdkafka may
        not come back once it was told of no broker.
        """
        services = self.services
        found = []
        for broker in services.metadata.live_brokers():
            address = self.address_of(broker.node_id)
            if address is not None:
                found.append((broker.node_id, *address, broker.rack))
        rack = services.config.string("broker.rack") or None
        return found or [(services.node_id, *self.broker_address(), rack)]

    @property
    def controller_id(self) -> int:
        """Whom clients ask for changes: this broker, which passes them on; -1 while nobody leads.

        Not who leads: if that one dies, some clients would wait for it.
        """
        cluster, me = self.services.cluster, self.services.node_id
        return me if cluster is None or cluster.quorum.leader_id >= 0 else -1

    def broker_address(self) -> tuple[str, int]:
        """The host and port that this client should use for this broker.

        The advertised listener where one is set; else the address that the client came in by,
        which is right by itself behind any interface, port 0 included.
        """
        advertised = self.services.config.advertised
        if advertised is not None:
            return advertised.host, advertised.port or self.client.local_port
        return self.client.local_host, self.client.local_port
