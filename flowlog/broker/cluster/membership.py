"""`Membership`: registers this broker with the controller and sends heartbeats until it stops.

A broker whose session times out is fenced, and others lead its partitions. A broker whose epoch is
rejected was presumed dead or was replaced, and registers again. Source: BrokerLifecycleManager in
apache/kafka, core; KIP-631.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Final
from uuid import UUID, uuid4

import anyio
import msgspec
from kio.schema.errors import ErrorCode

from flowlog.base.clock import Clock
from flowlog.base.logs import RARELY
from flowlog.broker.controller.records import BrokerEndpoint, FeatureRange
from flowlog.errors import KafkaError
from flowlog.wire import messages
from flowlog.wire.links import BrokerLinks

from .active_controller import ActiveController

REGISTRATION = 62
REGISTRATION_VERSION = 4
HEARTBEAT = 63
HEARTBEAT_VERSION = 2
HEARTBEAT_S: Final = 1.0
CATCH_UP_S: Final = 0.02
RETRY_S: Final = 0.2
TIMEOUT_S: Final = 5.0
LAST_TIMEOUT_S: Final = 2.0
"""Short, because when all nodes stop together there is no controller to wait for."""
SHUTDOWN_S: Final = 30.0

logger = logging.getLogger(__name__)


class Membership:
    """The task that keeps this broker registered with the controller, and sends its heartbeats.

    Runs from `run` until cancelled; for a controlled shutdown, call `leave` first.
    """

    def __init__(
        self,
        node_id: int,
        cluster_id: str,
        controller: ActiveController,
        *,
        clock: Clock,
        on_heartbeat: Callable[[int], None],
        rack: str | None,
        features: Sequence[FeatureRange],
        directories: tuple[UUID, ...],
        applied_offset: Callable[[], int],
        wants_fence: Callable[[], bool],
        links: Callable[[], BrokerLinks],
        previous_epoch: int = -1,
    ) -> None:
        """`applied_offset` returns how far this broker has applied the metadata (exclusive).

        `on_heartbeat` is told when each heartbeat that the controller has accepted was sent.
        """
        self.epoch = -1
        """The broker epoch; -1 until this broker is registered."""
        self.is_fenced = True
        self._node_id = node_id
        self.cluster_id = cluster_id
        self.endpoints: Sequence[BrokerEndpoint] = ()
        """Where clients and other brokers reach this one; to be set before `run`."""
        self._controller = controller
        self._clock = clock
        self._on_heartbeat = on_heartbeat
        self._links = links
        self._is_caught_up = False
        self._rack = rack
        self._features = features
        self._directories = directories
        self._applied_offset = applied_offset
        self._wants_fence = wants_fence
        self._previous_epoch = previous_epoch
        self.incarnation_id = uuid4()
        self._is_stopping = False
        self._changed = anyio.Event()

    async def wait_unfenced(self) -> None:
        """Return once this broker may serve clients."""
        while self.is_fenced:
            await self._changed.wait()

    async def run(self) -> None:
        """Register, and send heartbeats until cancelled."""
        while True:
            due_s = anyio.current_time() + HEARTBEAT_S
            try:
                if self.epoch < 0:
                    await self._register()
                await self._heartbeat()
            except KafkaError as error:
                logger.warning("broker %d: %s", self._node_id, error, extra=RARELY)
                await anyio.sleep(RETRY_S)
                continue
            is_eager = self.is_fenced and not (self._is_caught_up or self._wants_fence())
            await anyio.sleep(CATCH_UP_S if is_eager else max(0, due_s - anyio.current_time()))

    async def leave(self) -> None:
        """Controlled shutdown: wait up to 30 s for other brokers to take over leadership."""
        self._is_stopping = True
        with anyio.move_on_after(SHUTDOWN_S, shield=True):
            while self.epoch >= 0:
                try:
                    if await self._heartbeat():
                        return
                except KafkaError:
                    return
                await anyio.sleep(CATCH_UP_S)

    async def _register(self) -> None:
        m = messages.broker_registration
        request = m.BrokerRegistrationRequest(
            broker_id=self._node_id,
            cluster_id=self.cluster_id,
            incarnation_id=self.incarnation_id,
            listeners=tuple(m.Listener(**endpoint._asdict()) for endpoint in self.endpoints),
            features=tuple(
                m.Feature(
                    name=feature.name,
                    min_supported_version=feature.min_level,
                    max_supported_version=feature.max_level,
                )
                for feature in self._features
            ),
            rack=self._rack,
            log_dirs=self._directories,
            previous_broker_epoch=self._previous_epoch,
        )
        response = await self._controller.call(
            REGISTRATION, REGISTRATION_VERSION, request, timeout_s=TIMEOUT_S
        )
        if response.error_code == ErrorCode.duplicate_broker_registration:
            raise KafkaError(
                ErrorCode.duplicate_broker_registration,
                "another running broker has this id: stop it, or choose another --node-id",
            )
        if response.error_code:
            raise KafkaError(ErrorCode(response.error_code))
        self.epoch = response.broker_epoch
        logger.info("broker %d has registered, epoch %d", self._node_id, self.epoch)

    async def _heartbeat(self) -> bool:
        """Send one heartbeat; return whether this broker may shut down."""
        m = messages.broker_heartbeat
        links = self._links()
        request = m.BrokerHeartbeatRequest(
            broker_id=self._node_id,
            broker_epoch=self.epoch,
            current_metadata_offset=self._applied_offset() - 1,
            want_fence=self._wants_fence(),
            want_shut_down=self._is_stopping,
            links=msgspec.json.encode(links) if links.silent else b"",
        )
        sent_ms = self._clock.monotonic_ms()
        response = await self._controller.call(
            HEARTBEAT,
            HEARTBEAT_VERSION,
            request,
            timeout_s=LAST_TIMEOUT_S if self._is_stopping else TIMEOUT_S,
        )
        error = ErrorCode(response.error_code)
        if error is ErrorCode.stale_broker_epoch:
            self._previous_epoch = -1
            self.epoch = -1
            self.is_fenced = True
            self.incarnation_id = uuid4()
        if error is not ErrorCode.none:
            raise KafkaError(error)
        self._on_heartbeat(sent_ms)
        self._is_caught_up = response.is_caught_up
        if self.is_fenced != response.is_fenced:
            self.is_fenced = response.is_fenced
            changed = self._changed
            self._changed = anyio.Event()
            changed.set()
        may_stop: bool = response.should_shut_down
        return may_stop
