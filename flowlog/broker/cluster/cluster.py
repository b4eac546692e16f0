"""`Cluster`: the work that a broker does only as a member of a cluster.

It takes part in the metadata quorum, applies committed records, stays registered, replicates
partitions, and monitors the brokers while it is the active controller.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from math import inf
from typing import Any, Final
from uuid import UUID

import anyio
import anyio.to_thread
from kio.schema.errors import ErrorCode

from flowlog.base.clock import Clock
from flowlog.broker.background_tasks import retrying
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.tiering_keys import SYSTEM_ENABLE
from flowlog.broker.controller.brokers import COPIED_EPOCH, PREDECESSOR_SHARE, BrokerSessions, fence
from flowlog.broker.controller.cut_links import CutLinks
from flowlog.broker.controller.image import (
    METADATA_VERSION,
    MetadataImage,
    ResourceType,
    newest_levels,
)
from flowlog.broker.controller.leadership import (
    MIN_ISR,
    finish_moves,
    give_up_absent_replicas,
    prefer_first_replicas,
)
from flowlog.broker.controller.producer_ids import first_producer_ids
from flowlog.broker.controller.records import (
    ConfigRecord,
    MetadataRecord,
    UserScramCredentialRecord,
)
from flowlog.broker.controller.tiered_topics import supported_features
from flowlog.broker.peers import Address, Dialer, is_gone
from flowlog.broker.raft.quorum import Quorum
from flowlog.broker.replication.fetcher import ReplicaFetcher
from flowlog.broker.replication.held_logs import HeldLogs
from flowlog.broker.replication.partition import Partition
from flowlog.broker.replication.partitions import Partitions
from flowlog.broker.replication.throttle import Throttle
from flowlog.broker.security.scram_users import decide_initial_users
from flowlog.broker.storage.folder_stamp import RENEW_S, FolderStamp
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.errors import FlowlogError, KafkaError, StorageError
from flowlog.wire import messages
from flowlog.wire.links import BrokerLinks

from .active_controller import ActiveController
from .controller import ClusterController
from .isr_keeper import IsrKeeper
from .leader_check import confirm_leadership
from .leader_search import LeaderSearch
from .lease import Lease
from .link_watch import call_failed_nodes
from .membership import Membership
from .principals import encode_host, encode_principal
from .voter_changes import VoterChanges

ALLOCATE_IDS = 67
ALLOCATE_IDS_VERSION = 0
ENVELOPE = 58
ENVELOPE_VERSION = 0
POLL_INTERVAL_S: Final = 0.1
STORAGE_CHECK_S: Final = 0.5
PROBE_S: Final = 0.2
QUIET_MS: Final = 1_500
"""After this long without a heartbeat, probe whether the broker's process has ended."""
TIMEOUT_S: Final = 30.0

logger = logging.getLogger(__name__)


