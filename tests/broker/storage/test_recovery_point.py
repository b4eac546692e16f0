"""A start after a crash scans only what follows the recovery point, and finds what a full scan finds."""

from __future__ import annotations

import uuid
from pathlib import Path

import pytest

from flowlog.broker.storage.files.names import RECOVERY_POINT
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.storage.producer_snapshots import encode_snapshot
from flowlog.errors import KafkaError

from .small_logs import abort, append, move_recovery_point

TOPIC_ID = uuid.UUID(int=9)


class Crashing:
    """A log of 100-byte batches, with a point behind an aborted and inside an open transaction."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.directory = LogDirectory.open(path)
        self.log = self.directory.create("orders", TOPIC_ID, 0)
        for number in range(100):
            append(self.log, 5_000 - abs(number - 95), epoch=number // 60)
        abort(self.log)
        self.in_transaction(0)
        move_recovery_point(self.directory, self.log)
        self.point_bytes = self.log.size_bytes
        self.point = Path(self.log.directory, RECOVERY_POINT)
        self.in_transaction(1)
        abort(self.log, 8)
        append(self.log, 7, epoch=4)

    def in_transaction(self, sequence: int) -> None:
        producer = {"producer_id": 9, "producer_epoch": 0, "is_transactional": True}
        append(self.log, 1, epoch=1, base_sequence=sequence, **producer)

    def crash(self) -> PartitionLog:
        self.directory.close(clean=False)
        self.directory = LogDirectory.open(self._path)
        log = self.directory.get(TOPIC_ID, 0)
        assert log is not None
        self.log = log
        return log

    def has_scanned(self, position: int) -> bool:
        return self.log.segments[0].checked.covers(position, position + 1)


@pytest.fixture
def crashing(tmp_path):
    made = Crashing(tmp_path)
    yield made
    made.directory.close(clean=False)


def facts(log: PartitionLog) -> tuple[object, ...]:
    return (
        log.log_end_offset,
        log.first_unstable_offset,
        log.epochs.entries,
        encode_snapshot(log.producers),
        log.reader.aborted_transactions(0, log.log_end_offset),
        log.segments[0].first_batch_timestamp(),
        log.reader.max_timestamp(),
        log.reader.find_offset_for_timestamp(4_990),
        [log.reader.read(offset, max_bytes=1) for offset in range(log.log_end_offset)],
    )


def flip(path: str | Path, position: int) -> None:
    data = bytearray(Path(path).read_bytes())
    data[position] ^= 1
    Path(path).write_bytes(data)


@pytest.mark.parametrize("has_rolled", [False, True])
def test_only_the_tail_is_scanned_also_after_a_second_crash(crashing, has_rolled):
    if has_rolled:
        crashing.log.roll()
        crashing.log.flush()
        crashing.directory.write_checkpoints()
    before = facts(crashing.log)
    for _ in range(2):
        log = crashing.crash()
        assert (crashing.has_scanned(0), crashing.has_scanned(crashing.point_bytes)) == (
            False,
            True,
        )
        assert facts(log) == before


def test_a_damaged_point_is_ignored(crashing):
    before = facts(crashing.log)
    flip(crashing.point, 200)
    log = crashing.crash()
    assert (crashing.has_scanned(0), crashing.point.exists(), facts(log)) == (True, False, before)


@pytest.mark.parametrize("byte", [3, 10, 80], ids=["offset", "length", "record"])
@pytest.mark.parametrize("offset", [0, 50, 99])
def test_damage_below_the_point_is_neither_served_nor_skipped(crashing, offset, byte):
    end_offset = crashing.log.log_end_offset
    flip(crashing.log.segments.active.log.path, offset * 100 + byte)
    log = crashing.crash()
    with pytest.raises(KafkaError, match="damaged"):
        log.reader.read(offset, max_bytes=1)
    assert log.reader.read(offset + 1, max_bytes=1)[:8] == (offset + 1).to_bytes(8)
    assert (log.log_end_offset, log.point_file.take(log)) == (end_offset, None)


def test_a_point_of_batches_that_an_earlier_release_has_replaced_is_ignored(crashing):
    kept = crashing.point.read_bytes()
    crashing.log.truncate_to(90)
    assert not crashing.point.exists()
    for _ in range(30):
        append(crashing.log, 9, epoch=5)
    move_recovery_point(crashing.directory, crashing.log)
    crashing.point.write_bytes(kept)
    before = facts(crashing.log)
    assert facts(crashing.crash()) == before


def test_a_point_is_not_published_after_a_truncation(crashing):
    log = crashing.log
    point, data = log.point_file.take(log)
    log.point_file.write(data)
    log.truncate_to(90)
    log.point_file.publish(log, point)
    assert not crashing.point.exists()


def test_a_point_is_due_after_many_batches_and_not_after_a_few_large_ones(crashing):
    log = crashing.log
    append(log, *range(2_000))
    assert not log.point_file.is_due(log)
    for _ in range(256):
        append(log, 1)
    assert log.point_file.is_due(log)
    move_recovery_point(crashing.directory, log)
    assert not log.point_file.is_due(log)
    assert not crashing.crash().point_file.is_due(crashing.log)
