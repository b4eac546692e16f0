"""The broker lifecycle: registration, heartbeats, fencing, controlled shutdown.

`BrokerSessions` holds the active controller's in-memory state: each broker's last heartbeat. A new
controller starts fresh sessions. The other functions are pure and return metadata records. Source:
ClusterControlManager and BrokerHeartbeatManager in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.errors import ConfigError, KafkaError

from .image import FENCE, KRAFT_VERSION, METADATA_VERSION, UNFENCE, MetadataImage, level
from .leadership import lead_again, leads_any, leave_all
from .records import (
    BrokerEndpoint,
    BrokerRegistrationChangeRecord,
    FeatureRange,
    MetadataRecord,
    RegisterBrokerRecord,
    UnregisterBrokerRecord,
)
from .tiered_topics import HAS_STORE, check_needs_no_store

SESSION_MS: Final = 9_000
PREDECESSOR_SHARE: Final = 0.4
"""The part of a session that a new controller gives the previous one."""
RESERVED_DIRECTORIES: Final = 100
"""Directory ids below this are reserved; see `image.UNASSIGNED_DIRECTORY`."""
SHUTTING_DOWN: Final = 1
COPIED_EPOCH: Final = 0
"""The previous epoch of a copied folder without a clean shutdown. No broker ever had it."""


class Registration(NamedTuple):
    """The registration that a broker sends when it starts."""

    node_id: int
    cluster_id: str
    incarnation_id: UUID
    endpoints: tuple[BrokerEndpoint, ...]
    features: tuple[FeatureRange, ...]
    rack: str | None
    directories: tuple[UUID, ...]
    previous_epoch: int = -1
    """The previous incarnation's broker epoch after a clean shutdown; -1 after a crash.

    Any other epoch means that the broker may have started from an old copy of its folder.
    """


class Heartbeat(NamedTuple):
    """The heartbeat that a broker sends periodically."""

    node_id: int
    epoch: int
    metadata_offset: int
    """The last record of the metadata that it has applied; -1 for none."""
    wants_fence: bool = False
    wants_shutdown: bool = False


class HeartbeatAnswer(NamedTuple):
    """The controller's response to a heartbeat."""

    is_caught_up: bool
    is_fenced: bool
    may_shut_down: bool


class BrokerSessions:
    """The brokers' sessions: when the controller last heard from each broker."""

    def __init__(self, session_ms: int = SESSION_MS) -> None:
        self._session_ms = session_ms
        self._last_contact_ms: dict[int, float] = {}

    def begin(self, image: MetadataImage, now_ms: float, *, predecessor: int = -1) -> None:
        """Start fresh sessions when this node becomes the active controller.

        The previous controller gets a shorter session: its silence is the usual cause of an
        election.
        """
        self._last_contact_ms = {broker.node_id: now_ms for broker in image.live_brokers()}
        if predecessor in self._last_contact_ms:
            self._last_contact_ms[predecessor] -= (1 - PREDECESSOR_SHARE) * self._session_ms

    def touch(self, node_id: int, now_ms: float) -> None:
        self._last_contact_ms[node_id] = now_ms

    def end(self, node_id: int) -> None:
        """End the session of a broker that has stopped."""
        self._last_contact_ms.pop(node_id, None)

    def is_live(self, node_id: int, now_ms: float) -> bool:
        last_contact_ms = self._last_contact_ms.get(node_id)
        return last_contact_ms is not None and now_ms < last_contact_ms + self._session_ms

    def quiet(self, image: MetadataImage, now_ms: float, for_ms: float) -> list[int]:
        """Unfenced brokers that have missed a heartbeat, and may have died."""
        return [
            broker.node_id
            for broker in image.live_brokers()
            if now_ms >= self._last_contact_ms.get(broker.node_id, 0) + for_ms
        ]

    def overdue(self, image: MetadataImage, now_ms: float) -> list[int]:
        """Unfenced brokers whose session has expired."""
        return [
            broker.node_id
            for broker in image.live_brokers()
            if not self.is_live(broker.node_id, now_ms)
        ]


def decide_registration(
    image: MetadataImage, registration: Registration, *, is_live: bool
) -> list[MetadataRecord]:
    """The records that register a broker; its epoch is the offset of the first of them.

    `is_live`: whether a broker with that id has a live session.

    Raises:
        KafkaError: INCONSISTENT_CLUSTER_ID, INVALID_REGISTRATION, UNSUPPORTED_VERSION, or
            DUPLICATE_BROKER_REGISTRATION: another process has the id, and is alive.
    """
    if METADATA_VERSION not in image.features:
        raise KafkaError(ErrorCode.not_controller, "the cluster's features are not finalized yet")
    _check_registration(image, registration)
    before = image.brokers.get(registration.node_id)
    is_same = before is not None and before.incarnation_id == registration.incarnation_id
    # Directories are locked, so a broker with the same ones is a dead process's next incarnation.
    is_next = before is not None and set(before.directories) == set(registration.directories)
    if before is not None and not is_same and is_live and not is_next:
        raise KafkaError(
            ErrorCode.duplicate_broker_registration,
            f"another process is registered as broker {registration.node_id}; it may have stopped a moment ago",
        )
    records: list[MetadataRecord] = []
    if not is_same:
        is_unclean = before is None or registration.previous_epoch != before.epoch
        is_emptied = (
            before is None
            or not set(before.directories) & set(registration.directories)
            or registration.previous_epoch not in (-1, before.epoch)
        )
        records += leave_all(
            image, registration.node_id, is_unclean=is_unclean, is_emptied=is_emptied
        )
    amended = before if is_same else None
    records.append(
        RegisterBrokerRecord(
            broker_id=registration.node_id,
            incarnation_id=registration.incarnation_id,
            broker_epoch=amended.epoch if amended else image.offset,
            end_points=registration.endpoints,
            features=registration.features,
            rack=registration.rack,
            fenced=amended is None or amended.is_fenced,
            in_controlled_shutdown=amended is not None and amended.is_in_controlled_shutdown,
            log_dirs=tuple(sorted(registration.directories)),
        )
    )
    return records


