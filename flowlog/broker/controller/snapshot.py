"""Snapshots of the metadata: an image as records in a file, which stands for the log up to there.

    <end offset, exclusive, 20 digits>-<epoch, 10 digits>.checkpoint, beside the log's segments
    control batch   SnapshotHeader, KRaftVersion, KRaftVoters; the header alone at kraft.version 0
    batches         the image's records, in the order of `image_records`
    control batch   SnapshotFooter

Offsets inside count from 0 and mean nothing.
Source: `RecordsSnapshotWriter` and `MetadataImage.write` in apache/kafka.

The *image* is the cluster's metadata in memory, as built from the metadata log.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final, NamedTuple

from msgspec import structs

from flowlog.broker.storage.files.file_system import FileSystem, read_file, replace_file
from flowlog.broker.storage.files.names import METADATA_SNAPSHOT
from flowlog.errors import StorageError
from flowlog.records.batch import CorruptBatchError, RecordBatchView, iter_batches
from flowlog.records.builder import build_batch
from flowlog.records.record import Record, iter_records

from .control_records import (
    MAX_BATCH_BYTES,
    ControlRecord,
    KRaftVersion,
    KRaftVoters,
    SnapshotFooter,
    SnapshotHeader,
    Voter,
    control_batch,
    read_control_batch,
)
from .image import (
    METADATA_VERSION,
    BrokerRegistration,
    MetadataImage,
    PartitionImage,
    TopicImage,
)
from .records import (
    AbortTransactionRecord,
    ClientQuotaRecord,
    FeatureLevelRecord,
    MetadataRecord,
    PartitionRecord,
    ProducerIdsRecord,
    RegisterBrokerRecord,
    RemoveAccessControlEntryRecord,
    RemoveDelegationTokenRecord,
    RemoveTopicRecord,
    RemoveUserScramCredentialRecord,
    TopicRecord,
    UnregisterBrokerRecord,
    decode_record,
    encode_record,
)

RECORDS_PER_BATCH: Final = 1000
_NAME: Final = re.compile(r"([0-9]{20})-([0-9]{10})" + re.escape(METADATA_SNAPSHOT))


class SnapshotId(NamedTuple):
    """A snapshot's end offset (exclusive), and the epoch of the last record it covers."""

    end_offset: int
    epoch: int

    @property
    def file_name(self) -> str:
        return f"{self.end_offset:020d}-{self.epoch:010d}{METADATA_SNAPSHOT}"


def parse_snapshot_name(name: str) -> SnapshotId | None:
    """The inverse of `SnapshotId.file_name`; None for any other file."""
    match = _NAME.fullmatch(name)
    return None if match is None else SnapshotId(int(match[1]), int(match[2]))


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The contents of a metadata snapshot's file. `records` add up to the image at `id.end_offset`."""

    id: SnapshotId
    records: Sequence[MetadataRecord]
    voters: tuple[Voter, ...]
    kraft_version: int = 1
    last_timestamp_ms: int = 0
    """When the last record before `id.end_offset` was written."""

    def image(self) -> MetadataImage:
        """The image that the records add up to. Raises StorageError if they do not fit."""
        image = MetadataImage()
        for record in self.records:
            image.offset = max(self.id.end_offset - 1, 0)  # The exact offsets are unknown.
            image.apply(record)
        image.offset = self.id.end_offset
        image.kraft_version = self.kraft_version
        return image


def difference(image: MetadataImage, later: MetadataImage) -> list[MetadataRecord]:
    """Records that turn `image` into `later`: removals first, then all of `later`."""
    records: list[MetadataRecord] = []
    if image.is_in_transaction:
        records.append(AbortTransactionRecord())
    records += map(RemoveTopicRecord, image.topics_by_id.keys() - later.topics_by_id.keys())
    records += [
        UnregisterBrokerRecord(node_id, broker.epoch)
        for node_id, broker in image.brokers.items()
        if node_id not in later.brokers
    ]
    kept = {
        (setting.resource_type, setting.resource_name, setting.name) for setting in later.configs()
    }
    records += [
        structs.replace(setting, value=None)
        for setting in image.configs()
        if (setting.resource_type, setting.resource_name, setting.name) not in kept
    ]
    records += [
        ClientQuotaRecord(entity, key, 0.0, remove=True)
        for entity, limits in image.quotas.items()
        for key in limits.keys() - later.quotas.get(entity, {}).keys()
    ]
    records += [FeatureLevelRecord(name, 0) for name in image.features.keys() - later.features]
    records += map(
        RemoveAccessControlEntryRecord, image.access_control.keys() - later.access_control.keys()
    )
    # A user with another credential may have been removed and added again.
    records += [
        RemoveUserScramCredentialRecord(*key)
        for key, credential in image.scram_credentials.items()
        if later.scram_credentials.get(key) != credential
    ]
    records += map(
        RemoveDelegationTokenRecord, image.delegation_tokens.keys() - later.delegation_tokens.keys()
    )
    return [*records, *image_records(later)]