class Cluster:
    """The parts that a broker has only as a member of a cluster; `run` runs them."""

    def __init__(
        self,
        quorum: Quorum,
        controller: ClusterController,
        partitions: Partitions,
        *,
        config: BrokerConfig,
        directories: tuple[UUID, ...],
        stamp: FolderStamp,
        group_commit: GroupCommit,
        clock: Clock,
        dialer: Dialer,
        initial_users: Sequence[UserScramCredentialRecord],
    ) -> None:
        """`dialer` is for the inter-broker listener."""
        self.dialer = dialer = replace(dialer, reachability=quorum.reachability)
        quorum.reachability.node_at = self.node_at
        self.local_address: Address | None = None
        """Where this broker reaches its own inter-broker listener, once it listens."""
        self._initial_users = initial_users
        self._listener_names = [listener.name for listener in config.client_listeners]
        self.quorum = quorum
        self.controller = controller
        self._has_served = False
        self._led_epoch = -1
        """The last epoch in which this node, as the controller, began the brokers' sessions."""
        self._session_ms = config.integer("broker.session.timeout.ms")
        self.sessions = BrokerSessions(self._session_ms)
        self.cut_links = CutLinks(self.sessions.is_live)
        self.lease = Lease(clock, self._session_ms)
        self.leader_throttle = Throttle("leader", controller.image, config, clock)
        self._clock = clock
        self._partitions = partitions
        self._stamp = stamp
        self._balance_s: float = config.integer("leader.imbalance.check.interval.seconds")
        if not config.boolean("auto.leader.rebalance.enable"):
            self._balance_s = float("inf")
        self._min_isr = str(config.integer(MIN_ISR))
        # A slow CreateTopics that is sent again would find that its topic already exists.
        self._forwarding = ActiveController(quorum, "forwarding", resend_s=TIMEOUT_S)
        self._heartbeats = ActiveController(quorum, "heartbeat", may_interrupt=True)
        self._proposals = ActiveController(quorum, "alter-partition")
        self._leader_checks = ActiveController(quorum, "leader-check")
        previous_epoch = partitions.directories.previous_broker_epoch
        self.membership = Membership(
            quorum.node_id,
            quorum.cluster_id,
            self._heartbeats,
            clock=clock,
            on_heartbeat=self._extend_lease,
            rack=config.string("broker.rack") or None,
            features=supported_features(has_store=config.boolean(SYSTEM_ENABLE)),
            directories=directories,
            applied_offset=lambda: quorum.applied,
            wants_fence=lambda: quorum.is_left_behind,
            links=self.links,
            previous_epoch=COPIED_EPOCH if stamp.is_copy and previous_epoch < 0 else previous_epoch,
        )
        partitions.incarnation_id = self.membership.incarnation_id
        self.fetcher = ReplicaFetcher(
            quorum.node_id,
            partitions,
            broker_epoch=lambda: self.membership.epoch,
            address_of=self.address_of,
            dialer=dialer,
            group_commit=group_commit,
            clock=clock,
            throttle=Throttle("follower", controller.image, config, clock),
            response_bytes=config.integer("replica.fetch.response.max.bytes"),
            partition_bytes=config.integer("replica.fetch.max.bytes"),
        )
        self._held_logs = HeldLogs(
            quorum.node_id, controller.image, partitions, address_of=self.address_of, dialer=dialer
        )
        self.voter_changes = VoterChanges(quorum, clock)
        self._leader_search = LeaderSearch(quorum.node_id, controller, self.address_of, dialer)
        self._isr_keeper = IsrKeeper(
            quorum.node_id,
            controller.image,
            partitions,
            self._proposals,
            clock,
            group_commit=group_commit,
            broker_epoch=lambda: self.membership.epoch,
            lag_max_ms=config.integer("replica.lag.time.max.ms"),
            silence_max_ms=self._session_ms,
        )

    async def leave(self) -> None:
        """Hand over partition and quorum leadership before this broker stops."""
        if self.quorum.is_running:
            await self.membership.leave()
            self.quorum.resign()

    async def wait_serving(self) -> None:
        """Wait until this broker is unfenced, also in the local metadata that clients see."""
        await self.membership.wait_unfenced()
        brokers = self.controller.image.brokers
        node_id = self.quorum.node_id
        while node_id not in brokers or brokers[node_id].is_fenced:
            await self.quorum.wait_changed(1)
        self._has_served = True

    @property
    def is_outdated(self) -> bool:
        """Whether the metadata would mislead clients.

        Until a restarted broker is unfenced, it may still list itself as a leader.
        """
        return not self._has_served or self.quorum.is_left_behind

    @property
    def sends_clients_away(self) -> bool:
        """Whether this broker is cut off, and the others may have gone on without it.

        While most voters are stopped, nothing has moved, and clients have nowhere else to go.
        """
        return self.lease.is_cut_off and not self.quorum.is_majority_stopped

    def check_may_lead(self) -> None:
        """Raise KafkaError NOT_LEADER_OR_FOLLOWER if clients should look for another leader."""
        if self.sends_clients_away:
            raise KafkaError(ErrorCode.not_leader_or_follower)

    def check_knows_ends(self) -> None:
        """As `check_may_lead`, but as soon as another leader may have more records."""
        if self.lease.is_in_doubt and not self.quorum.is_majority_stopped:
            raise KafkaError(ErrorCode.not_leader_or_follower)

    def check_id(self, cluster_id: str | None) -> None:
        """Refuse nodes of another cluster. Raises KafkaError INCONSISTENT_CLUSTER_ID."""
        if cluster_id not in (None, self.quorum.cluster_id):
            raise KafkaError(ErrorCode.inconsistent_cluster_id)

    def address_of(self, node_id: int) -> Address | None:
        """Where this broker reaches one: itself locally, others as they have registered."""
        if node_id == self.quorum.node_id:
            return self.local_address
        broker = self.controller.image.brokers.get(node_id)
        names = self._listener_names
        endpoint = broker and broker.endpoint(names[0], or_only=len(names) == 1)
        return Address(endpoint.host, endpoint.port) if endpoint else None

    def node_at(self, address: tuple[str, int]) -> int | None:
        """The voter or broker that this one reaches at an address."""
        brokers = ((node, self.address_of(node)) for node in self.controller.image.brokers)
        known = (*self.quorum.addresses.items(), *brokers)
        return next((node for node, at in known if at == address), None)

    def links(self) -> BrokerLinks:
        """Whom this broker cannot reach. A node that refuses connections is down, not cut off."""
        failures = self.quorum.reachability.failures()
        nodes = {self.node_at(at) for at, failure in failures.items() if not failure.is_refused}
        silent = tuple(sorted(node for node in nodes if node is not None))
        return BrokerLinks(self.quorum.node_id, silent, self.sends_clients_away)

    async def run(self) -> None:
        """Be part of the cluster until cancelled."""
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(retrying, self.membership.run)
                tasks.start_soon(self.fetcher.run)
                tasks.start_soon(retrying, self._held_logs.run)
                tasks.start_soon(retrying, self._isr_keeper.run)
                tasks.start_soon(retrying, self.voter_changes.run)
                tasks.start_soon(retrying, self._monitor_brokers)
                tasks.start_soon(self._stop_on_storage_failure)
                tasks.start_soon(retrying, self._renew_stamp)
                tasks.start_soon(retrying, call_failed_nodes, self.quorum, self.dialer)
        finally:
            for connection in (self._forwarding, self._heartbeats, self._proposals):
                connection.close()
            self._leader_checks.close()
            self._leader_search.close()
            self.voter_changes.close()

    # As the active controller

    async def _monitor_brokers(self) -> None:
        """Fence brokers that miss heartbeats, elect and rebalance leaders, and finish moves."""
        settled_offset = -1
        balanced_s = time.monotonic()
        while True:
            await anyio.sleep(POLL_INTERVAL_S)
            if not self.quorum.is_active:
                continue
            image = self.controller.image
            now_ms = self._clock.monotonic_ms()
            try:
                is_new = self._led_epoch != self.quorum.leader_epoch
                if is_new:
                    self._led_epoch = self.quorum.leader_epoch
                    self.sessions.begin(image, now_ms, predecessor=self.quorum.former_leader_id)
                    self.cut_links.clear()
                    await self._begin_cluster()
                if is_new or (quiet := self.sessions.quiet(image, now_ms, QUIET_MS)):
                    quiet = [broker.node_id for broker in image.live_brokers()] if is_new else quiet
                    await self._end_dead_sessions(quiet)
                for node_id in self.sessions.overdue(image, self._clock.monotonic_ms()):
                    await self.controller.change(partial(self._fence_if_overdue, node_id))
                await self._leader_search.elect_leaders()
                if settled_offset != (offset := self.controller.image.offset):
                    for decide in give_up_absent_replicas, finish_moves:
                        if decide(self.controller.image):
                            await self.controller.change(decide)
                    settled_offset = offset
                if time.monotonic() - balanced_s >= self._balance_s:
                    balanced_s = time.monotonic()
                    await self.controller.change(prefer_first_replicas)
            except (KafkaError, StorageError) as error:
                logger.info("the controller's periodic check failed: %s", error)

    async def _end_dead_sessions(self, node_ids: Sequence[int]) -> None:
        """End the sessions of brokers whose process has ended, without waiting for the timeout."""
        for node_id in node_ids:
            address = self.address_of(node_id)
            with anyio.move_on_after(PROBE_S):
                if address and node_id != self.quorum.node_id and await is_gone(address):
                    self.sessions.end(node_id)

    def _fence_if_overdue(self, node_id: int, image: MetadataImage) -> list[MetadataRecord]:
        """Recheck before fencing: a heartbeat may have been queued behind a long change."""
        if node_id not in self.sessions.overdue(image, self._clock.monotonic_ms()):
            return []
        logger.warning("broker %d is fenced: other brokers lead its partitions", node_id)
        return list(fence(image, node_id))

    async def _begin_cluster(self) -> None:
        """As the cluster's first leader, record the feature levels and the minimum ISR size.

        The controller uses that minimum in leader elections, so all brokers must share one value.
        """

        def decide(image: MetadataImage) -> list[MetadataRecord]:
            records: list[MetadataRecord] = []
            if METADATA_VERSION not in image.features:
                records += newest_levels()
                now_ms = self._clock.now_ms()
                records.append(first_producer_ids(image, self.quorum.node_id, now_ms))
            if MIN_ISR not in image.overrides(ResourceType.BROKER, ""):
                records.append(ConfigRecord(ResourceType.BROKER, "", MIN_ISR, self._min_isr))
            return [*records, *decide_initial_users(self._initial_users, image)]

        await self.controller.change(decide)

    # As one of the brokers

    def _extend_lease(self, sent_ms: int) -> None:
        """A controller answers its own heartbeats, so its lease also depends on the voters."""
        quorum = self.quorum
        until_ms: float = sent_ms + self._session_ms
        if quorum.machine.is_alone:
            until_ms = inf  # No change is made without this node.
        elif quorum.is_active:
            until_ms = min(
                until_ms, quorum.unopposed_until_ms + PREDECESSOR_SHARE * self._session_ms
            )
        self.lease.extend(until_ms)

    async def watch_lease(self, on_change: Callable[[bool], None]) -> None:
        """Until cancelled, call `on_change` with True when this broker is cut off, and False after."""
        is_cut_off = False
        while True:
            await anyio.sleep(POLL_INTERVAL_S)
            if self.lease.is_cut_off and not is_cut_off:
                is_cut_off = True
                logger.warning(
                    "cluster.cut-off: broker %d has lost contact with the controller, and"
                    " coordinates no groups or transactions until it is back",
                    self.quorum.node_id,
                )
                on_change(True)
            self.lease.check(self.quorum.applied_as_of_ms)
            if is_cut_off and not self.lease.is_cut_off:
                is_cut_off = False
                logger.info(
                    "broker %d is in contact with the controller again", self.quorum.node_id
                )
                on_change(False)

    async def _renew_stamp(self) -> None:
        """Renew the folder's stamp. A copy stays one, also after a restart, until it has caught up."""
        if self._stamp.is_copy:
            await self.membership.wait_unfenced()
            while self.quorum.machine.state.is_copy or any(
                replica.is_copy for replica in self._partitions.followed.values()
            ):
                await self.quorum.wait_changed(POLL_INTERVAL_S)
            await anyio.to_thread.run_sync(self._stamp.renew)
            if unreplicated := self._partitions.unreplicated_copies:
                logger.warning(
                    "storage.copy: the replicated partitions have caught up. %d without another"
                    " replica, such as %s, lack whatever was written after the copy was made",
                    len(unreplicated),
                    unreplicated[0],
                )
            else:
                logger.info("storage.copy: the copied folder is up to date")
        while True:
            await anyio.sleep(RENEW_S)
            await anyio.to_thread.run_sync(self._stamp.renew)

    async def _stop_on_storage_failure(self) -> None:
        """Raise FlowlogError once a replicated log has failed, so that other brokers take over.

        Heartbeats would keep a failed leader in office, and commits waiting for a failed follower.
        """
        while True:
            await anyio.sleep(STORAGE_CHECK_S)
            for log in (self.quorum.log, *self._partitions.replicated_logs()):
                if log.failure is not None:
                    raise FlowlogError(
                        f"the log of {log.name} in {log.directory} has failed: {log.failure}",
                        code="STORAGE",
                        hint="this broker stops so that other replicas take over. Repair or "
                        "replace the disk, and start it again",
                    )

    async def confirm_leadership(self, partitions: set[Partition]) -> set[Partition]:
        """Return the given partitions that the controller says this broker still leads."""
        return await confirm_leadership(
            self._leader_checks,
            partitions,
            node_id=self.quorum.node_id,
            broker_epoch=self.membership.epoch,
        )

    async def allocate_producer_ids(self) -> range:
        """Get an unused block of producer ids from the controller. Raises KafkaError."""
        request = messages.allocate_producer_ids.AllocateProducerIdsRequest(
            broker_id=self.quorum.node_id, broker_epoch=self.membership.epoch
        )
        response = await self._forwarding.call(
            ALLOCATE_IDS, ALLOCATE_IDS_VERSION, request, timeout_s=TIMEOUT_S
        )
        if response.error_code:
            raise KafkaError(ErrorCode(response.error_code))
        start = response.producer_id_start
        return range(start, start + response.producer_id_len)

    async def call_controller(
        self, api_key: int, version: int, request: Any, *, error_of: Callable[[Any], int]
    ) -> Any:
        """Send a request to the active controller as this broker's principal. Raises KafkaError."""
        return await self._forwarding.call(
            api_key, version, request, timeout_s=TIMEOUT_S, error_of=error_of
        )

    async def forward(self, request: bytes, *, principal: str, host: str) -> bytes | None:
        """Forward a request, header included, to the active controller; return the response.

        None means the client must retry with another version. Raises KafkaError if no controller
        responds.
        """
        m = messages.envelope
        envelope = m.EnvelopeRequest(
            request_data=request,
            request_principal=encode_principal(principal),
            client_host_address=encode_host(host),
        )
        response: Any = await self._forwarding.call(
            ENVELOPE, ENVELOPE_VERSION, envelope, timeout_s=TIMEOUT_S
        )
        if response.error_code or response.response_data is None:
            return None
        return bytes(response.response_data)
