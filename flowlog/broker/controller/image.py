"""`MetadataImage`: the in-memory state built from the metadata log, with constant-time lookups.

Only `apply` changes it, record by record, live and at start alike, by the rules of Kafka's brokers.
A topic's records may come twice, or after it is gone: the log may keep records whose
flush has failed. Readers run on the same event loop, so they always see whole batches.
Source: `MetadataDelta`, `PartitionRegistration.merge` and `MetadataBatchLoader` in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import IntEnum
from typing import Final
from uuid import UUID

from flowlog.acls import AclIndex, acl_of
from flowlog.errors import StorageError

from .records import (
    AbortTransactionRecord,
    AccessControlEntryRecord,
    BeginTransactionRecord,
    BrokerEndpoint,
    BrokerRegistrationChangeRecord,
    ClearElrRecord,
    ClientQuotaRecord,
    ConfigRecord,
    DelegationTokenRecord,
    EndTransactionRecord,
    FeatureLevelRecord,
    FeatureRange,
    FenceBrokerRecord,
    MetadataRecord,
    NoOpRecord,
    PartitionChangeRecord,
    PartitionRecord,
    ProducerIdsRecord,
    RegisterBrokerRecord,
    RegisterControllerRecord,
    RemoveAccessControlEntryRecord,
    RemoveDelegationTokenRecord,
    RemoveTopicRecord,
    RemoveUserScramCredentialRecord,
    TopicRecord,
    UnfenceBrokerRecord,
    UnregisterBrokerRecord,
    UserScramCredentialRecord,
    ZkMigrationStateRecord,
)


class ResourceType(IntEnum):
    """The kind of resource that a configuration belongs to, numbered as in Kafka's protocol."""

    TOPIC = 2
    BROKER = 4
    BROKER_LOGGER = 8
    CLIENT_METRICS = 16
    GROUP = 32


Entity = tuple[tuple[str, str | None], ...]
"""A quota entity: sorted (kind, name) pairs; a name of None is the default of its kind."""

NO_LEADER: Final = -1
MIGRATING_DIRECTORY: Final = UUID(int=0)
"""The directory of replicas created before directories had ids."""
UNASSIGNED_DIRECTORY: Final = UUID(int=1)
"""The broker has several directories, and has not reported yet which one it chose."""
FENCE: Final = 1
UNFENCE: Final = -1


@dataclass(frozen=True, slots=True)
class BrokerRegistration:
    """A broker's registration, with all later changes applied."""

    node_id: int
    epoch: int
    incarnation_id: UUID
    endpoints: Mapping[str, BrokerEndpoint]
    """By the listener's name."""
    features: Mapping[str, FeatureRange]
    rack: str | None
    is_fenced: bool
    is_in_controlled_shutdown: bool
    directories: tuple[UUID, ...]
    cordoned_directories: tuple[UUID, ...] | None
    offset: int
    """The offset of the RegisterBrokerRecord: a broker that has applied it may be unfenced.

    The epoch can be lower, when other records of the same change come first.
    """

    @property
    def new_directory(self) -> UUID:
        """Where a new replica on this broker will be, as far as that is known."""
        return self.directories[0] if len(self.directories) == 1 else UNASSIGNED_DIRECTORY

    def endpoint(self, listener: str, *, or_only: bool) -> BrokerEndpoint | None:
        """The listener of that name. Brokers that have one listener each may name it differently."""
        if or_only and len(self.endpoints) == 1:
            return next(iter(self.endpoints.values()))
        return self.endpoints.get(listener)


@dataclass(frozen=True, slots=True)
class PartitionImage:
    """A partition's replicas and leader; a change makes a new one."""

    index: int
    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    leader: int
    """NO_LEADER when there is none."""
    leader_epoch: int
    partition_epoch: int
    removing_replicas: tuple[int, ...] = ()
    adding_replicas: tuple[int, ...] = ()
    elr: tuple[int, ...] = ()
    """Eligible leader replicas: out of the ISR, but with every committed record (KIP-966)."""
    last_known_elr: tuple[int, ...] = ()
    directories: tuple[UUID, ...] = ()
    """The log directory of each replica, in their order."""
    recovery_state: int = 0
    """1 after an unclean election, until the leader has recovered."""
    unclean_epoch: int = field(default=0, compare=False)
    """The last leader epoch whose leader may have lacked committed records when it was elected.

    It is not stored. A snapshot hides earlier elections, so its epoch counts as such.
    """

    def depends_on(self, node_id: int, registered: Container[int]) -> bool:
        """Whether only this broker has all committed records, or had them before a crash."""
        crashed = (node for node in self.last_known_elr if node in registered or node == node_id)
        complete = {*self.isr, *self.elr, *crashed} or {*self.replicas} - {*self.adding_replicas}
        return complete == {node_id}


