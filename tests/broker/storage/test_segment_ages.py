"""Retention and compaction count a segment's age from its writes, whatever its records' times."""

from __future__ import annotations

import uuid
from typing import Any

import pytest

from flowlog.broker.storage.compaction.cleaning import clean
from flowlog.broker.storage.compaction.plan import (
    find_dirty,
    is_due,
    plan_cleaning,
    roll_if_overdue,
)
from flowlog.broker.storage.compaction.swap import swap_in
from flowlog.broker.storage.log_config import DAY_MS, LogConfig
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.broker.storage.partition_log import PartitionLog
from tests.broker.storage.small_logs import batch_at
from tests.fakes.files import MemoryFiles

NOW_MS = 1_700_000_000_000
WEEK_MS = 7 * DAY_MS
OLD_MS = NOW_MS - 30 * DAY_MS
TOPIC_ID = uuid.UUID(int=9)
COMPACT = frozenset({"compact"})


class Disk:
    """A data directory with one log, whose files get the times of their writes."""

    def __init__(self, **settings: Any) -> None:
        self.files = MemoryFiles()
        self.directory = LogDirectory.open("/data", files=self.files)
        self.log = self.directory.create("orders", TOPIC_ID, 0, LogConfig(**settings))

    def write(self, at_ms: int, timestamp_ms: int = OLD_MS) -> None:
        self.files.now_ms = at_ms
        self.log.append_as_leader(batch_at(timestamp_ms), leader_epoch=0, now_ms=at_ms)

    def restart(self, *, is_clean: bool = True) -> None:
        config = self.log.config
        self.directory.close(clean=is_clean)
        self.directory = LogDirectory.open("/data", files=self.files)
        log = self.directory.get(TOPIC_ID, 0)
        assert log is not None
        self.log = log
        log.config = config

    def compact(self, at_ms: int) -> None:
        """One turn of the cleaner."""
        log = self.log
        self.files.now_ms = at_ms
        roll_if_overdue(log, at_ms)
        dirty = find_dirty(log, log.log_end_offset, at_ms)
        if dirty is not None and is_due(dirty, log.config):
            log.flush()
            job = plan_cleaning(log, dirty, now_ms=at_ms, map_bytes=1 << 20, bytes_per_second=0)
            for group in clean(self.files, job, lambda _: None):
                assert swap_in(log, group)
                log.cleaned_to = group.cleaned_end_offset


def offsets(log: PartitionLog) -> list[int]:
    return [batch.base_offset for batch in log.reader.batches() if batch.record_count]


@pytest.mark.parametrize("restart", [None, "clean", "after a crash"])
@pytest.mark.parametrize(
    ("timestamp_ms", "from_ms"), [(OLD_MS, NOW_MS), (-1, NOW_MS), (NOW_MS + 500, NOW_MS + 500)]
)
def test_retention_counts_from_the_later_of_the_write_and_the_timestamp(
    timestamp_ms: int, from_ms: int, restart: str | None
) -> None:
    disk = Disk()
    disk.write(NOW_MS, timestamp_ms)
    if restart:
        disk.files.now_ms += DAY_MS
        disk.restart(is_clean=restart == "clean")
    assert disk.log.apply_retention(from_ms + WEEK_MS, 1) == 0
    assert disk.log.apply_retention(from_ms + WEEK_MS + 1, 1) == 1


def test_a_log_that_keeps_getting_the_same_old_timestamp_still_expires() -> None:
    disk = Disk()
    for day in range(16):
        disk.write(NOW_MS + day * DAY_MS)
        disk.restart()
    assert disk.log.apply_retention(NOW_MS + 15 * DAY_MS, 16) == 1
    assert disk.log.log_start_offset == 8


@pytest.mark.parametrize("restarts", [False, True])
def test_compaction_makes_a_segment_neither_older_nor_much_younger(restarts: bool) -> None:
    disk = Disk(cleanup_policy=COMPACT | {"delete"})
    disk.write(NOW_MS - DAY_MS)
    disk.write(NOW_MS)
    disk.log.roll()
    disk.write(NOW_MS + 1_000)
    disk.compact(NOW_MS + 5 * DAY_MS)
    if restarts:
        disk.restart()
    assert offsets(disk.log) == [1, 2]
    assert disk.log.apply_retention(NOW_MS + WEEK_MS, 2) == 0
    assert disk.log.apply_retention(NOW_MS + WEEK_MS + 1_001, 2) == 1


def test_old_records_stay_uncompacted_for_the_least_lag() -> None:
    disk = Disk(cleanup_policy=COMPACT, min_compaction_lag_ms=DAY_MS)
    disk.write(NOW_MS)
    disk.write(NOW_MS)
    disk.log.roll()
    disk.compact(NOW_MS + DAY_MS - 1)
    assert offsets(disk.log) == [0, 1]
    disk.compact(NOW_MS + DAY_MS)
    assert offsets(disk.log) == [1]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("timestamp_ms", [OLD_MS, NOW_MS + 400 * DAY_MS])
def test_a_quiet_log_is_compacted_once_its_first_write_is_older_than_the_longest_lag(
    timestamp_ms: int, restarts: bool
) -> None:
    disk = Disk(
        cleanup_policy=COMPACT,
        max_compaction_lag_ms=DAY_MS,
        message_timestamp_after_max_ms=500 * DAY_MS,
    )
    disk.write(NOW_MS, timestamp_ms)
    disk.write(NOW_MS + DAY_MS // 2, timestamp_ms + 2 * DAY_MS)
    if restarts:
        disk.restart()
    disk.compact(NOW_MS + DAY_MS)
    assert (offsets(disk.log), len(disk.log.segments)) == ([0, 1], 1)
    disk.compact(NOW_MS + DAY_MS + 1)
    assert offsets(disk.log) == [1]
    disk.compact(NOW_MS + 9 * DAY_MS)
    assert len(disk.log.segments) == 2, "an empty segment is not rolled"


def test_a_quiet_log_without_a_longest_lag_is_not_rolled() -> None:
    disk = Disk(cleanup_policy=COMPACT)
    disk.write(NOW_MS)
    disk.write(NOW_MS)
    disk.compact(NOW_MS + 400 * DAY_MS)
    assert (offsets(disk.log), len(disk.log.segments)) == ([0, 1], 1)
