"""A coordinator's log over a partition: what it wrote is what the next coordinator reads."""

from __future__ import annotations

from flowlog.broker.shard_runtime.machine import (
    CoordinatorMarker,
    CoordinatorRecord,
    LogEntry,
    RecordProducer,
)
from flowlog.broker.shard_runtime.partition_commit_log import PartitionCommitLog
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_directory import LogDirectory
from tests.broker.replication.world import partition_of
from tests.fakes.clock import ManualClock
from tests.fakes.files import MemoryFiles


def test_records_and_the_ends_of_transactions_are_read_as_they_were_written() -> None:
    directory = LogDirectory.open("/data", files=MemoryFiles())
    log = PartitionCommitLog(partition_of(directory, LogConfig()), ManualClock())
    committed, aborted = RecordProducer(7, 0), RecordProducer(8, 2)
    written: list[LogEntry] = [
        CoordinatorRecord(b"a", b"1"),
        CoordinatorRecord(b"b", None),
        CoordinatorRecord(b"c", b"2", committed),
        CoordinatorRecord(b"c", b"3", aborted),
        CoordinatorMarker(committed, True, 4),
        CoordinatorMarker(aborted, False, 5),
    ]
    for end_offset, entry in enumerate(written, start=1):
        assert log.append([entry]) == end_offset
    assert list(log.read_all()) == written
    directory.close(clean=False)
