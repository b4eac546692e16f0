"""What may be deleted of a log of states: never one that counts, whoever wrote it."""

from __future__ import annotations

from uuid import UUID

from flowlog.broker.coordinators.share import first_batch_offset
from flowlog.broker.shard_runtime.partition_commit_log import PartitionCommitLog
from flowlog.broker.share_partitions.persister import SharePartitionKey
from flowlog.broker.share_partitions.state.coordinator import PrunableLog
from flowlog.broker.share_partitions.state.records import SnapshotRecord, StoredState, encode
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_directory import LogDirectory
from tests.broker.replication.world import partition_of
from tests.fakes.clock import ManualClock
from tests.fakes.files import MemoryFiles

STATES = [
    encode(
        SnapshotRecord(SharePartitionKey("workers", UUID(int=1), index), StoredState(0, 0, 0, 0))
    )
    for index in range(3)
]


def test_states_that_came_in_one_batch_are_kept_though_the_log_begins_inside_it() -> None:
    directory = LogDirectory.open("/data", files=MemoryFiles())
    partition = partition_of(directory, LogConfig())
    log = PartitionCommitLog(partition, ManualClock())
    log.append(STATES)
    log.append(STATES[:1])
    partition.log.delete_records_before(1)

    again = PrunableLog(log, lambda: first_batch_offset(partition.log))

    assert len(list(again.read_all())) == 4
    assert again.superseded_before == 1
    directory.close(clean=False)
