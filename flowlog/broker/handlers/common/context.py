"""What a request handler works with: the client, the broker's services and the brokers' addresses.

`Api` describes a handler to the connection that calls it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

import anyio
from kio.schema.errors import ErrorCode

from flowlog.base.clock import Clock
from flowlog.broker.acls.authorizer import Authorizer, Rights
from flowlog.broker.api_turns import ApiTurns
from flowlog.broker.backup_holds import BackupHolds
from flowlog.broker.storage.stored_records import StoredRecords
from flowlog.errors import KafkaError
from flowlog.records.batch import Buffer

from .batch_order import BatchOrder

if TYPE_CHECKING:
    from flowlog.broker.admin.configs import ConfigAdmin
    from flowlog.broker.admin.features import FeatureAdmin
    from flowlog.broker.admin.quotas import QuotaAdmin
    from flowlog.broker.admin.topics import TopicAdmin
    from flowlog.broker.cluster.cluster import Cluster
    from flowlog.broker.config.broker_config import BrokerConfig
    from flowlog.broker.config.listeners import ListenerConfig
    from flowlog.broker.controller.controller import Controller
    from flowlog.broker.controller.image import BrokerRegistration, MetadataImage
    from flowlog.broker.controller.producer_ids import ProducerIds
    from flowlog.broker.durations import Durations
    from flowlog.broker.groups.coordinator import GroupCoordinator
    from flowlog.broker.rate_limits import RateLimits
    from flowlog.broker.replication.fetch_sessions import FetchSessions
    from flowlog.broker.replication.follower_sessions import FollowerSession
    from flowlog.broker.replication.partition import FetchWaiter, Partition, Watcher
    from flowlog.broker.replication.partitions import Partitions
    from flowlog.broker.request_memory import RequestMemory
    from flowlog.broker.security.login import Login
    from flowlog.broker.share_partitions.partitions import SharePartitions
    from flowlog.broker.share_partitions.state.coordinator import ShareStateCoordinator
    from flowlog.broker.tiering.service import Tiering
    from flowlog.broker.transactions.coordinator import TransactionCoordinator
    from flowlog.broker.transactions.markers import MarkerPort

    from .transaction_gate import TransactionGate

READ_BYTES: Final = 1024 * 1024
READ_BYTES_SHORT: Final = 64 * 1024
SLOW_READERS_MAX: Final = 16
RECEIVE_BYTES: Final = 64 * 1024
ANONYMOUS: Final = "User:ANONYMOUS"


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
    """An inter-node API, which a standalone broker has no use for."""
    read: Callable[..., Any]
    """Takes version and body; Fetch and Produce also take a limit on array elements."""
    handle: Callable[[Any, Any], Any | Awaitable[Any]]
    write: Callable[..., Body]
    """Takes version and response; Produce also takes a throttle time."""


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
    rate_limits: RateLimits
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
    backups: BackupHolds = field(default_factory=BackupHolds)
    tiering: Tiering | None = None
    """None: this broker has no remote storage."""
    authorizer: Authorizer | None = None
    """None: every client may do everything."""
    cluster: Cluster | None = None
    """None on a standalone broker."""
    accept_join: Callable[[], bool] = lambda: False
    """Makes a standalone broker reopen as a cluster soon; False if it cannot."""
    is_joining: bool = False
    """The broker serves other nodes but not clients, because its coordinators are not ready."""
    transaction_gate: TransactionGate | None = None
    """None: transactions are not served."""
    long_request_thread: anyio.CapacityLimiter = field(
        default_factory=lambda: anyio.CapacityLimiter(1)
    )
    """One shared thread: more would starve the event loop."""
    api_turns: Mapping[int, ApiTurns] = field(default_factory=lambda: defaultdict(ApiTurns))
    """By API key. Produce and Fetch have none."""
    request_durations: Mapping[int, Durations] | None = None
    """By API key. None: nobody collects metrics."""
    slow_readers: int = 0
    """Connections that wait for their client to read."""
    read_buffer: memoryview = field(default_factory=lambda: memoryview(bytearray(RECEIVE_BYTES)))
    """Every connection reads into it, and copies out what it got."""
    last_client: Client | None = None
    """The client that got the latest response."""

    @property
    def read_max_bytes(self) -> int:
        """How many bytes of a response are read from a log file into memory at once.

        The limit drops while many clients read slowly. Large chunks save a fifth of the CPU time,
        but take too much memory with thousands of clients.
        """
        return READ_BYTES if self.slow_readers < SLOW_READERS_MAX else READ_BYTES_SHORT


@dataclass(frozen=True, slots=True)
class ClientListener:
    """The listener that a client connected to."""

    name: str = "PLAINTEXT"
    security_protocol: str = "PLAINTEXT"
    is_for_brokers: bool = True
    """Whether this is the inter-broker listener."""
    is_for_clients: bool = True
    """True unless this is a controller listener."""


@dataclass(slots=True)
class Client:
    """A connection's peer, who it has logged in as, and the local address it connected to."""

    host: str
    port: int
    local_host: str
    local_port: int
    listener: ClientListener = field(default_factory=ClientListener)
    principal: str = ANONYMOUS
    """In Kafka's form, `User:alice`."""
    rights: Rights | None = None
    """Read it through `RequestContext.rights`."""
    login: Login | None = None
    """None on a PLAINTEXT listener."""
    software: str = "unknown"
    fetched: dict[Partition, int] = field(default_factory=dict)
    """The last fetch offset in each partition; its complement once that batch was checked."""
    batch_order: BatchOrder = field(default_factory=BatchOrder)
    waiter: Watcher | None = None
    """Set while the current request waits for records."""
    follower_session: FollowerSession | None = None
    """Set if the client is a follower."""
    muted_until_ms: int = 0
    """The monotonic time before which no request is served, because a quota was exceeded."""
    unrecorded_s: float = 0.0
    """Time spent on its requests that `request_percentage` has not counted yet."""
    is_gone: bool = False

    def leave(self) -> None:
        """The connection is closed: its fetch need not wait any more."""
        self.is_gone = True
        if self.waiter is not None:
            self.waiter.wake()
            self.waiter = None
        if self.follower_session is not None:
            self.follower_session.close()


