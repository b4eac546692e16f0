"""A log whose first records are only in remote storage, through crashes and lost files."""

from __future__ import annotations

import random
from collections.abc import Callable
from uuid import UUID

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.storage.aside.folder import find_aside, read_batches
from flowlog.broker.storage.files.file_system import read_file
from flowlog.broker.storage.files.names import PARTITION_METADATA, REMOTE_PART
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_directory import METADATA_TOPIC_ID
from flowlog.broker.storage.log_manager import LogManager
from flowlog.broker.storage.partition_log import PartitionLog, RemotePart
from flowlog.broker.storage.producer_snapshots import encode_snapshot
from flowlog.errors import KafkaError
from tests.broker.storage.small_logs import append
from tests.fakes.files import MemoryFiles

KEY = UUID(int=700), 0


class Disk:
    """Offsets 0 to 7 in segments of two. Each has an epoch and a producer of its own number."""

    def __init__(self, *, uploaded_count: int) -> None:
        self.files = MemoryFiles()
        self.logs = LogManager.open(["/data"], files=self.files)
        append(metadata := self.logs.create("__cluster_metadata", METADATA_TOPIC_ID, 0), 1)
        metadata.flush()
        self.log = self.logs.create("clicks", *KEY, LogConfig(segment_bytes=250, retention_ms=1))
        for n in range(8):
            append(self.log, 1, epoch=n, producer_id=n, producer_epoch=0, base_sequence=0)
        self.log.flush()
        for _ in range(uploaded_count):
            self.log.delete_uploaded_segment()

    def crashes_in(self, action: Callable[[], object]) -> list[PartitionLog]:
        """The log after a power cut before each change of the disk, and after the last."""
        rng, clones = random.Random(1), []

        def crash(operation: str, _: str) -> None:
            if operation in ("rename", "remove", "sync_dir"):
                clones.extend(self.files.crash_clone(rng) for _ in range(2))

        self.files.fail_when(crash)
        action()
        crash("remove", "")
        self.files.heal()
        return [reopened(files) for files in clones]


def reopened(files: MemoryFiles) -> PartitionLog:
    log = LogManager.open(["/data"], files=files).get(*KEY)
    assert log is not None
    return log


def check_history(log: PartitionLog) -> None:
    offsets = range(min(log.log_end_offset, 8))
    assert log.log_start_offset == 0
    assert log.epochs.entries == [(n, n) for n in offsets]
    assert sorted(one.producer_id for one in log.producers) == list(offsets)


def test_reading_below_the_local_start_is_an_error_and_retention_waits() -> None:
    log = Disk(uploaded_count=2).log
    assert log.apply_retention(10**6, 8) == 0
    with pytest.raises(KafkaError) as caught:
        log.reader.read(3, max_bytes=1000)
    assert caught.value.error_code is ErrorCode.offset_moved_to_tiered_storage


@pytest.mark.parametrize("has_snapshots", [True, False])
def test_a_crash_in_local_deletion_keeps_start_epochs_and_producers(has_snapshots: bool) -> None:
    disk = Disk(uploaded_count=0)
    if not has_snapshots:
        disk.log.snapshots.remove_all()
    logs = [log for _ in "ab" for log in disk.crashes_in(disk.log.delete_uploaded_segment)]
    assert {(log.local_start_offset, log.log_end_offset) for log in logs} == {
        (0, 8),
        (2, 8),
        (4, 8),
    }
    for log in logs:
        check_history(log)


@pytest.mark.parametrize("uploaded_count", [0, 2])
def test_a_crash_while_skipping_the_remote_part_leaves_a_prefix(uploaded_count: int) -> None:
    disk = Disk(uploaded_count=uploaded_count)
    remote = RemotePart(50, disk.log.epochs.entries, encode_snapshot(disk.log.producers))
    logs = disk.crashes_in(lambda: disk.log.restart_after(remote, log_start_offset=0))
    assert logs[-1].local_start_offset == logs[-1].log_end_offset == 50
    for log in (*logs, disk.log):
        check_history(log)


@pytest.mark.parametrize(("offset", "end_offset"), [(5, 5), (4, 4), (3, 0)])
@pytest.mark.parametrize("keeps", [True, False])
def test_truncation_never_moves_the_start(offset: int, end_offset: int, keeps: bool) -> None:
    disk = Disk(uploaded_count=2)
    keep = disk.logs.keeper(disk.log, is_reported=True) if keeps else None
    for log in (*disk.crashes_in(lambda: disk.log.truncate_to(offset, keep)), disk.log):
        check_history(log)
    assert disk.log.log_end_offset == end_offset
    append(disk.log, 1, epoch=9)
    asides = find_aside(disk.files, "/data")
    kept = [batch.leader_epoch for one in asides for batch in read_batches(disk.files, one)]
    assert kept == (list(range(max(offset, 4), 8)) if keeps else [])


@pytest.mark.parametrize("name", [REMOTE_PART, PARTITION_METADATA, "log-start-offset-checkpoint"])
def test_no_single_lost_file_moves_the_start(name: str) -> None:
    disk = Disk(uploaded_count=2)
    disk.logs.close()
    disk.files.remove(f"{'/data' if 'checkpoint' in name else disk.log.directory}/{name}")
    check_history(reopened(disk.files))


def test_the_folder_has_version_2_once_a_log_has_been_tiered() -> None:
    disk = Disk(uploaded_count=2)
    assert b"version=2\n" in read_file(disk.files, "/data/meta.properties")
    disk.log.drop_remote_part()
    disk.logs.close()
    assert b"version=2\n" in read_file(disk.files, "/data/meta.properties")
    log = reopened(disk.files)
    assert (log.log_start_offset, log.is_tiered) == (4, False)