@dataclass(slots=True)
class TopicImage:
    """A topic and its partitions, by index from 0 without gaps."""

    name: str
    topic_id: UUID
    partitions: list[PartitionImage] = field(default_factory=list)
    _early: dict[int, PartitionImage] = field(default_factory=dict)
    """Partitions whose record came before that of a lower one."""

    def put(self, partition: PartitionImage) -> None:
        """Add or replace the partition."""
        if partition.index < len(self.partitions):
            self.partitions[partition.index] = partition
            return
        self._early[partition.index] = partition
        while (following := self._early.pop(len(self.partitions), None)) is not None:
            self.partitions.append(following)


DELETED_NAMES_MAX: Final = 2000


class MetadataImage:
    """The cluster's metadata in memory: its brokers, topics, partitions and settings.

    It reflects the log's records below `offset`.
    """

    def __init__(self) -> None:
        self.offset = 0
        """The next offset of the metadata log to apply.

        `apply` adds one per record; the log's reader sets it for control records and snapshots.
        """
        self.brokers: dict[int, BrokerRegistration] = {}
        self.controllers: dict[int, RegisterControllerRecord] = {}
        self.topics: dict[str, TopicImage] = {}
        self.topics_by_id: dict[UUID, TopicImage] = {}
        self.vanished_topics: set[UUID] = set()
        """While a snapshot is loaded: the topics that it lacks, without a record of their deletion."""
        self.removed_topics: dict[UUID, str] = {}
        """Names of deleted topics by id. Only these topics' leftover logs may be deleted."""
        self.next_producer_id = 0
        self.features: dict[str, int] = {}
        """Finalized levels above 0; `level` reads them."""
        self.kraft_version = 1
        """The one feature whose level comes from a control record."""
        self.quotas: dict[Entity, dict[str, float]] = {}
        self.access_control: dict[UUID, AccessControlEntryRecord] = {}
        self.acl_index = AclIndex()
        """The entries of `access_control`, for decisions."""
        self.access_control_version = 0
        """Grows with each change of `access_control`."""
        self.scram_credentials: dict[tuple[str, int], UserScramCredentialRecord] = {}
        """By user and mechanism."""
        self.delegation_tokens: dict[str, DelegationTokenRecord] = {}
        self._configs: dict[tuple[int, str], dict[str, str]] = {}
        self._metric_names: dict[str, str] = {}
        self._partition_total: int | None = None
        self._held_back: list[tuple[int, MetadataRecord]] | None = None
        """Offsets and records of the open transaction."""

    @property
    def is_in_transaction(self) -> bool:
        """Whether records are held back; a new leader aborts what the old one has begun."""
        return self._held_back is not None

    def live_brokers(self) -> list[BrokerRegistration]:
        """The unfenced brokers, sorted by node id."""
        return [broker for _, broker in sorted(self.brokers.items()) if not broker.is_fenced]

    def topic(self, name: str) -> TopicImage | None:
        return self.topics.get(name)

    def partition_count(self, name: str) -> int | None:
        """How many partitions a topic has; None where there is no such topic."""
        topic = self.topics.get(name)
        return None if topic is None else len(topic.partitions)

    @property
    def names_max(self) -> int:
        """How many topics and partitions a client may have reason to name at once.

        That is each partition, with its topic, and some that were deleted meanwhile.
        """
        if self._partition_total is None:
            self._partition_total = sum(len(topic.partitions) for topic in self.topics.values())
        return 2 * self._partition_total + DELETED_NAMES_MAX

    def topic_name(self, topic_id: UUID) -> str | None:
        """The name of the topic with that id, or None."""
        topic = self.topics_by_id.get(topic_id)
        return None if topic is None else topic.name

    def overrides(self, resource_type: ResourceType, name: str) -> Mapping[str, str]:
        """The resource's config overrides, by key; empty if it has none."""
        return self._configs.get((resource_type, name), {})

    def names(self, resource_type: ResourceType) -> list[str]:
        """The resources of a kind that have settings of their own, sorted."""
        return sorted(name for kind, name in self._configs if kind == resource_type)

    def configs(self) -> list[ConfigRecord]:
        """All config overrides, as sorted records."""
        return [
            ConfigRecord(kind, resource, name, value)
            for (kind, resource), settings in sorted(self._configs.items())
            for name, value in sorted(settings.items())
        ]

    def colliding_topic(self, name: str) -> str | None:
        """Another topic whose name differs only in '.' and '_', which metrics cannot tell apart."""
        other = self._metric_names.get(metric_name(name))
        return None if other == name else other

    def apply(self, record: MetadataRecord) -> Sequence[MetadataRecord]:
        """Apply a record; return the records that take effect with it.

        That is the record itself, nothing while a transaction is open, and all of the transaction's
        records at its end.

        Raises:
            StorageError: the record does not fit what is there; another log was read, or a part.
        """
        offset = self.offset
        self.offset += 1
        match record:
            case BeginTransactionRecord():
                if self._held_back is not None:
                    raise StorageError("a metadata transaction begins inside another one")
                self._held_back = []
                return ()
            case EndTransactionRecord() | AbortTransactionRecord():
                if self._held_back is None:
                    raise StorageError("a metadata transaction ends but never began")
                held = self._held_back
                self._held_back = None
                if isinstance(record, AbortTransactionRecord):
                    return ()
                for held_offset, held_record in held:
                    self._apply(held_record, held_offset)
                return [held_record for _, held_record in held]
        if self._held_back is not None:
            self._held_back.append((offset, record))
            return ()
        self._apply(record, offset)
        return (record,)

    def _apply(self, record: MetadataRecord, offset: int) -> None:
        self._partition_total = None
        match record:
            case PartitionRecord():
                self._apply_partition(record)
            case PartitionChangeRecord():
                self._change_partition(record)
            case TopicRecord():
                self._apply_topic(record)
            case RemoveTopicRecord():
                self._remove_topic(record)
            case ClearElrRecord():
                self._clear_elr(record)
            case ConfigRecord():
                self._apply_config(record)
            case ProducerIdsRecord():
                self.next_producer_id = record.next_producer_id
            case FeatureLevelRecord():
                _put(self.features, record.name, record.feature_level or None)
            case ClientQuotaRecord():
                self._apply_quota(record)
            case NoOpRecord() | ZkMigrationStateRecord():
                pass
            case _:
                self._apply_node(record, offset)

    def _apply_node(self, record: MetadataRecord, offset: int) -> None:
        """Apply a record about nodes, access control or credentials."""
        match record:
            case RegisterBrokerRecord():
                self.brokers[record.broker_id] = _registration(record, offset)
            case BrokerRegistrationChangeRecord():
                self._change_broker(record)
            case FenceBrokerRecord(broker_id=node_id, broker_epoch=epoch):
                self._change_broker(BrokerRegistrationChangeRecord(node_id, epoch, fenced=FENCE))
            case UnfenceBrokerRecord(broker_id=node_id, broker_epoch=epoch):
                self._change_broker(BrokerRegistrationChangeRecord(node_id, epoch, fenced=UNFENCE))
            case UnregisterBrokerRecord():
                self._registered(record.broker_id, record.broker_epoch)
                del self.brokers[record.broker_id]
            case RegisterControllerRecord():
                self.controllers[record.controller_id] = record
            case AccessControlEntryRecord():
                self._put_acl(record.id, record)
            case RemoveAccessControlEntryRecord():
                self._put_acl(record.id, None)
            case UserScramCredentialRecord():
                self.scram_credentials[record.name, record.mechanism] = record
            case RemoveUserScramCredentialRecord():
                self.scram_credentials.pop((record.name, record.mechanism), None)
            case DelegationTokenRecord():
                self.delegation_tokens[record.token_id] = record
            case RemoveDelegationTokenRecord():
                self.delegation_tokens.pop(record.token_id, None)
            case _:
                raise AssertionError(f"no rule for {record}")

    # Brokers

    def _registered(self, node_id: int, epoch: int) -> BrokerRegistration:
        broker = self.brokers.get(node_id)
        if broker is None or broker.epoch != epoch:
            raise StorageError(f"the metadata has no registration of broker {node_id} at {epoch}")
        return broker

    def _change_broker(self, record: BrokerRegistrationChangeRecord) -> None:
        broker = self._registered(record.broker_id, record.broker_epoch)
        self.brokers[record.broker_id] = replace(
            broker,
            is_fenced=record.fenced == FENCE if record.fenced else broker.is_fenced,
            is_in_controlled_shutdown=(
                broker.is_in_controlled_shutdown or bool(record.in_controlled_shutdown)
            ),
            directories=_new(record.log_dirs, broker.directories),
            cordoned_directories=_new(record.cordoned_log_dirs, broker.cordoned_directories),
        )

    # Topics

    def _apply_topic(self, record: TopicRecord) -> None:
        if record.topic_id in self.topics_by_id:
            return
        before = self.topics.get(record.name)
        if before is not None:
            del self.topics_by_id[before.topic_id]
        self.removed_topics.pop(record.topic_id, None)  # Restored, after it was deleted.
        topic = TopicImage(record.name, record.topic_id)
        self.topics[record.name] = topic
        self.topics_by_id[record.topic_id] = topic
        self._metric_names[metric_name(record.name)] = record.name

    def _remove_topic(self, record: RemoveTopicRecord) -> None:
        topic = self.topics_by_id.pop(record.topic_id, None)
        if topic is None:
            self.removed_topics.setdefault(record.topic_id, str(record.topic_id))
            return
        self.removed_topics[record.topic_id] = topic.name
        del self.topics[topic.name]
        self._configs.pop((ResourceType.TOPIC, topic.name), None)
        if self._metric_names.get(metric_name(topic.name)) == topic.name:
            del self._metric_names[metric_name(topic.name)]

    def _apply_partition(self, record: PartitionRecord) -> None:
        topic = self.topics_by_id.get(record.topic_id)
        if topic is None:
            return
        topic.put(
            PartitionImage(
                record.partition_id,
                record.replicas,
                record.isr,
                record.leader,
                record.leader_epoch,
                record.partition_epoch,
                record.removing_replicas,
                record.adding_replicas,
                record.eligible_leader_replicas or (),
                record.last_known_elr or (),
                record.directories or (MIGRATING_DIRECTORY,) * len(record.replicas),
                record.leader_recovery_state,
                record.leader_epoch,
            )
        )

    def _change_partition(self, record: PartitionChangeRecord) -> None:
        topic = self.topics_by_id.get(record.topic_id)
        if topic is None or not 0 <= record.partition_id < len(topic.partitions):
            raise StorageError(
                f"the metadata changes partition {record.partition_id} of topic {record.topic_id}, "
                "which it does not have"
            )
        old = topic.partitions[record.partition_id]
        topic.put(_changed(old, record))

    def _clear_elr(self, record: ClearElrRecord) -> None:
        for topic in self.topics.values():
            if record.topic_name not in ("", topic.name):
                continue
            for partition in topic.partitions:
                if partition.elr or partition.last_known_elr:
                    change = PartitionChangeRecord(
                        partition.index,
                        topic.topic_id,
                        eligible_leader_replicas=(),
                        last_known_elr=(),
                    )
                    topic.put(_changed(partition, change))

    # Settings

    def _apply_config(self, record: ConfigRecord) -> None:
        key = (record.resource_type, record.resource_name)
        settings = self._configs.setdefault(key, {})
        _put(settings, record.name, record.value)
        if not settings:
            del self._configs[key]

    def _put_acl(self, acl_id: UUID, record: AccessControlEntryRecord | None) -> None:
        """Add or replace an ACL entry; None removes it.

        Catching up from a snapshot repeats entries that are there.
        """
        if (before := self.access_control.pop(acl_id, None)) is not None:
            self.acl_index.remove(acl_of(before))
        if record is not None:
            self.access_control[acl_id] = record
            self.acl_index.add(acl_of(record))
        self.access_control_version += 1

    def _apply_quota(self, record: ClientQuotaRecord) -> None:
        entity = tuple(sorted(record.entity, key=lambda part: part[0]))
        limits = self.quotas.setdefault(entity, {})
        _put(limits, record.key, None if record.remove else record.value)
        if not limits:
            del self.quotas[entity]