@dataclass(slots=True, frozen=True)
class RequestContext:
    """The context of a request; may be reused for the next request of the same kind."""

    services: Services
    client: Client
    version: int
    client_id: str | None

    @property
    def rights(self) -> Rights:
        """What the client may do; only with an authorizer. Raises KafkaError, as `Rights` does."""
        client = self.client
        rights = client.rights
        if rights is None or rights.principal != client.principal:
            assert self.services.authorizer is not None
            rights = client.rights = Rights(
                self.services.authorizer, principal=client.principal, host=client.host
            )
        return rights

    @property
    def cluster(self) -> Cluster:
        """The cluster. Raises KafkaError on a standalone broker."""
        if self.services.cluster is None:
            raise KafkaError(ErrorCode.not_controller)
        return self.services.cluster

    @property
    def client_host(self) -> str:
        """The client's address as Kafka writes it in group descriptions."""
        return f"/{self.client.host}"

    async def wait(self, waiter: FetchWaiter, timeout_ms: int) -> None:
        """Wait for records, at most until the client disconnects or the broker's limit passes."""
        self.client.waiter = waiter
        try:
            await waiter.wait(min(timeout_ms, self.services.fetch_max_wait_ms))
        finally:
            self.client.waiter = None

    @property
    def listener(self) -> ListenerConfig:
        """The listener that the client came by."""
        return self.services.config.listeners[self.client.listener.name]

    def registered_address(self, broker: BrokerRegistration) -> tuple[str, int] | None:
        """A broker's address on the client's listener; None if it lacks that listener."""
        is_only = len(self.services.config.client_listeners) == 1
        endpoint = broker.endpoint(self._told_listener.name, or_only=is_only)
        return endpoint and (endpoint.host, endpoint.port)

    @property
    def _told_listener(self) -> ListenerConfig:
        """The listener whose addresses the client is told.

        A node that came by a controller listener is told the inter-broker addresses.
        """
        listener = self.listener
        return listener if listener.is_for_clients else self.services.config.client_listeners[0]

    @property
    def sends_clients_away(self) -> bool:
        """Whether this broker is cut off from a cluster that may have gone on without it."""
        return self.services.cluster is not None and self.services.cluster.sends_clients_away

    def address_of(self, node_id: int) -> tuple[str, int] | None:
        """A broker's host and port for clients; None if it is unknown, fenced or not there."""
        if node_id == self.services.node_id:
            return None if self.sends_clients_away else self.broker_address()
        broker = self.services.metadata.brokers.get(node_id)
        return None if broker is None or broker.is_fenced else self.registered_address(broker)

    def broker_addresses(self) -> list[tuple[int, str, int, str | None]]:
        """Node id, host, port and rack of every live broker, or else of this broker.

        Never empty: after all brokers crash, each is briefly fenced, and librdkafka may not recover
        from an empty broker list.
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
        """This broker's id, since it forwards admin requests; -1 if the quorum has no leader.

        Not the active controller's id: if that node died, some clients would keep waiting for it.
        Also -1 while this broker is fenced, and so missing from the list of brokers.
        """
        cluster = self.services.cluster
        me = self.services.node_id
        if cluster is None:
            return me
        is_listed = any(node_id == me for node_id, *_ in self.broker_addresses())
        return me if is_listed and cluster.quorum.leader_id >= 0 else -1

    def broker_address(self) -> tuple[str, int]:
        """The host and port that this client should use for this broker.

        The advertised listener if set. Otherwise the address that the client connected to, which is
        correct on any interface and with port 0.
        """
        listener = self._told_listener
        client = self.client
        port = client.local_port if listener is self.listener else listener.bound.port
        return listener.told(client.local_host, port)
