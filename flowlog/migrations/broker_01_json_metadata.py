"""Converts the broker's metadata log of f987fd9, whose records are JSON, to Kafka's records.

A record of that release is `1 {"type":"topic",...}`. The step only computes, and its runner replaces the log.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec

from flowlog.errors import StorageError

PREFIX: Final = b"1 {"
IMPLICIT_LEVELS: Final = {
    "metadata.version": 30,
    "eligible.leader.replicas.version": 1,
    "group.version": 1,
    "share.version": 1,
    "streams.version": 1,
    "transaction.version": 2,
}
"""The levels of the features for which such a log has no record."""


class KafkaRecord(NamedTuple):
    """A metadata record as plain data: Kafka's name for its type, and its fields."""

    type: str
    fields: dict[str, Any]


def _record(type_name: str, /, **fields: Any) -> KafkaRecord:
    return KafkaRecord(type_name, fields)


class _Change(msgspec.Struct, frozen=True, tag_field="type"):
    """One change of the cluster's metadata."""

    def converted(self) -> KafkaRecord:
        raise NotImplementedError


class _Cluster(msgspec.Struct, frozen=True, tag_field="type", tag="cluster"):
    """The cluster's id, which Kafka stores beside the log."""

    cluster_id: str


class _Broker(_Change, frozen=True, tag="broker"):
    """A broker's registration, with its one plaintext address."""

    node_id: int
    host: str
    port: int
    rack: str | None = None

    def converted(self) -> KafkaRecord:
        return _record(
            "RegisterBrokerRecord",
            broker_id=self.node_id,
            incarnation_id=UUID(int=0),
            broker_epoch=0,
            end_points=[("PLAINTEXT", self.host, self.port)],
            rack=self.rack,
            fenced=False,
        )


class _Topic(_Change, frozen=True, tag="topic"):
    """The creation of a topic."""

    name: str
    topic_id: UUID

    def converted(self) -> KafkaRecord:
        return _record("TopicRecord", name=self.name, topic_id=self.topic_id)


class _RemovedTopic(_Change, frozen=True, tag="remove-topic"):
    """The deletion of a topic."""

    name: str
    topic_id: UUID

    def converted(self) -> KafkaRecord:
        return _record("RemoveTopicRecord", topic_id=self.topic_id)


class _Partition(_Change, frozen=True, tag="partition"):
    """A partition's replicas, leader and epochs."""

    topic_id: UUID
    partition_id: int = msgspec.field(name="partition")
    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    leader: int
    leader_epoch: int
    partition_epoch: int = 0

    def converted(self) -> KafkaRecord:
        return _record("PartitionRecord", **msgspec.structs.asdict(self))


class _Config(_Change, frozen=True, tag="config"):
    """A setting of a resource; a value of None takes it back to its default."""

    resource_type: int
    resource_name: str
    name: str
    value: str | None

    def converted(self) -> KafkaRecord:
        return _record("ConfigRecord", **msgspec.structs.asdict(self))


class _ProducerIds(_Change, frozen=True, tag="producer-ids"):
    """The allocation of the producer ids below `next_producer_id`."""

    next_producer_id: int

    def converted(self) -> KafkaRecord:
        return _record(
            "ProducerIdsRecord",
            broker_id=-1,
            broker_epoch=-1,
            next_producer_id=self.next_producer_id,
        )


class _Feature(_Change, frozen=True, tag="feature"):
    """The level at which a feature is finalized."""

    name: str
    level: int

    def converted(self) -> KafkaRecord:
        return _record("FeatureLevelRecord", name=self.name, feature_level=self.level)


class _Quota(_Change, frozen=True, tag="quota"):
    """A client quota; a value of None removes it."""

    entity: tuple[tuple[str, str | None], ...]
    key: str
    value: float | None

    def converted(self) -> KafkaRecord:
        return _record(
            "ClientQuotaRecord",
            entity=self.entity,
            key=self.key,
            value=self.value or 0.0,
            remove=self.value is None,
        )


_decoder = msgspec.json.Decoder(
    _Cluster
    | _Broker
    | _Topic
    | _RemovedTopic
    | _Partition
    | _Config
    | _ProducerIds
    | _Feature
    | _Quota
)


def is_json(value: bytes | None) -> bool:
    """Whether this is the value of a record that the step converts."""
    return value is not None and value.startswith(PREFIX)


def convert(values: Iterable[bytes]) -> tuple[str | None, list[KafkaRecord]]:
    """The cluster id, if the log has one, and the records that have the same effect as the whole log.

    Raises:
        StorageError: a record is malformed, or of another version.
    """
    cluster_id = None
    records = [_Feature(name, level).converted() for name, level in IMPLICIT_LEVELS.items()]
    for record in map(_decoded, values):
        if isinstance(record, _Cluster):
            cluster_id = record.cluster_id
        else:
            records.append(record.converted())
    return cluster_id, records


def _decoded(value: bytes) -> _Cluster | _Change:
    if not is_json(value):
        raise StorageError(f"a metadata record of format {value[:20]!r} among JSON records")
    try:
        record: _Cluster | _Change = _decoder.decode(value[len(PREFIX) - 1 :])
        return record
    except msgspec.MsgspecError as error:
        raise StorageError(f"unreadable metadata record: {error}") from error
