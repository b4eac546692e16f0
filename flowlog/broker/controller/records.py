"""The records of the metadata log, as Kafka's controllers write them, and their encoding.

A value is `uvarint 1 (frame) | uvarint id | uvarint version | fields`. In an optional field None
means absent, which in a change record means unchanged; an empty tuple means empty. The image
defines how records are applied. An unknown id or version is rejected, because a node that skipped a
record would diverge from the others. Source: metadata/src/main/resources/common/metadata in
apache/kafka.

The *image* is the cluster's metadata in memory, as built from the metadata log.
"""

from __future__ import annotations

from typing import Annotated, Final, NamedTuple
from uuid import UUID

import msgspec

from flowlog.errors import StorageError
from flowlog.wire.primitives import MALFORMED, expect_end, put_uvarint, read_uvarint

from .record_fields import (
    BOOL,
    BYTES,
    FLOAT64,
    INT8,
    INT16,
    INT32,
    INT64,
    NULLABLE_STRING,
    STRING,
    UINT16,
    UUID16,
    RecordCodec,
    Since,
    Tagged,
    array,
    struct,
)

FRAME_VERSION: Final = 1


class BrokerEndpoint(NamedTuple):
    """The address of a broker's or controller's listener."""

    name: str
    host: str
    port: int
    security_protocol: int = 0
    """Numbered as in Kafka: 0 PLAINTEXT, 1 SSL, 2 SASL_PLAINTEXT, 3 SASL_SSL."""


class FeatureRange(NamedTuple):
    """The levels of a feature that a node supports, both inclusive."""

    name: str
    min_level: int
    max_level: int


Bool = Annotated[bool, BOOL]
Int8 = Annotated[int, INT8]
Int16 = Annotated[int, INT16]
Int32 = Annotated[int, INT32]
Int64 = Annotated[int, INT64]
Float64 = Annotated[float, FLOAT64]
Uuid = Annotated[UUID, UUID16]
String = Annotated[str, STRING]
NullableString = Annotated[str | None, NULLABLE_STRING]
Bytes = Annotated[bytes, BYTES]
INT32S: Final = array(INT32)
UUIDS: Final = array(UUID16)
Int32s = Annotated[tuple[int, ...], INT32S]
Endpoints = Annotated[
    tuple[BrokerEndpoint, ...], array(struct(BrokerEndpoint, STRING, STRING, UINT16, INT16))
]
Features = Annotated[tuple[FeatureRange, ...], array(struct(FeatureRange, STRING, INT16, INT16))]


class MetadataRecord(msgspec.Struct, frozen=True):
    """One change of the cluster's metadata."""


class RegisterBrokerRecord(MetadataRecord, frozen=True, kw_only=True):
    """The record that registers a broker which came up. It is fenced until it has caught up."""

    broker_id: Int32
    is_migrating_zk_broker: Annotated[bool, BOOL, Since(2)] = False
    incarnation_id: Uuid
    broker_epoch: Int64
    end_points: Endpoints
    features: Features = ()
    rack: NullableString = None
    fenced: Bool = True
    in_controlled_shutdown: Annotated[bool, BOOL, Since(1)] = False
    log_dirs: Annotated[tuple[UUID, ...], UUIDS, Tagged(0, absent=(), since=3)] = ()
    cordoned_log_dirs: Annotated[tuple[UUID, ...] | None, UUIDS, Tagged(1, since=4)] = None


class UnregisterBrokerRecord(MetadataRecord, frozen=True):
    """The record that removes a broker permanently."""

    broker_id: Int32
    broker_epoch: Int64


class TopicRecord(MetadataRecord, frozen=True):
    """The record that creates a topic. Its partitions follow in the same batch."""

    name: String
    topic_id: Uuid


class PartitionRecord(MetadataRecord, frozen=True, kw_only=True):
    """The record of a partition's whole state. A later one replaces an earlier one."""

    partition_id: Int32
    topic_id: Uuid
    replicas: Int32s
    isr: Int32s
    removing_replicas: Int32s = ()
    adding_replicas: Int32s = ()
    leader: Int32
    leader_epoch: Int32
    partition_epoch: Int32 = 0
    directories: Annotated[tuple[UUID, ...], UUIDS, Since(1)] = ()
    """The log directory of each replica, in the order of `replicas`."""
    leader_recovery_state: Annotated[int, INT8, Tagged(0, absent=0)] = 0
    eligible_leader_replicas: Annotated[tuple[int, ...] | None, INT32S, Tagged(1, since=2)] = None
    last_known_elr: Annotated[tuple[int, ...] | None, INT32S, Tagged(2, since=2)] = None


class ConfigRecord(MetadataRecord, frozen=True):
    """A setting of a resource; a value of None takes the setting back to its default.

    `resource_type` is Kafka's number: 2 topic, 4 broker (an empty name is every broker's default),
    16 client metrics, 32 group.
    """

    resource_type: Int8
    resource_name: String
    name: String
    value: NullableString