# An image as records


def image_records(image: MetadataImage) -> Iterator[MetadataRecord]:
    """Records that rebuild the image.

    Removed topics appear as a creation and a removal, so their leftover logs can be deleted.
    """
    assert not image.is_in_transaction, "a snapshot cannot hold part of a transaction"
    for name in sorted(image.features, key=lambda name: (name != METADATA_VERSION, name)):
        yield FeatureLevelRecord(name, image.features[name])
    for _, broker in sorted(image.brokers.items()):
        yield _broker_record(broker)
    yield from (record for _, record in sorted(image.controllers.items()))
    for topic_id, name in image.removed_topics.items():
        yield TopicRecord(name, topic_id)
        yield RemoveTopicRecord(topic_id)
    for topic in image.topics.values():
        yield TopicRecord(topic.name, topic.topic_id)
        for partition in topic.partitions:
            yield partition_record(topic, partition)
    yield from image.configs()
    for entity, limits in image.quotas.items():
        for key, value in limits.items():
            yield ClientQuotaRecord(entity, key, value)
    if image.next_producer_id:
        yield ProducerIdsRecord(-1, -1, image.next_producer_id)
    yield from image.access_control.values()
    yield from image.scram_credentials.values()
    yield from image.delegation_tokens.values()


def _broker_record(broker: BrokerRegistration) -> RegisterBrokerRecord:
    return RegisterBrokerRecord(
        broker_id=broker.node_id,
        incarnation_id=broker.incarnation_id,
        broker_epoch=broker.epoch,
        end_points=tuple(broker.endpoints.values()),
        features=tuple(broker.features.values()),
        rack=broker.rack,
        fenced=broker.is_fenced,
        in_controlled_shutdown=broker.is_in_controlled_shutdown,
        log_dirs=broker.directories,
        cordoned_log_dirs=broker.cordoned_directories,
    )


def partition_record(topic: TopicImage, partition: PartitionImage) -> PartitionRecord:
    return PartitionRecord(
        partition_id=partition.index,
        topic_id=topic.topic_id,
        replicas=partition.replicas,
        isr=partition.isr,
        removing_replicas=partition.removing_replicas,
        adding_replicas=partition.adding_replicas,
        leader=partition.leader,
        leader_epoch=partition.leader_epoch,
        partition_epoch=partition.partition_epoch,
        directories=partition.directories,
        leader_recovery_state=partition.recovery_state,
        eligible_leader_replicas=partition.elr or None,
        last_known_elr=partition.last_known_elr or None,
    )


# Encoding


def encode_snapshot(snapshot: Snapshot) -> bytes:
    """The whole file."""
    timestamp_ms = snapshot.last_timestamp_ms
    epoch = snapshot.id.epoch
    header: list[ControlRecord] = [SnapshotHeader(timestamp_ms)]
    if snapshot.kraft_version:
        header.append(KRaftVersion(snapshot.kraft_version))
    if snapshot.voters:
        header.append(KRaftVoters(snapshot.voters))
    out = bytearray(control_batch(header, timestamp_ms=timestamp_ms, leader_epoch=epoch))
    offset = len(header)
    for start in range(0, len(snapshot.records), RECORDS_PER_BATCH):
        records = snapshot.records[start : start + RECORDS_PER_BATCH]
        out += build_batch(
            [Record(None, encode_record(record), timestamp_ms=timestamp_ms) for record in records],
            base_offset=offset,
            leader_epoch=epoch,
        )
        offset += len(records)
    out += control_batch(
        [SnapshotFooter()], timestamp_ms=timestamp_ms, base_offset=offset, leader_epoch=epoch
    )
    return bytes(out)