def _put[T](values: dict[str, T], key: str, value: T | None) -> None:
    """Set the key, or remove it if the value is None."""
    if value is None:
        values.pop(key, None)
    else:
        values[key] = value


def _new[T](value: T | None, old: T) -> T:
    """The new value, or the old one if the change leaves it unset."""
    return old if value is None else value


def _registration(record: RegisterBrokerRecord, offset: int) -> BrokerRegistration:
    return BrokerRegistration(
        node_id=record.broker_id,
        epoch=record.broker_epoch,
        incarnation_id=record.incarnation_id,
        endpoints={endpoint.name: endpoint for endpoint in record.end_points},
        features={feature.name: feature for feature in record.features},
        rack=record.rack,
        is_fenced=record.fenced,
        is_in_controlled_shutdown=record.in_controlled_shutdown,
        directories=record.log_dirs,
        cordoned_directories=record.cordoned_log_dirs,
        offset=offset,
    )


def _is_unclean(old: PartitionImage, record: PartitionChangeRecord) -> bool:
    """Whether the record elects a leader that may lack committed records."""
    if record.leader in (None, NO_LEADER, *old.isr, *old.elr):
        return False
    # When a leader that is moving away reports the last new replica as in sync, one record adds
    # that replica to the ISR, ends the move and may elect it.
    is_recovering = bool(_new(record.leader_recovery_state, old.recovery_state))
    return is_recovering or old.leader not in old.removing_replicas


