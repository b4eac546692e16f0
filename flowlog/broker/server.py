"""`BrokerServer`: assembles a broker from its parts, starts it, and shuts it down gracefully.

Starting opens the data folder, replays the metadata log, opens the partitions, begins to load the
group coordinator and then listens. Stopping refuses new connections, finishes the requests in
progress, flushes the logs and marks the folder clean.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, Self

import anyio
import anyio.lowlevel
from anyio.abc import TaskGroup

from flowlog.base.clock import Clock, SystemClock
from flowlog.base.logs import RARELY
from flowlog.broker.admin.features import FeatureAdmin
from flowlog.broker.admin.quotas import QuotaAdmin
from flowlog.broker.admin.topics import TopicAdmin
from flowlog.broker.background_tasks import retrying
from flowlog.broker.cluster.joining import find_cluster
from flowlog.broker.cluster.transactions import ClusterGate
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.keys import INT_MAX
from flowlog.broker.config.listeners import ListenerConfig
from flowlog.broker.connection import Connection
from flowlog.broker.controller.records import (
    AccessControlEntryRecord,
    ClientQuotaRecord,
    MetadataRecord,
    PartitionChangeRecord,
    PartitionRecord,
    RemoveTopicRecord,
    RemoveUserScramCredentialRecord,
    UserScramCredentialRecord,
)
from flowlog.broker.coordinators.committed_offsets import CommittedOffsets
from flowlog.broker.coordinators.lifecycle import Coordinators
from flowlog.broker.handlers.common.context import Services
from flowlog.broker.maintenance.housekeeping import Housekeeping
from flowlog.broker.maintenance.log_cleaner import LogCleaner
from flowlog.broker.maintenance.short_disks import ShortDisks
from flowlog.broker.node import Node
from flowlog.broker.open_listeners import OpenListeners
from flowlog.broker.peers import Address
from flowlog.broker.rate_limits import RateLimits, Windows
from flowlog.broker.replication.fetch_sessions import FetchSessions
from flowlog.broker.request_memory import RequestMemory
from flowlog.broker.security.dialers import dialer_for
from flowlog.broker.security.scram_users import decide_initial_users, read_initial_users
from flowlog.broker.small_produces import SmallProduces
from flowlog.broker.storage.directory_files import START_ANEW, VOTERS
from flowlog.broker.storage.files.file_system import FileSystem

from .acls.authorizer import Authorizer
from .apis import load_apis
from .controller.migrating import migrate_settings
from .storage.unfinished_restore import check_restore_finished

if TYPE_CHECKING:
    from flowlog.broker.cluster.cluster import Cluster
    from flowlog.broker.raft.quorum import Quorum
    from flowlog.broker.security.login import Login

logger = logging.getLogger(__name__)

DRAIN_SECONDS: Final = 5.0


class BrokerServer:
    """One broker in this process: `async with BrokerServer(config) as server: ...`.

    It serves from entering the context until leaving it. Runs on asyncio's event loop (uvloop
    where the caller installed it).
    """

    def __init__(
        self,
        config: BrokerConfig,
        *,
        clock: Clock | None = None,
        files: FileSystem | None = None,
        on_join: Callable[[], None] | None = None,
    ) -> None:
        """`files` replaces the operating system's file system, for tests of failing disks.

        `on_join` is called when another broker asks to join this one while it is standalone.
        """
        self.config = config
        self._on_join = on_join
        self._files = files
        self._clock = clock or SystemClock()
        self._connections: set[Connection] = set()
        self._request_memory = RequestMemory(config.integer("queued.max.request.bytes"))
        self._stack = AsyncExitStack()
        self._requests: set[asyncio.Task[None]] = set()
        self._connection_closed = anyio.Event()
        self._stopping = False
        self._cluster: Cluster | None = None
        self._coordinators: Coordinators | None = None

    async def __aenter__(self) -> Self:
        async with AsyncExitStack() as stack:
            await self._start(stack)
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    @property
    def address(self) -> tuple[str, int]:
        """The host and port that its first listener for clients really listens on."""
        return self._listeners[self._first_listener.name].address

    @property
    def addresses(self) -> dict[str, Address]:
        """Where each listener really listens, by name."""
        return self._listeners.addresses

    @property
    def bootstrap(self) -> str:
        """The address for a client on this machine, as `host:port`."""
        return str(self._listeners.local_address(self._first_listener))

    @property
    def advertised(self) -> dict[str, str]:
        """Each listener's address by its name, as clients are told and its certificate names it."""
        endpoints = self._listeners.broker_endpoints()
        return {endpoint.name: str(Address(endpoint.host, endpoint.port)) for endpoint in endpoints}

    @property
    def _first_listener(self) -> ListenerConfig:
        return next(
            listener for listener in self.config.listeners.values() if listener.is_for_clients
        )

    @property
    def connection_count(self) -> int:
        return len(self._connections)

    @property
    def node(self) -> Node:
        return self._node

    @property
    def services(self) -> Services:
        return self._services

    @property
    def is_stopping(self) -> bool:
        return self._stopping

    @property
    def scram_credentials(self) -> Mapping[tuple[str, int], UserScramCredentialRecord]:
        return self._node.controller.image.scram_credentials

    @property
    def has_current_metadata(self) -> bool:
        cluster = self._cluster
        return cluster is None or not (cluster.is_outdated or cluster.sends_clients_away)

    def locks_out(self, *, subject: str, user: str, host: str) -> bool:
        authorizer = self._services.authorizer
        return authorizer is not None and authorizer.locks_out(
            subject=subject, user=user, host=host
        )

    async def _start(self, stack: AsyncExitStack) -> None:
        self._listeners = OpenListeners(self.config, self, self._clock)
        self._initial_users = read_initial_users(self.config)
        check_restore_finished(self.config.data_dirs)
        self.config = await find_cluster(self.config, self._files)
        self._node = node = await Node.open(self.config, self._clock, files=self._files)
        stack.callback(lambda: node.close(self._cluster.membership.epoch if self._cluster else -1))
        stack.push_async_callback(node.group_commit.close)
        if self.config.syncs_writes:  # A killed broker has left records in the page cache.
            await node.group_commit.flush_many(node.directory.all())
        if (tiering := node.open_tiering()) is not None:
            stack.callback(tiering.close)
        if node.quorum is None:
            await node.check_store()
        node.controller.add_listener(self._disconnect_removed_users)
        if not self.config.boolean(START_ANEW):
            node.directory.check_anew_finished()
        elif node.quorum is not None:  # Replication repairs the loss.
            node.directory.finish_anew()
        self._tasks: TaskGroup = await stack.enter_async_context(anyio.create_task_group())
        stack.callback(self._tasks.cancel_scope.cancel)
        if node.quorum is None:
            topics = TopicAdmin(node.controller, self.config)
            self._serve_all(node, topics)
            assert self._coordinators is not None
            self._tasks.start_soon(self._coordinators.run)
            if self.config.boolean(START_ANEW):
                await self._coordinators.load_after_loss()
                node.directory.finish_anew()
            else:
                await self._coordinators.abort_hanging_transactions()
            await node.controller.change(partial(decide_initial_users, self._initial_users))
            await self._listen(stack)
            await node.register(self._listeners.broker_endpoints())
        else:
            await self._join(node, node.quorum, stack)
            assert self._coordinators is not None
            self._tasks.start_soon(self._coordinators.run)
        self._tasks.start_soon(self._coordinators.load_all)
        self._tasks.start_soon(migrate_settings, node.controller, self.config)
        offsets = CommittedOffsets(node.node_id, self._coordinators.groups, self._cluster)
        self._tasks.start_soon(offsets.run)
        node.holds.fetch_committed = offsets.fetch
        node.holds.has_current_metadata = lambda: self.has_current_metadata
        self._tasks.start_soon(retrying, ShortDisks(node, self._cluster).run)
        housekeeping = Housekeeping(node, self._connections, self._request_memory, self._clock)
        self._tasks.start_soon(housekeeping.run)
        if tiering is not None:
            self._tasks.start_soon(tiering.run)
        if self.config.boolean("log.cleaner.enable"):
            self._tasks.start_soon(retrying, LogCleaner(node, self._clock).run)
        if self._cluster is not None:
            self._tasks.start_soon(_run_forever, self._cluster.watch_lease, self._on_lease)
            await self._cluster.wait_serving()

    def _on_lease(self, is_cut_off: bool) -> None:
        """Shards that were loaded during a cut were not served, so they are dropped at its end."""
        assert self._coordinators is not None
        self._coordinators.suspend()
        if is_cut_off:
            for connection in tuple(self._connections):
                connection.abort_if_producing()
        elif not self._stopping:
            self._tasks.start_soon(self._coordinators.load_all)

    def _serve_all(self, node: Node, topics: TopicAdmin) -> None:
        """Set up the coordinators and services that client requests need."""
        self._coordinators = Coordinators(self.config, node, topics, self._clock, self._cluster)
        self._services = self._all_services(node, topics, self._coordinators)
        node.controller.add_listener(self._on_metadata)

    async def _join(self, node: Node, quorum: Quorum, stack: AsyncExitStack) -> None:
        """Join the quorum, catch up on the metadata, and register this broker."""
        # Imported here: a single broker starts sooner without the cluster's code.
        from flowlog.broker.cluster.cluster import Cluster
        from flowlog.broker.cluster.controller import ClusterController
        from flowlog.broker.cluster.controller_requests import ClusterProducerIds, ClusterTopics
        from flowlog.broker.cluster.image_follower import ImageFollower
        from flowlog.broker.raft.founding import agree_on_id

        config = self.config
        assert isinstance(node.controller, ClusterController)
        cluster = self._cluster = Cluster(
            quorum,
            node.controller,
            node.partitions,
            config=config,
            directories=node.directory.directory_ids,
            stamp=node.stamp,
            group_commit=node.group_commit,
            clock=self._clock,
            dialer=dialer_for(config, config.client_listeners[0].security),
            initial_users=self._initial_users,
        )
        node.producer_ids = ClusterProducerIds(cluster, node.clock)
        topics = ClusterTopics(cluster, config)
        self._services = for_nodes = self._services_for_nodes(node, topics)
        await self._listen(stack)
        listeners = self._listeners  # Their ports may be ephemeral.
        cluster.membership.endpoints = listeners.broker_endpoints()
        cluster.local_address = listeners.local_address(config.client_listeners[0], cluster.dialer)
        quorum.endpoints = listeners.voter_endpoints()
        quorum.local_address = listeners.local_address(config.quorum_listeners[0], quorum.dialer)
        self._tasks.start_soon(_run_forever, quorum.run, ImageFollower(node.controller))

        def adopt(cluster_id: str) -> None:
            node.change_cluster_id(cluster_id)
            quorum.cluster_id = cluster.membership.cluster_id = for_nodes.cluster_id = cluster_id

        if not config.string("cluster.id"):
            self._tasks.start_soon(agree_on_id, quorum, config.text(VOTERS) or "", adopt)
        await quorum.wait_caught_up()
        await node.check_store()  # Only now is the cluster's id final.
        if node.tiering is not None:
            cluster.fetcher.find_remote_part = node.tiering.find_remote_part
        node.open_partitions()
        self._serve_all(node, topics)
        for_nodes.rate_limits = self._services.rate_limits  # Open connections keep `for_nodes`.
        self._tasks.start_soon(_run_forever, cluster.run)
        stack.push_async_callback(cluster.leave)

    def _services_for_nodes(self, node: Node, topics: TopicAdmin) -> Services:
        """The services that other nodes need before this one has loaded the metadata."""
        nothing: Any = SimpleNamespace(
            groups=None, transactions=None, markers=None, share_states=None, shares=None
        )
        services = self._all_services(node, topics, nothing)
        return replace(services, is_joining=True, rate_limits=RateLimits({}, Windows(), Windows()))

    def _all_services(self, node: Node, topics: TopicAdmin, coordinators: Coordinators) -> Services:
        config = self.config
        authorizer = Authorizer.if_configured(
            config, node.controller.image, self._clock, lambda: self._coordinators is not None
        )
        return Services(
            config=config,
            clock=self._clock,
            node_id=node.node_id,
            cluster_id=node.directory.cluster_id,
            directory_id=node.directory.directory_id,
            metadata=node.controller.image,
            controller=node.controller,
            partitions=node.partitions,
            producer_ids=node.producer_ids,
            topics=topics,
            configs=node.configs,
            features=FeatureAdmin(
                node.controller, self._cluster.voter_changes.upgrade if self._cluster else None
            ),
            quotas=QuotaAdmin(node.controller),
            rate_limits=RateLimits(
                node.controller.image.quotas,
                _windows(config, "quota"),
                _windows(config, "controller.quota"),
            ),
            groups=coordinators.groups,
            transactions=coordinators.transactions,
            markers=coordinators.markers,
            share_states=coordinators.share_states,
            shares=coordinators.shares,
            apis=load_apis(for_nodes=self._cluster is not None, is_guarded=authorizer is not None),
            authorizer=authorizer,
            cluster=self._cluster,
            accept_join=self._accept_join,
            fetch_sessions=FetchSessions(
                slots_max=config.integer("max.incremental.fetch.session.cache.slots"),
                clock=self._clock,
                draw_id=lambda: random.randrange(1, 2**31),
                partitions_max=lambda: node.controller.image.names_max,
            ),
            fetch_max_bytes=config.integer("fetch.max.bytes"),
            fetch_max_wait_ms=_fetch_max_wait_ms(config),
            request_memory=self._request_memory,
            backups=node.backups,
            tiering=node.tiering,
            transaction_gate=coordinators.transactions
            if self._cluster is None or coordinators.transactions is None
            else ClusterGate(self._cluster, coordinators.transactions),
        )

    def _accept_join(self) -> bool:
        obstacle = self._node.why_not_joinable() if self._on_join else "it is embedded in a program"
        if obstacle:
            logger.warning("another broker cannot join this one: %s", obstacle, extra=RARELY)
        elif self._on_join:
            self._on_join()
        return not obstacle

    async def _listen(self, stack: AsyncExitStack) -> None:
        _name_the_event_loop()
        connect = partial(self._connect, SmallProduces())
        await self._listeners.open(self.config, connect, self._count_connection, self._tasks)
        stack.push_async_callback(self._stop_serving)

    def _count_connection(self, address: str) -> int:
        return self._services.rate_limits.connect(address, self._clock.monotonic_ms())

    def _connect(
        self, small_produces: SmallProduces, listener: ListenerConfig, login: Login | None
    ) -> Connection:
        return Connection(
            self._services,
            small_produces,
            spawn=self._spawn,
            on_open=self._on_open,
            on_close=self._on_close,
            listener=listener,
            login=login,
        )

    def _spawn(self, function: Callable[[Any], Coroutine[Any, Any, None]], argument: Any) -> None:
        """Finish a waiting request in a plain task; a task group costs 15 microseconds more."""
        task = asyncio.get_running_loop().create_task(function(argument))
        self._requests.add(task)
        task.add_done_callback(self._on_request_done)

    def _on_request_done(self, task: asyncio.Task[None]) -> None:
        self._requests.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            logger.error("a request was left unanswered", exc_info=error)

    def _on_open(self, connection: Connection) -> bool:
        self._listeners[connection.client.listener.name].on_made(connection)
        if self._stopping:
            return False
        self._connections.add(connection)
        return True

    def _on_close(self, connection: Connection) -> None:
        self._connections.discard(connection)
        self._listeners[connection.client.listener.name].on_lost(connection)
        if self._coordinators is not None:
            self._coordinators.shares.connection_lost(connection.client)
        self._connection_closed.set()

    async def _disconnect_removed_users(self, records: Sequence[MetadataRecord]) -> None:
        removals = (
            record for record in records if isinstance(record, RemoveUserScramCredentialRecord)
        )
        if removed := {(record.name, record.mechanism) for record in removals}:
            for connection in tuple(self._connections):
                if connection.login is not None:
                    connection.login.end_if_removed(removed)
        if any(isinstance(record, AccessControlEntryRecord) for record in records):
            for connection in tuple(self._connections):
                if connection.login is not None:
                    connection.login.end_if_denied()

    async def _on_metadata(self, records: Sequence[MetadataRecord]) -> None:
        if any(isinstance(record, ClientQuotaRecord) for record in records):
            self._services.rate_limits.note_change()
            for connection in self._connections:
                connection.unmute()  # Its next request is judged by the new quotas.
        await self._node.partitions.on_metadata(records)
        if self._cluster is not None:
            self._cluster.fetcher.follow()
        image = self._node.controller.image
        coordinators = self._coordinators
        assert coordinators is not None
        coordinators.shares.follow_leaders()
        for record in records:
            match record:
                case (
                    PartitionRecord(topic_id=topic_id, partition_id=index)
                    | PartitionChangeRecord(topic_id=topic_id, partition_id=index)
                ):
                    await coordinators.follow(image.topic_name(topic_id), index)
                case RemoveTopicRecord(topic_id=topic_id):
                    name = image.removed_topics[topic_id]
                    coordinators.topic_removed(name)
                    self._tasks.start_soon(retrying, coordinators.topic_deleted, name, topic_id)

    async def _stop_serving(self) -> None:
        """Stop listening, finish the requests in progress, then close every connection."""
        self._stopping = True
        self._listeners.close()
        if self._coordinators is not None:
            self._coordinators.shutdown()
        for partition in self._node.partitions:
            partition.wake_all()
        for connection in tuple(self._connections):
            connection.drain()
        with anyio.move_on_after(DRAIN_SECONDS, shield=True):
            while self._connections:
                await self._connection_closed.wait()
                self._connection_closed = anyio.Event()
        for connection in tuple(self._connections):
            connection.abort()
        for task in self._requests:
            task.cancel()
        # AsyncExitStack would make a cancellation raised here its own context, and anyio would
        # follow that chain forever.
        with anyio.CancelScope(shield=True):
            await asyncio.gather(*self._requests, return_exceptions=True)


async def _run_forever(run: Callable[..., Coroutine[Any, Any, None]], *arguments: object) -> None:
    """Stop the broker if `run` returns, as a task group does when one of its tasks is cancelled."""
    await run(*arguments)
    await anyio.lowlevel.checkpoint()
    raise RuntimeError(f"{run.__qualname__} has ended: this is a bug in flowlog")


def _windows(config: BrokerConfig, prefix: str) -> Windows:
    size_s = config.integer(f"{prefix}.window.size.seconds")
    return Windows(config.integer(f"{prefix}.window.num"), size_s * 1000)


def _fetch_max_wait_ms(config: BrokerConfig) -> int:
    """A fetch waits no longer than a connection may be silent."""
    idle_ms = config.integer("connections.max.idle.ms")
    return idle_ms if idle_ms > 0 else INT_MAX


def _name_the_event_loop() -> None:
    """Let anyio know its event loop in the connections' callbacks, which run outside any task.

    Where sniffio is installed anyio asks it, and it knows only tasks, unless it was told;
    `anyio.run` tells it, `asyncio.run` does not. Callbacks inherit this context.
    """
    try:
        import sniffio
    except ImportError:
        return
    sniffio.current_async_library_cvar.set("asyncio")