def decode_snapshot(snapshot_id: SnapshotId, encoded: bytes) -> Snapshot:
    """Decode a snapshot written by `encode_snapshot` or by Apache Kafka.

    Raises:
        StorageError: it is damaged, cut short, or of a newer format.
    """
    controls: list[ControlRecord] = []
    records: list[MetadataRecord] = []
    try:
        for batch in iter_batches(encoded):
            batch.check_crc()
            if batch.base_offset != len(controls) + len(records):
                raise CorruptBatchError(f"records are missing before {batch.base_offset}")
            if batch.is_control:
                controls += read_control_batch(batch)
            else:
                records += read_metadata_batch(batch)
    except CorruptBatchError as error:
        raise StorageError(f"{snapshot_id.file_name} is damaged: {error}") from error
    if not controls or not isinstance(controls[-1], SnapshotFooter):
        raise StorageError(f"{snapshot_id.file_name} is truncated: its last record is missing")
    headers = [control for control in controls if isinstance(control, SnapshotHeader)]
    versions = [control.kraft_version for control in controls if isinstance(control, KRaftVersion)]
    voters = [control.voters for control in controls if isinstance(control, KRaftVoters)]
    return Snapshot(
        snapshot_id,
        records,
        voters=voters[-1] if voters else (),
        kraft_version=versions[-1] if versions else 0,
        last_timestamp_ms=headers[0].last_timestamp_ms if headers else 0,
    )


def read_voters(snapshot_id: SnapshotId, encoded: bytes) -> tuple[Voter, ...]:
    """The voters in a snapshot's first batch; none at kraft.version 0. Raises StorageError."""
    try:
        for batch in islice(iter_batches(encoded), 1):
            batch.check_crc()
            for record in read_control_batch(batch):
                if isinstance(record, KRaftVoters):
                    return record.voters
    except CorruptBatchError as error:
        raise StorageError(f"{snapshot_id.file_name} is damaged: {error}") from error
    return ()


def read_metadata_batch(batch: RecordBatchView) -> Iterator[MetadataRecord]:
    """Decode the records of a non-control batch.

    Raises:
        StorageError: as `decode_record`.
        CorruptBatchError: the batch does not hold what its header says.
    """
    for record in iter_records(batch, max_decompressed_bytes=MAX_BATCH_BYTES):
        yield decode_record(record.value or b"")


# Files


def write_snapshot(files: FileSystem, directory: str, snapshot: Snapshot) -> None:
    """Write the snapshot beside the log, atomically and durably. Raises OSError."""
    replace_file(files, f"{directory}/{snapshot.id.file_name}", encode_snapshot(snapshot))


def read_snapshot(files: FileSystem, directory: str, snapshot_id: SnapshotId) -> Snapshot:
    """Raises OSError, and StorageError as `decode_snapshot`."""
    return decode_snapshot(snapshot_id, read_file(files, f"{directory}/{snapshot_id.file_name}"))


def find_snapshots(names: Iterable[str]) -> list[SnapshotId]:
    """The snapshots among a folder's files, oldest first."""
    return sorted(found for name in names if (found := parse_snapshot_name(name)) is not None)


class SnapshotFolder:
    """The snapshots beside the metadata log.

    The log starts at the oldest, so that a slightly lagging follower need not fetch one.
    """

    def __init__(self, files: FileSystem, directory: str) -> None:
        """Raises OSError."""
        self._files = files
        self._directory = directory
        self.ids = find_snapshots(entry.name for entry in files.list_dir(directory))
        """Oldest first."""

    @property
    def newest(self) -> SnapshotId | None:
        return self.ids[-1] if self.ids else None

    def epoch_before(self, end_offset: int) -> int:
        """The epoch of the last record before an offset where a snapshot ends; else 0."""
        return next(
            (snapshot.epoch for snapshot in self.ids if snapshot.end_offset == end_offset), 0
        )

    def read(self, snapshot_id: SnapshotId) -> bytes:
        """Raises OSError."""
        return read_file(self._files, f"{self._directory}/{snapshot_id.file_name}")

    def write(self, snapshot_id: SnapshotId, encoded: bytes) -> None:
        """Write a snapshot durably. Raises OSError."""
        replace_file(self._files, f"{self._directory}/{snapshot_id.file_name}", encoded)
        self.ids = sorted({*self.ids, snapshot_id})

    def keep_newest(self, count: int) -> None:
        """Delete all but the newest `count` snapshots. Raises OSError."""
        while len(self.ids) > count:
            self._files.remove(f"{self._directory}/{self.ids[0].file_name}")
            del self.ids[0]