def _changed(old: PartitionImage, record: PartitionChangeRecord) -> PartitionImage:
    """The partition after a change.

    Naming a leader begins a new leader epoch, also when it is the one that leads already.
    """
    return PartitionImage(
        old.index,
        _new(record.replicas, old.replicas),
        _new(record.isr, old.isr),
        _new(record.leader, old.leader),
        old.leader_epoch + (record.leader is not None),
        old.partition_epoch + 1,
        _new(record.removing_replicas, old.removing_replicas),
        _new(record.adding_replicas, old.adding_replicas),
        _new(record.eligible_leader_replicas, old.elr),
        _new(record.last_known_elr, old.last_known_elr),
        _new(record.directories, old.directories),
        _new(record.leader_recovery_state, old.recovery_state),
        old.leader_epoch + 1 if _is_unclean(old, record) else old.unclean_epoch,
    )


def metric_name(topic: str) -> str:
    """The topic's name as metric names have it: without dots."""
    return topic.replace(".", "_")


METADATA_VERSION: Final = "metadata.version"
KRAFT_VERSION: Final = "kraft.version"
GROUP_VERSION: Final = "group.version"
SHARE_VERSION: Final = "share.version"
STREAMS_VERSION: Final = "streams.version"
TRANSACTION_VERSION: Final = "transaction.version"
ELR_VERSION: Final = "eligible.leader.replicas.version"


