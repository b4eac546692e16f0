"""Takes a *survey* of a stopped broker's folders: its metadata, log ends and open transactions.

After the metadata quorum is lost, `flowlog cluster recover` plans a new cluster from the surveys of
all surviving brokers. A survey is plain data, so that it can be copied between machines.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final
from uuid import UUID

import msgspec

from flowlog.broker.admin.topics import INTERNAL_TOPICS, TRANSACTIONS_TOPIC
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.controller.control_records import KRaftVoters, read_control_batch
from flowlog.broker.controller.format_versions import check_metadata_formats
from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.metadata_log import TOPIC_ID, replay
from flowlog.broker.controller.records import AbortTransactionRecord
from flowlog.broker.controller.snapshot import (
    Snapshot,
    SnapshotId,
    decode_snapshot,
    encode_snapshot,
    find_snapshots,
    image_records,
    read_snapshot,
)
from flowlog.broker.storage import directory_files as df
from flowlog.broker.storage.directory_survey import DirectoriesError
from flowlog.broker.storage.files import names
from flowlog.broker.storage.files.file_system import FileSystem, read_file
from flowlog.broker.storage.folder_stamp import FolderStamp
from flowlog.broker.storage.format_versions import check_formats
from flowlog.broker.storage.log_manager import LogManager
from flowlog.broker.storage.log_salvage import find_damage
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.transactions.transaction import TransactionState
from flowlog.errors import ConfigError, StorageError
from flowlog.records.batch import CorruptBatchError, RecordBatchView, iter_batches

from .coordinator_logs import read_transactions

FORMAT: Final = 1
UNREADABLE: Final = -1


class OpenTransaction(msgspec.Struct, frozen=True):
    """A transaction that has records in a partition, and no marker there."""

    producer_id: int
    producer_epoch: int


class Commit(msgspec.Struct, frozen=True):
    """A transaction's commit that its coordinator had decided, and not finished."""

    producer_id: int
    producer_epoch: int
    bumps_epochs: bool
    partitions: tuple[tuple[str, int], ...]


class Copy(msgspec.Struct, frozen=True):
    """A survivor's log of one partition."""

    topic: str
    topic_id: UUID
    partition: int
    end_offset: int = UNREADABLE
    """UNREADABLE: the log is offline or set aside."""
    leader_epoch: int = -1
    has_damage: bool = False
    open_transactions: tuple[OpenTransaction, ...] = ()
    commits: tuple[Commit, ...] = ()
    """Only in `__transaction_state`."""


class Metadata(msgspec.Struct, frozen=True):
    """A snapshot of as much of a survivor's metadata log as can be read.

    It includes uncommitted records, because a majority may have had them.
    """

    epoch: int
    end_offset: int
    is_intact: bool
    encoded: bytes = b""

    def snapshot(self) -> Snapshot:
        """Raises StorageError."""
        return decode_snapshot(SnapshotId(self.end_offset, self.epoch), self.encoded)


class Survey(msgspec.Struct, frozen=True, kw_only=True):
    """A description of one broker's folders. The metadata includes users' credentials."""

    format: int
    taken_ms: int
    cluster_id: str
    node_id: int
    directory_ids: tuple[UUID, ...]
    voters: str
    """As in `meta.properties`."""
    is_copy: bool
    settings: dict[str, str]
    """Broker settings that the operator gave, for internal topics that have to be created."""
    metadata: Metadata
    last_producer_id: int
    copies: tuple[Copy, ...]

    def has_the_data_of(self, other: Survey) -> bool:
        return self == msgspec.structs.replace(
            other, taken_ms=self.taken_ms, settings=self.settings
        )


def decode_survey(content: bytes, name: str) -> Survey:
    """Decode the file of this name. Raises ConfigError."""
    try:
        survey = msgspec.json.decode(content, type=Survey)
        if survey.format != FORMAT:
            raise ValueError(f"it has format {survey.format}")
        survey.metadata.snapshot()
        BrokerConfig.from_properties(survey.settings)
    except (msgspec.DecodeError, ValueError, StorageError) as error:
        raise ConfigError(
            f"{name} is not a survey of this flowlog: {error}",
            hint="write it again with flowlog cluster recover DATA_DIR --save FILE",
        ) from None
    return survey


@contextmanager
def opened(
    files: FileSystem, paths: Sequence[str], *, writes: bool = False
) -> Iterator[LogManager]:
    """Lock a broker's folders and open their logs, as its start would.

    `writes`: flush all logs at the end.

    Raises:
        ConfigError: they are in use, not all there, or not a broker's.
        OSError: a disk operation failed.
    """
    identities = [df.read_identity(files, path) or {} for path in paths]
    for path, identity in zip(paths, identities, strict=True):
        if not identity.get("node.id", "").isdecimal():
            raise ConfigError(f"{path} is not a broker's data directory")
        check_formats(files, path)
        check_metadata_formats(files, path)
    try:
        directory = LogManager.open(paths, node_id=int(identities[0]["node.id"]), files=files)
    except DirectoriesError as error:
        error.hint = error.cluster_hint
        error.try_command = ""
        raise
    broker_epoch = -1 if writes else directory.previous_broker_epoch
    is_clean = broker_epoch >= 0  # Otherwise it stays unclean, in case the old quorum returns.
    try:
        if away := [status.path for status in directory.statuses() if status.is_offline]:
            raise ConfigError(
                f"{away[0]} is missing, and has partitions of this broker",
                hint="give all its directories, separated by commas. If one is lost for good, start"
                f" the broker once with -X {df.START_ANEW}=true, and stop it",
            )
        yield directory
        is_clean = is_clean or writes
    finally:
        directory.close(clean=is_clean, broker_epoch=broker_epoch)