class PartitionChangeRecord(MetadataRecord, frozen=True):
    """A change to a partition; a field of None is unchanged."""

    partition_id: Int32
    topic_id: Uuid
    isr: Annotated[tuple[int, ...] | None, INT32S, Tagged(0)] = None
    leader: Annotated[int | None, INT32, Tagged(1, absent=-2)] = None
    """-1 is "no leader". The same leader again also begins a new leader epoch."""
    replicas: Annotated[tuple[int, ...] | None, INT32S, Tagged(2)] = None
    removing_replicas: Annotated[tuple[int, ...] | None, INT32S, Tagged(3)] = None
    adding_replicas: Annotated[tuple[int, ...] | None, INT32S, Tagged(4)] = None
    leader_recovery_state: Annotated[int | None, INT8, Tagged(5, absent=-1)] = None
    eligible_leader_replicas: Annotated[tuple[int, ...] | None, INT32S, Tagged(6, since=2)] = None
    last_known_elr: Annotated[tuple[int, ...] | None, INT32S, Tagged(7, since=2)] = None
    directories: Annotated[tuple[UUID, ...] | None, UUIDS, Tagged(8, since=1)] = None


class FenceBrokerRecord(MetadataRecord, frozen=True):
    """The record that fences a broker.

    Old logs only: now it is a BrokerRegistrationChangeRecord.
    """

    broker_id: Int32
    broker_epoch: Int64


class UnfenceBrokerRecord(MetadataRecord, frozen=True):
    """The record that ends a broker's fencing. Only old logs have it."""

    broker_id: Int32
    broker_epoch: Int64


class RemoveTopicRecord(MetadataRecord, frozen=True):
    """The record that removes a topic, its partitions and its configuration."""

    topic_id: Uuid


class DelegationTokenRecord(MetadataRecord, frozen=True):
    """A delegation token, without its secret."""

    owner: String
    requester: String
    renewers: Annotated[tuple[str, ...], array(STRING)]
    issue_timestamp: Int64
    max_timestamp: Int64
    expiration_timestamp: Int64
    token_id: String


class UserScramCredentialRecord(MetadataRecord, frozen=True):
    """A user's SCRAM credential: mechanism 1 is SCRAM-SHA-256, 2 is SCRAM-SHA-512."""

    name: String
    mechanism: Int8
    salt: Bytes
    stored_key: Bytes
    server_key: Bytes
    iterations: Int32


class FeatureLevelRecord(MetadataRecord, frozen=True):
    """The record that finalizes a feature of the cluster at a level; 0 is off."""

    name: String
    feature_level: Int16


def _entity_part(kind: str, name: str | None) -> tuple[str, str | None]:
    return kind, name


class ClientQuotaRecord(MetadataRecord, frozen=True):
    """The record that sets or removes one quota of an entity, such as a user.

    `entity` has (kind, name) pairs; a name of None is the default of its kind.
    """

    entity: Annotated[
        tuple[tuple[str, str | None], ...], array(struct(_entity_part, STRING, NULLABLE_STRING))
    ]
    key: String
    value: Float64
    remove: Bool = False


class ProducerIdsRecord(MetadataRecord, frozen=True):
    """The record that allocates a block of producer ids to a broker.

    All ids below `next_producer_id` are then allocated.
    """

    broker_id: Int32
    broker_epoch: Int64
    next_producer_id: Int64


class BrokerRegistrationChangeRecord(MetadataRecord, frozen=True):
    """A change to a broker's registration; a field of None is unchanged."""

    broker_id: Int32
    broker_epoch: Int64
    fenced: Annotated[int | None, INT8, Tagged(0, absent=0)] = None
    """1 fences the broker, -1 unfences it."""
    in_controlled_shutdown: Annotated[int | None, INT8, Tagged(1, absent=0, since=1)] = None
    """1: controlled shutdown has begun."""
    log_dirs: Annotated[tuple[UUID, ...] | None, UUIDS, Tagged(2, absent=(), since=2)] = None
    cordoned_log_dirs: Annotated[tuple[UUID, ...] | None, UUIDS, Tagged(3, since=3)] = None


class AccessControlEntryRecord(MetadataRecord, frozen=True):
    """An ACL entry, with enums numbered as in Kafka's protocol."""

    id: Uuid
    resource_type: Int8
    resource_name: String
    pattern_type: Int8
    principal: String
    host: String
    operation: Int8
    permission_type: Int8


class RemoveAccessControlEntryRecord(MetadataRecord, frozen=True):
    """The record that removes the ACL entry with this id."""

    id: Uuid


class NoOpRecord(MetadataRecord, frozen=True):
    """A record that changes nothing, and shows that the controller is alive."""


