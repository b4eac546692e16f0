"""Setting records aside: through crashes, on a full disk, and what is read back."""

from __future__ import annotations

import errno
import random
from collections.abc import Iterable
from uuid import UUID

import pytest

from flowlog.broker.storage.aside.committed import CommittedBatches
from flowlog.broker.storage.aside.folder import NOTE, find_aside, read_batches, segment_files
from flowlog.broker.storage.files.file_system import read_file, write_file
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_directory import METADATA_TOPIC_ID
from flowlog.broker.storage.log_manager import LogManager
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.errors import StorageError
from flowlog.records.batch import RecordBatchView
from flowlog.records.builder import build_batch
from flowlog.records.markers import ControlType, EndTransactionMarker
from flowlog.records.record import Record
from tests.fakes.files import MemoryFiles

KEY = UUID(int=700), 0
BATCH = build_batch([Record(None, b"v", (), 1)])
COUNT = 10
FULL = OSError(errno.ENOSPC, "No space left on device")


class Disk:
    """It has one log, in segments of three batches."""

    def __init__(self, count: int = COUNT) -> None:
        self.files = MemoryFiles()
        self.logs = LogManager.open(["/data"], files=self.files)
        metadata = self.logs.create("__cluster_metadata", METADATA_TOPIC_ID, 0)
        metadata.append_as_leader(BATCH, leader_epoch=0, now_ms=1)
        metadata.flush()
        self.logs.create("clicks", *KEY, LogConfig(segment_bytes=3 * len(BATCH) + 50))
        for offset in range(count):
            self.log.append_as_leader(BATCH, leader_epoch=offset // 4, now_ms=1)

    @property
    def log(self) -> PartitionLog:
        log = self.logs.get(*KEY)
        assert log is not None
        return log

    def reopen(self, files: MemoryFiles) -> None:
        self.files, self.logs = files, LogManager.open(["/data"], files=files)

    def truncate(self, offset: int) -> None:
        self.log.truncate_to(offset, self.logs.keeper(self.log, is_reported=True))

    def kept(self) -> list[int]:
        found = find_aside(self.files, "/data")
        return sorted(o for aside in found for o in offsets(read_batches(self.files, aside)))

    def folders(self) -> list[str]:
        names = (entry.name for entry in self.files.list_dir("/data") if entry.is_directory)
        return sorted(name.partition(".")[2] for name in names if "." in name)


def offsets(batches: Iterable[RecordBatchView]) -> list[int]:
    return [batch.base_offset for batch in batches]


@pytest.mark.parametrize("offset", [0, 1, 3, 8])
def test_a_power_cut_at_any_step_leaves_each_record_in_the_log_or_aside(offset: int) -> None:
    disk, rng = Disk(), random.Random(offset)
    disk.log.flush()
    crashed: list[MemoryFiles] = []
    files = disk.files
    files.fail_when(lambda *_: crashed.append(files.crash_clone(rng)))
    disk.truncate(offset)
    assert len(crashed) > 20
    for left in [*crashed, files.crash_clone(rng)]:
        disk.reopen(left)
        assert {*offsets(disk.log.reader.batches(0)), *disk.kept()} == set(range(COUNT))
        disk.truncate(offset)  # As the follower does after its restart.
        disk.log.append_as_leader(BATCH, leader_epoch=9, now_ms=1)
        assert disk.kept() == list(range(offset, COUNT))
        assert disk.folders() == ["0-aside"]


@pytest.mark.parametrize("offset", [0, 4])
def test_records_that_were_not_flushed_are_durable_once_they_are_aside(offset: int) -> None:
    disk = Disk()
    disk.truncate(offset)
    files = disk.files
    for seed in range(10):
        disk.files = files.crash_clone(random.Random(seed))
        assert disk.kept() == list(range(offset, COUNT))


def test_a_full_disk_at_any_step_destroys_nothing_and_leaves_no_second_copy() -> None:
    for failing in range(1000):
        disk, steps = Disk(), iter(range(1000))
        disk.files.fail_when(
            lambda operation, _, steps=steps, failing=failing: (  # type: ignore[misc]
                FULL if operation in ("write", "make") and next(steps) == failing else None
            )
        )
        try:
            disk.truncate(4)
        except StorageError:
            assert {*offsets(disk.log.reader.batches(0)), *disk.kept()} == set(range(COUNT))
        else:
            break
        disk.truncate(4)
        assert (disk.kept(), disk.folders()) == (list(range(4, COUNT)), ["0-aside"])
    assert failing >= 4


def test_only_a_part_of_one_segment_needs_room() -> None:
    disk = Disk()
    disk.files.free = 1000
    with pytest.raises(StorageError, match=f"{2 * len(BATCH)} more bytes"):
        disk.truncate(4)
    assert (disk.log.log_end_offset, disk.folders(), disk.log.failure) == (COUNT, [], None)
    disk.truncate(0)
    assert disk.kept() == list(range(COUNT))


def test_segments_are_copied_where_there_are_no_hard_links() -> None:
    disk = Disk()
    refused = OSError(errno.EPERM, "Operation not permitted")
    disk.files.fail_when(lambda operation, _: refused if operation == "link" else None)
    disk.truncate(1)
    assert disk.kept() == list(range(1, COUNT))


def test_other_records_at_the_same_offsets_are_kept_too() -> None:
    disk = Disk()
    disk.truncate(9)
    disk.log.append_as_leader(build_batch([Record(None, b"w", (), 1)]), leader_epoch=2, now_ms=1)
    disk.truncate(9)
    assert disk.kept() == [9, 9]


def test_a_log_is_held_and_reported_on_a_disk_without_any_room() -> None:
    disk = Disk()
    disk.log.flush()
    disk.files.fail_when(lambda step, path: FULL if step == "write" and NOTE in path else None)
    disk.logs.hold(*KEY)
    [held] = disk.logs.aside()
    assert (disk.folders(), disk.logs.has(*KEY)) == (["0-held"], False)
    assert find_aside(disk.files, "/data") == [held]
    disk.logs.report_aside(held, 6)
    disk.reopen(disk.files.crash_clone(random.Random(1)))
    [aside] = disk.logs.aside()
    assert (aside.is_reported, aside.name, aside.end_offset) == (True, "clicks-0", COUNT)
    assert disk.kept() == list(range(COUNT))


def test_a_start_reports_what_is_aside_until_it_is_removed(
    caplog: pytest.LogCaptureFixture,
) -> None:
    disk = Disk()
    disk.log.checkpointed_high_watermark = 9
    disk.truncate(7)
    caplog.clear()
    disk.reopen(disk.files.after_kill())
    assert "clicks-0 lacks offsets 7 to 9, which were acknowledged" in caplog.text
    assert disk.log.checkpointed_high_watermark == 7
    disk.files.remove_dir(disk.logs.aside()[0].path)
    assert disk.logs.aside() == []


def transactional(disk: Disk, *steps: tuple[int, ControlType | None]) -> None:
    """Each step is a producer's record, or its marker."""
    sequences: dict[int, int] = {}
    for producer_id, outcome in steps:
        if outcome is None:
            sequences[producer_id] = sequence = sequences.get(producer_id, -1) + 1
            batch = build_batch(
                [Record(None, b"v", (), 1)],
                producer_id=producer_id,
                producer_epoch=0,
                base_sequence=sequence,
                is_transactional=True,
            )
            disk.log.append_as_leader(batch, leader_epoch=0, now_ms=1)
        else:
            disk.log.append_marker(
                EndTransactionMarker(outcome, 0),
                producer_id=producer_id,
                producer_epoch=0,
                transaction_version=1,
                leader_epoch=0,
                now_ms=1,
            )


def committed(disk: Disk, *, with_undecided: bool = False) -> tuple[list[int], int, int, int]:
    found = sorted(find_aside(disk.files, "/data"), key=lambda aside: aside.start_offset)
    batches = CommittedBatches(disk.files, found[0], found)
    read = offsets(batches.read(with_undecided=with_undecided))
    return read, batches.aborted_count, batches.undecided_count, batches.missing_count


def test_only_committed_transactions_are_read_also_if_their_marker_is_in_a_later_part() -> None:
    disk, commit, abort = Disk(1), ControlType.COMMIT, ControlType.ABORT
    transactional(disk, (1, None), (2, None), (1, abort), (1, None), (3, None))
    transactional(disk, (1, commit), (2, commit))
    disk.truncate(6)
    disk.truncate(0)
    assert committed(disk) == ([0, 2, 4], 1, 1, 0)
    assert committed(disk, with_undecided=True)[0] == [0, 2, 4, 5]


def test_a_damaged_abort_marker_does_not_commit_its_transaction() -> None:
    disk = Disk(0)
    transactional(disk, (1, None), (1, ControlType.ABORT), (1, None), (1, ControlType.COMMIT))
    disk.log.append_as_leader(BATCH, leader_epoch=0, now_ms=1)
    disk.truncate(0)
    _, path = segment_files(disk.files, disk.logs.aside()[0].path)[0]
    data = bytearray(read_file(disk.files, path))
    data[len(BATCH) + 65] ^= 1
    write_file(disk.files, path, bytes(data))
    assert committed(disk) == ([4], 0, 2, 1)
