"""A standalone broker's metadata log, and the replay of metadata batches, which clusters use too.

It is one partition log, flushed before a change is applied to the *image*: the metadata in memory.

A quorum of one writes it, and every start begins a new leader epoch. Snapshots and the cluster id
are stored in its folder.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final
from uuid import UUID

from flowlog.broker.storage.files.environment import NO_SPACE
from flowlog.broker.storage.files.file_system import FileSystem, read_file, replace_file
from flowlog.broker.storage.files.names import CLUSTER_ID
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.broker.storage.log_manager import LogManager
from flowlog.broker.storage.partition_log import AppendOrigin, AppendResult
from flowlog.errors import FlowlogError, KafkaError, StorageError
from flowlog.records.batch import CorruptBatchError, RecordBatchView
from flowlog.records.builder import build_batch
from flowlog.records.record import Record

from .control_records import (
    ControlRecord,
    KRaftVersion,
    KRaftVoters,
    LeaderChange,
    Voter,
    control_batch,
    read_control_batch,
)
from .image import MetadataImage
from .migrating import migrate_log
from .records import MetadataRecord, encode_record
from .snapshot import (
    Snapshot,
    SnapshotId,
    find_snapshots,
    read_metadata_batch,
    read_snapshot,
    write_snapshot,
)

TOPIC: Final = "__cluster_metadata"
TOPIC_ID: Final = UUID(int=1)  # as Kafka's metadata topic has it
FIRST_EPOCH: Final = 1

logger = logging.getLogger(__name__)


class UnknownOutcomeError(StorageError):
    """The error raised when the disk fails during a write to the metadata log.

    Only the next start shows whether the records survived.
    """


class PartitionMetadataLog:
    """A standalone broker's metadata log, which stores and loads metadata records.

    It is partition 0 of `__cluster_metadata`, which is kept for ever.
    """

    def __init__(
        self,
        directory: LogDirectory | LogManager,
        group_commit: GroupCommit,
        now_ms: Callable[[], int],
        me: Voter,
    ) -> None:
        """`me` is the only voter.

        Raises FlowlogError if the log is damaged: nothing else here means anything then.
        """
        self._me = me
        self._group_commit = group_commit
        self._now_ms = now_ms
        self._files = directory.files
        self.leader_epoch = 0
        """This node's epoch as leader, set by `begin_epoch`."""
        config = LogConfig(retention_ms=-1, retention_bytes=-1)
        if directory.is_damaged(TOPIC_ID, 0):
            raise _damaged("it differs from what was flushed")
        self._log = directory.get(TOPIC_ID, 0) or directory.create(TOPIC, TOPIC_ID, 0, config)
        self._log.config = config

    @property
    def is_empty(self) -> bool:
        return self._log.log_end_offset == 0

    # Reading

    def load(self) -> MetadataImage:
        """Build the image from the newest snapshot and the log, after any migration.

        Raises:
            FlowlogError: the log is damaged, or the snapshot that it begins with is missing.
            StorageError: a record that this flowlog does not know, or the disk refused.
        """
        with _damage_named():
            migrate_log(
                self._log,
                self._newest_snapshot(),
                keep_cluster_id=self.keep_cluster_id,
                write_snapshot=self._write_first_snapshot,
            )
            snapshot_id = self._settle_start()
            image = MetadataImage()
            if snapshot_id is not None:
                image = read_snapshot(self._files, self._log.directory, snapshot_id).image()
            if image.offset < self._log.log_start_offset:
                raise _damaged(f"the snapshot up to {self._log.log_start_offset} is missing")
            replay(image, self._log.reader.batches())
        return image

    def _settle_start(self) -> SnapshotId | None:
        """Return the newest snapshot, after ensuring that the log reaches its end offset."""
        newest = self._newest_snapshot()
        if newest is not None and self._log.log_end_offset < newest.end_offset:
            self._log.truncate_fully_and_start_at(newest.end_offset)
        return newest

    def _newest_snapshot(self) -> SnapshotId | None:
        if not self._files.exists(self._log.directory):
            return None
        entries = self._files.list_dir(self._log.directory)
        return max(find_snapshots(entry.name for entry in entries), default=None)

    def _write_first_snapshot(self, records: Sequence[MetadataRecord]) -> SnapshotId:
        """Store these records in place of all that the log has."""
        snapshot_id = SnapshotId(self._log.log_end_offset, FIRST_EPOCH)
        snapshot = Snapshot(
            snapshot_id, records, voters=(self._me,), last_timestamp_ms=self._now_ms()
        )
        write_snapshot(self._files, self._log.directory, snapshot)
        return snapshot_id

    # Writing

    def begin_epoch(self) -> int:
        """Begin a new leader epoch; return the new log end offset. Raises StorageError.

        No flush is needed: the next change flushes these records too, before it takes effect.
        """
        newest = self._newest_snapshot()
        before = max(self._log.epochs.latest_epoch, newest.epoch if newest else 0)
        self.leader_epoch = max(before + 1, FIRST_EPOCH)
        node_id = self._me.node_id
        records: list[ControlRecord] = [LeaderChange(node_id, (node_id,), (node_id,))]
        if self.is_empty:
            records += [KRaftVersion(1), KRaftVoters((self._me,))]
        try:
            self._append(control_batch(records, timestamp_ms=self._now_ms()))
        except StorageError as error:
            if error.errno not in NO_SPACE or not before:
                raise
            self.leader_epoch = before  # The disk is full, and records can still be read.
        return self._log.log_end_offset

    def append_now(self, records: Sequence[MetadataRecord]) -> None:
        """As `append`, but blocking on the flush, which delays nothing else during startup."""
        result = self._append_records(records)
        try:
            self._log.flush()
        except OSError as error:
            self._take_back(result.base_offset, error)
            raise

    async def append(self, records: Sequence[MetadataRecord]) -> None:
        result = self._append_records(records)
        try:
            await self._group_commit.wait_flushed(self._log, result.last_offset + 1)
        except OSError as error:
            self._take_back(result.base_offset, error)
            raise

    def _append_records(self, records: Sequence[MetadataRecord]) -> AppendResult:
        now_ms = self._now_ms()
        return self._append(
            build_batch(
                [
                    Record(key=None, value=encode_record(record), timestamp_ms=now_ms)
                    for record in records
                ]
            )
        )

    def _append(self, batch: bytes) -> AppendResult:
        assert self.leader_epoch, "begin_epoch must be called first"
        return self._log.append_as_leader(
            batch,
            leader_epoch=self.leader_epoch,
            now_ms=self._now_ms(),
            origin=AppendOrigin.COORDINATOR,
        )

    def _take_back(self, offset: int, error: OSError) -> None:
        """Remove a failed write, so that it survives neither a restart nor later appends."""
        try:
            self._log.take_back(offset)
        except StorageError as failure:
            logger.error(
                "metadata.unknown: a refused metadata change may take effect after a restart, "
                "because it could not be removed from the log: %s",
                failure,
            )
            raise UnknownOutcomeError(error.errno, str(error)) from failure

    # Cluster id

    def read_cluster_id(self) -> str | None:
        """The cluster id stored beside the log; None for a new log. Raises OSError."""
        return read_cluster_id(self._files, self._log.directory)

    def keep_cluster_id(self, cluster_id: str) -> None:
        """Store the cluster id beside the log, to detect mixed-up folders. Raises OSError."""
        if self.read_cluster_id() is None:
            write_cluster_id(self._files, self._log.directory, cluster_id)