@dataclass(frozen=True, slots=True)
class Feature:
    """The range of a feature's levels that this release supports, inclusive; level 0 is off."""

    name: str
    min_level: int
    max_level: int


FEATURES: Final[Mapping[str, Feature]] = {
    feature.name: feature
    for feature in (
        Feature(ELR_VERSION, 0, 1),
        Feature(GROUP_VERSION, 0, 1),
        Feature(KRAFT_VERSION, 0, 1),
        # Kafka 4.3's. flowlog writes no records of older ones, so there is nothing below.
        Feature(METADATA_VERSION, 30, 30),
        Feature(SHARE_VERSION, 0, 1),
        Feature(STREAMS_VERSION, 0, 1),
        Feature(TRANSACTION_VERSION, 0, 2),
    )
}


def level(image: MetadataImage, name: str) -> int:
    """The level in force; 0 is off."""
    return image.kraft_version if name == KRAFT_VERSION else image.features.get(name, 0)


def newest_levels() -> list[FeatureLevelRecord]:
    """What a new cluster starts with: every feature at its newest level, `metadata.version` first."""
    return [
        FeatureLevelRecord(feature.name, feature.max_level)
        for feature in sorted(FEATURES.values(), key=lambda known: known.name != METADATA_VERSION)
        if feature.name != KRAFT_VERSION
    ]
