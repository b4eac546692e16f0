"""The metadata log of earlier versions of flowlog, whose records were JSON: read once, to convert it.

A record is `1 {"type":"topic",...}`. Nothing writes them any more.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
from uuid import UUID

import msgspec

from flowlog.errors import StorageError

from .image import MetadataImage, newest_levels
from .records import (
    BrokerEndpoint,
    ClientQuotaRecord,
    ConfigRecord,
    FeatureLevelRecord,
    MetadataRecord,
    PartitionRecord,
    ProducerIdsRecord,
    RegisterBrokerRecord,
    RemoveTopicRecord,
    TopicRecord,
)
from .snapshot import image_records

PREFIX: Final = b"1 {"


class JsonRecord(msgspec.Struct, frozen=True, tag_field="type"):
    """One change of the cluster's metadata."""

    def converted(self) -> MetadataRecord | None:
        """The equivalent metadata record; None if it is no longer stored in the log."""
        raise NotImplementedError


class JsonClusterRecord(JsonRecord, frozen=True, tag="cluster"):
    """The cluster's id, which is not converted to a record."""

    cluster_id: str

    def converted(self) -> None:
        return None


class JsonBrokerRecord(JsonRecord, frozen=True, tag="broker"):
    """A broker's registration, with its one plaintext address."""

    node_id: int
    host: str
    port: int
    rack: str | None = None

    def converted(self) -> MetadataRecord:
        return RegisterBrokerRecord(
            broker_id=self.node_id,
            incarnation_id=UUID(int=0),
            broker_epoch=0,
            end_points=(BrokerEndpoint("PLAINTEXT", self.host, self.port),),
            rack=self.rack,
            fenced=False,
        )


class JsonTopicRecord(JsonRecord, frozen=True, tag="topic"):
    """The creation of a topic."""

    name: str
    topic_id: UUID

    def converted(self) -> MetadataRecord:
        return TopicRecord(self.name, self.topic_id)


class JsonRemoveTopicRecord(JsonRecord, frozen=True, tag="remove-topic"):
    """The deletion of a topic."""

    name: str
    topic_id: UUID

    def converted(self) -> MetadataRecord:
        return RemoveTopicRecord(self.topic_id)


class JsonPartitionRecord(JsonRecord, frozen=True, tag="partition"):
    """A partition's replicas, leader and epochs."""

    topic_id: UUID
    partition: int
    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    leader: int
    leader_epoch: int
    partition_epoch: int = 0

    def converted(self) -> MetadataRecord:
        return PartitionRecord(
            partition_id=self.partition,
            topic_id=self.topic_id,
            replicas=self.replicas,
            isr=self.isr,
            leader=self.leader,
            leader_epoch=self.leader_epoch,
            partition_epoch=self.partition_epoch,
        )


class JsonConfigRecord(JsonRecord, frozen=True, tag="config"):
    """A setting of a resource; a value of None takes it back to its default."""

    resource_type: int
    resource_name: str
    name: str
    value: str | None

    def converted(self) -> MetadataRecord:
        return ConfigRecord(self.resource_type, self.resource_name, self.name, self.value)


class JsonProducerIdsRecord(JsonRecord, frozen=True, tag="producer-ids"):
    """The allocation of the producer ids below `next_producer_id`."""

    next_producer_id: int

    def converted(self) -> MetadataRecord:
        return ProducerIdsRecord(-1, -1, self.next_producer_id)


class JsonFeatureRecord(JsonRecord, frozen=True, tag="feature"):
    """The level at which a feature is finalized."""

    name: str
    level: int

    def converted(self) -> MetadataRecord:
        return FeatureLevelRecord(self.name, self.level)


class JsonQuotaRecord(JsonRecord, frozen=True, tag="quota"):
    """A client quota; a value of None removes it."""

    entity: tuple[tuple[str, str | None], ...]
    key: str
    value: float | None

    def converted(self) -> MetadataRecord:
        return ClientQuotaRecord(
            self.entity, self.key, self.value or 0.0, remove=self.value is None
        )


_decoder = msgspec.json.Decoder(
    JsonClusterRecord
    | JsonBrokerRecord
    | JsonTopicRecord
    | JsonRemoveTopicRecord
    | JsonPartitionRecord
    | JsonConfigRecord
    | JsonProducerIdsRecord
    | JsonFeatureRecord
    | JsonQuotaRecord
)


def is_json(value: bytes | None) -> bool:
    """Whether a record's value was written by an earlier flowlog."""
    return value is not None and value.startswith(PREFIX)


def read_json_log(values: Iterable[bytes]) -> tuple[str | None, list[MetadataRecord]]:
    """The cluster id, if present, and metadata records equivalent to the whole log.

    Raises:
        StorageError: a record is malformed, or of another version.
    """
    cluster_id = None
    image = MetadataImage()
    for feature in newest_levels():  # These were the implicit defaults.
        image.apply(feature)
    for value in values:
        record = _decoded(value)
        if isinstance(record, JsonClusterRecord):
            cluster_id = record.cluster_id
        converted = record.converted()
        if converted is not None:
            image.apply(converted)
    return cluster_id, list(image_records(image))


def _decoded(value: bytes) -> JsonRecord:
    if not is_json(value):
        raise StorageError(f"a metadata record of format {value[:20]!r} among JSON records")
    try:
        record: JsonRecord = _decoder.decode(value[len(PREFIX) - 1 :])
        return record
    except msgspec.MsgspecError as error:
        raise StorageError(f"unreadable metadata record: {error}") from error