@contextmanager
def _damage_named() -> Iterator[None]:
    """Report corrupt data as damage to the metadata log."""
    try:
        yield
    except (KafkaError, CorruptBatchError) as error:
        what, _, _ = str(error).partition(";")  # The rest is advice for consumers.
        raise _damaged(what) from error


def _damaged(reason: str) -> FlowlogError:
    return FlowlogError(
        f"the metadata log is damaged: {reason}",
        code="METADATA_DAMAGED",
        hint="it holds every topic and setting; restore the data folder from a backup",
        try_command="flowlog log verify",
    )


def replay(image: MetadataImage, batches: Iterable[RecordBatchView]) -> None:
    """Apply what the image has not seen yet.

    Raises:
        StorageError: a record that this flowlog does not know, or that does not fit the image.
        CorruptBatchError: a batch does not hold what its header says.
    """
    for batch in batches:
        if batch.next_offset > image.offset:
            apply_batch(image, batch)


def apply_batch(image: MetadataImage, batch: RecordBatchView) -> list[MetadataRecord]:
    """Return the records that have taken effect. Raises as `replay`."""
    applied: list[MetadataRecord] = []
    image.offset = batch.base_offset
    if batch.is_control:
        for control in read_control_batch(batch):
            if isinstance(control, KRaftVersion):
                image.kraft_version = control.kraft_version
    else:
        for record in read_metadata_batch(batch):
            applied += image.apply(record)
    image.offset = batch.next_offset
    return applied


def read_cluster_id(files: FileSystem, folder: str) -> str | None:
    """The cluster id in the metadata log's folder, if it has one. Raises OSError."""
    try:
        return read_file(files, f"{folder}/{CLUSTER_ID}").decode(errors="replace").strip()
    except FileNotFoundError:
        return None


def write_cluster_id(files: FileSystem, folder: str, cluster_id: str) -> None:
    replace_file(files, f"{folder}/{CLUSTER_ID}", f"{cluster_id}\n".encode())