class ZkMigrationStateRecord(MetadataRecord, frozen=True):
    """The state of a cluster's migration from ZooKeeper."""

    state: Int8


class RemoveUserScramCredentialRecord(MetadataRecord, frozen=True):
    """The record that removes a user's password for one SCRAM mechanism."""

    name: String
    mechanism: Int8


class BeginTransactionRecord(MetadataRecord, frozen=True):
    """The record that opens a metadata transaction.

    The following records take effect atomically, at the EndTransactionRecord.
    """

    name: Annotated[str | None, NULLABLE_STRING, Tagged(0)] = None


class EndTransactionRecord(MetadataRecord, frozen=True):
    """The record that commits the records since the BeginTransactionRecord."""


class AbortTransactionRecord(MetadataRecord, frozen=True):
    """The record that discards the records since the BeginTransactionRecord."""

    reason: Annotated[str | None, NULLABLE_STRING, Tagged(0)] = None


class RemoveDelegationTokenRecord(MetadataRecord, frozen=True):
    """The record that removes the delegation token with this id."""

    token_id: String


class RegisterControllerRecord(MetadataRecord, frozen=True):
    """The record that registers a controller which came up."""

    controller_id: Int32
    incarnation_id: Uuid
    zk_migration_ready: Bool
    end_points: Endpoints
    features: Features


class ClearElrRecord(MetadataRecord, frozen=True):
    """The record that clears a topic's eligible leader replicas (ELR).

    No replica outside the ISR is then eligible to lead. An empty name is every topic.
    """

    topic_name: String


def _codec(
    record_id: int, record: type[MetadataRecord], newest: int = 0, *, written: int | None = None
) -> RecordCodec:
    return RecordCodec(
        record_id, record, newest=newest, written=newest if written is None else written
    )


CODECS: Final = (
    _codec(0, RegisterBrokerRecord, 4),
    _codec(1, UnregisterBrokerRecord),
    _codec(2, TopicRecord),
    _codec(3, PartitionRecord, 2),
    _codec(4, ConfigRecord),
    _codec(5, PartitionChangeRecord, 2),
    _codec(7, FenceBrokerRecord),
    _codec(8, UnfenceBrokerRecord),
    _codec(9, RemoveTopicRecord),
    _codec(10, DelegationTokenRecord),
    _codec(11, UserScramCredentialRecord),
    _codec(12, FeatureLevelRecord),
    _codec(14, ClientQuotaRecord),
    _codec(15, ProducerIdsRecord),
    _codec(17, BrokerRegistrationChangeRecord, 3, written=0),
    _codec(18, AccessControlEntryRecord),
    _codec(19, RemoveAccessControlEntryRecord),
    _codec(20, NoOpRecord),
    _codec(21, ZkMigrationStateRecord),
    _codec(22, RemoveUserScramCredentialRecord),
    _codec(23, BeginTransactionRecord),
    _codec(24, EndTransactionRecord),
    _codec(25, AbortTransactionRecord),
    _codec(26, RemoveDelegationTokenRecord),
    _codec(27, RegisterControllerRecord),
    _codec(28, ClearElrRecord),
)
"""Records are written in the versions of `metadata.version` 30, as Kafka 4.3 does."""

_BY_ID: Final = {codec.record_id: codec for codec in CODECS}
_BY_TYPE: Final = {codec.record: codec for codec in CODECS}


class UnknownRecordError(StorageError):
    """The error raised for a record of a type or version that this release does not know."""

    def __init__(self, record: str) -> None:
        super().__init__(f"{record}: unknown to this flowlog; a newer one may support it")
        self.record = record


def encode_record(record: MetadataRecord) -> bytes:
    """Encode a metadata record as the value of a log record."""
    codec = _BY_TYPE[type(record)]
    version, body = codec.encode(record)
    head = bytearray()
    for number in (FRAME_VERSION, codec.record_id, version):
        put_uvarint(head, number)
    return bytes(head) + body


def decode_record(encoded: bytes) -> MetadataRecord:
    """Decode a metadata record from the value of a log record.

    Raises:
        StorageError: an unknown type or version, or damaged bytes.
    """
    try:
        frame, position = read_uvarint(encoded, 0)
        record_id, position = read_uvarint(encoded, position)
        version, position = read_uvarint(encoded, position)
        codec = _BY_ID.get(record_id)
        if frame != FRAME_VERSION or codec is None or version > codec.newest:
            raise UnknownRecordError(
                f"a metadata record of type {record_id}, version {version}, frame {frame}"
            )
        record, position = codec.decode(encoded, position, version)
        expect_end(position, len(encoded))
    except MALFORMED as error:
        raise StorageError(f"unreadable metadata record: {error}") from error
    assert isinstance(record, MetadataRecord), record
    return record