def _check_registration(image: MetadataImage, registration: Registration) -> None:
    directories = registration.directories
    if (
        not directories
        or len(set(directories)) != len(directories)
        or any(directory.int < RESERVED_DIRECTORIES for directory in directories)
        or not registration.endpoints
    ):
        raise KafkaError(
            ErrorCode.invalid_registration, "a broker needs an address and log directories with ids"
        )
    for other in image.brokers.values():
        if other.node_id != registration.node_id and set(other.directories) & set(directories):
            raise KafkaError(
                ErrorCode.invalid_registration,
                f"a log directory of broker {registration.node_id} belongs to broker {other.node_id}",
            )
    ranges = {feature.name: feature for feature in registration.features}
    if METADATA_VERSION not in ranges:
        raise KafkaError(ErrorCode.invalid_registration, f"{METADATA_VERSION} is not supported")
    if HAS_STORE.name not in ranges:
        try:
            check_needs_no_store(image, registration.node_id)
        except ConfigError as error:
            raise KafkaError(ErrorCode.unsupported_version, f"{error}; {error.hint}") from None
    for name in (*image.features, KRAFT_VERSION):
        wanted = level(image, name)
        given = ranges.get(name)
        if wanted and (given is None or not given.min_level <= wanted <= given.max_level):
            raise KafkaError(
                ErrorCode.unsupported_version,
                f"the cluster has {name}={wanted}, which broker {registration.node_id} does not support",
            )


def decide_unregistration(image: MetadataImage, *, node_id: int) -> list[MetadataRecord]:
    """The records that unregister a broker. Its replicas stay listed until reassigned.

    It is no longer an eligible leader, so elections stop waiting for it.

    Raises:
        KafkaError: BROKER_ID_NOT_REGISTERED, or INVALID_REQUEST: it is alive.
    """
    broker = image.brokers.get(node_id)
    if broker is None:
        raise KafkaError(ErrorCode.broker_id_not_registered, f"no broker {node_id}")
    if not broker.is_fenced:
        raise KafkaError(ErrorCode.invalid_request, f"broker {node_id} is alive: stop it first")
    return [
        *leave_all(image, node_id, is_unclean=True),
        UnregisterBrokerRecord(node_id, broker.epoch),
    ]


def decide_heartbeat(
    image: MetadataImage, heartbeat: Heartbeat
) -> tuple[list[MetadataRecord], HeartbeatAnswer]:
    """The records and the response for a broker's heartbeat.

    Raises:
        KafkaError: STALE_BROKER_EPOCH: it has to register again.
    """
    broker = image.brokers.get(heartbeat.node_id)
    if broker is None or broker.epoch != heartbeat.epoch:
        raise KafkaError(ErrorCode.stale_broker_epoch)
    is_caught_up = heartbeat.metadata_offset >= broker.offset
    records: list[MetadataRecord] = []
    if heartbeat.wants_shutdown:
        if broker.is_fenced or not leads_any(image, broker.node_id):
            if not broker.is_fenced:
                records = list(fence(image, broker.node_id))
            return records, HeartbeatAnswer(is_caught_up, True, True)
        if not broker.is_in_controlled_shutdown:
            records.append(
                BrokerRegistrationChangeRecord(
                    broker.node_id, broker.epoch, in_controlled_shutdown=SHUTTING_DOWN
                )
            )
        records += leave_all(image, broker.node_id)  # Includes partitions created meanwhile.
        return records, HeartbeatAnswer(is_caught_up, False, False)
    if heartbeat.wants_fence:
        if not broker.is_fenced:
            records = list(fence(image, broker.node_id))
        return records, HeartbeatAnswer(is_caught_up, True, False)
    if broker.is_fenced and is_caught_up:
        change = BrokerRegistrationChangeRecord(broker.node_id, broker.epoch, fenced=UNFENCE)
        records = [change, *lead_again(image, broker.node_id)]
    is_fenced = broker.is_fenced and not is_caught_up
    return records, HeartbeatAnswer(is_caught_up, is_fenced, False)


def fence(image: MetadataImage, node_id: int) -> Iterator[MetadataRecord]:
    """The records that fence a broker: it leads nothing and is in no ISR until it returns."""
    yield from leave_all(image, node_id)
    yield BrokerRegistrationChangeRecord(node_id, image.brokers[node_id].epoch, fenced=FENCE)