def take_survey(directory: LogManager, settings: dict[str, str], now_ms: int) -> Survey:
    """Raises OSError, and ValueError for a coordinator's record that is malformed."""
    files = directory.files
    home = directory.paths[0]
    identity = df.read_identity(files, home) or {}
    folder = f"{home}/{names.directory_name(TOPIC_ID, 0)}"
    logs = [log for log in directory.all() if log.topic_id != TOPIC_ID]
    copies = {key: Copy(stray.identity.topic, *key) for key, stray in directory.strays().items()}
    for key in (*directory.lost(), *directory.log_keys()):
        found = (
            df.topic_of(files, f"{path}/{names.directory_name(*key)}") for path in directory.paths
        )
        copies[key] = Copy(next(filter(None, found), str(key[0])), *key)
    copies |= {(log.topic_id, log.partition): _copy(log) for log in logs}
    return Survey(
        format=FORMAT,
        taken_ms=now_ms,
        cluster_id=directory.cluster_id,
        node_id=int(identity["node.id"]),
        directory_ids=directory.directory_ids,
        voters=identity.get(df.VOTERS, ""),
        is_copy=FolderStamp(files, folder).is_copy,
        settings=settings,
        metadata=_read_metadata(files, folder, directory.get(TOPIC_ID, 0)),
        last_producer_id=max(
            (entry.producer_id for log in logs for entry in log.producers), default=-1
        ),
        copies=tuple(copy for key, copy in sorted(copies.items()) if key[0] != TOPIC_ID),
    )


def _copy(log: PartitionLog) -> Copy:
    has_damage = bool(find_damage(log)) if log.topic in INTERNAL_TOPICS else log.has_damage
    commits = []
    if log.topic == TRANSACTIONS_TOPIC and not has_damage:
        commits = [
            Commit(
                *transaction.producer,
                transaction.bumps_epochs,
                tuple(sorted(transaction.partitions)),
            )
            for transaction in read_transactions(log).values()
            if transaction.state is TransactionState.PREPARE_COMMIT
        ]
    return Copy(
        log.topic,
        log.topic_id,
        log.partition,
        log.log_end_offset,
        log.epochs.epoch_for_offset(log.log_end_offset - 1),
        has_damage,
        tuple(open_transactions(log)),
        tuple(commits),
    )


def open_transactions(log: PartitionLog) -> list[OpenTransaction]:
    """The log's open transactions, ordered by producer id."""
    entries = map(log.producers.get, sorted(log.producers.transactions.open))
    return [
        OpenTransaction(entry.producer_id, entry.epoch) for entry in entries if entry is not None
    ]


def _read_metadata(files: FileSystem, folder: str, log: PartitionLog | None) -> Metadata:
    """Read the files themselves: a damaged log is not opened, but its beginning is of use."""
    listed = sorted(entry.name for entry in files.list_dir(folder))
    first = Snapshot(SnapshotId(0, 0), (), ())
    for snapshot_id in reversed(find_snapshots(listed)):
        with suppress(StorageError):
            first = read_snapshot(files, folder, snapshot_id)
            break
    image: MetadataImage = first.image()
    epoch = first.id.epoch
    voters = first.voters
    written_ms = first.last_timestamp_ms
    for batch in _intact_batches(files, folder, listed):
        if batch.base_offset == image.offset:
            replay(image, [batch])
            epoch = max(epoch, batch.leader_epoch)
            written_ms = batch.max_timestamp_ms
            for record in read_control_batch(batch) if batch.is_control else ():
                if isinstance(record, KRaftVoters):
                    voters = record.voters
    snapshot_id = SnapshotId(image.offset, epoch)
    is_intact = log is not None and 0 < log.log_end_offset <= image.offset
    if image.is_in_transaction:
        image.apply(AbortTransactionRecord())
    records = list(image_records(image))
    snapshot = Snapshot(snapshot_id, records, voters, last_timestamp_ms=written_ms)
    return Metadata(epoch, snapshot_id.end_offset, is_intact, encode_snapshot(snapshot))


def _intact_batches(
    files: FileSystem, folder: str, listed: Sequence[str]
) -> Iterator[RecordBatchView]:
    """Each segment's batches up to its first damaged one."""
    for name in listed:
        if name.endswith(names.LOG) and names.parse(name):
            with suppress(CorruptBatchError):
                for batch in iter_batches(read_file(files, f"{folder}/{name}")):
                    batch.check_crc()
                    yield batch
