"""How brokers come, live and go: registrations, heartbeats, fencing, controlled shutdown.

`BrokerSessions` is what the active controller knows of them beyond the metadata: when it last heard
from each. A new controller begins with a fresh look at everybody. The other functions are pure and
give metadata records. Source: ClusterControlManager and BrokerHeartbeatManager in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.errors import KafkaError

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

SESSION_MS: Final = 9_000
RESERVED_DIRECTORIES: Final = 100
"""Ids below it mean something else; see `image.UNASSIGNED_DIRECTORY`."""
SHUTTING_DOWN: Final = 1


class Registration(NamedTuple):
    """What a broker says of itself when it starts."""

    node_id: int
    cluster_id: str
    incarnation_id: UUID
    endpoints: tuple[BrokerEndpoint, ...]
    features: tuple[FeatureRange, ...]
    rack: str | None
    directories: tuple[UUID, ...]
    previous_epoch: int = -1
    """Of its last life, if that ended well; -1 after a crash."""


class Heartbeat(NamedTuple):
    """What a broker says of itself every two seconds."""

    node_id: int
    epoch: int
    metadata_offset: int
    """The last record of the metadata that it has applied; -1 for none."""
    wants_fence: bool = False
    wants_shutdown: bool = False


class HeartbeatAnswer(NamedTuple):
    """What a broker hears of itself."""

    is_caught_up: bool
    is_fenced: bool
    may_shut_down: bool


class BrokerSessions:
    """When the controller last heard from each broker."""

    def __init__(self, session_ms: int = SESSION_MS) -> None:
        self._session_ms = session_ms
        self._heard_ms: dict[int, float] = {}

    def begin(self, image: MetadataImage, now_ms: float, *, predecessor: int = -1) -> None:
        """This node has become the active controller: nobody is overdue yet.

        The controller before it gets a shorter session: its silence is the usual cause of an election.
        """
        self._heard_ms = {broker.node_id: now_ms for broker in image.live_brokers()}
        if predecessor in self._heard_ms:
            self._heard_ms[predecessor] -= 0.6 * self._session_ms

    def touch(self, node_id: int, now_ms: float) -> None:
        self._heard_ms[node_id] = now_ms

    def end(self, node_id: int) -> None:
        """The broker has stopped, and said so."""
        self._heard_ms.pop(node_id, None)

    def is_live(self, node_id: int, now_ms: float) -> bool:
        heard_ms = self._heard_ms.get(node_id)
        return heard_ms is not None and now_ms < heard_ms + self._session_ms

    def quiet(self, image: MetadataImage, now_ms: float, for_ms: float) -> list[int]:
        """Brokers that serve, and have missed a heartbeat: they may have ended."""
        return [
            broker.node_id
            for broker in image.live_brokers()
            if now_ms >= self._heard_ms.get(broker.node_id, 0) + for_ms
        ]

    def overdue(self, image: MetadataImage, now_ms: float) -> list[int]:
        """Brokers that serve, as far as the metadata knows, and have been silent for too long."""
        return [
            broker.node_id
            for broker in image.live_brokers()
            if not self.is_live(broker.node_id, now_ms)
        ]


def decide_registration(
    image: MetadataImage, wish: Registration, *, is_live: bool
) -> list[MetadataRecord]:
    """The records that let a broker in; its epoch is the offset of the first of them.

    `is_live`: whether somebody with that id was heard from lately.

    Raises:
        KafkaError: INCONSISTENT_CLUSTER_ID, INVALID_REGISTRATION, UNSUPPORTED_VERSION, or
            DUPLICATE_BROKER_REGISTRATION: another process has the id, and lives.
    """
    if METADATA_VERSION not in image.features:
        raise KafkaError(ErrorCode.not_controller, "the cluster's features are not settled yet")
    _check_registration(image, wish)
    before = image.brokers.get(wish.node_id)
    is_same = before is not None and before.incarnation_id == wish.incarnation_id
    # The directories are locked: who has the same ones is the next life of a process that has ended.
    is_next = before is not None and set(before.directories) == set(wish.directories)
    if before is not None and not is_same and is_live and not is_next:
        raise KafkaError(
            ErrorCode.duplicate_broker_registration,
            f"another process is broker {wish.node_id}; it may have stopped a moment ago",
        )
    records: list[MetadataRecord] = []
    if not is_same:
        is_unclean = before is None or wish.previous_epoch != before.epoch
        is_emptied = before is not None and not set(before.directories) & set(wish.directories)
        records += leave_all(image, wish.node_id, is_unclean=is_unclean, is_emptied=is_emptied)
    epoch = before.epoch if before is not None and is_same else image.offset
    records.append(
        RegisterBrokerRecord(
            broker_id=wish.node_id,
            incarnation_id=wish.incarnation_id,
            broker_epoch=epoch,
            end_points=wish.endpoints,
            features=wish.features,
            rack=wish.rack,
            fenced=True,
            log_dirs=tuple(sorted(wish.directories)),
        )
    )
    return records


def _check_registration(image: MetadataImage, wish: Registration) -> None:
    directories = wish.directories
    if (
        not directories
        or len(set(directories)) != len(directories)
        or any(directory.int < RESERVED_DIRECTORIES for directory in directories)
        or not wish.endpoints
    ):
        raise KafkaError(
            ErrorCode.invalid_registration, "a broker needs an address and log directories with ids"
        )
    for other in image.brokers.values():
        if other.node_id != wish.node_id and set(other.directories) & set(directories):
            raise KafkaError(
                ErrorCode.invalid_registration,
                f"a log directory of broker {wish.node_id} belongs to broker {other.node_id}",
            )
    ranges = {feature.name: feature for feature in wish.features}
    if METADATA_VERSION not in ranges:
        raise KafkaError(ErrorCode.invalid_registration, f"{METADATA_VERSION} is not supported")
    for name in (*image.features, KRAFT_VERSION):
        wanted, given = level(image, name), ranges.get(name)
        if wanted and (given is None or not given.min_level <= wanted <= given.max_level):
            raise KafkaError(
                ErrorCode.unsupported_version,
                f"the cluster has {name}={wanted}, which broker {wish.node_id} does not support",
            )


def decide_unregistration(image: MetadataImage, *, node_id: int) -> list[MetadataRecord]:
    """The records that forget a broker. Its replicas stay listed until they are moved.

    Raises:
        KafkaError: BROKER_ID_NOT_REGISTERED, or INVALID_REQUEST: it is alive.
    """
    broker = image.brokers.get(node_id)
    if broker is None:
        raise KafkaError(ErrorCode.broker_id_not_registered, f"no broker {node_id}")
    if not broker.is_fenced:
        raise KafkaError(ErrorCode.invalid_request, f"broker {node_id} is alive: stop it first")
    return [*leave_all(image, node_id), UnregisterBrokerRecord(node_id, broker.epoch)]


def decide_heartbeat(
    image: MetadataImage, heartbeat: Heartbeat
) -> tuple[list[MetadataRecord], HeartbeatAnswer]:
    """What a broker's heartbeat changes, and what it hears.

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
        records += leave_all(image, broker.node_id)  # Also partitions that were made meanwhile.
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
    """Have a broker lead nothing and be in no ISR, until it is heard from again."""
    yield from leave_all(image, node_id)
    yield BrokerRegistrationChangeRecord(node_id, image.brokers[node_id].epoch, fenced=FENCE)
